package replay

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestReplaysLeaveMostOfTheTimeToOtherClients(t *testing.T) {
	at := func(ms int) time.Time { return time.UnixMilli(int64(ms)) }
	start := use{at(0), 100}
	require.False(t, use{at(1000), 104}.usedSince(start), "the node's own commands")
	require.False(t, use{at(1000), 0}.usedSince(start), "a shard has left the node")
	require.True(t, use{at(1000), 106}.usedSince(start), "one client that waits behind the replay")

	var s share
	require.Zero(t, s.restLeft(at(0)))
	s.restAfter(at(0), at(100))
	s.restAfter(at(100), at(110))
	require.Equal(t, 190*time.Millisecond, s.restLeft(at(110)), "the short turn of another replay ends no rest")
	s.restAfter(at(1000), at(11_000))
	require.Equal(t, 2*time.Second, s.restLeft(at(11_000)), "a turn that has waited for a leader")
}
