package body

import (
	"bytes"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/record"
)

func TestALargeRecordIsReadOnceWhileItIsInUse(t *testing.T) {
	var s Store
	var records [][]byte
	for i := range 3 {
		entry, err := record.Append(nil, &record.Message{Body: bytes.Repeat([]byte{byte(i)}, 200_000)})
		require.NoError(t, err)
		require.NoError(t, s.Add(uint64(1+i), 0, entry, 0, len(entry)))
		records = append(records, entry)
	}
	segments, err := s.SaveAll(&MemoryFiles{})
	require.NoError(t, err)
	f := &countingFile{ReaderAt: segments[0].file}
	segments[0].file = f
	loadAll := func() (all [][]byte) {
		for i, want := range records {
			ref, err := s.Get(uint64(1+i), 0)
			require.NoError(t, err)
			data, err := ref.Load()
			require.NoError(t, err)
			require.True(t, bytes.Equal(want, data))
			all = append(all, data)
		}
		return all
	}

	inUse := loadAll()
	runtime.GC()
	loadAll()
	require.Equal(t, len(records), f.reads)
	runtime.KeepAlive(inUse)

	runtime.GC()
	loadAll()
	require.Equal(t, 2*len(records), f.reads, "nothing keeps them in memory")
}
