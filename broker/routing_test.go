package broker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// routedTo returns a routed message as a binary.
func routedTo(replyTo, exchange string, keys ...string) []byte {
	c := wire.NewCursor(replyingTo(replyTo))
	a := routed.Address{Exchange: exchange, Keys: keys}
	return wire.AppendBytes(nil, append(a.AppendTo(nil), c.Bytes()...))
}

// newRoutingStage returns a stage on which amq.fanout has the queues a and b, and amq.direct has a with the key k.
func newRoutingStage(t *testing.T) (*stage, *client.Conn) {
	s := newStage(t, command.VersionServed)
	conn := s.dial(s.a)
	for _, name := range []string{"a", "b"} {
		require.NoError(t, conn.CreateQueue(t.Context(), name, client.QueueSettings{}))
		require.NoError(t, conn.Bind(t.Context(), client.Binding{Source: "amq.fanout", Destination: name}))
	}
	require.NoError(t, conn.Bind(t.Context(), client.Binding{Source: "amq.direct", Destination: "a", Key: "k"}))
	return s, conn
}

// outcomes collects the results of RouteAsync.
type outcomes struct {
	mu   sync.Mutex
	errs []error
}

func (o *outcomes) done(_ client.Receipt, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.errs = append(o.errs, err)
}

// The faults are changes of the leader, lost entries and connections, and disk alarms.
func TestRoutedMessagesAreStoredOnceAndInOrderInSpiteOfFaults(t *testing.T) {
	routes := []client.Route{{Exchange: "amq.fanout"}, {Exchange: "amq.direct", Keys: []string{"k"}}, {Keys: []string{"a", "b"}}, {Exchange: "amq.topic"}}
	for seed := range uint64(6) {
		synctest.Test(t, func(t *testing.T) {
			s, _ := newRoutingStage(t)
			inA, inB := s.receive("a"), s.receive("b")
			conn := s.dial([]*Broker{s.a, s.b}[seed%2], client.WithRetryBusy(), client.WithRequestTimeout(time.Hour))
			r := rand.New(rand.NewPCG(seed, 0))
			var faults sync.WaitGroup
			var got outcomes
			var wantA, wantB []int
			for n := range 800 {
				route := routes[n%4]
				route.Message.Body = fmt.Appendf(nil, "p %d ", n)
				require.NoError(t, conn.RouteAsync(t.Context(), route, got.done))
				if n%4 < 3 {
					wantA = append(wantA, n)
				}
				if n%2 == 0 {
					wantB = append(wantB, n)
				}
				if n%50 == 25 {
					faults.Wait()
					own := rand.New(rand.NewPCG(r.Uint64(), 0))
					faults.Go(func() { s.disturb(own) })
				}
				if r.IntN(5) == 0 {
					time.Sleep(time.Duration(r.IntN(3000)) * time.Microsecond << r.IntN(8))
				}
			}
			faults.Wait()
			require.NoError(t, conn.Flush(t.Context()))
			require.Len(t, got.errs, 800)
			for n, err := range got.errs {
				if n%4 == 3 {
					require.ErrorIs(t, err, client.ErrUnroutable, "message %d", n)
				} else {
					require.NoError(t, err, "message %d", n)
				}
			}
			time.Sleep(time.Minute)
			require.Equal(t, wantA, inA("p"))
			require.Equal(t, wantB, inB("p"))
		})
	}
}

func TestADeniedMessageDoesNotRefuseTheOthersOfItsFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newRoutingStage(t)
		users := access.Document{Users: []access.User{
			{Name: "root", Admin: true},
			{Name: access.AnonymousUser, Publish: []string{"amq.direct", "a"}, Consume: []string{access.All}},
		}}
		(&secured{users: users}).applyUsers(s.g)
		time.Sleep(time.Minute) // the node ends the connection that had more rights
		inA, conn := s.receive("a"), s.dial(s.a)
		var got outcomes
		var want []int
		for n := range 100 {
			route := client.Route{Exchange: "amq.direct", Keys: []string{"k"}, Message: client.Message{Body: fmt.Appendf(nil, "p %d ", n)}}
			switch n % 30 {
			case 17:
				route.Exchange = "amq.fanout"
			case 18:
				route.Exchange, route.Keys = "", []string{"a", "b"}
			default:
				want = append(want, n)
			}
			require.NoError(t, conn.RouteAsync(t.Context(), route, got.done))
		}
		require.NoError(t, conn.Flush(t.Context()))
		for n, err := range got.errs {
			if slices.Contains(want, n) {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, client.ErrDenied)
			}
		}
		require.ErrorContains(t, got.errs[17], `route "amq.fanout": denied: user anonymous lacks the right publish on "amq.fanout"`)
		require.ErrorContains(t, got.errs[18], `lacks the right publish on "b"`)
		time.Sleep(time.Second)
		require.Equal(t, want, inA("p"))
	})
}

func TestEachVerdictOfARouteReachesItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, conn := newRoutingStage(t)
		ctx := t.Context()
		require.NoError(t, conn.CreateQueue(ctx, "one", client.QueueSettings{MaxMessages: 1}))
		_, err := conn.CreateExchange(ctx, "inner", client.Exchange{Internal: true})
		require.NoError(t, err)
		receipt, err := conn.Route(ctx, client.Route{Keys: []string{"one", "a", "b"}})
		require.NoError(t, err)
		require.Equal(t, 3, receipt.Queues)
		for _, c := range []struct {
			route client.Route
			want  error
			text  string
		}{
			{client.Route{Keys: []string{"one"}}, client.ErrRefused, "queue one is full"},
			{client.Route{Exchange: "missing"}, client.ErrNoExchange, "missing"},
			{client.Route{Exchange: "inner"}, client.ErrDenied, "inner is internal"},
			{client.Route{Keys: []string{string(make([]byte, 256))}}, client.ErrInvalid, "a key of 256 bytes"},
		} {
			_, err := conn.Route(ctx, c.route)
			require.ErrorIs(t, err, c.want)
			require.ErrorContains(t, err, c.text)
			tx := conn.NewTx()
			tx.Publish("b", client.Message{})
			tx.Route(c.route)
			_, err = tx.Commit(ctx)
			require.ErrorIs(t, err, c.want)
			require.ErrorContains(t, err, c.text)
		}

		var hooked []string
		traced := s.dial(s.b, client.WithPublishHook(func(_ context.Context, o client.Outgoing) func(client.Receipt, error) {
			hooked = append(hooked, o.Op+" "+o.Queue)
			return nil
		}))
		_, err = traced.Route(ctx, client.Route{Exchange: "amq.topic"})
		require.ErrorIs(t, err, client.ErrUnroutable)
		tx := traced.NewTx()
		tx.Route(client.Route{Exchange: "amq.topic"})
		tx.Publish("a", client.Message{})
		tx.Route(client.Route{Exchange: "amq.fanout"})
		result, err := tx.Commit(ctx)
		require.NoError(t, err)
		require.Equal(t, []bool{true, false, false}, []bool{result.Receipts[0].Unroutable, result.Receipts[1].Unroutable, result.Receipts[2].Unroutable})
		require.Equal(t, []string{"route amq.topic", "commit amq.topic", "commit a", "commit amq.fanout"}, hooked)
		b, err := conn.Queue(ctx, "b")
		require.NoError(t, err)
		require.EqualValues(t, 2, b.Ready, "a refused Tx stores nothing")
	})
}

func TestExplainAndTraceShowBindingsToThoseWhoMaySeeThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		binder := access.User{Name: "binder", Consume: []string{"amq.>"}, Manage: []string{"amq.topic", "q"}, Publish: []string{"amq.topic", "q"}}
		s := newSecured(t, binder, access.User{Name: "guest", Look: []string{"q"}}, access.User{Name: "sender", Publish: []string{"amq.fanout"}})
		root, owner := s.root, s.attach(s.b, "binder", 2)
		root.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: root.header(), Queue: "q", Settings: api.QueueSettings{MaxMessages: 1}})
		root.ok(transport.OpBind, transport.Bind{OpHeader: root.header(), Binding: api.Binding{Source: "amq.topic", Destination: "q", Key: "a.#"}})
		root.ok(transport.OpBind, transport.Bind{OpHeader: root.header(), Binding: api.Binding{Source: "amq.fanout", Destination: "q"}})
		owner.ok(transport.OpBind, transport.Bind{OpHeader: owner.header(), Binding: api.Binding{Source: "amq.direct", Destination: "amq.topic", ToExchange: true, Key: "k"}})
		s.users.Users[0].Publish = []string{"q"}
		s.applyUsers(s.g)
		time.Sleep(time.Minute)

		_, reply := root.explained("q")
		require.Equal(t, `the binding from exchange amq.direct with key "k" to an exchange before this queue is stopped: its owner binder lacks `+
			`the right publish on its destination. Give the right back, or bind again as a user who has it`, reply.Reasons[0].Text)
		require.Equal(t, `the queue is bound to exchange amq.topic with key "a.#"`, reply.Reasons[len(reply.Reasons)-1].Text)
		kinds, reply := s.greet(s.b, "guest").explained("q")
		require.Equal(t, []string{api.ExplainBindingStopped, api.ExplainEmpty, api.ExplainNoConsumer, api.ExplainBound, api.ExplainBound}, kinds)
		require.NotContains(t, fmt.Sprint(reply), "amq.")

		sender := s.attach(s.b, "sender", 3)
		messages := slices.Repeat(routedTo("", "amq.fanout", "k"), 3)
		r := sender.result(sender.send(transport.OpRoute, transport.Route{OpHeader: sender.header(), Count: 3, Records: messages}))
		require.Equal(t, "queue (hidden) is full", r.Detail)
		root.outcome(transport.OpRoute, transport.Route{OpHeader: root.header(), Count: 1, Records: routedTo("", "amq.direct", "k")})
		registry, counted := prometheus.NewPedanticRegistry(), map[string]float64{}
		registry.MustRegister(s.b.Collector())
		families, err := registry.Gather()
		require.NoError(t, err)
		for _, f := range families {
			counted[f.GetName()] = f.GetMetric()[0].GetCounter().GetValue()
		}
		require.Equal(t, []float64{1, 2}, []float64{counted["ferry_broker_unroutable_messages_total"], counted["ferry_broker_refused_messages_total"]})

		rules := s.b.rules.applied.Load().Rules
		for user, want := range map[string]string{"guest": "through exchange (hidden)", "root": `through exchange amq.fanout with key "k"`} {
			trace := transport.TraceReply{Events: []transport.TraceEvent{{Queue: "q", Kind: api.TracePublished, Exchange: "amq.fanout", RoutingKey: "k",
				Detail: `through exchange amq.fanout with key "k"`}}}
			newRights(rules, user).hideEvents(&trace)
			require.Equal(t, want, trace.Events[0].Detail)
		}
	})
}
