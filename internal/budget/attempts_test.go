package budget

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHistoriesOnASharedNodeHoldLargeQueuesWithoutAShortage(t *testing.T) {
	const limit = 50 * mib
	shares := join(New(Options{Memory: 2 * limit}), false, false, false)
	failing := Usage{Messages: mib, Histories: 30 * mib, FreeDisk: plenty}
	require.Equal(t, []Shortage{0, 0, 0}, update(shares, failing, failing, Usage{Messages: 10 * mib, FreeDisk: plenty}))

	_, room := shares[0].Rooms(0, MemoryRoom(limit, mib).LessHistories(failing.Histories))
	room.Used += failing.Histories
	require.True(t, room.Holds(30*mib, 30*mib, Producer))
	require.False(t, room.Holds(mib, 0, Producer))
	_, room = shares[2].Rooms(0, MemoryRoom(limit, 10*mib))
	require.False(t, room.Tight(), "another shard")
}

func TestTheHeapKeepsRoomForDeadLettersToCome(t *testing.T) {
	b := New(Options{Memory: 256 * mib}) // the heap's alarm begins at 192 MiB
	s := join(b, false)[0]
	holds := func(size, ahead int64) bool {
		s.Update(Usage{Messages: 40 * mib, Histories: ahead * mib, Ahead: ahead * mib, FreeDisk: plenty})
		b.NoteHeap(Heap{Live: 160 * mib, Limit: b.Memory})
		_, memory := s.Rooms(0, MemoryRoom(128*mib, 40*mib))
		return memory.Holds(size*mib, 0, Producer)
	}
	require.False(t, holds(39, 0))
	require.True(t, holds(39, 20))
	require.False(t, holds(1, 60), "a neighbour")
}
