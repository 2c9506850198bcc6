package cluster

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
)

// laggard is a stopped follower that has the whole backlog in files, but needs a snapshot.
type laggard struct {
	*host
	sim  *queueSim
	disk failingLog
}

func newLaggard(t *testing.T) *laggard {
	f := new(laggard)
	b, l := newQueueSim(t, 100, func(name string, o *NodeOptions) {
		withOwnCuts(name, o)
		if f.host == nil { // the first start
			return
		}
		open := o.OpenStores
		o.OpenStores = func(q StoreRequest, fatal func(error)) (GroupStores, error) {
			stores, err := open(q, fatal)
			f.disk.LogStore, stores.Log = stores.Log, &f.disk
			return stores, err
		}
	})
	b.onlyInFiles()
	f.sim, f.host = b, b.others(l)[0]
	b.stop(f.host)
	b.cutLog(l)
	return f
}

// refuseEntries makes the follower's log fail with err, or work again with nil.
func (f *laggard) refuseEntries(err error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	f.disk.fail = err
}

func (f *laggard) awaitSnapshot() {
	f.sim.t.Helper()
	metas, err := f.sim.leader().Group(0).snapshots.List()
	require.NoError(f.sim.t, err)
	eventually(f.sim.t, "the follower has the snapshot", func() bool { return f.Group(0).Applied() >= metas[0].Index })
}

// installTwo starts the follower, and makes it install two snapshots. It calls between just before the second.
func (f *laggard) installTwo(between func()) {
	f.sim.start(f.host)
	f.awaitSnapshot()
	// The leader keeps its log for a minute, and forgets the follower with its next snapshot. Until
	// then, entries that are sent late would begin that minute again.
	time.Sleep(time.Minute + time.Second)
	require.NoError(f.sim.t, f.sim.leader().Group(0).Snapshot())
	f.refuseEntries(errBrokenDisk)
	between()
	f.sim.cutLog(f.sim.leader())
	f.awaitSnapshot()
	require.False(f.sim.t, f.Group(0).CatchingUp(), "it had caught up after its start")
	f.refuseEntries(nil)
}

func TestBacklogIsNotReadAgainForTheNextSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLaggard(t)
		defer f.sim.close()
		f.installTwo(func() {
			f.peers.Handle(snapshot.RequestBodyList, func(context.Context, string, []byte) ([]byte, error) {
				return nil, errors.New("the follower must read no file")
			})
		})
		f.sim.awaitBacklog(f.host)
	})
}

func TestDamageBetweenTwoSnapshotsIsRepaired(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	eachFileDamage(t, func(t *testing.T, damage fileDamage) {
		f := newLaggard(t)
		defer f.sim.close()
		f.installTwo(func() { damage(f.sim.snaps(f.host), f.sim.fileWith(f.host, 0)) })
		eventually(t, "the file is repaired", func() bool { return f.sim.intact(f.host) })
		f.sim.awaitBacklog(f.host)
		require.Zero(t, f.wiped)
	})
}

func TestFollowerIsCatchingUpUntilItHasTheLogAfterItsSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLaggard(t)
		defer f.sim.close()
		f.sim.publish(10)
		f.refuseEntries(errBrokenDisk)
		f.sim.start(f.host)
		f.awaitSnapshot()
		time.Sleep(time.Second)
		require.True(t, f.Group(0).CatchingUp())
		f.refuseEntries(nil)
		eventually(t, "it has caught up", func() bool { return !f.Group(0).CatchingUp() })
	})
}
