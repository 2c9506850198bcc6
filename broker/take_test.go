package broker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// takeStage has the queue q, and a Go client at the leader and at the follower.
type takeStage struct {
	*stage
	near, far *client.Conn
}

func newTakeStage(t *testing.T, settings client.QueueSettings, bodies ...string) *takeStage {
	s := &takeStage{stage: newStage(t, command.VersionServed)}
	s.near, s.far = s.dial(s.a), s.dial(s.b)
	require.NoError(t, s.near.CreateQueue(t.Context(), "q", settings))
	for _, body := range bodies {
		_, err := s.near.Publish(t.Context(), "q", client.Message{Body: []byte(body)})
		require.NoError(t, err)
	}
	return s
}

func (s *takeStage) take(c *client.Conn, o client.TakeOptions, want ...string) []client.Taken {
	s.t.Helper()
	taken, err := c.Take(s.t.Context(), "q", o)
	require.NoError(s.t, err)
	var got []string
	for _, m := range taken {
		got = append(got, string(m.Body))
	}
	require.Equal(s.t, want, got)
	return taken
}

func (s *takeStage) settle(c *client.Conn, item client.Settlement) error {
	s.t.Helper()
	errs, err := c.Settle(s.t.Context(), item)
	require.NoError(s.t, err)
	return errs[0]
}

func (s *takeStage) queue() client.QueueInfo {
	s.t.Helper()
	info, err := s.near.Queue(s.t.Context(), "q")
	require.NoError(s.t, err)
	return info
}

func TestTakenLeaseOutlivesItsConnectionAndIsSettledAtAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{}, "a", "b", "c")
		begun := time.Now()
		taken := s.take(s.far, client.TakeOptions{Max: 2, Lease: time.Hour}, "a", "b")
		require.WithinDuration(t, begun.Add(time.Hour), taken[0].LeaseUntil, time.Second)
		require.NoError(t, s.far.Close())
		time.Sleep(time.Minute)

		info := s.queue()
		require.EqualValues(t, 2, info.Leased)
		require.Zero(t, info.Consumers)
		require.True(t, taken[0].Handle.IsOf(info))
		errs, err := s.near.Settle(t.Context(), taken[0].Handle.Ack(), client.Handle("x").Ack(), taken[1].Handle.Return(), taken[0].Handle.Ack())
		require.NoError(t, err)
		require.NoError(t, errs[0])
		require.ErrorIs(t, errs[1], client.ErrInvalid)
		require.NoError(t, errs[2])
		require.ErrorIs(t, errs[3], client.ErrSettled)
		again := s.take(s.near, client.TakeOptions{Max: 10}, "b", "c")
		require.Zero(t, again[0].Failures)
		s.take(s.near, client.TakeOptions{})
	})
}

func TestTakenLeaseIsShortenedAndAckedLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{}, "a", "b")
		h := s.take(s.far, client.TakeOptions{Lease: time.Hour}, "a")[0].Handle
		require.NoError(t, s.settle(s.near, h.Extend(time.Second)))
		time.Sleep(2 * time.Second)
		require.ErrorIs(t, s.settle(s.near, h.Extend(0)), client.ErrLeaseExpired)
		require.NoError(t, s.settle(s.near, h.Ack()))

		h = s.take(s.far, client.TakeOptions{Lease: client.ZeroLease}, "b")[0].Handle
		require.Zero(t, s.queue().Leased)
		tx := s.far.NewTx()
		tx.Settle(h.Ack())
		_, err := tx.Commit(t.Context())
		require.ErrorIs(t, err, client.ErrLeaseExpired)
		require.NoError(t, s.settle(s.far, h.Ack()))
		require.EqualValues(t, 2, s.queue().Acked)
	})
}

func TestTxSettlesAHandleWithItsPublishesOrNotAtAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{}, "a")
		h := s.take(s.near, client.TakeOptions{}, "a")[0].Handle
		commit := func(body string) error {
			tx := s.far.NewTx()
			tx.Settle(h.Ack())
			tx.Publish("q", client.Message{Body: []byte(body)})
			_, err := tx.Commit(t.Context())
			return err
		}
		require.NoError(t, commit("first"))
		require.ErrorIs(t, commit("second"), client.ErrLeaseLost)
		s.take(s.near, client.TakeOptions{Max: 10}, "first")
	})
}

func TestTakeOfManyFramesArrivesWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var bodies []string
		for i := range 10 {
			bodies = append(bodies, strings.Repeat(fmt.Sprint(i), 1_000_000))
		}
		s := newTakeStage(t, client.QueueSettings{}, bodies...)
		s.take(s.far, client.TakeOptions{Max: 100}, bodies[:8]...)
		s.take(s.far, client.TakeOptions{Max: 100, MaxBytes: 1}, bodies[8])
	})
}

func TestTakeWhoseCallerHasLeftGivesItsMessagesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{}, "a")
		synctest.Wait() // the next entry now takes the whole commitTime
		ctx, cancel := context.WithTimeout(t.Context(), commitTime/4)
		defer cancel()
		_, err := s.near.Take(ctx, "q", client.TakeOptions{Lease: time.Hour})
		require.ErrorIs(t, err, client.ErrUnknownOutcome)
		time.Sleep(time.Second)
		m := s.take(s.far, client.TakeOptions{}, "a")[0]
		require.Equal(t, 2, m.Attempt)
		require.Zero(t, m.Failures)
	})
}

// No lease runs out here, so a message whose take was lost or carried out twice would never be acked.
func TestTakesOfManyCallersLoseNoLeaseInFaults(t *testing.T) {
	for seed := range uint64(5) {
		synctest.Test(t, func(t *testing.T) {
			const count = 3000
			s := newTakeStage(t, client.QueueSettings{})
			_, err := s.near.PublishBatch(t.Context(), "q", numbered("x", 0, count, unpadded))
			require.NoError(t, err)
			var callers sync.WaitGroup
			for i := range 8 {
				from, to := s.near, s.far
				if i%2 == 0 {
					from, to = to, from
				}
				callers.Go(func() { takeUntilEmpty(t, from, to) })
			}
			r := rand.New(rand.NewPCG(seed, 1))
			for s.queue().Ready > 0 && !t.Failed() {
				time.Sleep(time.Duration(r.Int64N(int64(30 * commitTime))))
				s.disturb(r)
			}
			callers.Wait()
			require.EqualValues(t, count, s.queue().Acked)
		})
	}
}

func takeUntilEmpty(t *testing.T, from, to *client.Conn) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
	defer cancel()
	for {
		taken, err := from.Take(ctx, "q", client.TakeOptions{Max: 3, Lease: time.Hour})
		if err != nil {
			t.Error(err)
		}
		if len(taken) == 0 {
			return
		}
		for _, m := range taken {
			if errs, _ := to.Settle(ctx, m.Handle.Ack()); errs[0] != nil || m.Attempt != 1 {
				t.Errorf("message %v, attempt %d: %v", m.ID, m.Attempt, errs[0])
			}
		}
	}
}

func TestTakeIsShownWithItsUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{}, "a")
		s.take(s.far, client.TakeOptions{}, "a")
		want := client.Taker{User: access.AnonymousUser}
		var listed []client.ConsumerInfo
		for c, err := range s.far.Consumers(t.Context(), "q") {
			require.NoError(t, err)
			listed = append(listed, c)
		}
		require.Len(t, listed, 1)
		require.Equal(t, want, listed[0].Taker)
		require.Equal(t, "take of user anonymous", listed[0].Name)
		require.Equal(t, 1, listed[0].Held)

		var holders []client.Taker
		for m, err := range s.far.Browse(t.Context(), "q", client.Filter{}) {
			require.NoError(t, err)
			holders = append(holders, m.Taker)
		}
		require.Equal(t, []client.Taker{want}, holders)
		x, err := s.far.Explain(t.Context(), "q")
		require.NoError(t, err)
		require.Contains(t, fmt.Sprint(x), "the oldest is a take of user anonymous")
	})
}

func TestDeniedSettleOfATakenLeaseIsAudited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRightsScene(t, userWith())
		s.root.ok(transport.OpTake, transport.Take{OpHeader: s.root.header(), Queue: "q", Consumer: 9, QueueLease: true})
		r := s.user.result(s.user.settle(api.ActionAck, s.leased, s.root.delivery()))
		require.Equal(t, []api.Verdict{{}, {Code: api.CodeDenied}}, r.Items)
		require.Len(t, s.audited("user=u", "op=settle", "outcome=denied"), 1)
	})
}
