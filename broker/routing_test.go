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
	s := newStage(t, command.VersionDoors)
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

func TestRouteNeedsMachineVersion3(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSecured(t).root
		require.Equal(t, api.CodeUnsupported, c.outcome(transport.OpRoute, transport.Route{OpHeader: c.header(), Count: 1, Records: routedTo("", "", "q")}))
	})
}
