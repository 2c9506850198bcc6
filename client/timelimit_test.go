package client

import (
	"context"
	"errors"
	"log"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// onFake runs a test with a connection to a fake cluster, on a fake clock.
func onFake(t *testing.T, test func(t *testing.T, c *fakeCluster, conn *Conn), opts ...Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect(opts...)
		defer conn.Close()
		test(t, c, conn)
	})
}

// settledAfter lets time pass, and returns all settles so far except extensions.
func (c *fakeCluster) settledAfter(d time.Duration) []string {
	time.Sleep(d)
	synctest.Wait()
	return actions(slices.DeleteFunc(c.settles(), func(it api.SettleItem) bool { return it.Action == api.ActionExtend }))
}

func TestTimeLimitFailsTheAttemptWhateverTheHandlerReturns(t *testing.T) {
	for _, result := range []error{nil, context.Canceled, Downstream(errors.New("slow")), Permanent(errors.New("never"))} {
		onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
			consume(t, conn, func(ctx context.Context, d *Delivery) error {
				if string(d.Body) == "quick" {
					return nil
				}
				deadline, _ := ctx.Deadline()
				assert.Equal(t, time.Minute, time.Until(deadline))
				<-ctx.Done()
				<-d.Context().Done()
				assert.ErrorIs(t, ctx.Err(), context.DeadlineExceeded)
				assert.ErrorIs(t, context.Cause(ctx), ErrTimeLimit)
				assert.ErrorIs(t, context.Cause(d.Context()), ErrTimeLimit)
				return result
			}, WithTimeLimit(time.Minute), WithPrefetch(2), WithErrorFunc(func(err error) { t.Error(err) }))
			c.deliver(1, 1, false, "quick", "slow")
			require.Equal(t, []string{"ack 1"}, c.settledAfter(59*time.Second))
			require.Contains(t, actions(c.settles()), "extend 2")
			require.Equal(t, []string{"ack 1", "nack 2"}, c.settledAfter(time.Second))
			all := c.settles()
			require.Equal(t, api.ReasonMessage, all[len(all)-1].Reason)
			require.Equal(t, "the handler exceeded its time limit of 1m0s", all[len(all)-1].Error)
		})
	}
}

func TestHandlerThatIgnoresItsTimeLimitIsAbandoned(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		hang, late, reports := make(chan struct{}), make(chan error, 1), make(chan error, 9)
		k := consume(t, conn, func(_ context.Context, d *Delivery) error {
			if string(d.Body) == "hangs" {
				<-hang
				late <- d.Ack(t.Context())
			}
			return nil
		}, WithTimeLimit(time.Second), WithPrefetch(2), WithErrorFunc(func(err error) { reports <- err }))
		c.deliver(1, 1, false, "hangs", "next")
		require.Empty(t, c.settledAfter(time.Second), "it has a moment to return")
		require.Equal(t, []string{"nack 1", "ack 2"}, c.settledAfter(returnWithin))
		require.ErrorIs(t, <-reports, ErrTimeLimit)
		require.NoError(t, k.Stop(t.Context()))

		close(hang)
		require.ErrorIs(t, <-late, ErrLeaseLost)
		time.Sleep(time.Minute)
		require.Equal(t, []string{"nack 1", "ack 2"}, actions(c.settles()))
	})
}

func TestAbandonedHandlersAreBounded(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		hang := make(chan struct{})
		defer close(hang)
		var started atomic.Int32
		k := consume(t, conn, func(context.Context, *Delivery) error {
			started.Add(1)
			<-hang
			return nil
		}, WithTimeLimit(time.Millisecond), WithPrefetch(32))
		c.deliver(1, 1, false, make([]string, 20)...)
		require.Len(t, c.settledAfter(6*time.Second), abandonedMin+1)
		require.EqualValues(t, abandonedMin+1, started.Load())

		hang <- struct{}{}
		require.Len(t, c.settledAfter(time.Second), abandonedMin+2)
		require.NoError(t, k.Stop(t.Context()))
		require.EqualValues(t, abandonedMin+2, started.Load())
	})
}

func TestStalledConsumerReportsIt(t *testing.T) {
	defer log.SetOutput(log.Writer())
	for _, hasErrorFunc := range []bool{true, false} {
		onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
			var logged, reported strings.Builder
			log.SetOutput(&logged)
			opts := []ConsumeOption{WithTimeLimit(time.Millisecond), WithPrefetch(32), WithConcurrency(2)}
			if hasErrorFunc {
				opts = append(opts, WithErrorFunc(func(err error) {
					if errors.Is(err, ErrStalled) {
						reported.WriteString(err.Error())
					}
				}))
			}
			hang := make(chan struct{})
			k := consume(t, conn, func(context.Context, *Delivery) error { <-hang; return nil }, opts...)
			c.deliver(1, 1, false, make([]string, abandonedMin+1)...)
			require.Len(t, c.settledAfter(time.Minute), abandonedMin+1)
			require.NoError(t, k.Err(), "one handler can still start")

			c.deliver(1, 18, false, "last")
			require.Len(t, c.settledAfter(time.Minute), abandonedMin+2)
			require.ErrorIs(t, k.Err(), ErrStalled)
			require.Equal(t, 1, strings.Count(logged.String()+reported.String(), "no message of queue q until one of 18 handlers returns"))
			require.Equal(t, hasErrorFunc, logged.Len() == 0)

			close(hang)
			c.deliver(1, 19, false, "next")
			require.Contains(t, c.settledAfter(time.Second), "ack 19")
			require.NoError(t, k.Err())
		})
	}
}

func TestLeaseIsNotExtendedAfterTheTimeLimitEvenIfTheNackFails(t *testing.T) {
	onFake(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		var settles atomic.Int32
		c.setVerdict(func(op transport.Op, _ []byte) *transport.Result {
			if op != transport.OpSettle {
				return nil
			}
			settles.Add(1)
			return &transport.Result{Code: api.CodeInvalid}
		})
		consume(t, conn, (&gather{gate: make(chan struct{})}).handle, WithTimeLimit(time.Second), WithPrefetch(1))
		c.deliver(1, 1, false, "slow")
		time.Sleep(time.Minute)
		require.EqualValues(t, 1, settles.Load())
	})
}

func TestTimeLimitNeedsAHandlerAndARange(t *testing.T) {
	onFake(t, func(t *testing.T, _ *fakeCluster, conn *Conn) {
		_, err := conn.NewReceiver(t.Context(), "q", WithTimeLimit(time.Second))
		require.ErrorContains(t, err, "a time limit needs a handler")
		_, err = conn.Consume(t.Context(), "q", (&gather{}).handle, WithTimeLimit(-time.Second))
		require.ErrorIs(t, err, ErrInvalid)
	})
}
