//go:build e2e

package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestRestoreCountsTheAgeOfTheBackup(t *testing.T) {
	t.Parallel()
	const short = 8 * time.Second
	old := newOneNode(t)
	p := old.start(t)
	asked(t, old.url, "", "queue", "create", "q")
	file := filepath.Join(t.TempDir(), "backup")
	conn, err := client.Dial(t.Context(), old.url)
	require.NoError(t, err)
	for began := (time.Time{}); time.Since(began) > short/4; { // on a busy machine, the backup may be too late
		began = time.Now()
		asked(t, old.url, "", "queue", "purge", "q")
		for _, m := range []client.Message{{Body: []byte("reminder"), Delay: short}, {Body: []byte("offer"), TTL: short}, {Body: []byte("order"), TTL: time.Hour}} {
			_, err := conn.Publish(t.Context(), "q", m)
			require.NoError(t, err)
		}
		asked(t, old.url, "", "backup", "create", file, "--force")
	}
	require.NoError(t, conn.Close())
	endAll(t, []*program{p}, os.Kill)
	time.Sleep(short)

	// restored returns what the command printed, and the states of the messages by their bodies.
	restored := func(flags ...string) (string, map[string]string) {
		o := newOneNode(t)
		o.start(t)
		r := o.ferry(t, "", append([]string{"backup", "restore", file}, flags...)...)
		require.Equal(t, ExitOK, r.code, r.err)
		states := map[string]string{}
		for line := range strings.Lines(asked(t, o.url, "", "message", "browse", "q", "--body", "-o", "json")) {
			var m struct{ Body, State string }
			require.NoError(t, json.Unmarshal([]byte(line), &m))
			states[m.Body] = m.State
		}
		return r.err, states
	}
	said, states := restored()
	require.Contains(t, said, "the TTL of 1 message has ended: the restore lets them expire")
	require.Equal(t, map[string]string{"reminder": "ready", "order": "ready"}, states)
	for _, flags := range [][]string{{"--freeze"}, {"--queues", "q"}} {
		said, states = restored(flags...)
		require.NotContains(t, said, "expire")
		require.Equal(t, map[string]string{"reminder": "scheduled", "offer": "ready", "order": "ready"}, states, flags)
	}
}
