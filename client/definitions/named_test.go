package definitions_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// After an import that succeeds, nothing is missing or stopped that its notes do not name.

func TestImportNamesEveryQueueAndUserThatItLeavesOut(t *testing.T) {
	var queues, users []string
	for i := range 50 {
		queues = append(queues, fmt.Sprintf(`{"name":"q%d","vhost":"/","type":"stream"}`, i))
		users = append(users, fmt.Sprintf(`{"name":"u%d","password_hash":"?"}`, i))
	}
	d := readExport(t, `{"rabbit_version":"4.4.0","queues":[`+strings.Join(queues, ",")+`],"users":[`+strings.Join(users, ",")+`]}`)
	added, notes, err := d.AddUsers(&access.Document{}, &access.Extras{})
	require.NoError(t, err)
	require.Empty(t, added)
	for i := range 50 {
		require.Contains(t, strings.Join(d.Notes, "\n"), fmt.Sprintf(`queue "q%d"`, i))
		require.Contains(t, strings.Join(notes, "\n"), fmt.Sprintf(`user "u%d"`, i))
	}
}

func TestImportNamesTheFilesOfADirectoryThatItSkips(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"a.json", "queues.txt", ".hidden"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(`{"rabbit_version":"4.4.0"}`), 0o600))
	}
	data, err := definitions.Load(dir)
	require.NoError(t, err)
	d, err := definitions.Read(dir, data)
	require.NoError(t, err)
	assert.Contains(t, strings.Join(d.Notes, "\n"), "queues.txt")
	assert.NotContains(t, strings.Join(d.Notes, "\n"), ".hidden")
}

func TestImportNamesWhatIsPausedOrStopped(t *testing.T) {
	t.Parallel()
	n := doortest.StartSecure(t)
	s, owner := site{t, n.Conn}, access.User{Name: "app", Admin: true}
	const file = "queues: [{name: jobs}]\nsubscriptions: [{name: audit, topic: events}]\ntopics: [{name: events}]\nschedules: [{name: nightly, to: jobs, every: 24h}]\n"
	site{t, n.Connect(client.WithCredentials(n.Credentials(n.AddUser(&owner))))}.apply(plainly, file)
	require.NoError(t, s.conn.PauseQueue(t.Context(), "jobs"))
	require.NoError(t, s.conn.Schedules().Pause(t.Context(), "jobs", "nightly"))
	n.SetUser(access.User{Name: "app", Look: []string{">"}})
	for _, o := range []definitions.Options{plainly, {OnlyMissing: true}} {
		result, err := s.try(o, file)
		require.NoError(t, err)
		for _, want := range []string{"queue jobs: it is paused", "nightly to jobs: it is paused", "audit: it is stopped"} {
			assert.Equal(t, 1, strings.Count(strings.Join(result.Notes, "\n"), want), "%s in %q", want, result.Notes)
		}
	}
}

func TestImportedQueueWithoutATypeGetsTheDefaultOfTheClustersVhost(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const file = `{"rabbit_version":"4.4.0","queues":[{"name":"old","vhost":"/"}%s]}`
	s.apply(plainly, fmt.Sprintf(file, ""))
	s.apply(plainly, "vhosts: [{name: /, default-queue-type: quorum}]")
	more := fmt.Sprintf(file, `,{"name":"new","vhost":"/"},{"name":"typed","vhost":"/","type":"classic"}`)
	s.apply(plainly, more)
	s.apply(plainly, "vhosts: [{name: /, default-queue-type: classic}]")
	assert.Empty(t, s.apply(plainly, more), "an existing queue keeps its type")
	for name, want := range map[string]string{"old": policy.Classic, "new": policy.Quorum, "typed": policy.Classic} {
		labels, err := s.conn.QueueLabels(t.Context(), name)
		require.NoError(t, err)
		assert.Equal(t, want, policy.ReadLabels(name, labels).Type, name)
	}
}
