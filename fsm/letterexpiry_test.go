package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestAgeOfACopyEndsDeadLettersUnlessItIsFrozen(t *testing.T) {
	const made, day = 1_800_000_000_000, 24 * 3600_000
	for _, frozen := range []bool{false, true} {
		d := newDriver(t)
		d.lease = made
		d.do(&command.SetVersion{Version: command.VersionCurrent})
		d.ok(createWith(d.op(), "q", api.QueueRules{MaxReady: api.LimitOf(0), DeadLetterTTLMs: day}))
		for range 5 { // more than one entry can expire
			d.publish("q", 1000)
		}
		require.NoError(t, d.s.StartNewCluster(0, made+2*day))
		if !frozen {
			require.NoError(t, d.s.CountAge(made+2*day))
			require.EqualValues(t, 5000, d.queue("q.dlq").Expired)
			require.Zero(t, d.queue("q.dlq").Ready)
			continue
		}
		now := d.s.Clock()
		now.WallMillis += 2 * day
		_, err := d.s.Apply(d.s.index+1, entryOf(now, &command.Checkpoint{}))
		require.NoError(t, err)
		require.EqualValues(t, 5000, d.queue("q.dlq").Ready)
		page, _ := d.s.Browse("q.dlq", BrowseQuery{Limit: 1})
		require.Equal(t, now.WallMillis+day, page.Messages[0].ExpiresMillis)
	}
}
