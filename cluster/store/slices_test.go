package store

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// TestBoltDeletesOldEntriesInTheBackground: raft waits only for the first part of a
// deletion. The background deletion spares entries that raft stores in the meantime,
// and Close does not wait for it.
func TestBoltDeletesOldEntriesInTheBackground(t *testing.T) {
	const n = 8 * sliceEntries
	dir := t.TempDir()
	s, f := openFaulty(t, options(dir, LogStoreBolt))
	// The disk is slow in the background until the new entries are stored. Each slice takes longer than
	// the one before, so that a busy machine has seconds to run the goroutine that stores them.
	storing, stored := make(chan struct{}), make(chan struct{})
	delay := 10 * time.Millisecond
	f.delete = func(from, _ uint64) error {
		if from == 1 {
			return nil
		}
		<-storing
		select {
		case <-stored:
		case <-time.After(delay):
			delay *= 3
		}
		return nil
	}
	log := s.Log()
	require.NoError(t, log.StoreLogs(entries(1, n)))
	snapshot(t, s, n-10, 3)

	require.NoError(t, log.DeleteRange(1, n-20)) // returns after the first part
	first, err := log.FirstIndex()
	require.NoError(t, err)
	require.Equal(t, uint64(sliceEntries+1), first)

	storing <- struct{}{} // the background deletion has begun
	close(storing)
	require.NoError(t, log.StoreLogs(entries(n+1, n+5)))
	first, err = log.FirstIndex()
	require.NoError(t, err)
	require.Less(t, first, uint64(n-19), "the new entries waited for the whole deletion")
	close(stored)
	s.sliced.running.Wait()
	requireEntries(t, log, n-19, n+5)

	// A new entry with the index of an old one is not deleted.
	s.sliced.deleteTo = n + 3
	require.NoError(t, log.DeleteRange(n+1, n+5))
	require.NoError(t, log.StoreLogs(entries(n+1, n+2)))
	require.Equal(t, uint64(n), s.sliced.deleteTo)
	for s.sliced.deleteOldSlice() {
	}
	var entry raft.Log
	require.NoError(t, log.GetLog(n+1, &entry))
	require.NoError(t, s.Close())
}
