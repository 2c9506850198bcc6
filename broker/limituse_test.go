package broker

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/admin/limit"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestLeaderReportsTheHighestUseOfItsShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.g.raise(command.VersionCurrent)
		c := attached(t, p.b, 1)
		for i := range queuesAtOnce {
			c.create(fmt.Sprint("q", i))
		}
		c.consume("q70", 1)
		var leader, follower limit.Uses
		p.a.NoteLimits(&leader)
		p.b.NoteLimits(&follower)
		require.Equal(t, limit.Use{Used: 1, Max: api.MaxConsumersPerQueueV4, Of: "q70"}, leader[limit.Consumers])
		require.Equal(t, limit.Use{Used: 2 * queuesAtOnce, Max: api.MaxQueues, Of: "main"}, leader[limit.Queues])
		require.EqualValues(t, 1, leader[limit.Sessions].Used)
		require.EqualValues(t, 1, follower[limit.Connections].Used)
		require.Zero(t, follower[limit.Queues])
	})
}
