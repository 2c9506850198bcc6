package broker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// streamed is a Stream of the queue q, with all that it has handed over.
type streamed struct {
	*client.Stream
	closed chan error

	mu  sync.Mutex
	got []*client.Delivery
}

func (s *takeStage) stream(c *client.Conn, o client.StreamOptions, each func(*client.Delivery)) *streamed {
	s.t.Helper()
	x := &streamed{closed: make(chan error, 2)}
	var err error
	x.Stream, err = c.Stream(s.t.Context(), "q", o, func(all []*client.Delivery) {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.got = append(x.got, all...)
		for _, d := range all {
			if each != nil {
				each(d)
			}
		}
	}, func(err error) { x.closed <- err })
	require.NoError(s.t, err)
	return x
}

// after waits for a time, and returns the deliveries so far.
func (x *streamed) after(wait time.Duration) []*client.Delivery {
	time.Sleep(wait)
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.Clone(x.got)
}

func (x *streamed) bodies() (all []string) {
	for _, d := range x.after(time.Second) {
		all = append(all, string(d.Body))
	}
	return all
}

func (s *stage) changeLeader() {
	old, _ := s.g.Leader()
	info := s.g.elect("a", old.Term+1)
	s.a.LeaderChanged(0, info, true)
	s.b.LeaderChanged(0, info, false)
}

// nextOf returns the next value of a channel, which must come within a minute.
func nextOf[T any](t *testing.T, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(time.Minute):
		t.Fatal("nothing came")
	}
	return v
}

var retryAtOnce = client.QueueSettings{Retry: client.RetryPolicy{Kind: client.RetryImmediate}}

func TestStreamLosesRepeatsAndReordersNothingUnderFaults(t *testing.T) {
	for seed := range uint64(6) {
		synctest.Test(t, func(t *testing.T) {
			const messages = 600
			s, r := newTakeStage(t, retryAtOnce), rand.New(rand.NewPCG(seed, 0))
			conn := s.dial([]*Broker{s.a, s.b}[seed%2], client.WithFixedSession(nil))
			x := s.stream(conn, client.StreamOptions{Credit: 10}, func(d *client.Delivery) { d.AckAsync(nil) })
			var want []string
			for i := range messages {
				want = append(want, strconv.Itoa(i))
				require.NoError(t, conn.PublishAsync(t.Context(), "q", client.Message{Body: []byte(want[i])}, nil))
				if i%20 == 0 {
					time.Sleep(time.Duration(r.IntN(30)) * commitTime / 4)
					s.disturb(r)
				}
				if i%100 == 50 {
					require.NoError(t, x.SetCredit(t.Context(), 1+r.IntN(40), 0))
				}
			}
			require.NoError(t, conn.Flush(t.Context()))
			time.Sleep(time.Minute)
			require.Equal(t, want, x.bodies(), "seed %d", seed)
			require.EqualValues(t, messages, s.queue().Acked)
			require.NoError(t, conn.Err())
		})
	}
}

func TestStreamFollowsItsCredit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, retryAtOnce, "a", "b", "c", "d", "e")
		x := s.stream(s.far, client.StreamOptions{Credit: 1}, nil)
		require.Equal(t, []string{"a"}, x.bodies())
		require.NoError(t, x.SetCredit(t.Context(), client.MaxStreamCredit, 3))
		got := x.after(time.Second)
		require.Len(t, got, 3)
		require.Equal(t, 1, got[0].Size())
		s.g.raise(command.VersionCurrent)
		_, err := s.far.Stream(t.Context(), "q", client.StreamOptions{Credit: 2}, func([]*client.Delivery) {}, nil)
		require.ErrorIs(t, err, client.ErrTooMany)
		require.ErrorContains(t, err, "a prefetch of 65535 together, and 2 more exceed the limit of 65536")
		require.NotContains(t, err.Error(), "too many sessions")
		require.ErrorIs(t, x.SetCredit(t.Context(), client.MaxStreamCredit+1, 0), client.ErrInvalid)

		require.NoError(t, x.SetCredit(t.Context(), 2, 0))
		got[0].AckAsync(nil)
		require.Len(t, x.bodies(), 3)
		got[1].RejectAsync(nil, "no")
		require.Equal(t, []string{"a", "b", "c", "d"}, x.bodies())
		got[2].NackAsync(nil)
		x.after(time.Second)[3].NackAsync(nil, client.WithReason(client.ReasonShutdown))
		got = x.after(time.Second)
		require.Equal(t, []any{"c", 1, "d", 0}, []any{string(got[4].Body), got[4].Failures, string(got[5].Body), got[5].Failures})
		require.EqualValues(t, 1, s.queue().Dead)
	})
}

func TestCancelledStreamKeepsItsLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, retryAtOnce, "a", "b", "c")
		x := s.stream(s.far, client.StreamOptions{Credit: 2, Lease: 2 * time.Second}, nil)
		got := x.after(time.Second)
		require.NoError(t, x.Cancel(t.Context()))
		require.ErrorIs(t, x.SetCredit(t.Context(), 5, 0), client.ErrNotFound)
		s.changeLeader()
		require.Len(t, x.after(time.Minute), 2)
		require.NoError(t, got[0].Ack(t.Context()))
		tx := s.far.NewTx()
		tx.Ack(got[1])
		_, err := tx.Commit(t.Context())
		require.NoError(t, err)
		require.Len(t, x.after(time.Second), 2)
		require.Zero(t, s.queue().Consumers)
		require.NoError(t, s.far.Close())
		synctest.Wait()
		require.Empty(t, x.closed)
	})
}

func TestStreamReportsItsDeletedQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, retryAtOnce)
		x := s.stream(s.far, client.StreamOptions{}, nil)
		require.NoError(t, s.near.DeleteQueue(t.Context(), "q"))
		require.ErrorIs(t, nextOf(t, x.closed), client.ErrNotFound)
		require.NoError(t, x.Cancel(t.Context()))
	})
}

func TestManySettlesShareFewEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, retryAtOnce)
		_, err := s.near.PublishBatch(t.Context(), "q", numbered("p", 0, 5000, unpadded))
		require.NoError(t, err)
		got := s.stream(s.far, client.StreamOptions{Credit: 5000}, nil).after(time.Second)
		require.Len(t, got, 5000)
		before, _ := s.g.counted()
		for _, d := range got {
			d.AckAsync(nil)
		}
		require.NoError(t, s.far.Flush(t.Context()))
		after, _ := s.g.counted()
		require.Less(t, after-before, 15)
		require.EqualValues(t, 5000, s.queue().Acked)
	})
}

func TestSoleStreamLocksOthersOutUntilItsSessionEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, retryAtOnce, "a")
		x := s.stream(s.far, client.StreamOptions{Sole: true}, nil)
		require.Len(t, x.bodies(), 1)
		_, err := s.near.NewReceiver(t.Context(), "q")
		require.ErrorIs(t, err, client.ErrSoleConsumer)
		require.ErrorIs(t, err, client.ErrInUse)

		disconnect(s.pa, s.pb, s.a, s.b)
		time.Sleep(time.Second)
		_, err = s.near.NewReceiver(t.Context(), "q")
		require.ErrorIs(t, err, client.ErrSoleDetached)

		time.AfterFunc(time.Second, func() { connect(s.pa, s.pb, s.a, s.b) })
		require.NoError(t, s.far.End(t.Context()), "it waits for the leader")
		require.ErrorIs(t, s.far.Err(), client.ErrClosed)
		require.Zero(t, s.queue().Consumers)
		again := s.stream(s.near, client.StreamOptions{Sole: true}, nil).after(time.Second)
		require.Len(t, again, 1)
		require.Zero(t, again[0].Failures)
	})
}

func TestEndSurvivesALostAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, retryAtOnce, "a")
		s.stream(s.far, client.StreamOptions{}, nil).after(time.Second)
		s.loses.Store(true)
		require.NoError(t, s.far.End(t.Context()))
		require.Zero(t, s.queue().Consumers)
		require.NoError(t, s.dial(s.a).End(t.Context()), "without a session")
	})
}

func TestFixedSessionEndsTheConn(t *testing.T) {
	for want, outage := range map[error]time.Duration{client.ErrSessionExpired: 8 * time.Second, client.ErrNoLeader: time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			s := newTakeStage(t, retryAtOnce)
			conn := s.dial(s.b, client.WithFixedSession(nil))
			x := s.stream(conn, client.StreamOptions{}, nil)
			disconnect(s.pa, s.pb, s.a, s.b)
			began, published := time.Now(), make(chan error, 1)
			require.NoError(t, conn.PublishAsync(t.Context(), "q", client.Message{}, func(_ client.Receipt, err error) { published <- err }))
			back := time.AfterFunc(outage, func() { connect(s.pa, s.pb, s.a, s.b) })
			if want == client.ErrSessionExpired {
				other := s.dial(s.a, client.WithSession(conn.Session()))
				require.NoError(t, other.CreateQueue(t.Context(), "other", retryAtOnce))
				require.NoError(t, other.End(t.Context()))
			}
			nextOf(t, conn.Done())
			require.ErrorIs(t, conn.Err(), want)
			require.GreaterOrEqual(t, time.Since(began), min(outage, client.FixedSessionOutage))
			require.Less(t, time.Since(began), client.FixedSessionOutage+time.Second)
			require.ErrorIs(t, nextOf(t, x.closed), want)
			require.ErrorIs(t, nextOf(t, published), want)
			if back.Stop() {
				connect(s.pa, s.pb, s.a, s.b)
			}
		})
	}
}

func TestFixedSessionWaitsForAnAlarmAndReportsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, retryAtOnce)
		reasons, published := make(chan string, 10), make(chan error, 1)
		conn := s.dial(s.b, client.WithFixedSession(func(reason string) { reasons <- reason }))
		s.diskFull.Store(true)
		time.Sleep(2 * sampleEvery)
		require.NoError(t, conn.PublishAsync(t.Context(), "q", client.Message{}, func(_ client.Receipt, err error) { published <- err }))
		require.Contains(t, nextOf(t, reasons), "disk")
		require.Equal(t, api.CauseDisk, conn.Internal().BlockedBy("q"))
		time.Sleep(2 * time.Minute)
		require.Empty(t, reasons)
		require.Empty(t, published)
		s.diskFull.Store(false)
		require.NoError(t, nextOf(t, published))
		require.Empty(t, nextOf(t, reasons))
		require.Equal(t, api.CauseNone, conn.Internal().BlockedBy("q"))
	})
}

func TestPrefetchChangesWithoutASecondConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, retryAtOnce)
		var mu sync.Mutex
		ops := map[string]int{}
		conn := s.dial(s.b, client.WithAnswerFunc(func(a client.Answer) {
			mu.Lock()
			defer mu.Unlock()
			ops[fmt.Sprint(a.Op, " ", a.Code)]++
		}))
		_, err := s.near.PublishBatch(t.Context(), "q", numbered("p", 0, 500, unpadded))
		require.NoError(t, err)
		_, err = conn.Consume(t.Context(), "q", func(context.Context, *client.Delivery) error { return nil })
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		require.EqualValues(t, 500, s.queue().Acked)
		mu.Lock()
		defer mu.Unlock()
		require.Equal(t, 1, ops["consume ok"])
		require.Positive(t, ops["set credit ok"])
	})
}

func TestSessionHas1024Consumers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, retryAtOnce)
		require.NoError(t, s.near.CreateQueue(t.Context(), "other", retryAtOnce))
		var started sync.WaitGroup
		errs := make([]error, api.MaxConsumersPerSessionV3)
		for i := range errs {
			started.Go(func() {
				_, errs[i] = s.near.Stream(t.Context(), "q", client.StreamOptions{}, func([]*client.Delivery) {}, nil)
			})
		}
		started.Wait()
		require.Equal(t, make([]error, len(errs)), errs)
		_, err := s.near.Stream(t.Context(), "other", client.StreamOptions{}, func([]*client.Delivery) {}, nil)
		require.ErrorIs(t, err, client.ErrTooMany)
	})
}
