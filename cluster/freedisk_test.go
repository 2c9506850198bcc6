package cluster

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
	"github.com/ferrymq/ferrymq/internal/budget"
)

// smallDisks gives each node of a simulation a disk whose alarm the test sets.
type smallDisks struct {
	taken    atomic.Int64 // of the GiB that a disk with the alarm has left
	alarm    map[string]*atomic.Bool
	logBytes atomic.Int64
}

func newSmallDisks() *smallDisks {
	return &smallDisks{alarm: map[string]*atomic.Bool{"a": {}, "b": {}, "c": {}}}
}

func (d *smallDisks) tweak(name string, o *NodeOptions) {
	o.Group.FreeDisk = func() FreeDisk {
		if d.alarm[name].Load() {
			return FreeDisk{BeforeFull: 1<<30 - d.taken.Load()}
		}
		return snapshot.UnlimitedDisk()
	}
	open := o.OpenStores
	o.OpenStores = func(q StoreRequest, fatal func(error)) (GroupStores, error) {
		stores, err := open(q, fatal)
		stores.LogBytes = d.logBytes.Load
		return stores, err
	}
}

func logLength(t *testing.T, h *host) uint64 {
	first, err := h.log.FirstIndex()
	require.NoError(t, err)
	last, err := h.log.LastIndex()
	require.NoError(t, err)
	return last - first + 1
}

func TestLogIsTrimmedDuringTheAlarmAndWhenQuiet(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	synctest.Test(t, func(t *testing.T) {
		disks := newSmallDisks()
		b, l := newQueueSim(t, 1500, disks.tweak)
		defer b.close()
		time.Sleep(2 * trimQuiet)
		require.Greater(t, logLength(t, l), uint64(150), "a small log stays")

		disks.alarm[l.name].Store(true)
		time.Sleep(3 * trimLook)
		require.EqualValues(t, trailingEntriesMin, logLength(t, l))
		disks.alarm[l.name].Store(false)
		time.Sleep(trimLook) // the disk is measured again

		disks.logBytes.Store(trimLogBytes + 1)
		b.publish(1500)
		time.Sleep(trimQuiet / 2)
		require.Greater(t, logLength(t, l), uint64(150), "followers may still need it")
		time.Sleep(trimQuiet)
		for _, h := range append(b.others(l), l) {
			require.EqualValues(t, trailingEntriesMin, logLength(t, h))
			b.stop(h)
			b.start(h)
			eventually(t, "all messages", func() bool { return b.missing(h) == "" })
		}
	})
}

func TestLongTrailingLogStaysWithoutTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := newSmallDisks()
		disks.logBytes.Store(trimLogBytes + 1)
		b, l := newQueueSim(t, 1500, func(name string, o *NodeOptions) {
			disks.tweak(name, o)
			o.Group.TrailingBytes = 2 * defaultTrailingBytes
		})
		defer b.close()
		time.Sleep(2 * trimQuiet)
		require.Greater(t, logLength(t, l), uint64(150))
		disks.alarm[l.name].Store(true)
		time.Sleep(3 * trimLook)
		require.EqualValues(t, 1, logLength(t, l), "even its last entries are too large for the disk")
	})
}

func TestLeaderKnowsWhenItsMajorityHasNoRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := newSmallDisks()
		b, l := newQueueSim(t, 100, disks.tweak)
		defer b.close()
		require.Greater(t, l.Group(0).Space().UnderWay(), int64(100_000), "the bodies in memory")
		othersFull := func() bool {
			time.Sleep(3 * diskPollMax)
			return l.Group(0).opts.Budget.Shortage(0) == budget.Disk
		}
		x, y := b.others(l)[0], b.others(l)[1]
		disks.alarm[x.name].Store(true)
		require.False(t, othersFull())
		disks.alarm[y.name].Store(true)
		require.True(t, othersFull())
		disks.alarm[y.name].Store(false)
		require.False(t, othersFull())
		b.stop(y)
		require.True(t, othersFull(), "the node with room is down")
		b.start(y)
	})
}
