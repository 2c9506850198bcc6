package client

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// creditsOf returns the credits that the consumers have had, in order.
func (c *fakeCluster) creditsOf() []uint32 {
	return read(c, func() []uint32 { return slices.Clone(c.prefetches) })
}

// deliverEach delivers n messages, one after the other, to the consumer that was attached
// last.
func (c *fakeCluster) deliverEach(first uint64, n int) {
	for i := range uint64(n) {
		consumes := c.view().consumes
		c.deliver(consumes[len(consumes)-1].Consumer, first+i, false, fmt.Sprint(first+i))
		synctest.Wait()
	}
}

// A consumer prefetches one message for each slow handler, and more after its handlers were
// fast.
func TestPrefetchFollowsTheHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		var takes time.Duration
		k := consume(t, conn, func(context.Context, *Delivery) error {
			time.Sleep(takes)
			return nil
		})
		takes = 2 * second
		for i := range uint64(2 * paceMessages) {
			c.deliverEach(10+i, 1)
			time.Sleep(takes)
		}
		equal(t, "credits of slow handlers", c.creditsOf(), []uint32{1})

		takes = time.Millisecond
		for i := range uint64(20) {
			c.deliverEach(30+i, 1)
			time.Sleep(takes)
		}
		synctest.Wait()
		credits := c.creditsOf()
		if n := len(credits); n < 2 || credits[n-1] != defaultPrefetch {
			t.Errorf("credits of fast handlers: %d", credits)
		}

		takes = 10 * second
		settled := len(c.settles())
		c.deliverEach(60, 4)
		time.Sleep(slowAfter + 100*time.Millisecond)
		synctest.Wait()
		equal(t, "given back by a slow one", actions(c.settles()[settled:]), []string{"nack 61", "nack 62", "nack 63"})
		credits = c.creditsOf()
		if last := credits[len(credits)-1]; last != 1 {
			t.Errorf("credits of a handler that is slow again: %d", credits)
		}
		if err := k.Stop(t.Context()); err != nil {
			t.Error(err)
		}
		open := map[uint32]bool{}
		for _, k := range c.view().consumes {
			open[k.Consumer] = true
		}
		for _, k := range c.view().cancels {
			delete(open, k.Consumer)
		}
		if len(open) > 0 {
			t.Errorf("left at the cluster: %v", open)
		}
	})
}

// A consumer with fast handlers prefetches more than the default. A single slow message
// does not change this.
func TestPrefetchOfFastHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		var takes time.Duration
		consume(t, conn, func(context.Context, *Delivery) error {
			time.Sleep(takes)
			return nil
		})
		const ramp = paceMessages + defaultPrefetch
		c.deliverEach(1, ramp)
		equal(t, "credits", c.creditsOf(), []uint32{1, defaultPrefetch, fastPrefetch})

		c.deliverEach(100, fastPrefetch)
		takes = slowAfter / 10
		c.deliverEach(5000, 1)
		time.Sleep(takes)
		takes = 0
		c.deliverEach(5001, fastPrefetch)
		equal(t, "credits after a slow message", c.creditsOf(), []uint32{1, defaultPrefetch, fastPrefetch})
	})
}

// Consumers with fast handlers leave credit for the other consumers of their session.
func TestPrefetchSharesTheSession(t *testing.T) {
	const consumers = 256 // the maximum of a session
	m := &manager{consumers: map[uint32]*Consumer{}}
	for i := range uint32(consumers) {
		m.consumers[i] = &Consumer{pace: pace{credit: defaultPrefetch}}
	}
	sum := 0
	for _, k := range m.consumers {
		k.pace.credit = max(min(m.creditShare(k), fastPrefetch), defaultPrefetch)
		sum += k.pace.credit
	}
	if free := api.MaxSessionCredit - sum; free < fastPrefetch {
		t.Errorf("%d messages of credit left", free)
	}
}

// The client does not adjust a prefetch that the program has set, or that of an exclusive
// queue.
func TestPrefetchIsNotAdjusted(t *testing.T) {
	for _, x := range []struct {
		name      string
		exclusive bool
		opts      []ConsumeOption
		want      uint32
	}{
		{"chosen", false, []ConsumeOption{WithPrefetch(7)}, 7},
		{"exclusive", true, nil, defaultPrefetch},
		{"without acks", false, []ConsumeOption{WithoutAcks()}, defaultPrefetch},
	} {
		t.Run(x.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1")
				c.setHook(func(fc *fakeConn, f transport.Frame) bool {
					if f.Op != transport.OpQuery {
						return false
					}
					info := api.QueueInfo{Name: "q", Settings: api.QueueSettings{Exclusive: x.exclusive}}
					fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: transport.QueueReply(info).AppendTo(nil)})
					return true
				})
				conn := c.connect()
				defer conn.Close()
				consume(t, conn, new(gather).handle, x.opts...)
				for i := range uint64(3 * paceMessages) {
					c.deliver(1, 1+i, x.name == "without acks", "x")
					synctest.Wait()
				}
				equal(t, "credits", c.creditsOf(), []uint32{x.want})
			})
		})
	}
}

// A loop that receives more messages before it settles the first ones gets a higher
// prefetch.
func TestPrefetchOfALoopThatSettlesLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		time.AfterFunc(second, func() { c.deliver(1, 10, false, "a") })
		time.AfterFunc(2*second, func() { c.deliver(1, 11, false, "b") })
		var leased []*Delivery
		for d, err := range conn.Messages(t.Context(), "q") {
			if err != nil {
				t.Fatal(err)
			}
			if leased = append(leased, d); len(leased) == 2 {
				break
			}
		}
		equal(t, "credits", c.creditsOf(), []uint32{1, defaultPrefetch})
		for _, d := range leased {
			if err := d.Ack(t.Context()); err != nil {
				t.Error(err)
			}
		}
		got := actions(c.settles())
		slices.Sort(got)
		equal(t, "settles", got, []string{"ack 10", "ack 11"})
	})
}

// If the cluster refuses another credit, or the link is lost, the consumer continues with
// its current credit.
func TestPrefetchThatTheNodeCannotChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		g := &gather{}
		consume(t, conn, g.handle)
		c.setVerdict(func(op transport.Op, _ []byte) *transport.Result {
			if op != transport.OpSetCredit {
				return nil
			}
			return &transport.Result{Code: api.CodeBusy, Cause: api.CauseSessions}
		})
		for i := range uint64(2 * paceMessages) {
			c.deliver(1, 10+i, false, "x")
			synctest.Wait()
		}
		c.setVerdict(nil)
		time.Sleep(paceRetry)
		c.setHook(c.losing(transport.OpSetCredit, true))
		for i := range uint64(2 * paceMessages) {
			c.deliver(1, 30+i, false, "x")
			synctest.Wait()
		}
		time.Sleep(second)
		synctest.Wait()
		c.deliver(1, 50, false, "last")
		synctest.Wait()
		if got := g.bodies(); len(got) != 4*paceMessages+1 || got[4*paceMessages] != "last" {
			t.Errorf("handled %v", got)
		}
		equal(t, "credits", c.creditsOf(), []uint32{1, defaultPrefetch})
	})
}

// New messages may arrive together with a change of credit while the handler is busy for a
// long time.
func TestSlowAfterAChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		handled := 0
		consume(t, conn, func(context.Context, *Delivery) error {
			if handled++; handled > paceMessages {
				time.Sleep(10 * second)
			}
			return nil
		})
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op != transport.OpSetCredit {
				return false
			}
			c.setHook(nil)
			fc.take(f)
			c.deliver(1, 50, false, "a", "b", "c")
			return true
		})
		c.deliverEach(10, paceMessages)
		time.Sleep(slowAfter + 100*time.Millisecond)
		synctest.Wait()
		equal(t, "settles", actions(c.settles())[paceMessages:], []string{"nack 51", "nack 52"})
		time.Sleep(10 * second)
	})
}
