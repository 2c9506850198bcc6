package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// entries makes the cluster refuse all messages of a frame after the first ones. takes is how
// many it accepts. Each accepted message goes to 10,000 subscriptions. taken returns the bodies
// of the accepted messages.
func (c *fakeCluster) entries(takes int, cause api.Cause) (taken func() []string) {
	var all []string
	c.setVerdict(func(op transport.Op, payload []byte) *transport.Result {
		if op != transport.OpPublish {
			return nil
		}
		var p transport.Publish
		c.must(p.Decode(payload))
		r := &transport.Result{}
		c.must(transport.EachRecord(p.Records, p.Count, func(b []byte) error {
			m, _, err := MessageOf(b)
			if len(r.Items) >= takes {
				r.Items = append(r.Items, api.Verdict{Code: api.CodeBusy, Cause: cause, RetryAfterMs: 50})
				return err
			}
			r.Items = append(r.Items, api.Verdict{})
			r.Value += 10_000
			all = append(all, string(m.Body))
			return err
		}))
		return r
	})
	return func() []string { return read(c, func() []string { return slices.Clone(all) }) }
}

// TestFullEntryIsRepeated: messages that did not fit into a log entry are stored with the
// next entries, in order, whichever way they were published.
func TestFullEntryIsRepeated(t *testing.T) {
	var want []string
	var ms []Message
	for i := range 2500 {
		want = append(want, fmt.Sprint(i))
		ms = append(ms, Message{Body: []byte(want[i])})
	}
	for name, publish := range map[string]func(*testing.T, *Conn){
		"async": func(t *testing.T, conn *Conn) {
			next := 0
			for i, m := range ms {
				err := conn.PublishAsync(t.Context(), "t", m, func(r Receipt, err error) {
					if err != nil || r.ID.Index == 0 || i != next {
						t.Errorf("message %d, after %d: %v, %v", i, next-1, r, err)
					}
					next++
				})
				if err != nil {
					t.Fatal(err)
				}
			}
		},
		"batch": func(t *testing.T, conn *Conn) {
			results, err := conn.PublishBatch(t.Context(), "t", ms)
			if err != nil {
				t.Fatal(err)
			}
			ids := map[MessageID]bool{}
			for i, r := range results {
				if r.Err != nil || ids[r.ID] {
					t.Fatalf("message %d: %v, %v", i, r.ID, r.Err)
				}
				ids[r.ID] = true
			}
		},
		"unconfirmed": func(t *testing.T, conn *Conn) {
			for i, m := range ms {
				if err := conn.PublishUnconfirmed(t.Context(), "t", m); err != nil {
					t.Fatal(err)
				}
				if i == 0 {
					time.Sleep(time.Second) // now the client knows that the messages go to many queues
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1")
				conn := c.connect(WithMaxInFlight(2000, 1<<20))
				defer conn.Close()
				taken := c.entries(10, api.CauseEntry)
				publish(t, conn)
				if err := conn.Flush(t.Context()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
				equal(t, "taken", taken(), want)
				conn.main.out.mu.Lock()
				defer conn.main.out.mu.Unlock()
				if o := conn.main.out; o.own != (volume{}) || o.total != o.own || len(o.paused) != 0 || len(o.runs) != 0 {
					t.Errorf("%d messages and %d bytes are left, %d paused queues, %d runs", o.total.messages, o.total.bytes, len(o.paused), len(o.runs))
				}
			})
		})
	}
}

// TestRepeatsEndInTime: the client repeats refused messages until the request timeout.
// Messages that waited behind them fail with the same refusal.
func TestRepeatsEndInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect(WithRequestTimeout(5 * time.Second))
		defer conn.Close()
		c.entries(0, api.CauseEntry)
		start := time.Now()
		reported := make(chan error, 20)
		for range 10 {
			err := conn.PublishAsync(t.Context(), "t", Message{}, func(_ Receipt, err error) { reported <- err })
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		results, err := conn.PublishBatch(t.Context(), "t", make([]Message, 10))
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range results {
			reported <- r.Err
		}
		for range 20 {
			if err := <-reported; !errors.Is(err, ErrEntryFull) || !errors.Is(err, ErrBusy) || errors.Is(err, ErrUnknownOutcome) {
				t.Errorf("%v", err)
			}
		}
		if took := time.Since(start); took != 5*time.Second {
			t.Errorf("it took %v", took)
		}
		if tries := c.view().lastSeen().Number; tries > 20 {
			t.Errorf("%d tries", tries)
		}
		c.entries(10, api.CauseEntry)
		publish(t, conn, "there is room again")
	})
}

// TestOperatorCommandsAreRepeated: the client also repeats operators' commands, such as a
// purge, when the log entry was full.
func TestOperatorCommandsAreRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		full := 5
		c.setVerdict(func(transport.Op, []byte) *transport.Result {
			if full--; full < 0 {
				return nil
			}
			return &transport.Result{Code: api.CodeBusy, Cause: api.CauseEntry, RetryAfterMs: 50}
		})
		if n, err := conn.PurgeQueue(t.Context(), "q"); err != nil || n != 3 {
			t.Errorf("%d, %v", n, err)
		}
	})
}

// While a queue makes room, frames that are in flight at the first refusal are not stored before
// the refused message.
func TestFramesInFlightDoNotOvertakeRefusedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		publish(t, conn, "first")
		var stored []string
		c.setVerdict(func(_ transport.Op, payload []byte) *transport.Result {
			var p transport.Publish
			c.must(p.Decode(payload))
			var bodies []string
			c.must(transport.EachRecord(p.Records, p.Count, func(b []byte) error {
				m, _, err := MessageOf(b)
				bodies = append(bodies, string(m.Body))
				return err
			}))
			if bodies[0] == "0" && len(stored) == 0 {
				stored = append(stored, "(0 is refused)")
				time.Sleep(time.Millisecond)
				return &transport.Result{Code: api.CodeBusy, Cause: api.CauseRoom, RetryAfterMs: 50}
			}
			stored = append(stored, bodies...)
			return nil
		})
		for i := range batchesInFlight + 3 {
			if err := conn.PublishAsync(t.Context(), "q", Message{Body: fmt.Append(nil, i)}, nil); err != nil {
				t.Fatal(err)
			}
			if i < batchesInFlight {
				time.Sleep(time.Microsecond) // each message gets a separate frame
			}
		}
		if err := conn.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		equal(t, "stored", stored, []string{"(0 is refused)", "0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10"})
	})
}

// TestEveryOperationIsRepeated: if the log entry was full, the client repeats every kind
// of operation, with growing pauses. A program sees the refusal only when the time for
// the call is up.
func TestEveryOperationIsRepeated(t *testing.T) {
	type operation struct {
		op  transport.Op
		run func(context.Context, *Conn, *Delivery) error
	}
	for name, k := range map[string]operation{
		"publish": {transport.OpPublish, func(ctx context.Context, c *Conn, _ *Delivery) error {
			return errorOf(c.Publish(ctx, "q", Message{}))
		}},
		"commit": {transport.OpCommit, func(ctx context.Context, c *Conn, d *Delivery) error {
			tx := c.NewTx()
			tx.Ack(d)
			return errorOf(tx.Commit(ctx))
		}},
		"settle": {transport.OpSettle, func(ctx context.Context, _ *Conn, d *Delivery) error { return d.Ack(ctx) }},
		"reply":  {transport.OpReply, func(ctx context.Context, _ *Conn, d *Delivery) error { return d.Reply(ctx, Message{}) }},
		"request": {transport.OpRequest, func(ctx context.Context, c *Conn, _ *Delivery) error {
			return errorOf(c.Request(ctx, "q", Message{}))
		}},
		"update queue": {transport.OpQueueChange, func(ctx context.Context, c *Conn, _ *Delivery) error {
			return c.ChangeQueue(ctx, "q", QueueChange{Named: api.AllSettings, Settings: QueueSettings{}})
		}},
		"subscribe": {transport.OpSubscribe, func(ctx context.Context, c *Conn, _ *Delivery) error {
			return c.Subscribe(ctx, Subscription{Topic: "t", Queue: "s"})
		}},
		"consume": {transport.OpConsume, func(ctx context.Context, c *Conn, _ *Delivery) error {
			return errorOf(c.Consume(ctx, "other", new(gather).handle))
		}},
		"delete messages": {transport.OpAmend, func(ctx context.Context, c *Conn, _ *Delivery) error {
			errs, err := c.DeleteMessages(ctx, "q", MessageRef{1, MessageID{Index: 1}})
			return errors.Join(append(errs, err)...)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1")
				conn := c.connect()
				defer conn.Close()
				d := deliveries(t, c, conn, 1)[0]
				d.IsRequest = true
				full, tries := true, 0
				c.setVerdict(func(op transport.Op, _ []byte) *transport.Result {
					if op != k.op {
						return nil
					}
					if tries++; !full && tries > 3 {
						return &transport.Result{}
					}
					r := &transport.Result{Code: api.CodeBusy, Cause: api.CauseEntry, RetryAfterMs: 50}
					if op == transport.OpAmend || op == transport.OpSettle { // their messages are refused one by one
						r = &transport.Result{Items: []api.Verdict{{Code: r.Code, Cause: r.Cause, RetryAfterMs: r.RetryAfterMs}}}
					}
					return r
				})
				count := func() int { return read(c, func() int { return tries }) }
				ctx, cancel := context.WithTimeout(t.Context(), second+25*time.Millisecond) // between two tries
				defer cancel()
				err := k.run(ctx, conn, d)
				// A constant pause of 50 ms makes 21 tries, a growing one 8. For "consume" there
				// are two operations: the other consumer changes its credit.
				if n := count(); !errors.Is(err, ErrEntryFull) || !errors.Is(err, context.DeadlineExceeded) || n < 3 || n > 16 {
					t.Errorf("%d tries, then %v", n, err)
				}
				c.mu.Lock()
				full, tries = false, 0
				c.mu.Unlock()
				if k.op == transport.OpRequest {
					time.AfterFunc(second, func() { c.answerRequest(api.CodeOK, "x") })
					c.setVerdict(nil)
				}
				if err := k.run(t.Context(), conn, d); err != nil {
					t.Errorf("after %d tries: %v", count(), err)
				}
			})
		})
	}
}

// TestAcceptedMessagesShortenThePause: a publisher that is refused now and then, but not
// always, does not slow down.
func TestAcceptedMessagesShortenThePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		tries := 0
		c.setVerdict(func(transport.Op, []byte) *transport.Result {
			if tries++; tries%2 == 0 {
				return nil
			}
			return &transport.Result{Code: api.CodeBusy, Cause: api.CauseEntry, RetryAfterMs: 50}
		})
		start := time.Now()
		for range 20 * api.MaxItems {
			if err := conn.PublishAsync(t.Context(), "q", Message{}, nil); err != nil {
				t.Fatal(err)
			}
		}
		if err := conn.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		if took, refused := time.Since(start), tries/2; refused < 15 || took > time.Duration(refused)*60*time.Millisecond {
			t.Errorf("%v for %d refusals", took, refused)
		}
	})
}

// TestRefusedConsumerAttachesLater: when a session expires, its consumer attaches to the
// next one. While it is refused, the pauses grow.
func TestRefusedConsumerAttachesLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		if _, err := conn.Consume(t.Context(), "q", new(gather).handle); err != nil {
			t.Fatal(err)
		}
		tries := 0
		c.setVerdict(func(op transport.Op, _ []byte) *transport.Result {
			if op == transport.OpConsume {
				tries++
			}
			return &transport.Result{Code: api.CodeBusy, Cause: api.CauseMessages, RetryAfterMs: 50}
		})
		c.expire()
		c.cut("")
		time.Sleep(20 * second)
		if n := read(c, func() int { return tries }); n < 10 || n > 30 {
			t.Errorf("%d tries in 20 s", n)
		}
		c.setVerdict(nil)
		time.Sleep(2 * busyMax)
		if n := len(c.view().consumes); n != 2 {
			t.Errorf("attached %d times", n)
		}
	})
}
