//go:build linux

package usage

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNewServerIDIsARebuildUnlessItIsAllowed(t *testing.T) {
	n := &Node{}
	n.sawServers(map[uint32]string{0: "a"})
	n.sawServers(map[uint32]string{0: "a"})
	n.AllowRebuild() // an empty disk
	n.sawServers(map[uint32]string{0: "b", 1: "b.1"})
	n.sawServers(map[uint32]string{0: "b"}) // a replica moves away, and back
	n.sawServers(map[uint32]string{0: "b", 1: "b.2"})
	require.Empty(t, n.Record.Rebuilt)
	n.sawServers(map[uint32]string{0: "c", 1: "b.2"})
	n.sawServers(map[uint32]string{0: "c", 1: "b.3"})
	require.Equal(t, []string{"c", "b.3"}, n.Record.Rebuilt)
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
