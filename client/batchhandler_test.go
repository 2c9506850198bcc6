package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// consumeBatches starts a consumer, and returns a channel with the bodies of each batch that begins.
func consumeBatches(ctx context.Context, t *testing.T, conn *Conn, b BatchOptions, h BatchHandler, opts ...ConsumeOption) (*Consumer, <-chan string) {
	t.Helper()
	begun := make(chan string, 100)
	k, err := conn.ConsumeBatches(ctx, "q", b, func(ctx context.Context, batch []*Delivery) error {
		var bodies []string
		for _, d := range batch {
			bodies = append(bodies, string(d.Body))
		}
		begun <- strings.Join(bodies, " ")
		return h(ctx, batch)
	}, opts...)
	require.NoError(t, err)
	return k, begun
}

func acceptBatch(context.Context, []*Delivery) error { return nil }

func TestBatchEndsByCountOrTime(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		_, begun := consumeBatches(t.Context(), t, conn, BatchOptions{Size: 3, Wait: time.Minute}, acceptBatch, WithConcurrency(2))
		asked := c.view().consumes[0]
		require.Equal(t, []uint32{6, 6}, []uint32{asked.CreditMessages, asked.Concurrency}, "a crash counts for all messages of a batch")
		time.Sleep(time.Hour)
		began := time.Now()
		c.deliver(1, 1, false, "a", "b", "c", "d")
		require.Equal(t, "a b c", <-begun)
		require.Zero(t, time.Since(began))
		time.Sleep(30 * time.Second)
		c.deliver(1, 5, false, "e")
		require.Equal(t, "d e", <-begun)
		require.Equal(t, time.Minute, time.Since(began))
		require.Equal(t, []string{"ack 1", "ack 2", "ack 3", "ack 4", "ack 5"}, c.settledAfter(0))
		require.Subset(t, actions(c.settles()), []string{"extend 4", "extend 5"})
	})
}

func TestResultOfABatchSettlesWhatItsHandlerHasNot(t *testing.T) {
	for want, result := range map[string]func() error{
		"ack":    func() error { return nil },
		"nack":   func() error { panic("oops") },
		"reject": func() error { return Permanent(errors.New("never")) },
	} {
		onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
			consumeBatches(t.Context(), t, conn, BatchOptions{Size: 3, Wait: time.Second}, func(ctx context.Context, batch []*Delivery) error {
				assert.NoError(t, batch[1].Nack(ctx))
				assert.NoError(t, ctx.Err())
				clear(batch)
				return result()
			})
			c.deliver(1, 1, false, "a", "b", "c")
			require.Equal(t, []string{"nack 2", want + " 1", want + " 3"}, c.settledAfter(time.Second))
		})
	}
}

func TestTimeLimitOfABatchBeginsWithItsHandler(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		consumeBatches(t.Context(), t, conn, BatchOptions{Size: 3, Wait: time.Minute}, func(ctx context.Context, _ []*Delivery) error {
			<-ctx.Done()
			assert.ErrorIs(t, context.Cause(ctx), ErrTimeLimit)
			return nil
		}, WithTimeLimit(20*time.Second))
		c.deliver(1, 1, false, "a", "b")
		require.Empty(t, c.settledAfter(79*time.Second))
		require.Equal(t, []string{"nack 1", "nack 2"}, c.settledAfter(time.Second))
	})
}

func TestStopRunsTheBatchThatCollectsAndCancelReturnsIt(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		b := BatchOptions{Size: 9, Wait: time.Hour}
		k, begun := consumeBatches(t.Context(), t, conn, b, acceptBatch, WithConcurrency(2))
		c.deliver(1, 1, false, "a", "b")
		synctest.Wait()
		began := time.Now()
		require.NoError(t, k.Stop(t.Context()))
		require.Equal(t, "a b", <-begun)
		require.Zero(t, time.Since(began))

		ctx, cancel := context.WithCancel(t.Context())
		k, begun = consumeBatches(ctx, t, conn, b, acceptBatch)
		c.deliver(2, 3, false, "c")
		synctest.Wait()
		cancel()
		<-k.Done()
		require.Empty(t, begun)
		require.Equal(t, []string{"ack 1", "ack 2", "nack 3"}, c.settledAfter(0))
		require.Equal(t, api.ReasonUnstarted, c.settles()[2].Reason)
	})
}

// lastChildFirst is a context that ends its children in reverse order. Those of package context use any order.
type lastChildFirst struct {
	context.Context
	children []func()
}

func (c *lastChildFirst) Value(any) any { return nil } // or package context would not call AfterFunc

func (c *lastChildFirst) AfterFunc(f func()) func() bool {
	c.children = append(c.children, f)
	return func() bool { return false }
}

func TestCancelReturnsTheBatchInWhateverOrderContextsEnd(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		parent, cancel := context.WithCancel(t.Context())
		ctx := &lastChildFirst{Context: parent}
		k, begun := consumeBatches(ctx, t, conn, BatchOptions{Size: 9, Wait: time.Hour}, acceptBatch)
		c.deliver(1, 1, false, "a")
		synctest.Wait()
		cancel()
		for _, end := range slices.Backward(ctx.children) {
			end()
			synctest.Wait()
		}
		<-k.Done()
		require.Empty(t, begun)
		require.Equal(t, []string{"nack 1"}, c.settledAfter(0))
		require.ErrorIs(t, k.Err(), context.Canceled)
	})
}

func TestBatchLosesItsLeases(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		causes := make(chan error, 1)
		_, begun := consumeBatches(t.Context(), t, conn, BatchOptions{Size: 2, Wait: time.Second}, func(ctx context.Context, _ []*Delivery) error {
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return nil
		}, WithConcurrency(2))
		c.deliver(1, 1, false, "runs", "too", "collects")
		require.Equal(t, "runs too", <-begun)
		synctest.Wait()
		c.expire()
		c.cut("n1")
		require.ErrorIs(t, <-causes, ErrLeaseLost)
		require.Empty(t, c.settledAfter(time.Minute))
		require.Empty(t, begun)
	})
}

func TestBatchWithoutExtensionsRunsBeforeItsLeasesEnd(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		consumeBatches(t.Context(), t, conn, BatchOptions{Size: 9, Wait: time.Hour}, func(ctx context.Context, _ []*Delivery) error {
			return ctx.Err()
		}, WithAutoExtend(false))
		c.deliver(1, 1, false, "a", "b")
		require.Empty(t, c.settledAfter(4*time.Second))
		require.Equal(t, []string{"ack 1", "ack 2"}, c.settledAfter(time.Second), "at half of the lease")
	})
}

func TestMessageWhoseLeaseRanOutBeforeItsBatchIsReturned(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		_, begun := consumeBatches(t.Context(), t, conn, BatchOptions{Size: 9, Wait: time.Minute}, acceptBatch)
		c.setVerdict(func(op transport.Op, _ []byte) *transport.Result {
			if op != transport.OpSettle {
				return nil
			}
			return &transport.Result{Code: api.CodeInvalid}
		})
		c.deliver(1, 1, false, "not extended")
		time.Sleep(59 * time.Second)
		c.setVerdict(nil)
		c.deliver(1, 2, false, "fresh")
		require.Equal(t, "fresh", <-begun)
		require.Equal(t, []string{"nack 1", "ack 2"}, c.settledAfter(0))
	})
}

// deliverGroups delivers messages whose group is their first letter. Their places and tokens count up.
// Each ! in a body is an earlier failure.
func deliverGroups(t *testing.T, c *fakeCluster, place, token uint64, bodies ...string) {
	t.Helper()
	fc, handle := c.attached()
	var e transport.Events
	for i, body := range bodies {
		data, err := record.Append(nil, &record.Message{Body: []byte(body), GroupKey: body[:1]})
		require.NoError(t, err)
		e.Deliveries = append(e.Deliveries, transport.Delivery{
			Handle: handle, Consumer: 1, Place: place + uint64(i), Token: token + uint64(i), LeaseMs: c.leaseMs, Record: data,
			Failures: uint32(strings.Count(body, "!"))})
	}
	fc.send(transport.OpEvents, 0, &e)
}

func TestMessageThatFailedTwiceGetsABatchOfItsOwn(t *testing.T) {
	for _, concurrency := range []int{1, 3} {
		onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
			_, begun := consumeBatches(t.Context(), t, conn, BatchOptions{Size: 9, Wait: time.Hour}, acceptBatch, WithConcurrency(concurrency))
			deliverGroups(t, c, 1, 1, "x1", "x2!", "x3!!", "x4!!!", "x5", "x6", "x7!!")
			require.Len(t, c.settledAfter(0), 7, "no batch waits for more")
			for _, want := range []string{"x1 x2!", "x3!!", "x4!!!", "x5 x6", "x7!!"} {
				require.Equal(t, want, <-begun)
			}
			require.Empty(t, begun)
		})
	}
}

func TestMessageThatWaitsForItsOwnBatchHasNotStarted(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		consumeBatches(t.Context(), t, conn, BatchOptions{Size: 9, Wait: time.Hour}, func(context.Context, []*Delivery) error {
			time.Sleep(time.Minute)
			return nil
		})
		deliverGroups(t, c, 1, 1, "x", "y!!")
		require.Equal(t, []string{"nack 2", "ack 1"}, c.settledAfter(time.Minute))
		require.NotContains(t, actions(c.settles()), "extend 2")
	})
}

func TestNoBatchOvertakesAFailedMessageOfItsGroup(t *testing.T) {
	failures := map[string]BatchHandler{
		"error":      func(context.Context, []*Delivery) error { return errors.New("failed") },
		"permanent":  func(context.Context, []*Delivery) error { return Permanent(errors.New("never")) },
		"own nack":   func(ctx context.Context, batch []*Delivery) error { return batch[1].Nack(ctx) },
		"time limit": func(ctx context.Context, _ []*Delivery) error { <-ctx.Done(); return nil },
	}
	for name, fail := range failures {
		for _, concurrency := range []int{1, 3} { // x3 and x4 are prefetched, or in batches that wait
			t.Run(fmt.Sprint(name, " ", concurrency), func(t *testing.T) {
				onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
					k, begun := consumeBatches(t.Context(), t, conn, BatchOptions{Size: 2, Wait: time.Second}, func(ctx context.Context, batch []*Delivery) error {
						if batch[0].Token != 1 {
							return nil
						}
						time.Sleep(2 * time.Second)
						return fail(ctx, batch)
					}, WithConcurrency(concurrency), WithPrefetch(6), WithTimeLimit(5*time.Second))
					deliverGroups(t, c, 1, 1, "x1", "x2", "x3", "y1", "x4")
					require.Len(t, c.settledAfter(time.Minute), 5)
					require.Equal(t, []any{"x1 x2", "y1", 0}, []any{<-begun, <-begun, len(begun)})
					var unstarted []uint64
					for _, it := range c.settles() {
						if it.Action == api.ActionNack && it.Reason == api.ReasonUnstarted {
							unstarted = append(unstarted, it.Place)
						}
					}
					require.Equal(t, []uint64{3, 5}, unstarted)

					deliverGroups(t, c, 2, 10, "x2", "x3")
					require.Equal(t, "x2 x3", <-begun, "the group goes on when it is delivered again")
					require.NoError(t, k.Stop(t.Context()))
					require.Empty(t, k.order.groups)
					require.Empty(t, k.order.leasedMessages)
				})
			})
		}
	}
}

func TestBatchThatIsAckedInATxHoldsBackNoMessage(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		_, begun := consumeBatches(t.Context(), t, conn, BatchOptions{Size: 1}, func(ctx context.Context, batch []*Delivery) error {
			tx := conn.NewTx()
			tx.Ack(batch[0])
			_, err := tx.Commit(ctx)
			return err
		}, WithPrefetch(2))
		deliverGroups(t, c, 1, 1, "x1", "x2")
		require.Equal(t, []string{"x1", "x2"}, []string{<-begun, <-begun})
	})
}

func TestBatchesOfAMessageGroupRunInOrder(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		_, begun := consumeBatches(t.Context(), t, conn, BatchOptions{Size: 2, Wait: time.Second}, func(context.Context, []*Delivery) error {
			time.Sleep(time.Minute)
			return nil
		}, WithConcurrency(3))
		began := time.Now()
		deliverGroups(t, c, 1, 1, "x1", "x2", "x3", "y1", "z1", "z2")
		require.ElementsMatch(t, []string{"x1 x2", "z1 z2"}, []string{<-begun, <-begun})
		require.Equal(t, "x3 y1", <-begun)
		require.Equal(t, time.Minute, time.Since(began))
		require.Len(t, c.settledAfter(time.Minute), 6)
	})
}

func TestHooksSeeAndDecideEachMessageOfABatch(t *testing.T) {
	failure := errors.New("batch failed")
	hook := func(next Handler) Handler {
		return func(ctx context.Context, d *Delivery) error {
			switch string(d.Body) {
			case "skipped":
				return nil
			case "panics":
				panic("oops")
			case "final":
				return Permanent(next(ctx, d))
			case "again":
				assert.ErrorIs(t, next(ctx, d), failure)
			}
			return next(ctx, d)
		}
	}
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		_, begun := consumeBatches(t.Context(), t, conn, BatchOptions{Size: 5, Wait: time.Second}, func(_ context.Context, batch []*Delivery) error {
			if len(batch) == 1 {
				return nil
			}
			return failure
		})
		c.deliver(1, 1, false, "plain", "skipped", "panics", "final", "again")
		require.Equal(t, []string{"plain final again", "again"}, []string{<-begun, <-begun})
		require.Equal(t, []string{"nack 1", "ack 2", "nack 3", "reject 4", "ack 5"}, c.settledAfter(0))
	}, WithHandlerHook(hook))
}

func TestBatchOptionsAreChecked(t *testing.T) {
	onFake(t, func(t *testing.T, _ *fakeCluster, conn *Conn) {
		for want, b := range map[string]BatchOptions{
			"batch size 0": {}, "batch size 4097": {Size: 4097}, "wait of a batch -1s": {Size: 1, Wait: -time.Second}, "less than a batch of 11": {Size: 11},
		} {
			_, err := conn.ConsumeBatches(t.Context(), "q", b, acceptBatch, WithPrefetch(10))
			require.ErrorIs(t, err, ErrInvalid)
			require.ErrorContains(t, err, want)
		}
	})
}
