package broker

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

var endlessRetries = client.QueueSettings{FailureLimit: int(api.FailureLimitUnlimited), Retry: client.RetryPolicy{Kind: client.RetryImmediate}}

// loop returns the text of the requeue loop of q, or "". The leader, a follower and the metric must agree.
func (s *takeStage) loop() string {
	s.t.Helper()
	text := s.reasons("q")[api.ExplainRequeueLoop]
	e, err := s.far.Explain(s.t.Context(), "q", client.Stale())
	require.NoError(s.t, err)
	require.Equal(s.t, text != "", len(e.Reasons) > 0 && e.Reasons[0].Kind == api.ExplainRequeueLoop)
	require.Equal(s.t, oneIf(text != ""), gathered(s.t, s.a.QueueMetrics())["ferry_queue_requeue_loop q"])
	return text
}

func TestRequeueLoopIsNamedWhileItRuns(t *testing.T) {
	const backoff, limit, pause = "ferry queue update q --retry exponential", "ferry queue update q --failure-limit 10", "ferry queue pause q"
	for name, c := range map[string]struct {
		half    time.Duration // of a round
		nack    client.NackOption
		command string // "": it is no loop
	}{
		"nack":            {50 * time.Millisecond, client.WithError("x"), backoff},
		"slow nack":       {10 * time.Second, client.WithError("x"), backoff},
		"downstream":      {time.Second, client.WithReason(client.ReasonDownstream), backoff},
		"tiny delay":      {time.Second, client.WithDelay(time.Millisecond), limit},
		"closed channel":  {time.Second, client.WithReason(client.ReasonShutdown), pause},
		"abandoned":       {time.Second, abandon, backoff},
		"released":        {time.Second, client.WithReason(client.Reason(api.ReasonReleased)), pause},
		"backoff":         {time.Second, client.WithDelay(time.Second / 2), ""},
		"never started":   {time.Second, client.WithReason(client.ReasonUnstarted), ""},
		"hourly restarts": {30 * time.Minute, client.WithReason(client.ReasonShutdown), ""},
	} {
		t.Run(name, func(t *testing.T) {
			if testing.Short() && c.half > time.Minute {
				t.Skip("long")
			}
			synctest.Test(t, func(t *testing.T) {
				s := newTakeStage(t, endlessRetries, "poison")
				s.g.raise(command.VersionCurrent)
				check := func(round int) {
					time.Sleep(c.half)
					if text := s.loop(); c.command == "" || round < 10 {
						require.Empty(t, text)
					} else if round > 20 {
						require.Contains(t, text, loopLine+c.command)
					}
				}
				for round := range 30 {
					leased := s.take(s.far, client.TakeOptions{Lease: time.Hour}, "poison")
					check(round)
					require.NoError(t, s.settle(s.far, leased[0].Handle.Nack(c.nack)))
					check(round)
				}
				time.Sleep(5*time.Second + 4*c.half)
				require.Empty(t, s.loop(), "it has ended")
			})
		})
	}
}

func TestOnlyTheAckOfTheLoopingMessageEndsItsLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, endlessRetries, "poison", "healthy", "next")
		for range 12 {
			require.NoError(t, s.settle(s.far, s.take(s.far, client.TakeOptions{}, "poison")[0].Handle.Nack()))
			time.Sleep(time.Second)
		}
		leased := s.take(s.far, client.TakeOptions{Max: 2}, "poison", "healthy")
		require.NoError(t, s.settle(s.far, leased[1].Handle.Ack()))
		require.Contains(t, s.loop(), "delivered 12 times")
		require.NoError(t, s.settle(s.far, leased[0].Handle.Ack()))
		require.Empty(t, s.loop())
	})
}

func TestExpiredLeasesAreALoopOnlyIfTheyHaveNoLength(t *testing.T) {
	for _, lease := range []time.Duration{client.ZeroLease, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := newTakeStage(t, endlessRetries, "a")
			for range 12 {
				s.take(s.far, client.TakeOptions{Lease: lease}, "a")
				time.Sleep(2 * time.Second)
			}
			require.Equal(t, lease == client.ZeroLease, s.loop() != "")
		})
	}
}

func TestMessagesPrefetchedBesideARetryAreNoLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, endlessRetries, "a", "b", "c")
		back := client.WithReason(client.ReasonShutdown)
		for range 20 { // in the order of a lost AMQP connection
			leased := s.take(s.far, client.TakeOptions{Max: 3}, "a", "b", "c")
			_, err := s.far.Settle(t.Context(), leased[2].Handle.Nack(back), leased[0].Handle.Nack(client.WithDelay(time.Second/2)), leased[1].Handle.Nack(back))
			require.NoError(t, err)
			time.Sleep(time.Second)
			require.Empty(t, s.loop())
		}
	})
}

func TestOnlyAnAdministratorIsToldToEndALoopByPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &takeStage{stage: newStage(t, command.VersionCurrent)}
		s.near, s.far = s.dial(s.a), s.dial(s.b)
		s.declare("q", endlessRetries, declaredAs(declaredPlain, client.QueueOptions{}))
		_, err := s.near.Publish(t.Context(), "q", client.Message{Body: []byte("poison")})
		require.NoError(t, err)
		for range 12 {
			require.NoError(t, s.settle(s.far, s.take(s.far, client.TakeOptions{}, "poison")[0].Handle.Nack()))
			time.Sleep(time.Second)
		}
		e, err := s.far.Explain(t.Context(), "q")
		require.NoError(t, err)
		loop := e.Reasons[0]
		require.Regexp(t, "^ferry policy set ", loop.Remedy.Command)
		require.Contains(t, loop.Text, loopLine+loop.Remedy.Text+loopLine+loop.Remedy.Command, "release 0.10.0 looks for these lines")

		toUser := s.reasonsFor("nobody", "q")
		require.Contains(t, toUser, loopLine+"ferry queue update q --retry exponential")
		require.NotContains(t, toUser, "policy")
	})
}

func TestLoopOfAClosedChannelNeedsAPauseAlthoughPrefetchedMessagesFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, endlessRetries, "poison", "prefetched")
		for round := range 15 {
			leased := s.take(s.far, client.TakeOptions{Max: 2}, "poison", "prefetched")
			require.NoError(t, s.settle(s.far, leased[1].Handle.Nack()))
			if round > 10 {
				require.Contains(t, s.loop(), "ferry queue pause q")
			}
			require.NoError(t, s.settle(s.far, leased[0].Handle.Nack(client.WithReason(client.ReasonShutdown))))
			time.Sleep(time.Second)
		}
	})
}

func TestLoopOfALargePrefetchIsNamedInItsSecondRound(t *testing.T) {
	for _, acks := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			bodies := slices.Repeat([]string{"x"}, 60)
			s := newTakeStage(t, endlessRetries, bodies...)
			for round := range 2 {
				for i, m := range s.take(s.far, client.TakeOptions{Max: len(bodies), Lease: time.Hour}, bodies...) {
					end := m.Handle.Nack()
					if acks && round == 1 && i == 30 {
						end = m.Handle.Ack()
					}
					require.NoError(t, s.settle(s.far, end))
					time.Sleep(time.Second / 2)
				}
				require.Equal(t, round == 1 && !acks, s.loop() != "")
			}
		})
	}
}
