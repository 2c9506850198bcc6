package store

import (
	"bytes"
	"runtime"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// The entries are larger than a file of the log, or all in its last file.
func TestLogKeepsNoMemoryForLargeEntries(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	live := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	data := bytes.Repeat([]byte("12345678"), 2<<20)
	for _, fileBytes := range []int{segmentBytesMin, DefaultSegmentBytes} {
		o := Options{Dir: t.TempDir(), SegmentBytes: fileBytes}
		s, before := open(t, o), live()
		for i := range uint64(2) {
			require.NoError(t, s.Log().StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: data}))
		}
		require.Less(t, live()-before, len(data)/2)
		require.NoError(t, s.Close())

		s = open(t, o)
		_, _, large := s.log.(*watermarkLog).Scanned()
		require.Len(t, large, 2)
		var read raft.Log
		require.NoError(t, s.Log().GetLog(1, &read))
		require.True(t, bytes.Equal(data, read.Data))
	}
}
