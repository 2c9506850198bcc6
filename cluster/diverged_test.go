package cluster

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// gaplessLog is a log that raft empties when it installs a snapshot.
type gaplessLog struct{ raft.LogStore }

func (gaplessLog) IsMonotonic() bool { return true }

// raft#697: the log of a deposed leader is longer than the snapshot that a new
// leader sends, and differs from the new leader's log. hashicorp/raft would refuse the
// entries after the snapshot, and receive the same snapshot again and again.
func TestInstallSnapshotOverDivergentLog(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Run("log with gaps", func(t *testing.T) { installOverDivergentLog(t, false) })
	t.Run("log without gaps", func(t *testing.T) { installOverDivergentLog(t, true) })
}

func installOverDivergentLog(t *testing.T, gapless bool) {
	synctest.Test(t, func(t *testing.T) {
		s := newSim(t, 3, func(_ int, o *GroupOptions) {
			o.SnapshotBytes, o.TrailingBytes = 1<<40, 1
			if gapless {
				o.Stores.Log = gaplessLog{o.Stores.Log}
			}
		})
		defer s.close()
		s.bootstrap()
		old := s.leader()
		s.mustPropose(old, 1)
		s.same()
		s.isolate(s.index(old))
		const tail = 3 * trailingEntriesFrom
		var waits []func()
		for n := range uint64(tail) {
			wait := old.Propose(opening(1_000_000+n), 1)
			waits = append(waits, func() { _, _ = wait() })
		}
		for _, wait := range waits {
			wait()
		}
		var next *replicaOf
		eventually(t, "another leader", func() bool {
			for _, r := range s.others(old) {
				if _, self := r.Leader(); self {
					next = r
				}
			}
			return next != nil
		})
		for n := range uint64(trailingEntriesFrom + 1000) {
			s.mustPropose(next, 2+n)
		}
		for _, r := range s.others(old) {
			r.scheduler.ResizeTrailingLog()
			if err := r.Snapshot(); err != nil {
				t.Fatal(err)
			}
		}
		last, err := old.log.LastIndex()
		if err != nil {
			t.Fatal(err)
		}
		metas, err := next.snaps.List()
		if err != nil || len(metas) == 0 || metas[0].Index >= last {
			t.Fatalf("the divergent log ends at %d, the snapshot at %v, %v", last, metas, err)
		}
		s.connect()
		eventually(t, "the snapshot arrives", func() bool { return old.fsm.applied.get() > 1000 })
		s.mustPropose(next, 999_999) // an entry after the snapshot
		s.same()
		if old.rebuilds() > 0 {
			t.Error(old.wiping[0])
		}
	})
}
