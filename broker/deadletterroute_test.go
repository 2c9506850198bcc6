package broker

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// newRouting returns a stage whose queue q has these messages, and routes its dead letters through the
// exchange dlx to the queue "failed", which has these options.
func newRouting(t *testing.T, failed client.QueueOptions, bodies ...string) *takeStage {
	s, ctx := newTakeStage(t, client.QueueSettings{}, bodies...), t.Context()
	s.declare("failed", client.QueueSettings{}, failed)
	_, err := s.near.CreateExchange(ctx, "dlx", client.Exchange{Type: client.ExchangeFanout, Internal: true})
	require.NoError(t, err)
	require.NoError(t, s.near.Bind(ctx, client.Binding{Source: "dlx", Destination: "failed"}))
	route := client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Exchange: "dlx"}}
	require.NoError(t, s.far.ChangeQueue(ctx, "q", client.QueueChange{OptionsChange: client.OptionsChange{SetRules: route.Rules()}}))
	return s
}

func (s *takeStage) declare(name string, settings client.QueueSettings, o client.QueueOptions) {
	s.t.Helper()
	_, err := s.near.CreateQueueWithOptions(s.t.Context(), name, settings, o)
	require.NoError(s.t, err)
}

// routeTo returns options that route dead letters through the default exchange to a queue.
func routeTo(queue string) client.QueueOptions {
	return client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Key: &queue}}
}

func countOf(t *testing.T, c prometheus.Counter) int {
	var m dto.Metric
	require.NoError(t, c.Write(&m))
	return int(m.GetCounter().GetValue())
}

func TestExpiredMessageIsRoutedAtOnceWithItsOriginalNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx, host := newTakeStage(t, client.QueueSettings{}), t.Context(), vhost.Name("shop")
		wait, exchange := host.Map("wait@1"), host.Map("dead letters")
		_, err := s.near.CreateExchange(ctx, exchange, client.Exchange{Type: client.ExchangeDirect, Labels: map[string]string{vhost.NameLabel: "dead letters"}})
		require.NoError(t, err)
		require.NoError(t, s.near.Bind(ctx, client.Binding{Source: exchange, Destination: "q", Key: "cc"}))
		s.declare(wait, client.QueueSettings{ExpiredDead: true}, client.QueueOptions{
			Labels: map[string]string{vhost.NameLabel: "wait@1"}, DeadLetterRoute: &client.DeadLetterRoute{Exchange: exchange},
		})
		m, _ := enveloped("a")
		m.TTL = time.Second
		_, err = s.far.Publish(ctx, wait, m)
		require.NoError(t, err)

		began := time.Now()
		got := s.take(s.dial(s.a, client.WithEnvelopes()), client.TakeOptions{Wait: time.Minute}, "a")[0]
		require.Less(t, time.Since(began), m.TTL+10*commitTime)
		require.Zero(t, got.TTL)
		require.Equal(t, "dead letters", got.Envelope.Exchange)
		queue, _ := table.HeadersOf(got.Envelope.Properties).Get("x-first-death-queue")
		require.Equal(t, "wait@1", queue.String())
		require.Equal(t, 1, countOf(t, s.a.metrics.forwarded))
	})
}

func TestRoutedLettersWaitInOrderForAFullQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRouting(t, client.QueueOptions{MaxReady: new(uint64(2)), RefuseWhenFull: true}, "a", "b", "c", "d", "e")
		s.reject(5)
		require.Equal(t, []string{"a", "b"}, s.contents("failed"))
		for _, queue := range []string{"q", "q.dlq"} {
			require.Contains(t, s.reasons(queue)[api.ExplainTargetFull], "3 dead letters cannot be moved to the target failed: this queue behind")
		}
		for _, want := range [][]string{{"c", "d"}, {"e"}} {
			_, err := s.near.PurgeQueue(t.Context(), "failed")
			require.NoError(t, err)
			time.Sleep(time.Second)
			require.Equal(t, want, s.contents("failed"))
		}
		require.NotContains(t, s.reasons("q"), api.ExplainTargetFull)
		s.wantNoEntries()
	})
}

func TestQueueThatDropsNewMessagesHoldsUpNoLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newRouting(t, client.QueueOptions{}, slices.Repeat([]string{"a"}, 21)...), t.Context()
		require.NoError(t, s.near.Unbind(ctx, client.Binding{Source: "dlx", Destination: "failed"}))
		s.declare("full", client.QueueSettings{MaxMessages: 1, Overflow: client.OverflowDropNew}, client.QueueOptions{})
		require.NoError(t, s.near.Bind(ctx, client.Binding{Source: "dlx", Destination: "full"}))
		for range 21 {
			s.reject(1)
		}
		require.Empty(t, s.contents("q.dlq"))
		require.Len(t, s.contents("full"), 1)
		require.Equal(t, 21, countOf(t, s.a.metrics.forwarded))
	})
}

func TestQueueExpiresWhenItsLastLetterIsRouted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newRouting(t, client.QueueOptions{MaxReady: new(uint64(0)), RefuseWhenFull: true}, "a"), t.Context()
		s.reject(1)
		require.NoError(t, s.near.ChangeQueue(ctx, "q", client.QueueChange{OptionsChange: client.OptionsChange{SetRules: client.QueueRules{ExpiresAfterMs: 100}}}))
		require.Equal(t, []string{"a"}, s.contents("q.dlq"))
		require.NoError(t, s.near.ChangeQueue(ctx, "failed", client.QueueChange{OptionsChange: client.OptionsChange{RemoveRules: api.RuleMaxReady}}))
		time.Sleep(time.Second)
		require.Equal(t, []string{"a"}, s.contents("failed"))
		_, err := s.near.Queue(ctx, "q")
		require.ErrorIs(t, err, client.ErrNotFound)
	})
}

func TestUnroutableLettersAreDroppedAndCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newRouting(t, client.QueueOptions{}, "a", "b", "c"), t.Context()
		require.NoError(t, s.near.Unbind(ctx, client.Binding{Source: "dlx", Destination: "failed"}))
		s.reject(2)
		require.Empty(t, s.contents("q.dlq"))
		require.NoError(t, s.near.DeleteExchange(ctx, "dlx"))
		s.reject(1)
		require.Empty(t, s.contents("q.dlq"))
		require.Equal(t, 3, countOf(t, s.a.metrics.unroutableLetters))
		require.Zero(t, countOf(t, s.a.metrics.forwarded))
	})
}

func TestLetterCirclesOnlyWhileItIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTakeStage(t, client.QueueSettings{})
		expiring := client.QueueSettings{TTL: time.Second, ExpiredDead: true}
		s.declare("wait", expiring, routeTo("work"))
		s.declare("work", expiring, routeTo("wait"))
		_, err := s.near.Publish(t.Context(), "work", client.Message{Body: []byte("a")})
		require.NoError(t, err)
		for round := range 4 {
			taken, err := s.far.Take(t.Context(), "work", client.TakeOptions{Wait: time.Minute})
			require.NoError(t, err)
			if round > 0 {
				require.Regexp(t, fmt.Sprintf(`^\[{"count":%[1]d,"reason":"expired","queue":"wait",[^}]*},{"count":%[1]d,"reason":"rejected","queue":"work",[^}]*}]$`, round),
					taken[0].Header.Get("x-death"))
			}
			require.NoError(t, s.settle(s.far, taken[0].Handle.Reject("again")))
		}
		time.Sleep(5 * time.Second)
		require.Equal(t, 1, countOf(t, s.a.metrics.unroutableLetters))
		s.wantNoEntries()
	})
}

func TestMessageThatIsPublishedAgainPassesItsDelayQueuesAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, expiring := newTakeStage(t, client.QueueSettings{}), client.QueueSettings{TTL: time.Second, ExpiredDead: true}
		s.g.raise(command.VersionCurrent)
		s.declare("wait2", expiring, routeTo("wait1"))
		s.declare("wait1", expiring, routeTo("q"))
		worker, m := s.dial(s.a, client.WithEnvelopes()), client.Message{Body: []byte("a")}
		for round := 1; round <= 3; round++ {
			_, err := worker.Publish(t.Context(), "wait2", m)
			require.NoError(t, err)
			m.Envelope = s.take(worker, client.TakeOptions{Wait: 5 * time.Second}, "a")[0].Envelope
			deaths, _ := table.HeadersOf(m.Envelope.Properties).Get("x-death")
			require.Regexp(t, fmt.Sprintf(`^\[{"count":%[1]d,[^}]*"wait1"[^}]*},{"count":%[1]d,[^}]*"wait2"[^}]*}]$`, round), deaths.String())
		}
	})
}

func TestLetterWithoutRoomForItsHistoryDoesNotCircle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, expiring := newLargeStage(t, command.VersionCurrent), client.QueueSettings{TTL: time.Second, ExpiredDead: true}
		s.declare("ping", expiring, routeTo("pong"))
		s.declare("pong", expiring, routeTo("ping"))
		_, err := s.near.Publish(t.Context(), "ping", client.Message{Body: make([]byte, api.MaxMessageBytesV4)})
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		require.Equal(t, 1, countOf(t, s.a.metrics.forwarded))
		s.wantNoEntries()
	})
}

func TestEachDeadLetterIsRoutedOnceInFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	for seed := range uint64(3) {
		synctest.Test(t, func(t *testing.T) {
			s, r := newRouting(t, client.QueueOptions{MaxReady: new(uint64(0)), RefuseWhenFull: true}), rand.New(rand.NewPCG(seed, 2))
			var want []string
			var ms []client.Message
			for i := range 2000 {
				want, ms = append(want, fmt.Sprint(i)), append(ms, client.Message{Body: fmt.Append(nil, i)})
			}
			_, err := s.near.PublishBatch(t.Context(), "q", ms)
			require.NoError(t, err)
			s.reject(1000)
			s.reject(1000)
			require.NoError(t, s.near.ChangeQueue(t.Context(), "failed", client.QueueChange{OptionsChange: client.OptionsChange{RemoveRules: api.RuleMaxReady}}))
			for range 100 {
				time.Sleep(time.Duration(r.Int64N(int64(5 * commitTime))))
				s.disturb(r)
			}
			time.Sleep(5 * time.Second)
			require.Equal(t, want, s.contents("failed"))
			require.Empty(t, s.contents("q.dlq"))
		})
	}
}

func TestLargeLettersAreRoutedInSeveralCommits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		large, largest := string(make([]byte, 400<<10)), string(make([]byte, api.MaxMessageBytes))
		s := newRouting(t, client.QueueOptions{}, large, large, large, largest)
		s.reject(4)
		require.Len(t, s.contents("failed"), 4)
	})
}

func TestLettersAreRoutedWithTheRightsOfTheOwner(t *testing.T) {
	for _, route := range []api.DeadLetterRoute{{Set: true, HasKey: true, Key: "failed"}, {Set: true, Exchange: "amq.fanout"}} {
		synctest.Test(t, func(t *testing.T) {
			s := newSecured(t, userWith("manage:q", "consume:q", "look:q", "publish:amq.fanout"))
			s.root.create("q")
			s.root.create("failed")
			s.root.ok(transport.OpBind, transport.Bind{OpHeader: s.root.header(), Binding: api.Binding{Source: "amq.fanout", Destination: "failed"}})
			owner := s.attach(s.b, "u", 2)
			owner.ok(transport.OpQueueOptions, transport.QueueOptions{OpHeader: owner.header(), Queue: "q",
				Change: api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{DeadLetterRoute: route}}}})
			s.setPublish()
			s.root.wantCode(s.root.publish("q", "a"), api.CodeOK)
			s.root.consume("q", 1)
			s.root.wantCode(s.root.settle(api.ActionReject, s.root.delivery()), api.CodeOK)
			require.Zero(t, s.root.watch("failed", 1, 2*time.Second).reply())

			var x transport.ExplainReply
			s.attach(s.b, "u", 3).ask(transport.Query{Kind: transport.QueryExplain, Name: "q"}, &x)
			last := x.Reasons[len(x.Reasons)-1]
			require.Equal(t, api.ExplainTargetDenied, last.Kind)
			require.Contains(t, last.Text, "the user u, who set the dead-letter exchange")
			require.NotContains(t, last.Text+last.Name, "failed", "the user has no right on the queue")

			s.setPublish("failed", "amq.fanout")
			require.EqualValues(t, 1, s.root.watch("failed", 1, 2*time.Second).reply().Messages)
		})
	}
}

func TestClientCannotSettleAsTheForwarder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		c, items := attached(t, p.b, 1), []api.SettleItem{{Incarnation: 2, Place: 1, Token: 1, Action: api.ActionForward}}
		require.Contains(t, c.wantCode(c.send(transport.OpSettle, transport.Settle{OpHeader: c.header(), Items: items}), api.CodeInvalid).Detail, "unknown action")
		require.Contains(t, c.wantCode(c.send(transport.OpCommit, transport.Commit{OpHeader: c.header(), Settles: items}), api.CodeInvalid).Detail, "unknown action")
	})
}
