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
