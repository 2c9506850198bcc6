//go:build linux

package storage

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/jepsen/usage"
)

// scripted returns a machine whose process is a shell script.
func scripted(t *testing.T, script string) *machine {
	c, err := nodes.NewCluster(nodes.Options{
		Binary: "sh", Nodes: 1, Dir: t.TempDir(),
		Start: func(_, binary string, _ []string, log string) (*nodes.Process, error) {
			return nodes.Start(exec.Command(binary, "-c", script), log)
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return &machine{Node: usage.NewNode(c.Nodes()[0], nil)}
}

func TestEveryEndOfANodeIsACrash(t *testing.T) {
	for _, script := range []string{"exit 0", "exit 1", "kill -9 $$"} {
		m := scripted(t, "echo last words; "+script)
		require.NoError(t, m.start())
		<-m.Process().Done()
		require.NoError(t, m.kill())
		m.noteEnd()
		require.Len(t, m.Record.Crashes, 1, script)
		require.Contains(t, m.Record.Crashes[0], "last words")
	}
}

func TestKillIsNoCrash(t *testing.T) {
	m := scripted(t, "exec sleep 600")
	require.NoError(t, m.start())
	require.NoError(t, m.kill())
	m.noteEnd()
	require.Empty(t, m.Record.Crashes)
}
