package server_test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
)

func shopFile(password string) string {
	return `{"rabbit_version":"4.0.0","vhosts":[{"name":"/shop"}],"users":[{"name":"shop","password":"` + password + `"}],
		"permissions":[{"user":"shop","vhost":"/shop","configure":".*","write":".*","read":".*"}],
		"queues":[{"name":"jobs","vhost":"/shop","durable":true,"arguments":{}}]}`
}

// startWith starts a node with definitions, and returns it with its warnings.
func startWith(t *testing.T, c *config.Config, file string) (setupNode, string) {
	c.Definitions = definitionsFile(t, file)
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = log.Close() })
	s, err := server.Supervise(new(*c), slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn})), "test")
	require.NoError(t, err)
	n := setupNode{s, t}
	t.Cleanup(n.end)
	n.awaitReady()
	text, err := os.ReadFile(log.Name())
	require.NoError(t, err)
	return n, string(text)
}

func TestSingleNodeAppliesEditsOnlyWithEarlierHashes(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	c := setupConfig(t, "")
	restart := func(file, password string) string {
		n, log := startWith(t, c, file)
		defer n.end()
		require.NoError(t, logInToShop(c, "shop:"+password))
		return log
	}
	require.NotContains(t, restart(shopFile("first"), "first"), "definitions")
	require.NotContains(t, restart(shopFile("second"), "second"), "definitions")

	mark, digest := filepath.Join(c.Data, "definitions-applied"), sha256.Sum256([]byte(shopFile("second")))
	stored, err := os.ReadFile(mark)
	require.NoError(t, err)
	require.Regexp(t, `"file":"pbkdf2\$.*"password shop":"pbkdf2\$`, string(stored))

	require.NoError(t, os.WriteFile(mark, digest[:], 0o600)) // as 0.4.0 left it
	for range 2 {
		require.Regexp(t, `ferry apply .*--update-users --credentials \S+local.cred.*"user shop"`, restart(shopFile("third"), "second"))
	}
	digest = sha256.Sum256([]byte(shopFile("third"))) // 0.4.0 has started with this file too
	require.NoError(t, os.WriteFile(mark, digest[:], 0o600))
	require.Contains(t, restart(shopFile("third"), "second"), "user shop")
	require.NotContains(t, restart(shopFile("third"), "second"), "definitions")
	require.Contains(t, restart(strings.Replace(shopFile("fourth"), "{}", `{"x-max-length":5}`, 1), "fourth"), `differences="queue `)
}

func TestNodeOfAClusterOnlyWarnsOfEdits(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	var nodes []setupNode
	all := []*config.Config{setupConfig(t, ""), setupConfig(t, ""), setupConfig(t, definitionsFile(t, shopFile("first")))}
	for i, c := range all {
		c.Node, c.BootstrapExpect, c.Join = fmt.Sprint("n", i+1), 3, []string{all[0].Gossip}
		nodes = append(nodes, beginSetup(t, c))
		defer nodes[i].Stop() // together, because the last one cannot transfer its leadership
	}
	nodes[2].awaitReady().end()
	n, log := startWith(t, all[2], shopFile("second"))
	defer n.Stop()
	require.Contains(t, log, "--update-users")
	require.Eventually(t, func() bool { return logInToShop(all[2], "shop:first") == nil }, time.Minute, 100*time.Millisecond)
}

func TestAnEditThatIsUndoneAfterACrashGetsAWarning(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	const file = `{"rabbit_version":"4.0.0","policies":[{"name":"p","pattern":"q","definition":{"max-length":%d}}]}`
	c := setupConfig(t, "")
	n, _ := startWith(t, c, fmt.Sprintf(file, 5))
	n.end()

	mark := filepath.Join(c.Data, "definitions-applied")
	keepMark := func(_ []string, a slog.Attr) slog.Attr { // as a crash at this line leaves it
		if a.Key == slog.MessageKey && a.Value.String() == "definitions applied" {
			_ = os.Rename(mark, mark+".kept") // renaming it back fails otherwise
		}
		return a
	}
	c.Definitions = definitionsFile(t, fmt.Sprintf(file, 7))
	s, err := server.Supervise(new(*c), slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: keepMark})), "test")
	require.NoError(t, err)
	n = setupNode{s, t}
	t.Cleanup(n.end)
	n.awaitReady().end()
	require.NoError(t, os.Rename(mark+".kept", mark))

	_, log := startWith(t, c, fmt.Sprintf(file, 5))
	require.Contains(t, log, `differences="policy p`)
}

func TestAStartCompletesTheQueuesOfAnInterruptedOne(t *testing.T) {
	t.Parallel()
	const whole = `topics: [{name: t}]
queues: [{name: fair, fair: true, tenants: {a: 3}}, {name: changed, fair: true, tenants: {a: 3}}]
subscriptions: [{name: s, topic: t, labels: {team: shop}, dead-letter-to: fair}]`
	const firstSteps = `queues: [{name: fair, fair: true}, {name: changed, fair: true, tenants: {a: 5}}]
subscriptions: [{name: s, topic: t}]`
	c := setupConfig(t, definitionsFile(t, whole))
	undoLaterSteps := func(n setupNode) {
		defer n.end()
		conn, err := client.Dial(t.Context(), "ferry://"+c.Listen)
		require.NoError(t, err)
		defer conn.Close()
		d, err := definitions.Read("file", []byte(firstSteps))
		require.NoError(t, err)
		_, err = definitions.Apply(t.Context(), conn, d, definitions.Options{})
		require.NoError(t, err)
	}
	mark := filepath.Join(c.Data, "definitions-creating")
	keepMark := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.MessageKey && a.Value.String() == "definitions applied" {
			_ = os.Rename(mark, mark+".kept") // renaming it back fails otherwise
		}
		return a
	}
	s, err := server.Supervise(new(*c), slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: keepMark})), "test")
	require.NoError(t, err)
	n := setupNode{s, t}
	t.Cleanup(n.end)
	undoLaterSteps(n.awaitReady())
	require.NoError(t, os.Rename(mark+".kept", mark))
	require.NoError(t, os.Remove(filepath.Join(c.Data, "definitions-applied")))

	n, log := startWith(t, c, whole)
	require.Contains(t, log, `differences="queue changed"`)
	undoLaterSteps(n)
	_, log = startWith(t, c, whole)
	require.Contains(t, log, "queue fair", "a complete queue keeps an operator's changes")
}
