package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestSettlesAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		var errs []error
		var mu sync.Mutex
		g := &gather{}
		consume(t, conn, g.handle, WithErrorFunc(func(err error) {
			mu.Lock()
			defer mu.Unlock()
			errs = append(errs, err)
		}))
		c.setVerdict(func(op transport.Op, _ []byte) *transport.Result {
			return &transport.Result{Code: api.CodeLeaseLost, Cause: api.CauseSessionEnded}
		})
		c.deliver(1, 10, false, "a")
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		var e *Error
		if len(errs) != 1 || !errors.Is(errs[0], ErrLeaseLost) || !errors.As(errs[0], &e) || e.Cause != api.CauseSessionEnded {
			t.Errorf("errors %v", errs)
		}
	})
}

func TestAcksShareFramesAndCallBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		var acked atomic.Int32
		n := 0
		consumed := make(chan struct{})
		go func() {
			defer close(consumed)
			for d, err := range conn.Messages(t.Context(), "q", WithPrefetch(4000)) {
				if err != nil {
					t.Error(err)
					return
				}
				d.AckAsync(func(err error) {
					if err == nil {
						acked.Add(1)
					}
				})
				if n++; n == 3000 {
					return
				}
			}
		}()
		synctest.Wait()
		for i := range 3 {
			c.deliver(1, uint64(1000*i+1), false, slices.Repeat([]string{"x"}, 1000)...)
		}
		<-consumed
		if err := conn.Flush(t.Context()); err != nil || acked.Load() != 3000 {
			t.Errorf("%d acked, %v", acked.Load(), err)
		}
		if frames := len(c.view().seen); frames > 200 {
			t.Errorf("3000 acks in %d frames", frames)
		}
	})
}

// The context of a delivery ends when the message is settled. A caller that waits for the
// result with this context must get the result, and not an unknown outcome.
func TestSettleWithTheDeliverysContext(t *testing.T) {
	k := newConsumer(t.Context(), &shardConn{conn: &Conn{}}, "q", nil, consumeOptions{})
	d := &Delivery{Queue: "q", k: k, state: stateSettling}
	s := d.newSettle("ack", api.SettleItem{Action: api.ActionAck})
	s.answer = make(chan error, 1)
	ctx := d.Context()
	d.settled(s, nil)
	<-ctx.Done()
	select {
	case err := <-s.answer:
		if err != nil {
			t.Error(err)
		}
	default:
		t.Error("the context ended before the answer was there")
	}
}

func TestSettleContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		done := make(chan struct{})
		consume(t, conn, func(_ context.Context, d *Delivery) error {
			defer close(done)
			c.setHook(func(_ *fakeConn, f transport.Frame) bool { return f.Op == transport.OpSettle })
			ctx, cancel := context.WithTimeout(context.Background(), second)
			defer cancel()
			if err := d.Ack(ctx); !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("ack after it was sent: %v", err)
			}
			if err := d.Ack(context.Background()); !errors.Is(err, ErrLeaseLost) {
				t.Errorf("second ack: %v", err)
			}
			return nil
		})
		c.deliver(1, 10, false, "a")
		<-done
		c.setHook(nil)
		c.cut("")
		synctest.Wait()
		equal(t, "settles", actions(c.settles()), []string{"ack 10"})
	})
}

// TestErrorsAreTexts: the client sends only valid UTF-8 as an error text, even if the text
// is cut within a character or contains other bytes.
func TestErrorsAreTexts(t *testing.T) {
	long := "x" + strings.Repeat("é", api.MaxErrorBytes)
	nacked, err := nackOf([]NackOption{WithError(long)})
	if err != nil {
		t.Fatal(err)
	}
	want := long[:255] + "…" + long[len(long)-764:] // both cuts are within a character
	for _, item := range []api.SettleItem{nacked, rejectItem(long)} {
		if item.Error != want {
			t.Errorf("kept %d bytes, ending in %q", len(item.Error), item.Error[len(item.Error)-2:])
		}
	}
	if got := rejectItem("bad key \xff\xfe!").Error; got != "bad key \uFFFD!" {
		t.Errorf("bytes that are no text: %q", got)
	}
	if whole := strings.Repeat("é", api.MaxErrorBytes/2); rejectItem(whole).Error != whole {
		t.Error("what fits was cut")
	}
}

// TestLastAcksDoNotWaitForAnswers: acks wait for others to share a frame with
// only while the consumer holds messages that are not settled.
func TestLastAcksDoNotWaitForAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		var acks atomic.Int32 // acks that have arrived; none is answered
		c.setHook(func(_ *fakeConn, f transport.Frame) bool {
			if f.Op != transport.OpSettle {
				return false
			}
			var s transport.Settle
			c.must(s.Decode(f.Payload))
			acks.Add(int32(len(s.Items)))
			return true
		})
		consume(t, conn, func(context.Context, *Delivery) error {
			time.Sleep(time.Millisecond)
			return nil
		}, WithPrefetch(12))
		c.deliver(1, 10, false, slices.Repeat([]string{"x"}, 12)...)
		time.Sleep(11*time.Millisecond + time.Millisecond/2)
		synctest.Wait()
		if n := acks.Load(); n != settlesInFlight {
			t.Errorf("%d acks sent while one message was worked on, want %d", n, settlesInFlight)
		}
		time.Sleep(time.Millisecond)
		synctest.Wait()
		if n := acks.Load(); n != 12 {
			t.Errorf("%d acks sent when all were settled, want 12", n)
		}
	})
}

func TestAMessageWithADedupIDDoesNotOvertakeAcks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		var acks, beforePublish atomic.Int32 // no ack is answered
		c.setHook(func(_ *fakeConn, f transport.Frame) bool {
			switch f.Op {
			case transport.OpSettle:
				var s transport.Settle
				c.must(s.Decode(f.Payload))
				acks.Add(int32(len(s.Items)))
			case transport.OpPublish:
				beforePublish.Store(acks.Load())
			}
			return f.Op == transport.OpSettle
		})
		consume(t, conn, func(context.Context, *Delivery) error {
			time.Sleep(time.Millisecond)
			return nil
		}, WithPrefetch(6))
		c.deliver(1, 10, false, slices.Repeat([]string{"x"}, 6)...)
		time.Sleep(5*time.Millisecond + time.Millisecond/2)
		expect := func(id string, want int32) {
			c.must(conn.PublishAsync(t.Context(), "q", Message{DedupID: id}, nil))
			synctest.Wait()
			if n := beforePublish.Load(); n != want {
				t.Errorf("%d acks before the message with the ID %q, want %d", n, id, want)
			}
		}
		expect("", settlesInFlight)
		expect("job", 5)
		time.Sleep(time.Millisecond)
	})
}

func TestTheListOfWaitingSettlesKeepsNoSentOneAlive(t *testing.T) {
	o := outbox{window: &window{}}
	list := []*settle{{}, {}}
	o.settles.waiting = list
	o.nextSettles(true)
	if list[0] != nil || list[1] != nil {
		t.Error("the list still refers to sent settles, and so to their deliveries")
	}
}
