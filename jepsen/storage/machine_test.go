//go:build linux

package storage

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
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
	return &machine{Node: c.Nodes()[0]}
}

func TestEveryEndOfANodeIsACrash(t *testing.T) {
	for _, script := range []string{"exit 0", "exit 1", "kill -9 $$"} {
		m := scripted(t, "echo last words; "+script)
		require.NoError(t, m.start())
		<-m.Process().Done()
		require.NoError(t, m.kill())
		m.noteEnd()
		require.Len(t, m.use.Crashes, 1, script)
		require.Contains(t, m.use.Crashes[0], "last words")
	}
}

func TestKillIsNoCrash(t *testing.T) {
	m := scripted(t, "exec sleep 600")
	require.NoError(t, m.start())
	require.NoError(t, m.kill())
	m.noteEnd()
	require.Empty(t, m.use.Crashes)
}

func TestNewServerIDIsARebuildUnlessItIsAllowed(t *testing.T) {
	m := &machine{}
	m.sawServer("a")
	m.sawServer("a")
	m.serverID = "" // an empty disk
	m.sawServer("b")
	require.Empty(t, m.use.Rebuilt)
	m.sawServer("c")
	require.Equal(t, []string{"c"}, m.use.Rebuilt)
}

func TestMeterKeepsThePeaks(t *testing.T) {
	const more = 100
	var m meter
	var files []*os.File
	for range more {
		f, err := os.Open(os.DevNull)
		require.NoError(t, err)
		files = append(files, f)
	}
	m.measure(os.Getpid())
	for _, f := range files {
		require.NoError(t, f.Close())
	}
	m.measure(os.Getpid())
	memory, open := m.peaks()
	require.Greater(t, memory, int64(256<<10))
	require.Greater(t, open, int64(more))
}
