package broker

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// explained lists the kinds of the reasons for a queue.
func (c *testClient) explained(queue string) (kinds []string, reply transport.ExplainReply) {
	c.t.Helper()
	c.ask(transport.Query{Kind: transport.QueryExplain, Name: queue}, &reply)
	for _, r := range reply.Reasons {
		if r.Text == "" || r.Text == r.Kind {
			c.t.Errorf("%+v says nothing", r)
		}
		kinds = append(kinds, r.Kind)
	}
	return kinds, reply
}

// TestExplain: an explanation has the reasons of the state, of the leader and of the
// connection to it, the most important first.
func TestExplain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const mark = 1000
		var free atomic.Uint64
		free.Store(2 * mark)
		p := newPair(t, func(o *Options) {
			o.Disk = func() (uint64, uint64, error) { return free.Load(), mark, nil }
			if o.Node == "b" { // who does not lead refuses nothing
				o.Disk = func() (uint64, uint64, error) { return 0, mark, nil }
			}
		})
		near, far := attached(t, p.a, 1), attached(t, p.b, 2)
		near.create("q")
		want := func(kinds ...string) {
			t.Helper()
			for _, c := range []*testClient{near, far} {
				if got, reply := c.explained("q"); fmt.Sprint(got) != fmt.Sprint(kinds) {
					t.Fatalf("%v, want %v: %+v", got, kinds, reply)
				}
			}
		}
		want(api.ExplainEmpty, api.ExplainNoConsumer)
		far.consume("q", 1)
		far.wantCode(far.send(transport.OpQueuePause, transport.QueuePause{OpHeader: far.header(), Queue: "q", Paused: true}), api.CodeOK)
		far.wantCode(far.publish("q", "x"), api.CodeOK)
		want(api.ExplainPaused)
		free.Store(mark - 1)
		awaitSample()
		want(api.ExplainPaused, api.ExplainDisk)
		var stale transport.ExplainReply
		far.ask(transport.Query{Kind: transport.QueryExplain, Name: "q", Stale: true}, &stale)
		if len(stale.Reasons) != 1 || stale.Reasons[0].Kind != api.ExplainPaused {
			t.Fatalf("%+v", stale)
		}
		free.Store(2 * mark)
		awaitSample()

		p.g.mu.Lock()
		p.g.verify = transport.Errorf(api.CodeTimeout, "no majority")
		p.g.mu.Unlock()
		want(api.ExplainNoQuorum, api.ExplainPaused)
		p.g.mu.Lock()
		p.g.verify = nil
		p.g.mu.Unlock()

		disconnect(p.pa, p.pb, p.a, p.b)
		if got, reply := far.explained("q"); got[0] != api.ExplainNoLeader || reply.Reasons[0].Name != "a" ||
			reply.Reasons[0].Text != "node b has no link to the leader a" {
			t.Fatalf("%+v", reply)
		}
		stream := near.send(transport.OpQuery, transport.Query{Kind: transport.QueryExplain, Name: "none"})
		f := near.next("an error", func(f transport.Frame) bool { return f.Stream == stream })
		var e transport.Error
		if err := e.Decode(f.Payload); err != nil || f.Op != transport.OpError || e.Code != api.CodeNotFound {
			t.Fatalf("%v: %+v, %v", f.Op, e, err)
		}
	})
}

// TestExplainExclusive: the explanation names the waiting consumers of an exclusive queue,
// and says whether the active one is disconnected.
func TestExplainExclusive(t *testing.T) {
	p := newPair(t)
	active, other := attached(t, p.a, 1), attached(t, p.b, 2)
	active.wantCode(active.send(transport.OpQueueCreate, transport.QueueCreate{
		OpHeader: active.header(), Queue: "e", Settings: api.QueueSettings{Exclusive: true}}), api.CodeOK)
	active.wantCode(active.send(transport.OpConsume, transport.Consume{
		OpHeader: active.header(), Consumer: 1, Queue: "e", CreditMessages: 1}), api.CodeOK)
	other.consume("e", 1)
	other.wantCode(other.publish("e", "x", "y"), api.CodeOK)
	kinds, reply := other.explained("e")
	if want := []string{api.ExplainNoCredit, api.ExplainExclusiveWaits}; !slices.Equal(kinds, want) {
		t.Fatalf("%v, want %v", kinds, want)
	}
	if r := reply.Reasons[1]; r.Count != 1 || r.AtMs != 0 || r.Text != "the queue is exclusive: 1 consumer must wait for the active one" {
		t.Fatalf("%+v", r)
	}
	active.close()
	waitFor(t, "the active one is detached", func() bool {
		kinds, reply = other.explained("e")
		return slices.Equal(kinds, []string{api.ExplainExclusiveWaits})
	})
	if r := reply.Reasons[0]; r.Count != 1 || r.AtMs == 0 || !strings.Contains(r.Text, "disconnected") {
		t.Fatalf("%+v", r)
	}
}

// TestExplainSuspectMessage: the explanation names the consumer that a suspect message
// waits for, and the consumers that get no messages while they process a suspect one.
func TestExplainSuspectMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.g.raise(command.VersionCurrent)
		near, far := attached(t, p.a, 1), attached(t, p.b, 2)
		near.wantCode(near.send(transport.OpQueueCreate, transport.QueueCreate{OpHeader: near.header(), Queue: "q",
			Settings: api.QueueSettings{FailureLimit: 2}}), api.CodeOK)
		far.consume("q", 1)
		near.wantCode(near.publish("q", "poison"), api.CodeOK)
		far.delivery()
		far.close() // a crash
		near.consume("q", 7)
		near.wantCode(near.publish("q", "x", "y"), api.CodeOK)
		x, y := near.delivery(), near.delivery()

		asker := attached(t, p.b, 3)
		await := func(kind string) transport.ExplainReason {
			t.Helper()
			for range 100 {
				kinds, reply := asker.explained("q")
				if slices.Equal(kinds, []string{kind}) {
					return reply.Reasons[0]
				}
				time.Sleep(time.Second)
			}
			t.Fatal("never", kind)
			return transport.ExplainReason{}
		}
		r := await(api.ExplainAloneWaits)
		if r.Count != 1 || r.Name != fmt.Sprintf("%x/7", sessionID(1)) || !strings.Contains(r.Text, "2 in total") {
			t.Fatalf("%+v", r)
		}
		time.Sleep(2 * api.ReservationMillis * time.Millisecond)
		if r := await(api.ExplainAloneWaits); r.Count != 1 || r.Name != "" {
			t.Fatalf("after the end of the reservation: %+v", r)
		}
		near.wantCode(near.settle(api.ActionAck, x, y), api.CodeOK)
		near.wantCode(near.publish("q", "z"), api.CodeOK)
		if r := await(api.ExplainAloneHeld); r.Count != 1 {
			t.Fatalf("%+v", r)
		}
		near.wantCode(near.settle(api.ActionAck, near.delivery()), api.CodeOK)
		await(api.ExplainEmpty)
	})
}

// TestExplainTopicRefuses: if a full required subscription blocks a topic, the
// explanations of its other subscriptions name it.
func TestExplainTopicRefuses(t *testing.T) {
	b := startBroker(t, "a", newLeading(t, "a"), nil)
	c := attached(t, b, 1)
	c.topicWith(1)
	c.wantCode(c.settle(api.ActionAck, c.delivery()), api.CodeOK)
	c.wantCode(c.send(transport.OpSubscribe, transport.Subscribe{OpHeader: c.header(), Topic: "t", Filter: ">", Queue: "must",
		Required: true, Settings: api.QueueSettings{MaxMessages: 1}}), api.CodeOK)
	c.wantCode(c.publish("t", "x"), api.CodeOK)
	c.wantCode(c.settle(api.ActionAck, c.delivery()), api.CodeOK)
	c.wantCode(c.publish("t", "y"), api.CodeBusy)
	kinds, reply := c.explained("s00")
	if !slices.Equal(kinds, []string{api.ExplainEmpty, api.ExplainTopicRefuses}) || reply.Reasons[1].Name != "must" || reply.Reasons[1].TakesBytes != -1 {
		t.Fatalf("%+v", reply)
	}
}

// TestExplainNamesTheLargestAcceptedMessage: if a subscription is nearly full, the
// explanation has the size of the largest message that the topic accepts, unless clients
// may not publish larger ones anyway.
func TestExplainNamesTheLargestAcceptedMessage(t *testing.T) {
	const messageMax = 2048
	b := startBroker(t, "a", newLeading(t, "a"), nil, func(o *Options) { o.MessageMax = messageMax })
	c := attached(t, b, 1)
	c.topicWith(1)
	c.wantCode(c.settle(api.ActionAck, c.delivery()), api.CodeOK)
	c.wantCode(c.send(transport.OpSubscribe, transport.Subscribe{OpHeader: c.header(), Topic: "t", Filter: ">", Queue: "must",
		Required: true, Settings: api.QueueSettings{MaxBytes: messageMax + 1000}}), api.CodeOK)
	publish := func(size int, code api.Code) {
		t.Helper()
		c.wantCode(c.publish("t", strings.Repeat("x", size)), code)
		if code == api.CodeOK {
			c.wantCode(c.settle(api.ActionAck, c.delivery()), api.CodeOK)
		}
	}
	publish(1000, api.CodeOK)
	if kinds, reply := c.explained("s00"); !slices.Equal(kinds, []string{api.ExplainEmpty}) {
		t.Fatalf("%+v", reply)
	}
	publish(1, api.CodeOK)
	_, reply := c.explained("s00")
	if len(reply.Reasons) != 2 {
		t.Fatalf("%+v", reply)
	}
	if r := reply.Reasons[1]; r.Kind != api.ExplainTopicRefuses || r.Name != "must" || r.TakesBytes != messageMax-1 ||
		r.Text != "the topic refuses messages above 2047 bytes for its required subscription must, which is nearly full" {
		t.Fatalf("%+v", reply)
	}
	publish(messageMax, api.CodeBusy)
	publish(messageMax-1, api.CodeOK)
}

// TestExplainFullConnection: every node reports a consumer whose client does not read its
// connection.
func TestExplainFullConnection(t *testing.T) {
	p := newPair(t)
	near, far := attached(t, p.a, 1), attached(t, p.b, 2)
	near.create("q")
	far.consume("q", 1)
	for _, h := range p.b.replicas.get(0).handles() {
		h.conn.sender.mu.Lock()
		h.conn.sender.requests += h.conn.b.o.RequestsMax
		h.conn.sender.mu.Unlock()
	}
	for _, b := range []*Broker{p.a, p.b} {
		other := connectTo(t, b)
		other.hello()
		kinds, reply := other.explained("q")
		if want := []string{api.ExplainEmpty, api.ExplainWindow}; !slices.Equal(kinds, want) {
			t.Fatalf("%v, want %v: %+v", kinds, want, reply)
		}
		if r := reply.Reasons[1]; r.Name != "b" || r.Count != 1 || r.Text != "1 consumer at node b too slow: the client does not read its messages" {
			t.Fatalf("%+v", r)
		}
	}
}

func TestOnlyALeaderSaysThatAQueueDoesNotExist(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		near, far := attached(t, p.a, 1), attached(t, p.b, 2)
		consumers := func() api.Code {
			stream := far.send(transport.OpQuery, transport.Query{Kind: transport.QueryConsumers, Name: "q"})
			var e transport.Error
			require.NoError(t, e.Decode(far.next("an error", func(f transport.Frame) bool { return f.Stream == stream }).Payload))
			return e.Code
		}
		require.Equal(t, api.CodeNotFound, consumers())

		disconnect(p.pa, p.pb, p.a, p.b)
		p.g.mu.Lock()
		p.g.verify = transport.Errorf(api.CodeTimeout, "no majority")
		p.g.mu.Unlock()
		for c, want := range map[*testClient]string{near: api.ExplainNoQuorum, far: api.ExplainNoLeader} {
			kinds, reply := c.explained("q")
			require.Equal(t, []string{want}, kinds)
			require.Contains(t, reply.Reasons[0].Text, "not known whether the queue exists")
		}
		require.Equal(t, api.CodeNoLeader, consumers())
	})
}

func TestOnlyALeaderSaysThatNodesNeedAnUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		synctest.Wait()
		require.ErrorContains(t, p.a.shards.main.require(command.VersionCurrent+1, "this"), ": upgrade all nodes")
		require.ErrorContains(t, p.b.shards.main.require(command.VersionCurrent+1, "this"), "node b is still catching up")
	})
}

// TestExplainBreakers: the explanation says when the next probe is due. For the breaker of a consumer it
// names the client, which is at another node, and the list of consumers has that breaker.
func TestExplainBreakers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.g.raise(command.VersionCurrent)
		near, broken := attached(t, p.a, 1), attached(t, p.b, 2)
		near.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: near.header(), Queue: "q", Settings: api.QueueSettings{Breaker: true}})
		broken.consume("q", 7)
		near.wantCode(near.publish("q", "1", "2", "3", "4", "5"), api.CodeOK)
		var leased []transport.Delivery
		for range 5 {
			leased = append(leased, broken.delivery())
		}
		fail := func(ds ...transport.Delivery) {
			items := settlesOf(api.ActionNack, ds...)
			for i := range items {
				items[i].Reason, items[i].DelayMs, items[i].Error = api.ReasonDownstream, 60_000, "no route"
			}
			broken.ok(transport.OpSettle, transport.Settle{OpHeader: broken.header(), Items: items})
		}
		reason := func(kind string) transport.ExplainReason {
			t.Helper()
			kinds, reply := near.explained("q")
			require.Contains(t, kinds, kind)
			return reply.Reasons[slices.Index(kinds, kind)]
		}
		const why = " in 1s: 5 of the last 5 attempts failed, 5 in a row because of another service; last error: no route"
		fail(leased...)
		require.Equal(t, "the circuit breaker is open, and sends the next probe"+why, reason(api.ExplainBreakerOpen).Text)

		// Another consumer acks between the failures, so only the breaker of the broken one opens.
		near.ok(transport.OpQueueBreaker, transport.QueueBreaker{OpHeader: near.header(), Queue: "q", Action: api.BreakerClose})
		near.consume("q", 1)
		for range 5 {
			near.wantCode(near.publish("q", "a", "b"), api.CodeOK)
			d := broken.delivery()
			near.wantCode(near.settle(api.ActionAck, near.delivery()), api.CodeOK)
			fail(d)
		}
		var list transport.ConsumerList
		near.ask(transport.Query{Kind: transport.QueryConsumers, Name: "q"}, &list)
		c := list.Consumers[0]
		require.Equal(t, api.BreakerIsOpen, c.Breaker.State)
		require.Zero(t, list.Consumers[1].Breaker)
		require.NotEmpty(t, c.Addr)
		r := reason(api.ExplainConsumerBreaker)
		require.Equal(t, "the circuit breaker is open for 1 of 2 connected consumers, and sends the next probe to "+
			cmp.Or(c.Name, "the client")+" at "+c.Addr+why, r.Text)
		require.Equal(t, fmt.Sprintf("%x/7", sessionID(2)), r.Name)
		require.Equal(t, c.Breaker.UntilMs, r.AtMs)
	})
}
