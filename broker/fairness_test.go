package broker

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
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

// TestAnswersToAnOlderNode: a node of an older build gets answers in the order of its
// commands. If one were missing, the node would treat the command as lost.
func TestAnswersToAnOlderNode(t *testing.T) {
	p := newPair(t, func(o *Options) { o.EntryBytes = 64 << 10 })
	near := attached(t, p.a, 1)
	near.create("q")
	for n := byte(2); n <= 3; n++ {
		attached(t, p.b, n)
	}
	p.pa.mu.Lock()
	p.pa.keep, p.pa.sent = true, nil
	p.pa.mu.Unlock()
	p.g.hold()
	const first, each = 1 << generationShift, 5
	number := uint64(first)
	for i := range uint64(each) {
		for session, size := range map[byte]int{2: 60 << 10, 3: 10} {
			m := publishOf(transport.OpHeader{}, "q", strings.Repeat("x", size))
			command := command.Append(nil, &command.Publish{
				OpHeader: command.OpHeader{Session: api.SessionID{session}, Epoch: 1, Number: i + 1},
				Queue:    "q", Count: m.Count, Records: m.Records,
			})
			submit := transport.PeerSubmit{First: number, Count: 1, Commands: command}
			number++
			p.a.PeerFrame("b", transport.Frame{Op: transport.OpPeerSubmit, Payload: submit.AppendTo(nil)})
		}
	}
	p.g.release(nil)
	var numbers []uint64
	waitFor(t, "all answers", func() bool {
		p.pa.mu.Lock()
		defer p.pa.mu.Unlock()
		numbers = numbers[:0]
		for _, f := range p.pa.sent {
			var e transport.PeerEvents
			if err := e.Decode(f.Payload); err != nil {
				t.Fatal(err)
			}
			for _, r := range e.Results {
				if r.Result.Code != api.CodeOK {
					t.Fatalf("command %d: %+v", r.Number-first, r.Result)
				}
				numbers = append(numbers, r.Number-first)
			}
		}
		return len(numbers) == 2*each
	})
	for i, n := range numbers {
		if n != uint64(i) {
			t.Fatalf("answers in the order %v", numbers)
		}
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
