//go:build linux && e2e

package jepsen

import (
	"context"
	"fmt"
	"math/rand/v2"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// traceUnderKills tests the traces of messages that were acked. The current leader
// returns the trace of each message, also for events before it led, and at the end
// every node does. A node without a trace reports that.
func traceUnderKills(s *scene) {
	const queue = "traced"
	s.createQueue(queue, client.QueueSettings{})
	s.begins()

	acked := make(chan client.MessageID, 64)
	s.consume(s.connect(1), queue, func(_ context.Context, d *client.Delivery) error {
		if err := d.Ack(s.ctx); err != nil {
			s.t.Errorf("ack of %v: %v", d.ID, err)
		}
		acked <- d.ID
		return nil
	}, client.WithPrefetch(1))

	type gone struct {
		id     client.MessageID
		deaths int // number of dead leaders at the ack
	}
	var all []gone
	whole, later := 0, 0 // complete traces; traces of messages acked before a leader died
	producer, reader := s.connect(0), s.connect(2)
	for i := range s.work(50, func() bool { return later > 20 }) {
		r, err := producer.Publish(s.ctx, queue, client.Message{Body: fmt.Append(nil, i)})
		require.NoError(s.t, err)
		for id := (client.MessageID{}); id != r.ID; {
			select {
			case id = <-acked:
			case <-s.ctx.Done():
				require.NoError(s.t, s.ctx.Err(), "waiting for %v", r.ID)
			}
		}
		all = append(all, gone{r.ID, s.deaths()})
		one := all[rand.N(len(all))]
		trace, err := reader.TimelineOf(s.ctx, one.id)
		require.NoError(s.t, err)
		if !s.lifeOf(trace) {
			require.Greater(s.t, trace.FromIndex, one.id.Index, "%v is neither known nor reported as forgotten: %+v", one.id, trace)
			continue
		}
		whole++
		if s.deaths() > one.deaths {
			later++
		}
	}
	last := all[len(all)-1].id
	for i, n := range s.cluster.Nodes() {
		c := s.dial(s.cluster.URL(i), client.WithFollowLeader(false))
		s.await(func() bool {
			trace, err := c.TimelineOf(s.ctx, last, client.Stale())
			return err == nil && (s.lifeOf(trace) || trace.FromIndex > last.Index)
		}, n.Name+" to know what became of the last message")
	}
	s.finished("%d messages, %d whole traces, %d of them by another leader", len(all), whole, later)
}

// lifeOf reports whether a trace has every event of a message that was published,
// delivered and acked.
func (s *scene) lifeOf(t client.Timeline) bool {
	s.t.Helper()
	n := len(t.Events)
	if n < 3 || t.Events[0].Kind != api.TracePublished || t.Events[n-1].Kind != api.TraceAcked {
		return false
	}
	delivered := 0
	for i, e := range t.Events {
		if e.Kind == api.TraceDelivered {
			delivered++
		}
		if i > 0 && e.Index < t.Events[i-1].Index {
			s.t.Errorf("%v is traced backwards: %+v", t.ID, t.Events)
		}
	}
	return delivered > 0
}
