package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// hookLog records what hooks see.
type hookLog struct {
	mu    sync.Mutex
	lines []string
}

func (l *hookLog) add(format string, a ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, fmt.Sprintf(format, a...))
}

// take returns the lines since its last call.
func (l *hookLog) take() []string {
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	lines := l.lines
	l.lines = nil
	return lines
}

type hookKey struct{}

// stamp is a hook that appends the value of its context to the body and to a header.
func (l *hookLog) stamp(ctx context.Context, o Outgoing) func(Receipt, error) {
	stamp, _ := ctx.Value(hookKey{}).(string)
	o.Message.Header.Add("stamp", stamp)
	o.Message.Body = slices.Concat(o.Message.Body, []byte(stamp))
	return func(r Receipt, err error) {
		l.add("%s %s %s receipt=%v error=%v", o.Op, o.Queue, o.Message.Body, r != Receipt{}, err != nil)
	}
}

func stamped(t *testing.T, stamp string) context.Context {
	return context.WithValue(t.Context(), hookKey{}, stamp)
}

func noErrors(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func TestPublishHookChangesACopyInEveryKindOfPublish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newFakeCluster(t, "n1"), new(hookLog)
		conn := c.connect(WithPublishHook(log.stamp), WithPublishHook(nil))
		defer conn.Close()
		values := []string{"own", "spare"}
		m := Message{Body: []byte("m"), Header: Header{"stamp": values[:1]}}

		_, err := conn.Publish(stamped(t, "1"), "q", m)
		noErrors(t, err)
		batch := []Message{m, {Body: []byte("n"), TTL: -1}}
		_, err = conn.PublishBatch(stamped(t, "2"), "q", batch)
		noErrors(t, err)
		noErrors(t, conn.PublishAsync(stamped(t, "3"), "q", m, func(Receipt, error) { log.add("callback") }), conn.Flush(t.Context()))
		if err := conn.PublishAsync(stamped(t, "4"), "q", Message{TTL: -1}, nil); !errors.Is(err, ErrInvalid) {
			t.Errorf("an invalid message: %v", err)
		}
		noErrors(t, conn.PublishUnconfirmed(stamped(t, "5"), "q", m))

		equal(t, "results", log.take(), []string{
			"publish q m1 receipt=true error=false",
			"publish q m2 receipt=true error=false", "publish q n2 receipt=false error=true",
			"publish q m3 receipt=true error=false", "callback",
			"publish q 4 receipt=false error=true",
			"publish q m5 receipt=false error=false",
		})
		equal(t, "bodies", c.bodies(), []string{"m1", "m2", "m3", "m5"})
		equal(t, "the caller's header", slices.Concat(m.Header["stamp"], values), []string{"own", "own", "spare"})
		if string(batch[0].Body) != "m" || batch[1].Header != nil {
			t.Errorf("the caller's batch has changed: %+v", batch)
		}
	})
}

func TestPublishHookRunsOnceForARepeatedMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newFakeCluster(t, "n1"), new(hookLog)
		conn := c.connect(WithPublishHook(log.stamp))
		defer conn.Close()
		refusals := 2
		c.setVerdict(func(op transport.Op, _ []byte) *transport.Result {
			if op != transport.OpPublish || refusals == 0 {
				return nil
			}
			refusals--
			return &transport.Result{Code: api.CodeBusy, Cause: api.CauseMessages}
		})
		_, err := conn.Publish(stamped(t, "1"), "q", Message{})
		noErrors(t, err)
		equal(t, "results", log.take(), []string{"publish q 1 receipt=true error=false"})
		equal(t, "bodies", c.bodies(), []string{"1"})
	})
}

func TestPublishHookRunsAtEachCommitOfATx(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newFakeCluster(t, "n1"), new(hookLog)
		conn := c.connect(WithPublishHook(log.stamp))
		defer conn.Close()
		tx := conn.NewTx()
		tx.Ack(deliveries(t, c, conn, 1)[0])
		tx.Publish("a", Message{Body: []byte("x"), Header: Header{"h": {"v"}}, GroupKey: "g", Delay: time.Second, Priority: Priority(9)})
		tx.Publish("b", Message{Body: []byte("y")})
		equal(t, "before the commit", log.take(), nil)

		c.setVerdict(func(transport.Op, []byte) *transport.Result { return &transport.Result{Code: api.CodeNotFound} })
		if _, err := tx.Commit(stamped(t, "1")); !errors.Is(err, ErrNotFound) {
			t.Errorf("the first commit: %v", err)
		}
		c.setVerdict(nil)
		_, err := tx.Commit(stamped(t, "2"))
		noErrors(t, err)
		if _, err := tx.Commit(stamped(t, "3")); !errors.Is(err, ErrInvalid) {
			t.Errorf("the commit of an applied Tx: %v", err)
		}

		equal(t, "results", log.take(), []string{
			"commit a x1 receipt=false error=true", "commit b y1 receipt=false error=true",
			"commit a x2 receipt=true error=false", "commit b y2 receipt=true error=false",
		})
		equal(t, "bodies", c.bodies(), []string{"x2", "y2"})
		equal(t, "settles", actions(c.settles()), []string{"ack 10"})
		m, _ := c.parse(c.commits[0].Publishes[0].Records)
		if got := fmt.Sprint(m.Header, m.GroupKey, m.Delay, *m.Priority); got != "map[h:[v] stamp:[2]]g1s 9" {
			t.Errorf("the message is %s", got)
		}
	})
}

func TestHandlerIsNotAckedIfAHookMadeItsTxTooLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newFakeCluster(t, "n1"), new(hookLog)
		conn := c.connect(WithPublishHook(log.stamp))
		defer conn.Close()
		consume(t, conn, func(_ context.Context, d *Delivery) error {
			tx := conn.NewTx()
			tx.Ack(d)
			tx.Publish("a", Message{Body: make([]byte, api.MaxMessageBytes)})
			if _, err := tx.Commit(stamped(t, "1")); !errors.Is(err, ErrTooLarge) {
				t.Errorf("commit: %v", err)
			}
			return nil
		})
		c.deliver(1, 10, false, "m")
		if results := log.take(); len(results) != 1 || !strings.HasSuffix(results[0], "error=true") {
			t.Errorf("%d results", len(results))
		}
		equal(t, "settles", actions(c.settles()), []string{"nack 10"})
	})
}

func TestPublishHookSeesRequestsAndResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newFakeCluster(t, "n1"), new(hookLog)
		conn := c.connect(WithPublishHook(log.stamp))
		defer conn.Close()
		_, err := conn.Respond(stamped(t, "1"), "q", func(context.Context, *Delivery) (Message, error) {
			return Message{Body: []byte("re")}, nil
		})
		noErrors(t, err)
		c.deliverRequest(1, 10, record.Message{DeadlineMillis: uint64(time.Now().Add(time.Minute).UnixMilli())})
		equal(t, "a reply", log.take(), []string{"reply q re1 receipt=false error=false"})
		equal(t, "its header", c.replies[0].message.Header["stamp"], []string{"1"})
		c.deliverRequest(1, 11, record.Message{ReplyTo: "inbox"})
		equal(t, "a durable response", log.take(), []string{"commit inbox re1 receipt=true error=false"})

		go func() {
			if _, err := conn.Request(stamped(t, "2"), "q", Message{Body: []byte("ask")}); err != nil {
				t.Error(err)
			}
		}()
		equal(t, "before the response", log.take(), nil)
		equal(t, "the header of the request", c.asked().message.Header["stamp"], []string{"2"})
		c.answerRequest(api.CodeOK, "yes")
		equal(t, "a request", log.take(), []string{"request q ask2 receipt=false error=false"})
	})
}

func TestHooksNest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newFakeCluster(t, "n1"), new(hookLog)
		var opts []Option
		for _, name := range []string{"outer", "inner"} {
			opts = append(opts, WithPublishHook(func(context.Context, Outgoing) func(Receipt, error) {
				log.add("%s", name)
				return func(Receipt, error) { log.add("/%s", name) }
			}), WithHandlerHook(func(next Handler) Handler {
				return func(ctx context.Context, d *Delivery) error {
					log.add("%s", name)
					defer log.add("/%s", name)
					return next(context.WithValue(ctx, hookKey{}, name), d)
				}
			}))
		}
		conn := c.connect(opts...)
		defer conn.Close()
		_, err := conn.Publish(t.Context(), "q", Message{})
		noErrors(t, err)
		equal(t, "a publish", log.take(), []string{"outer", "inner", "/inner", "/outer"})

		consume(t, conn, func(ctx context.Context, _ *Delivery) error { panic(ctx.Value(hookKey{})) })
		c.deliver(1, 10, false, "m")
		equal(t, "a handler", log.take(), []string{"outer", "inner", "/inner", "/outer"})
		if s := c.settles(); len(s) != 1 || s[0].Error != "panic: inner" {
			t.Errorf("settles %+v", s)
		}
	})
}

func TestOnSettleSeesEachSettleAndItsResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newFakeCluster(t, "n1"), new(hookLog)
		conn := c.connect()
		defer conn.Close()
		consume(t, conn, func(ctx context.Context, d *Delivery) error {
			d.OnSettle(func(op string) func(error) {
				return func(err error) { log.add("%s %s lost=%v", d.Body, op, errors.Is(err, ErrLeaseLost)) }
			})
			switch string(d.Body) {
			case "fails":
				return errors.New("not now")
			case "rejects":
				return errors.Join(d.Extend(ctx), d.Reject(ctx, "never"))
			case "commits":
				tx := conn.NewTx()
				tx.Ack(d)
				_, err := tx.Commit(ctx)
				return err
			}
			return nil
		}, WithPrefetch(8))
		c.deliver(1, 10, false, "fine", "fails", "rejects", "commits")
		equal(t, "settles", log.take(), []string{"fine ack lost=false", "fails nack lost=false", "rejects reject lost=false", "commits ack lost=false"})
		c.setVerdict(func(transport.Op, []byte) *transport.Result { return &transport.Result{Code: api.CodeLeaseLost} })
		c.deliver(1, 20, false, "late")
		equal(t, "a late ack", log.take(), []string{"late ack lost=true"})
	})
	new(Delivery).OnSettle(nil) // as in the test of a handler
}

// fewestAllocations returns the allocations of the cheapest of 100 calls. A mean would vary: fmt
// uses a sync.Pool, which drops items at random under the race detector.
func fewestAllocations(f func()) float64 {
	fewest := math.Inf(1)
	for range 100 {
		fewest = min(fewest, testing.AllocsPerRun(1, f))
	}
	return fewest
}

func TestConnWithoutHooksAllocatesNothingForThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := newFakeCluster(t, "n1").connect()
		defer conn.Close()
		synctest.Wait()
		// An invalid name ends a call right after the check for hooks.
		ctx, m := t.Context(), Message{Header: Header{"h": {"v"}}}
		refusal := fewestAllocations(func() { _ = checkQueue("publish", "") })
		calls := fewestAllocations(func() {
			_ = conn.PublishAsync(ctx, "", m, nil)
			_ = conn.PublishUnconfirmed(ctx, "", m)
		})
		if calls > 2*refusal {
			t.Errorf("%v allocations, of which the errors need %v", calls, 2*refusal)
		}
	})
}
