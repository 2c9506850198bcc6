package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestStopWaitsForHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		g := &gather{gate: make(chan struct{})}
		k := consume(t, conn, g.handle)
		c.deliver(1, 10, false, "a", "b", "c")
		synctest.Wait()
		stopped := make(chan error, 1)
		go func() { stopped <- k.Stop(t.Context()) }()
		synctest.Wait()
		select {
		case <-k.Done():
			t.Fatal("done before its handler")
		default:
		}
		close(g.gate)
		if err := <-stopped; err != nil {
			t.Error(err)
		}
		got := actions(c.settles())
		slices.Sort(got)
		equal(t, "settles", got, []string{"ack 10", "nack 11", "nack 12"})
		equal(t, "handled", g.bodies(), []string{"a"})
	})
}

func TestStopEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		g := &gather{gate: make(chan struct{})}
		k := consume(t, conn, g.handle)
		c.deliver(1, 10, false, "a", "b")
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), second)
		defer cancel()
		if err := k.Stop(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("stop: %v", err)
		}
		<-k.Done()
		synctest.Wait()
		if n := len(c.view().cancels); n != 2 || !c.view().cancels[1].Return {
			t.Errorf("cancels %+v", c.view().cancels)
		}
		// A nack would arrive before the cancel, and another consumer would get a request
		// that must not be retried.
		if n := len(c.settles()); n > 1 { // of b, whose handler has not started
			t.Errorf("%d settles beside it", n)
		}
	})
}

// backwards is a context that notifies the functions of AfterFunc in reverse order.
type backwards struct {
	context.Context
	mu   sync.Mutex
	end  []func()
	done chan struct{}
}

func (b *backwards) Done() <-chan struct{} { return b.done }

func (b *backwards) Err() error {
	select {
	case <-b.done:
		return context.Canceled
	default:
		return nil
	}
}

func (b *backwards) AfterFunc(f func()) func() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.end = append(b.end, f)
	return func() bool { return true }
}

func (b *backwards) cancel() {
	close(b.done)
	b.mu.Lock()
	end := slices.Clone(b.end)
	b.mu.Unlock()
	slices.Reverse(end)
	for _, f := range end {
		f()
		synctest.Wait()
	}
}

// When its context ends, a consumer reports that at once, although its derived context ends
// a moment later.
func TestConsumerReportsTheEndOfItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		ctx := &backwards{Context: t.Context(), done: make(chan struct{})}
		k, err := conn.Consume(ctx, "q", new(gather).handle)
		if err != nil {
			t.Fatal(err)
		}
		ctx.cancel()
		<-k.Done()
		if !errors.Is(k.Err(), context.Canceled) {
			t.Errorf("ended by %v", k.Err())
		}
	})
}

// When the context of a consumer ends, the messages in its handlers are returned as
// possibly processed, and the prefetched ones as unstarted.
func TestReasonsOfReturnedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		ctx, cancel := context.WithCancel(t.Context())
		g := &gather{gate: make(chan struct{})} // all handlers block
		k, err := conn.Consume(ctx, "q", g.handle)
		if err != nil {
			t.Fatal(err)
		}
		c.deliver(1, 10, false, "a", "b")
		synctest.Wait()
		cancel()
		<-k.Done()
		reasons := map[uint64]api.Reason{}
		for _, s := range c.settles() {
			reasons[s.Token] = s.Reason
		}
		want := map[uint64]api.Reason{10: api.ReasonShutdown, 11: api.ReasonUnstarted}
		if got := g.bodies(); !slices.Equal(got, []string{"a"}) {
			t.Errorf("%v were begun with", got)
		}
		if !maps.Equal(reasons, want) {
			t.Errorf("reasons %v, want %v", reasons, want)
		}
	})
}

func TestConsumerEndsWithItsContextAndQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		ctx, cancel := context.WithCancel(t.Context())
		g := &gather{}
		k, err := conn.Consume(ctx, "q", g.handle)
		if err != nil {
			t.Fatal(err)
		}
		cancel()
		<-k.Done()
		if !errors.Is(k.Err(), context.Canceled) {
			t.Errorf("ended by %v", k.Err())
		}
		k = consume(t, conn, g.handle)
		fc, handle := c.attached()
		fc.send(transport.OpEvents, 0, &transport.Events{Closed: []transport.Closed{{Handle: handle, Consumer: 2, Code: api.CodeNotFound}}})
		<-k.Done()
		if !errors.Is(k.Err(), ErrNotFound) {
			t.Errorf("ended by %v", k.Err())
		}
		c.setVerdict(func(transport.Op, []byte) *transport.Result {
			return &transport.Result{Code: api.CodeNotFound}
		})
		if _, err := conn.Consume(t.Context(), "none", g.handle); !errors.Is(err, ErrNotFound) {
			t.Errorf("no such queue: %v", err)
		}
	})
}

func TestConsumersSurvive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2")
		conn := c.connect()
		defer conn.Close()
		g := &gather{gate: make(chan struct{}, 10)}
		lost := make(chan error, 1)
		consume(t, conn, func(ctx context.Context, d *Delivery) error {
			err := g.handle(ctx, d)
			if err != nil {
				lost <- context.Cause(ctx)
			}
			return err
		})
		c.deliver(1, 10, false, "a", "b")
		synctest.Wait()
		c.cut("")
		publish(t, conn, "x")
		last := c.view().lastAttach()
		equal(t, "tokens of leases", last.Tokens, []uint64{10, 11})
		if n := len(c.view().consumes); n != 1 {
			t.Errorf("%d consumers made", n)
		}
		g.gate <- struct{}{}
		synctest.Wait()
		equal(t, "settles", actions(c.settles()), []string{"ack 10"})

		c.expire()
		c.cut("")
		if err := <-lost; !errors.Is(err, ErrLeaseLost) || !errors.Is(err, ErrSessionExpired) {
			t.Errorf("lost with its session: %v", err)
		}
		synctest.Wait()
		if n := len(c.view().consumes); n != 2 {
			t.Errorf("%d consumers made", n)
		}
		c.deliver(1, 20, false, "c")
		g.gate <- struct{}{}
		synctest.Wait()
		equal(t, "handled", g.bodies(), []string{"a", "b", "c"})
		equal(t, "settles", actions(c.settles()), []string{"ack 10", "ack 20"})
	})
}

func TestDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		g := &gather{gate: make(chan struct{})}
		k := consume(t, conn, g.handle)
		c.deliver(1, 10, false, "a", "b")
		synctest.Wait()
		time.AfterFunc(second, func() { close(g.gate) })
		if err := conn.Drain(t.Context()); err != nil {
			t.Error(err)
		}
		<-k.Done()
		got := actions(c.settles())
		slices.Sort(got)
		equal(t, "settles", got, []string{"ack 10", "nack 11"})
		synctest.Wait() // until the node has read it
		if conn.State() != Closed || c.view().ended != 1 {
			t.Errorf("%v, %d sessions given up", conn.State(), c.view().ended)
		}
	})
}

func TestAcksAtTheEndCallBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		deliveries := make(chan *Delivery, 2)
		consume(t, conn, func(_ context.Context, d *Delivery) error {
			deliveries <- d
			<-t.Context().Done()
			return nil
		}, WithConcurrency(2))
		c.deliver(1, 10, false, "a", "b")
		underWay, late := <-deliveries, <-deliveries
		reported := make(chan error, 2)
		c.setVerdict(func(transport.Op, []byte) *transport.Result {
			return &transport.Result{Code: api.CodeUnknownOutcome} // the client repeats the operation for as long as it can
		})
		underWay.AckAsync(func(err error) { reported <- err })
		synctest.Wait()
		if err := conn.Close(); err != nil {
			t.Fatal(err)
		}
		if err := <-reported; !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, ErrClosed) {
			t.Errorf("acked before the end: %v", err)
		}
		synctest.Wait() // the notifier has ended
		late.AckAsync(func(err error) { reported <- err })
		if err := <-reported; err == nil {
			t.Error("acked after the end")
		}
	})
}

// A consumer whose context has ended is done soon, even if no node answers. If the
// connection stays open, its settles are sent later.
func TestConsumerEndsWithoutACluster(t *testing.T) {
	for _, outage := range []struct {
		name       string
		begin, end func(c *fakeCluster)
	}{
		{"no node is there", func(c *fakeCluster) { c.setDown("n1", true) }, func(c *fakeCluster) { c.setDown("n1", false) }},
		{"no leader", func(c *fakeCluster) { c.cutOff("n1", true) }, func(c *fakeCluster) { c.cutOff("n1", false) }},
		{"no answer", func(c *fakeCluster) {
			c.setHook(func(*fakeConn, transport.Frame) bool { return true })
		}, func(c *fakeCluster) { c.setHook(nil) }},
	} {
		t.Run(outage.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1")
				conn := c.connect()
				defer conn.Close()
				ctx, cancel := context.WithCancel(t.Context())
				g := &gather{gate: make(chan struct{})}
				k, err := conn.Consume(ctx, "q", func(_ context.Context, d *Delivery) error {
					return g.handle(t.Context(), d) // the handler finishes its message
				})
				if err != nil {
					t.Fatal(err)
				}
				c.deliver(1, 10, false, "a", "b")
				synctest.Wait()
				outage.begin(c)
				synctest.Wait()
				began := time.Now()
				cancel()
				close(g.gate)
				<-k.Done()
				if took := time.Since(began); took > endWithin+second {
					t.Errorf("done after %v", took)
				}
				if err := k.Stop(t.Context()); !errors.Is(err, ErrUnknownOutcome) {
					t.Errorf("stop: %v", err)
				}
				outage.end(c)
				time.Sleep(30 * second)
				synctest.Wait()
				got := actions(c.settles())
				slices.Sort(got)
				equal(t, "settles", got, []string{"ack 10", "nack 11"})
			})
		})
	}
}

// Without a deadline, a shutdown waits for handlers as long as they need. It does not wait
// forever for a cluster that is down.
func TestDrainWithoutACluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		ended := make(chan time.Time, 2)
		for range 2 {
			consume(t, conn, func(context.Context, *Delivery) error {
				time.Sleep(time.Minute)
				ended <- time.Now()
				return nil
			})
		}
		c.deliver(1, 10, false, "a")
		c.deliver(2, 20, false, "b")
		synctest.Wait()
		c.setDown("n1", true)
		err := conn.Drain(context.Background())
		if !errors.Is(err, ErrUnknownOutcome) || len(ended) != 2 {
			t.Errorf("%d handlers have ended, %v", len(ended), err)
		}
		if after := time.Since(<-ended); after < 25*second || after > 65*second {
			t.Errorf("it ended %v after the handlers", after)
		}
	})
}
