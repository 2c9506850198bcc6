package budget

import (
	"testing"

	"github.com/stretchr/testify/require"
)

const mib = 1 << 20

var usual = Sizes{Bodies: 32 * mib, Snapshot: 256 * mib, Trailing: 256 * mib}

func join(b *Budget, inMemory ...bool) (shares []*Share) {
	for _, m := range inMemory {
		s := b.NewShare(uint32(b.Replicas()), m, usual)
		s.Join()
		shares = append(shares, s)
	}
	return shares
}

func withoutSlack(s *Share) Sizes {
	z := s.Sizes()
	z.Slack = Slack{}
	return z
}

// update reports a usage for each share, twice so that each has seen the others, and returns their shortages.
func update(shares []*Share, usages ...Usage) (short []Shortage) {
	for range 2 {
		short = nil
		for i, s := range shares {
			s.Update(usages[i])
			short = append(short, s.of.Shortage(s.group))
		}
	}
	return short
}

func TestOnlyReplicaHasEverything(t *testing.T) {
	b := New(Options{Memory: 128 * mib})
	only := join(b, false)
	require.Equal(t, []Shortage{0}, update(only, Usage{Messages: 1 << 40, Bodies: 1 << 40, Stored: 1 << 40}))
	require.Equal(t, usual, withoutSlack(only[0]))
	require.EqualValues(t, 5, only[0].FreeDisk(5))
	require.EqualValues(t, 8*mib, b.Buffer(8*mib, 1))
	for _, step := range []struct {
		live int64
		full bool
	}{{599, false}, {600, true}, {550, true}, {549, false}, {599, false}} {
		require.Equal(t, step.full, b.NoteHeap(Heap{Live: step.live, Limit: 800}), step.live)
	}
}

func TestSizesFollowTheReplicas(t *testing.T) {
	b := New(Options{Memory: 1024 * mib})
	shares := join(b, false, true)
	require.Equal(t, usual, withoutSlack(shares[0]), "a memory shard takes nothing from main on a large node")
	require.Equal(t, Sizes{Bodies: 32 * mib, Snapshot: 32 * mib, Trailing: 16 * mib, LogMax: 128 * mib}, withoutSlack(shares[1]))

	more := join(b, false, true, false, false, true, true)
	require.Equal(t, Sizes{Bodies: 8 * mib, Snapshot: 64 * mib, Trailing: 64 * mib}, withoutSlack(shares[0]))
	require.Equal(t, Sizes{Bodies: 8 * mib, Snapshot: 8 * mib, Trailing: 4 * mib, LogMax: 32 * mib}, withoutSlack(shares[1]))
	shares[0].Update(Usage{FreeDisk: 256 * mib})
	require.Equal(t, Sizes{Bodies: 8 * mib, Snapshot: 16 * mib, Trailing: 16 * mib}, withoutSlack(shares[0]), "on a disk that fills up")

	for _, s := range append(more, shares[1]) {
		s.Leave()
	}
	require.Equal(t, usual, withoutSlack(shares[0]))
	require.Nil(t, b.Of(1))
}

func TestSizesHaveALowerBound(t *testing.T) {
	b := New(Options{Memory: 64 * mib})
	join(b, make([]bool, 62)...)
	shares := join(b, false, true)
	require.Equal(t, Sizes{Bodies: mib, Snapshot: 8 * mib, Trailing: 8 * mib}, withoutSlack(shares[0]))
	require.Equal(t, Sizes{Bodies: mib, Snapshot: 2 * mib, Trailing: mib, LogMax: 8 * mib}, withoutSlack(shares[1]))
	require.EqualValues(t, 100, b.Buffer(100, 64))
}

func TestLargeBacklogIsRefusedFirst(t *testing.T) {
	shares := join(New(Options{Memory: 2400}), false, false, true) // the alarm begins at 1,350, and ends below 1,275
	for _, step := range []struct {
		messages [3]int64
		want     []Shortage
	}{
		{[3]int64{1250, 0, 99}, []Shortage{0, 0, 0}},
		{[3]int64{1250, 0, 100}, []Shortage{Backlog, 0, 0}},
		{[3]int64{1225, 0, 50}, []Shortage{Backlog, 0, 0}},
		{[3]int64{1225, 0, 49}, []Shortage{0, 0, 0}},
		{[3]int64{890, 10, 450}, []Shortage{Backlog, 0, Backlog}},
		{[3]int64{1287, 300, 100}, []Shortage{Backlog, Backlog, Backlog}},
		{[3]int64{900, 300, 100}, []Shortage{Backlog, 0, 0}},
		{[3]int64{1600, 0, 100}, []Shortage{Backlog, 0, 0}}, // what got in before the leader knew takes no room from the others
		{[3]int64{1600, 237, 100}, []Shortage{Backlog, Backlog, Backlog}},
	} {
		var usages []Usage
		for _, bytes := range step.messages {
			usages = append(usages, Usage{Messages: bytes, FreeDisk: plenty})
		}
		require.Equal(t, step.want, update(shares, usages...), step.messages)
		require.LessOrEqual(t, shares[1].Steady(), updateShort)
	}
}

func TestLargeBodiesAreRefusedFirst(t *testing.T) {
	shares := join(New(Options{Memory: 2400}), false, false, true) // 1,200 for bodies, 400 for each
	for _, step := range []struct {
		bodies [3]int64
		want   []Shortage
	}{
		{[3]int64{1100, 0, 99}, []Shortage{0, 0, 0}},
		{[3]int64{1100, 0, 100}, []Shortage{Memory, 0, 0}},
		{[3]int64{1000, 0, 50}, []Shortage{Memory, 0, 0}},
		{[3]int64{1000, 0, 49}, []Shortage{0, 0, 0}},
		{[3]int64{800, 10, 400}, []Shortage{Memory, 0, Memory}},
		{[3]int64{1100, 300, 100}, []Shortage{Memory, Memory, Memory}},
		{[3]int64{900, 300, 100}, []Shortage{Memory, 0, 0}},
		{[3]int64{1600, 0, 100}, []Shortage{Memory, 0, 0}}, // what got in before the leader knew takes no room from the others
		{[3]int64{1600, 200, 100}, []Shortage{Memory, Memory, Memory}},
	} {
		var usages []Usage
		for _, bytes := range step.bodies {
			usages = append(usages, Usage{Bodies: bytes, FreeDisk: plenty})
		}
		require.Equal(t, step.want, update(shares, usages...), step.bodies)
		require.LessOrEqual(t, shares[1].Steady(), updateShort)
	}
}

func TestHeapStopsLargeShardsFirst(t *testing.T) {
	b := New(Options{Memory: 800})
	shares := join(b, false, false)
	usages := []Usage{{Messages: 150, Bodies: 50, FreeDisk: plenty}, {Messages: 10, FreeDisk: plenty}}
	require.False(t, b.NoteHeap(Heap{Live: 600, Limit: 800}))
	require.Equal(t, []Shortage{Memory, 0}, update(shares, usages...))
	require.True(t, b.NoteHeap(Heap{Live: 700, Limit: 800}))
	require.Equal(t, []Shortage{Memory, Memory}, update(shares, usages...))
	require.False(t, b.NoteHeap(Heap{Live: 400, Limit: 800}))
	require.Equal(t, []Shortage{0, 0}, update(shares, usages...))
}

func TestLargeShardLeavesDiskSpaceToTheOthers(t *testing.T) {
	shares := join(New(Options{}), false, true)
	for _, step := range []struct {
		large, small, room int64
		want               []Shortage
	}{
		{690, 0, 110, []Shortage{0, 0}},
		{700, 0, 100, []Shortage{Disk, 0}},
		{690, 0, 110, []Shortage{Disk, 0}},
		{700, 90, 10, []Shortage{Disk, 0}},
		{700, 100, 0, []Shortage{Disk, Disk}},
		{600, 80, 120, []Shortage{0, 0}},
		{0, 0, 1, []Shortage{0, 0}}, // other programs fill the disk
	} {
		got := update(shares, Usage{Stored: step.large * mib, FreeDisk: step.room * mib}, Usage{Stored: step.small * mib, FreeDisk: step.room * mib})
		require.Equal(t, step.want, got, step)
	}
	shares = join(New(Options{FillDisk: true}), false, true)
	require.Equal(t, []Shortage{0, 0}, update(shares, Usage{Stored: 800 * mib}, Usage{}))
}

func TestSlackLeavesWorkersTheirRoom(t *testing.T) {
	for _, replicas := range []int64{1, 4} {
		for capacity := 200 * mib * replicas; capacity < 1<<42; capacity *= 2 {
			s := join(New(Options{}), make([]bool, replicas)...)[0]
			s.Update(Usage{FreeDisk: capacity})
			stored := DiskRoom(s.FreeDisk(capacity), 0).Limit(0, 0)
			s.Update(Usage{Stored: stored, FreeDisk: capacity - stored})
			slack, free := s.Sizes().Slack, s.FreeDisk(capacity-stored)
			require.True(t, slack.Tight)
			room := DiskRoom(free-replicas*SlackKinds*slack.Bytes-2*slack.BodyFile, stored)
			require.False(t, room.Holds(stored, 0, Worker), "%d replicas on %d MiB", replicas, capacity/mib)
		}
	}
}

func TestAmpleDiskLimitsNothing(t *testing.T) {
	s := join(New(Options{}), false)[0]
	s.Update(Usage{Stored: 8 << 30, FreeDisk: 4 << 30})
	slack := s.Sizes().Slack
	require.False(t, slack.Tight)
	require.Greater(t, slack.Bytes, usual.Snapshot+usual.Trailing)
	require.Greater(t, slack.BodyFile, int64(40*mib))
}

func TestIDsRaiseTheAlarmNoSoonerThanOtherData(t *testing.T) {
	b := New(Options{Memory: 800})
	require.False(t, b.NoteHeap(Heap{Live: 599, Limit: 800, Counted: 550, IDs: 550}))
	require.True(t, b.NoteHeap(Heap{Live: 600, Limit: 800, Counted: 551, IDs: 551}))
}

func TestABacklogLeavesAMarginBesideIDs(t *testing.T) {
	holds := func(ids int64) bool {
		b := New(Options{Memory: 800 * mib})
		s := join(b, false)[0]
		s.Update(Usage{Messages: 160 * mib, FreeDisk: plenty})
		b.NoteHeap(Heap{Live: 530 * mib, Limit: b.Memory, Counted: 160*mib + ids, IDs: ids})
		_, room := s.Rooms(0, MemoryRoom(400*mib, 160*mib))
		return room.Holds(160*mib, 0, Producer)
	}
	require.False(t, holds(0))
	require.False(t, holds(32*mib))
	require.True(t, holds(320*mib))
}

func TestAHeapNearItsAlarmIsSampledSooner(t *testing.T) {
	b := New(Options{Memory: 1024 * mib})
	s := join(b, false)[0]
	b.NoteHeap(Heap{Live: 100 * mib, Limit: b.Memory})
	require.Greater(t, b.HeapSteady(), updateMax)
	b.NoteHeap(Heap{Live: 760 * mib, Limit: b.Memory, Early: true})
	connections := b.Connections.Limit()
	b.Connections.Open(nil).Force(10 * mib)
	b.NoteHeap(Heap{Live: 760 * mib, Limit: b.Memory, Early: true})
	require.Equal(t, updateMin, b.HeapSteady())
	require.Equal(t, updateMin, s.Update(Usage{FreeDisk: plenty}), "the counts must be as new as the heap")
	require.Equal(t, connections, b.Connections.Limit(), "the reserve for connections is not renewed sooner")
}

// Both take from the same free heap, also between two regular samples.
func TestNewConnectionsAndNewMessagesDoNotCountOnTheSameHeap(t *testing.T) {
	idle := Heap{Live: 40 * mib, Limit: 128 * mib}
	start := func() (*Budget, *Share) {
		b := New(Options{Memory: idle.Limit})
		s := join(b, false)[0]
		b.NoteHeap(idle)
		return b, s
	}
	t.Run("connections first", func(t *testing.T) {
		b, s := start()
		before, connections := s.HeapRoom(0), b.Connections.Open(nil)
		connections.Force(40 * mib)
		require.Equal(t, before-40*mib, s.HeapRoom(0))
		b.NoteHeap(Heap{Live: idle.Live + 40*mib, Limit: idle.Limit})
		require.Equal(t, before-40*mib, s.HeapRoom(0), "a sample that has them counts them once")
		connections.Close()
		require.Equal(t, before-40*mib, s.HeapRoom(0), "only a sample shows that their memory is free")
	})
	t.Run("messages first", func(t *testing.T) {
		b, _ := start()
		before := b.Connections.Limit()
		b.NoteHeap(Heap{Live: idle.Live + 40*mib, Limit: idle.Limit, Early: true})
		require.Less(t, b.Connections.Limit(), before-35*mib)
	})
}

func TestABriefPeakLeavesNoAlarmInAHeapThatRestsBelowIt(t *testing.T) {
	b := New(Options{Memory: 800})
	require.True(t, b.NoteHeap(Heap{Live: 600, Limit: 800}))
	for range easingSamples - 1 {
		require.True(t, b.NoteHeap(Heap{Live: 580, Limit: 800}))
		require.True(t, b.NoteHeap(Heap{Live: 580, Limit: 800, Early: true}))
	}
	require.False(t, b.NoteHeap(Heap{Live: 580, Limit: 800}))
	require.True(t, b.NoteHeap(Heap{Live: 600, Limit: 800, Early: true}), "it begins without a wait")
}

func TestAFloodOfIDsCountsTheBuffersThatGrewWithIt(t *testing.T) {
	b := New(Options{Memory: 800})
	s := join(b, false)[0]
	b.NoteHeap(Heap{Live: 30, Limit: 800})
	b.NoteHeap(Heap{Live: 450, Limit: 800, Counted: 250, IDs: 250})
	_, left := s.IDs()
	require.EqualValues(t, 150, left)
}

func TestTheCacheOfASmallNodeMakesRoomInAShortHeap(t *testing.T) {
	const limit = 128 * mib
	b := New(Options{Memory: limit})
	s := join(b, false)[0]
	for _, step := range []struct{ live, cache int64 }{{limit / 2, 4 * mib}, {limit / 16 * 11, mib}, {limit / 2, 4 * mib}} {
		b.NoteHeap(Heap{Live: step.live, Limit: limit})
		require.Equal(t, step.cache, s.Cache(4*mib))
	}
}
