package broker

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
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
		p.a.NoteLimits(t.Context(), &leader)
		p.b.NoteLimits(t.Context(), &follower)
		require.Equal(t, limit.Use{Used: 1, Max: api.MaxConsumersPerQueueV4, Of: "q70"}, leader[limit.Consumers])
		require.Equal(t, limit.Use{Used: 2 * queuesAtOnce, Max: api.MaxQueues, Of: "main"}, leader[limit.Queues])
		require.EqualValues(t, 1, leader[limit.Sessions].Used)
		require.EqualValues(t, 1, follower[limit.Connections].Used)
		require.Zero(t, follower[limit.Queues])
		require.EqualValues(t, 1, leader[limit.SessionConsumers].Used)
		require.Positive(t, leader[limit.UserBytes].Used)
	})
}

func TestFullDeduplicationWindowIsReportedAndExplained(t *testing.T) {
	lettersTest(t, command.VersionCurrent, func(t *testing.T, s *takeStage) {
		s.declare("q", client.QueueSettings{Dedup: time.Minute, DedupCapacity: 2}, client.QueueOptions{})
		for _, id := range []string{"a", "b"} {
			require.NotContains(t, s.reasons("q"), api.ExplainLimit)
			_, err := s.far.Publish(t.Context(), "q", client.Message{DedupID: id})
			require.NoError(t, err)
		}
		var all limit.Uses
		s.a.NoteLimits(t.Context(), &all)
		require.Equal(t, limit.Use{Used: 2, Max: 2, Of: "q"}, all[limit.Dedup])
		require.Contains(t, s.reasons("q")[api.ExplainLimit], "2 of 2 IDs of one deduplication window are in use")
		time.Sleep(2 * time.Minute)
		require.NotContains(t, s.reasons("q"), api.ExplainLimit)
	})
}

func TestLeaderNamesTheClientOfAnotherNodeThatLeaksConsumers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.g.raise(command.VersionCurrent)
		c := attached(t, p.b, 1)
		c.create("q")
		for i := range uint32(820) {
			c.consume("q", i+1)
		}
		var all limit.Uses
		p.a.NoteLimits(t.Context(), &all)
		require.Equal(t, limit.Use{Used: 820, Max: api.MaxConsumersPerSessionV3, Of: p.b.conns.all()[0].text()}, all[limit.SessionConsumers])
	})
}

func TestTheServiceWithTheMostConnectionsIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		attached(t, p.b, 1)
		var all limit.Uses
		limit.Note(&all, limit.ConnectionMemory, 8, 10, "")
		limit.Note(&all, limit.AMQPConnections, 8, 10, "")
		p.b.NoteLimits(t.Context(), &all)
		require.NotEmpty(t, all[limit.ConnectionMemory].By)
		require.Empty(t, all[limit.AMQPConnections].By, "the client is a native one")
	})
}
