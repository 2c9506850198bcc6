package budget

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLargestQueueIsHeldFirstAndAnEmptyOneNever(t *testing.T) {
	r := DiskRoom(40*mib, 700*mib)
	require.True(t, r.Holds(640*mib, 0, Producer))
	require.False(t, r.Holds(60*mib, 0, Producer))
	require.False(t, r.Holds(640*mib, 0, Colleague))
	require.True(t, DiskRoom(27*mib, 700*mib).Holds(640*mib, 0, Colleague))
	require.False(t, DiskRoom(12*mib, 700*mib).Holds(640*mib, 0, Worker))
	require.True(t, DiskRoom(11*mib, 700*mib).Holds(640*mib, 0, Worker))
	require.False(t, DiskRoom(0, 700*mib).Holds(0, 0, Producer))
	require.False(t, DiskRoom(100*mib, 700*mib).Tight())
}

func TestIdleMessagesCountOnce(t *testing.T) {
	r := DiskRoom(10*mib, 700*mib)
	for _, c := range []struct {
		size, idle int64
		held       bool
	}{{mib, 0, true}, {mib, mib, false}, {2 * mib, mib, true}, {9 * mib, 9 * mib, false}, {11 * mib, 11 * mib, true}} {
		require.Equal(t, c.held, r.Holds(c.size, c.idle, Producer), c)
		require.Equal(t, c.held, c.size > r.Limit(c.size, c.idle), c)
	}
}

func TestSingleQueueGetsTheWholeLimitOfMemory(t *testing.T) {
	const limit = 64 * mib
	require.False(t, MemoryRoom(limit, limit).Holds(limit, 0, Producer))
	require.True(t, MemoryRoom(limit, limit+1).Holds(limit+1, 0, Producer))
	require.InDelta(t, limit, MemoryRoom(limit, mib).Limit(mib, 0), ownSizePart)
	require.False(t, MemoryRoom(0, 1<<40).Tight())
}

func TestRoomCountsFollowersAndEntriesSinceTheMeasurement(t *testing.T) {
	s := join(New(Options{}), false)[0]
	free := func(pending int64) int64 {
		disk, _ := s.Rooms(pending, MemoryRoom(0, 0))
		return disk.Free / mib
	}
	s.Update(Usage{FreeDisk: 100 * mib})
	s.Wrote(10 * mib)
	require.EqualValues(t, 78, free(mib))
	s.SetOthersRoom(s.Mark(), 50*mib, nil)
	s.Wrote(mib)
	s.Update(Usage{FreeDisk: 100 * mib})
	require.EqualValues(t, 48, free(0))
}

func TestShardOnASharedNodeIsHeldBeforeItsShortage(t *testing.T) {
	const limit = 64 * mib
	shares := join(New(Options{Memory: 2 * limit}), false, false)
	usages := []Usage{{Messages: 56 * mib, FreeDisk: plenty}, {Messages: 9 * mib, FreeDisk: plenty}}
	require.Equal(t, []Shortage{0, 0}, update(shares, usages...))
	for i, s := range shares {
		alone := MemoryRoom(limit, usages[i].Messages)
		_, here := s.Rooms(0, alone)
		require.Equal(t, i == 0, here.Tight())

		leader := join(New(Options{Memory: 2 * limit}), false)[0]
		leader.SetOthersRoom(0, plenty, s.SharedMemory())
		_, there := leader.Rooms(0, alone)
		require.Equal(t, here, there, "a leader on another node")
	}
}

func TestBacklogIsHeldBeforeTheHeapIsFull(t *testing.T) {
	b := New(Options{Memory: 256 * mib}) // the heap's alarm begins at 192 MiB, and ends at 176
	s := join(b, false)[0]
	holds := func(messages, live int64, who Publisher) bool {
		s.Update(Usage{Messages: messages * mib, FreeDisk: plenty})
		require.False(t, b.NoteHeap(Heap{Live: live * mib, Limit: b.Memory}))
		_, memory := s.Rooms(0, MemoryRoom(128*mib, messages*mib))
		return memory.Holds(messages*mib, 0, who)
	}
	require.False(t, holds(128, 160, Producer))
	require.True(t, holds(64, 175, Producer))
	require.False(t, holds(64, 180, Worker))
	require.False(t, holds(8, 191, Producer), "a small backlog is not the cause")
}

func TestBlockedPublishersOfABacklogStayBelowTheHeapAlarm(t *testing.T) {
	b := New(Options{Memory: 256 * mib})
	join(b, false)[0].Update(Usage{Messages: 128 * mib, FreeDisk: plenty})
	blocked := b.Publishes.Open(nil)
	alarms := func(live int64) bool { return b.NoteHeap(Heap{Live: live + b.Connections.Used(), Limit: b.Memory}) }
	fill := func() (alarm bool) {
		for range 20 {
			alarm = alarms(150 * mib)
			for b.Connections.Open(nil).Take(100 << 10) {
			}
		}
		return alarm
	}
	blocked.Rest(1)
	require.False(t, fill())
	require.Greater(t, b.Connections.Used(), int64(8*mib))
	require.False(t, alarms((150+30)*mib), "the copies of a large message fit")

	b.SetDisplacer(func(string, int) func() bool {
		blocked.Close()
		return func() bool { return true }
	})
	require.True(t, b.Admit("", func() bool { return b.Publishes.Resting() == 0 }))
	b.NoteHeap(Heap{Live: 150*mib + b.Connections.Used(), Limit: b.Memory})
	require.Zero(t, b.Connections.Admits(100<<10), "the next publisher has not been refused yet")
	require.True(t, fill(), "other connections may use all memory")
}

func TestALargeBacklogLeavesRoomForTheWorkOfManyQueues(t *testing.T) {
	for queues, held := range map[int64]bool{0: false, 6 * mib: true} {
		b := New(Options{Memory: 128 * mib})
		s := join(b, false)[0]
		s.Update(Usage{Messages: 40 * mib, Queues: queues, FreeDisk: plenty})
		b.NoteHeap(Heap{Live: 78 * mib, Limit: b.Memory})
		_, room := s.Rooms(0, MemoryRoom(64*mib, 40*mib))
		require.Equal(t, held, room.Holds(40*mib, 0, Producer))
		require.False(t, room.Holds(mib, 0, Producer), "a small queue")
	}
}
