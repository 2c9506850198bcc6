package store

import (
	"sync"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metrics"
	"github.com/stretchr/testify/require"
)

// duringRead calls a function once, after raft-wal has chosen the segments for a read.
type duringRead struct {
	metrics.NoOpCollector
	once sync.Once
	call func()
}

func (d *duringRead) IncrementCounter(name string, _ uint64) {
	if name == "log_entries_read" {
		d.once.Do(d.call)
	}
}

func TestEntryThatIsDeletedDuringItsReadIsNotDamaged(t *testing.T) {
	for name, deleted := range map[string][2]uint64{"oldest": {2, 8}, "newest": {3, 10}} {
		hook := new(duringRead)
		w, err := wal.Open(t.TempDir(), wal.WithSegmentSize(100), wal.WithMetricsCollector(hook))
		require.NoError(t, err)
		for _, entry := range entries(1, 10) {
			require.NoError(t, w.StoreLog(entry))
		}
		hook.call = func() {
			require.NoError(t, w.DeleteRange(1, 1))
			require.NoError(t, w.DeleteRange(deleted[0], deleted[1]))
		}
		require.ErrorIs(t, walLog{WAL: w}.GetLog(5, new(raft.Log)), raft.ErrLogNotFound, name)
		require.NoError(t, w.Close())
	}
}
