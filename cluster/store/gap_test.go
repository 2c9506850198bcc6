package store

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func TestReadingSkipsTheGapOfARestore(t *testing.T) {
	const restored = 1 << 52
	indexes := []uint64{1, 2, 500, 501, restored, restored + 1, restored + 2}
	log := raft.NewInmemStore()
	for _, i := range indexes {
		require.NoError(t, log.StoreLog(&raft.Log{Index: i, Term: 1}))
	}
	var read []uint64
	require.NoError(t, readEntries(log, 1, 0, restored+2, func(entry *raft.Log) error {
		read = append(read, entry.Index)
		return nil
	}))
	require.Equal(t, indexes, read)
}
