package broker

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// hundredQueues is about the memory of so many queues.
const hundredQueues = 200_000

// leak creates up to 150 queues, and returns how many it got.
func (c *testClient) leak(prefix string) (n int) {
	for n < 150 && c.outcome(transport.OpQueueCreate, transport.QueueCreate{OpHeader: c.header(), Queue: fmt.Sprint(prefix, n)}) == api.CodeOK {
		n++
	}
	return n
}

func TestMemoryOfTheLeaderLimitsNewQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t, func(o *Options) {
			o.QueuesLimit = map[string]int64{"a": hundredQueues, "b": 10 * hundredQueues}[o.Node]
		})
		for i, node := range []*Broker{p.a, p.b} {
			c := attached(t, node, byte(i+1))
			require.InDelta(t, 94, c.leak("vhost.office.q"), 8)
			c.wantCode(c.send(transport.OpTopicCreate, transport.TopicCreate{OpHeader: c.header(), Topic: "t"}), api.CodeOK)
			c.wantCode(c.send(transport.OpSubscribe, transport.Subscribe{OpHeader: c.header(), Topic: "t", Queue: "vhost.office.s", Filter: ">"}), api.CodeBusy)
			c.create(fmt.Sprint("vhost.shop.q", i))
		}
		var uses limit.Uses
		p.a.NoteLimits(t.Context(), &uses)
		require.Greater(t, uses[limit.QueueMemory].Part(), 0.9)
		require.Contains(t, uses[limit.QueueMemory].By, "vhost office")
	})
}

func TestRestoreAtAFollowerIsNoLeak(t *testing.T) {
	lettersTest(t, command.VersionCurrent, func(t *testing.T, s *takeStage) {
		require.ErrorIs(t, s.far.CreateQueue(t.Context(), "q", client.QueueSettings{}), client.ErrTooMany)
		require.NoError(t, s.dial(s.b, client.WithName(restoreClient)).CreateQueue(t.Context(), "q", client.QueueSettings{}))
	}, func(o *Options) { o.QueuesLimit = 1 })
}

func TestShardsOfANodeShareItsMemoryForQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		synctest.Wait()
		s.nodes["b"].o.QueuesLimit = hundredQueues
		require.InDelta(t, 94, s.session("c", "", web, 1).leak("web.q"), 8)
		time.Sleep(2 * sampleEvery)
		require.InDelta(t, 5, s.session("c", "", billing, 2).leak("billing.q"), 2)
	})
}
