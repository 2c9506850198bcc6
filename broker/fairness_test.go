package broker

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ferrymq/ferrymq/transport/api"
)

// TestNeighboursOfBulkProducers: while two producers keep the queue full, a single publish
// and the acks of a consumer are in the next entry, on every node.
func TestNeighboursOfBulkProducers(t *testing.T) {
	for _, tc := range []struct{ name, bulk, small string }{
		{"all at the leader", "a", "a"},
		{"all at a follower", "b", "b"},
		{"producers at a follower", "b", "a"},
		{"producers at the leader", "a", "b"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := newPair(t, func(o *Options) { o.EntryBytes = 64 << 10 })
			at := map[string]*Broker{"a": p.a, "b": p.b}
			consumer, publisher := attached(t, at[tc.small], 1), attached(t, at[tc.small], 2)
			bulk := []*testClient{attached(t, at[tc.bulk], 3), attached(t, at[tc.bulk], 4)}
			consumer.create("jobs")
			consumer.create("bulk")
			consumer.consume("jobs", 1)
			publisher.wantCode(publisher.publish("jobs", "x"), api.CodeOK)
			d := consumer.delivery()

			p.g.hold()
			const each = 8
			var streams [2][]uint32
			for range each {
				for i, c := range bulk {
					streams[i] = append(streams[i], c.publish("bulk", strings.Repeat("x", 60<<10)))
				}
			}
			waitFor(t, "the leader has the backlog", func() bool {
				return p.g.heldCount() == 2 && p.g.heldOps()+queuedOps(p.a, p.g) == 2*each
			})
			underWay := p.g.heldOps()
			one, ack := publisher.publish("jobs", "y"), consumer.settle(api.ActionAck, d)
			waitFor(t, "the leader has the small commands", func() bool { return p.g.heldOps()+queuedOps(p.a, p.g) == 2*each+2 })
			p.g.release(nil)

			consumer.wantCode(ack, api.CodeOK)
			confirmed := publisher.wantCode(one, api.CodeOK).Index
			before := 0
			for i, c := range bulk {
				for _, s := range streams[i] {
					if c.wantCode(s, api.CodeOK).Index < confirmed {
						before++
					}
				}
			}
			if before != underWay {
				t.Errorf("%d bulk publishes went before the small one, %d were under way", before, underWay)
			}
		})
	}
}

// TestSessionQueueBound: one session can fill only a part of the queue, so that other
// sessions can use the rest.
func TestSessionQueueBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bound = 64 << 10
		g := newLeading(t, "a")
		b := startBroker(t, "a", g, nil, func(o *Options) { o.SessionQueueBytes = bound })
		bulk, other := attached(t, b, 1), attached(t, b, 2)
		bulk.create("q")
		g.hold()
		streams := make(chan uint32, 100)
		go func() {
			defer close(streams)
			for range cap(streams) {
				streams <- bulk.publish("q", strings.Repeat("x", 10<<10))
			}
		}()
		synctest.Wait()
		waiting := statusOf(b).QueuedBytes // no other session has any
		if waiting < bound || waiting > bound+11<<10 {
			t.Errorf("a session has %d bytes in the queue, bound %d", waiting, bound)
		}
		before := g.heldOps() + queuedOps(b, g)
		s := other.publish("q", "x")
		synctest.Wait()
		if after := g.heldOps() + queuedOps(b, g); after != before+1 {
			t.Errorf("%d commands taken, %d before another session published one", after, before)
		}
		g.release(nil)
		other.wantCode(s, api.CodeOK)
		for s := range streams {
			bulk.wantCode(s, api.CodeOK)
		}
		bulk.close()
		other.close()
	})
}
