//go:build linux && e2e

package jepsen

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/api"
)

// routing is a cluster with the shards main, billing and memory, and a queue in each.
type routing struct{ *stage }

var (
	memoryQueue  = client.QueueSettings{Durability: client.DurabilityMemory}
	routedQueues = []string{"orders", "billing.in", "clicks"}
)

// TestClientRoutesToRealShards checks with real nodes what the tests of package client assume of them.
func TestClientRoutesToRealShards(t *testing.T) {
	s := start(t, nodes.Options{})
	early := s.dial(s.cluster.URL(1)) // it has connected without a layout
	_, err := s.admin.CreateShard(s.ctx, "billing", client.ShardSettings{})
	require.NoError(t, err)
	require.NoError(t, s.admin.CreateQueue(s.ctx, "orders", client.QueueSettings{}))
	require.NoError(t, s.admin.CreateQueue(s.ctx, "billing.in", client.QueueSettings{}))
	require.NoError(t, s.admin.CreateQueue(s.ctx, "clicks", memoryQueue))
	r := routing{s}
	t.Run("messages are found by their IDs", func(t *testing.T) { r.findsMessages(t, early) })
	t.Run("requests, topics and transactions work in a memory shard", r.worksInMemory)
	t.Run("a name changes its durability at once", r.changesDurability)
	t.Run("a takeover fences all shards", r.fences)
	t.Run("a deleted shard returns its names", r.deletesShard)
	t.Run("a consumer outlives the crash of all nodes", r.outlivesCrash)
}

func (r routing) findsMessages(t *testing.T, conn *client.Conn) {
	groups := map[uint32]bool{}
	for _, queue := range routedQueues {
		receipt, err := conn.Publish(r.ctx, queue, client.Message{Body: []byte(queue)})
		require.NoError(t, err)
		groups[receipt.ID.Group] = true
		var found []client.MessageID
		for m, err := range conn.Browse(r.ctx, queue, client.Filter{ID: receipt.ID}) {
			require.NoError(t, err)
			found = append(found, m.ID)
		}
		require.Equal(t, []client.MessageID{receipt.ID}, found)
		trace, err := conn.TimelineOf(r.ctx, receipt.ID)
		require.NoError(t, err)
		require.Equal(t, queue, trace.Events[0].Queue)
		edited, err := conn.EditMessage(r.ctx, queue, client.MessageRef{ID: receipt.ID}, client.Message{Body: []byte("new")})
		require.NoError(t, err)
		errs, err := conn.DeleteMessages(r.ctx, queue, client.MessageRef{ID: edited.ID})
		require.NoError(t, err)
		require.NoError(t, errs[0])
	}
	require.Len(t, groups, len(routedQueues))
}

func (r routing) worksInMemory(t *testing.T) {
	conn := r.dial(r.cluster.URL(2), client.WithFollowLeader(false))
	defer conn.Close()
	require.NoError(t, conn.CreateTopic(r.ctx, "views", client.TopicSettings{Durability: client.DurabilityMemory}))
	require.ErrorIs(t, conn.Subscribe(r.ctx, client.Subscription{Topic: "views", Queue: "count"}), client.ErrOtherShard)
	require.NoError(t, conn.Subscribe(r.ctx, client.Subscription{Topic: "views", Queue: "count", Settings: memoryQueue}))
	require.NoError(t, conn.CreateQueue(r.ctx, "replies", memoryQueue))
	_, err := conn.Respond(r.ctx, "clicks", func(_ context.Context, d *client.Delivery) (client.Message, error) {
		return client.Message{Body: d.Body}, nil
	})
	require.NoError(t, err)
	for _, opts := range [][]client.RequestOption{nil, {client.WithDurableReply("replies")}} {
		response, err := conn.Request(r.ctx, "clicks", client.Message{Body: []byte("a")}, opts...)
		require.NoError(t, err)
		require.Equal(t, "a", string(response.Body))
	}
	tx := conn.NewTx()
	tx.Publish("views", client.Message{Subject: "a"})
	tx.Publish("count", client.Message{})
	_, err = tx.Commit(r.ctx)
	require.NoError(t, err)
	info, err := conn.Queue(r.ctx, "count")
	require.NoError(t, err)
	require.EqualValues(t, 2, info.Ready)
	require.NoError(t, conn.ChangeQueue(r.ctx, "count", client.QueueChange{Named: api.AllSettings, Settings: info.Settings}))
	require.ErrorIs(t, conn.ChangeQueue(r.ctx, "orders", client.QueueChange{Named: api.AllSettings, Settings: info.Settings}), client.ErrOtherDurability)
}

func (r routing) changesDurability(t *testing.T) {
	conns := []*client.Conn{r.admin, r.dial(r.cluster.URL(1), client.WithFollowLeader(false))}
	for i, settings := range []client.QueueSettings{memoryQueue, memoryQueue, {}, memoryQueue, {}, {}} {
		creator, other := conns[i%2], conns[1-i%2]
		created, err := creator.CreateQueueIfMissing(r.ctx, "again", settings)
		require.NoError(t, err, i)
		require.Equal(t, client.Created, created, i)
		_, err = other.Publish(r.ctx, "again", client.Message{})
		require.NoError(t, err, i)
		info, err := other.Queue(r.ctx, "again")
		require.NoError(t, err, i)
		require.Equal(t, settings.Durability, info.Durability, i)
		require.ErrorIs(t, other.CreateQueue(r.ctx, "again", client.QueueSettings{Durability: 1 - settings.Durability}), client.ErrOtherSettings, i)
		require.NoError(t, other.DeleteQueue(r.ctx, "again"), i)
	}
}

func (r routing) fences(t *testing.T) {
	old := r.dial(r.cluster.URL(0))
	consumer, err := old.Consume(r.ctx, "billing.in", func(context.Context, *client.Delivery) error { return nil })
	require.NoError(t, err)
	successor := r.dial(r.cluster.URL(1), client.WithSession(old.Session()))
	defer successor.Close()
	r.await(func() bool { return consumer.Err() != nil }, "the end of the consumer")
	require.ErrorIs(t, consumer.Err(), client.ErrFenced)
	_, err = old.Publish(r.ctx, "clicks", client.Message{})
	require.ErrorIs(t, err, client.ErrFenced)
	for _, queue := range routedQueues {
		_, err = successor.PurgeQueue(r.ctx, queue)
		require.NoError(t, err)
	}
}

func (r routing) deletesShard(t *testing.T) {
	conn := r.dial(r.cluster.URL(1))
	defer conn.Close()
	_, err := r.admin.CreateShard(r.ctx, "brief", client.ShardSettings{})
	require.NoError(t, err)
	require.NoError(t, conn.CreateQueue(r.ctx, "brief.q", client.QueueSettings{}))
	require.NoError(t, conn.DeleteQueue(r.ctx, "brief.q"))
	_, err = r.admin.DeleteShard(r.ctx, "brief")
	require.NoError(t, err)
	require.NoError(t, conn.CreateQueue(r.ctx, "brief.q", client.QueueSettings{}))
	info, err := conn.Queue(r.ctx, "brief.q")
	require.NoError(t, err)
	require.Equal(t, "main", info.Shard)
	r.await(func() bool { return conn.State() == client.Connected }, "the end of the shard connection")
}

func (r routing) outlivesCrash(t *testing.T) {
	conn := r.dial(r.cluster.URL(0))
	defer conn.Close()
	id, _ := conn.Session()
	got := make(chan string, 16)
	var last *client.Consumer // of the memory queue
	for _, queue := range routedQueues {
		var err error
		last, err = conn.Consume(r.ctx, queue, func(_ context.Context, d *client.Delivery) error {
			got <- string(d.Body)
			return nil
		})
		require.NoError(t, err)
	}
	mine := func() (queues []string) {
		for k, err := range r.admin.Consumers(r.ctx, "") {
			if err == nil && k.Session == id && k.Node != "" {
				queues = append(queues, k.Queue)
			}
		}
		return queues
	}
	r.await(func() bool { return len(mine()) == len(routedQueues) }, "the list of consumers")
	r.kill(r.cluster.Nodes()...)
	r.restart(r.cluster.Nodes()...)
	r.await(func() bool { return len(mine()) == len(routedQueues) || last.Err() != nil }, "the consumers under the same session ID")
	queues := routedQueues
	if err := last.Err(); err != nil { // on a busy machine, no snapshot may have had the queue yet
		require.ErrorIs(t, err, client.ErrNotFound)
		t.Log("the crash has undone the creation of the memory queue")
		queues = queues[:len(queues)-1]
	}
	producer, waiting := r.dial(r.cluster.URL(1)), map[string]bool{}
	for _, queue := range queues {
		body := fmt.Sprint("after the crash: ", queue)
		_, err := producer.Publish(r.ctx, queue, client.Message{Body: []byte(body)})
		require.NoError(t, err)
		waiting[body] = true
	}
	for len(waiting) > 0 {
		select {
		case body := <-got:
			delete(waiting, body)
		case <-r.ctx.Done():
			t.Fatalf("not delivered: %v", waiting)
		}
	}
}
