package broker

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// named connects a client whose program has a name, and attaches session n.
func named(t testing.TB, b *Broker, n byte, name string) *testClient {
	t.Helper()
	c := connectTo(t, b)
	c.send(transport.OpHello, transport.Hello{VersionMin: 1, VersionMax: 1, Client: "test/1", Name: name})
	c.next("HelloOK", func(f transport.Frame) bool { return f.Op == transport.OpHelloOK })
	c.wantCode(c.send(transport.OpOpen, transport.Open{Session: sessionID(n)}), api.CodeOK)
	if r := c.attach(n, 1); r.Code != api.CodeOK {
		t.Fatalf("attach: %+v", r)
	}
	return c
}

func (c *testClient) consumers(queue string) transport.ConsumerList {
	var list transport.ConsumerList
	c.ask(transport.Query{Kind: transport.QueryConsumers, Name: queue}, &list)
	return list
}

func (c *testClient) connections() transport.ConnectionList {
	var list transport.ConnectionList
	c.ask(transport.Query{Kind: transport.QueryConnections}, &list)
	return list
}

// TestConsumersAreListedWithTheirClients: whichever node is asked, the list has the consumers
// of all nodes, with the names of their programs and what they hold and have done.
func TestConsumersAreListedWithTheirClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		idle, busy := named(t, p.a, 1, "sleeper"), named(t, p.b, 2, "worker")
		idle.create("q")
		idle.create("other")
		idle.consume("q", 7)
		idle.wantCode(idle.publish("q", "1", "2"), api.CodeOK)
		idle.delivery()
		idle.delivery()
		time.Sleep(30 * time.Second)
		busy.consume("q", 8)
		busy.consume("other", 9)
		busy.wantCode(busy.publish("other", "1", "2", "3", "4"), api.CodeOK)
		var ds []transport.Delivery
		for range 4 {
			ds = append(ds, busy.delivery())
		}
		busy.wantCode(busy.settle(api.ActionAck, ds[:2]...), api.CodeOK)
		busy.wantCode(busy.settle(api.ActionReject, ds[2]), api.CodeOK)
		for _, c := range []*testClient{idle, busy} {
			list := c.consumers("").Consumers
			if len(list) != 3 {
				t.Fatalf("%+v", list)
			}
			a, b, o := list[0], list[1], list[2]
			if a.Name != "sleeper" || a.Node != "a" || a.Queue != "q" || a.Consumer != 7 || a.Held != 2 || a.Session != sessionID(1) ||
				a.Connection == 0 || a.Addr == "" || a.Work.Settled != 0 {
				t.Errorf("the sleeper: %+v", a)
			}
			if age := time.Since(time.UnixMilli(a.HeldSinceMs)); age < 29*time.Second || age > 32*time.Second {
				t.Errorf("the sleeper holds its message for %v", age)
			}
			if b.Name != "worker" || b.Node != "b" || b.Held != 0 || b.HeldSinceMs != 0 {
				t.Errorf("a consumer without messages: %+v", b)
			}
			if o.Queue != "other" || o.Held != 1 || o.Work.Settled != 3 || o.Work.Failed != 1 || o.Work.PerKilosecond != 3000 {
				t.Errorf("the worker: %+v", o)
			}
			if one := c.consumers("other").Consumers; len(one) != 1 || one[0].Consumer != 9 {
				t.Errorf("of one queue: %+v", one)
			}
			conns := c.connections().Connections
			if len(conns) != 2 || conns[0].Name != "sleeper" || conns[0].Held != 2 || conns[0].Consumers != 1 || conns[0].Published != 2 ||
				conns[1].Name != "worker" || conns[1].Node != "b" || conns[1].Held != 1 || conns[1].Work.Settled != 3 ||
				conns[1].Client != "test/1" || conns[1].HeldSinceMs < conns[0].HeldSinceMs+29_000 {
				t.Errorf("connections: %+v", conns)
			}
		}
		e := idle.refused(transport.Query{Kind: transport.QueryConsumers, Name: "nowhere"})
		if e.Code != api.CodeNotFound {
			t.Errorf("of no queue: %v", &e)
		}
		busy.close()
		synctest.Wait()
		if list := idle.consumers("other"); len(list.Consumers) != 1 || list.Consumers[0].Node != "" || list.Consumers[0].Held != 1 || len(list.Faults) != 0 {
			t.Errorf("a consumer without a connection: %+v", list)
		}
	})
}

func (c *testClient) refused(q transport.Query) transport.Error {
	c.t.Helper()
	stream := c.send(transport.OpQuery, q)
	f := c.next("an Error", func(f transport.Frame) bool { return f.Op == transport.OpError && f.Stream == stream })
	var e transport.Error
	if err := e.Decode(f.Payload); err != nil {
		c.t.Fatal(err)
	}
	return e
}

// TestListsContinueWhereAPageEnds reads both lists in pages of one element.
func TestListsContinueWhereAPageEnds(t *testing.T) {
	p := newPair(t)
	clients := []*testClient{named(t, p.a, 1, "one"), named(t, p.b, 2, "two"), named(t, p.a, 3, "three"), named(t, p.b, 4, "four")}
	clients[0].create("q")
	for _, c := range clients {
		c.consume("q", 1)
	}
	var names, consumers []string
	for after, more := "", true; more; {
		var list transport.ConnectionList
		clients[0].ask(transport.Query{Kind: transport.QueryConnections, After: after, Limit: 1}, &list)
		if len(list.Connections) != 1 {
			t.Fatalf("after %q: %+v", after, list)
		}
		c := list.Connections[0]
		names, after, more = append(names, c.Name), fmt.Sprintf("%s/%d", c.Node, c.Number), list.More
	}
	for after, more := "", true; more; {
		var list transport.ConsumerList
		clients[0].ask(transport.Query{Kind: transport.QueryConsumers, Name: "q", After: after, Limit: 1}, &list)
		if len(list.Consumers) != 1 {
			t.Fatalf("after %q: %+v", after, list)
		}
		c := list.Consumers[0]
		consumers, after, more = append(consumers, c.Name), fmt.Sprint(c.ID), list.More
	}
	slices.Sort(names)
	if got := strings.Join(names, " "); got != "four one three two" {
		t.Errorf("connections: %s", got)
	}
	if got := strings.Join(consumers, " "); got != "one two three four" {
		t.Errorf("consumers: %s", got)
	}
	for _, q := range []transport.Query{{Kind: transport.QueryConnections, After: "a"}, {Kind: transport.QueryConsumers, After: "a"}} {
		if e := clients[0].refused(q); e.Code != api.CodeInvalid {
			t.Errorf("%+v: %v", q, &e)
		}
	}
}

// TestClosedConnectionLosesItsMessagesAtOnce closes a connection at another node. Its
// messages go to another consumer without a grace time and without a failure.
func TestClosedConnectionLosesItsMessagesAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		stuck, other := named(t, p.b, 1, "stuck"), named(t, p.a, 2, "other")
		stuck.create("q")
		stuck.consume("q", 1)
		stuck.wantCode(stuck.publish("q", "leased"), api.CodeOK)
		stuck.delivery()
		other.consume("q", 1)
		target := other.connections().Connections[1]
		begin := time.Now()
		closeIt := func(node string, number uint32) transport.Frame {
			stream := other.send(transport.OpControl, transport.Control{Kind: transport.ControlCloseConnection, Node: node,
				Body: transport.ConnectionClose{Number: number}.AppendTo(nil)})
			return other.next("the answer", func(f transport.Frame) bool { return f.Stream == stream })
		}
		if f := closeIt("b", target.Number); f.Op != transport.OpQueryReply {
			t.Fatalf("%v: %s", f.Op, f.Payload)
		}
		if d := other.delivery(); bodyOf(t, d) != "leased" || d.Failures != 0 || d.Attempt != 2 {
			t.Errorf("%+v", d)
		}
		if took := time.Since(begin); took > 2*time.Second {
			t.Errorf("took %v", took)
		}
		e := stuck.wantError(api.CodeSessionExpired)
		if !strings.Contains(e.Message, "an operator closed the connection") {
			t.Errorf("the client reads %q", e.Message)
		}
		for node, number := range map[string]uint32{"b": target.Number, "c": 1} {
			var e transport.Error
			if f := closeIt(node, number); f.Op != transport.OpError || e.Decode(f.Payload) != nil || e.Code != api.CodeNotFound {
				t.Errorf("%s/%d: %v %v", node, number, f.Op, &e)
			}
		}
	})
}

// TestSilentNodesAreNamed: consumers stay in the list if the node of their clients has no
// answer, and the list says which node that is.
func TestSilentNodesAreNamed(t *testing.T) {
	p := newPair(t)
	near, far := named(t, p.a, 1, "near"), named(t, p.b, 2, "far")
	near.create("q")
	far.consume("q", 1)
	p.pa.refuse(context.DeadlineExceeded)
	list := near.consumers("q")
	if len(list.Consumers) != 1 || list.Consumers[0].Node != "b" || list.Consumers[0].Name != "" ||
		len(list.Faults) != 1 || list.Faults[0].Node != "b" || list.Faults[0].Code != transport.AsError(context.DeadlineExceeded).Code ||
		list.Faults[0].Text != "node b did not answer in time" {
		t.Errorf("%+v", list)
	}
	p.pa.refuse(transport.Errorf(api.CodeNoLeader, "no link to b"))
	if conns := near.connections(); len(conns.Connections) != 1 || len(conns.Faults) != 1 || !strings.Contains(conns.Faults[0].Text, "node b did not answer") {
		t.Errorf("%+v", conns)
	}
}

// TestNamesAreBoundedAndPrintable: a program chooses its name, so it must not control the
// terminal of an operator.
func TestNamesAreBoundedAndPrintable(t *testing.T) {
	for name, want := range map[string]string{
		"worker größe 7":                     "worker größe 7",
		"\x1b]0;title\a\r\nnext\u009b31m":    "�]0;title���next�31m",
		"a\u202eb\xff":                       "a�b�",
		strings.Repeat("x", 16_000):          strings.Repeat("x", 128),
		strings.Repeat("x", 127) + "ö" + "y": strings.Repeat("x", 127),
	} {
		if got := printable(name); got != want {
			t.Errorf("%q: %q", name, got)
		}
	}
}

func TestMeter(t *testing.T) {
	const second = int64(1e9)
	var m meter
	now := 5 * second
	if m.perKilosecond(now) != 0 {
		t.Error("without messages")
	}
	for i := range 100 { // 20 a second
		m.add(now, 10)
		now += second / 2
		if got := m.perKilosecond(now); i > 0 && (got < 18_000 || got > 22_000) {
			t.Fatalf("at %d s: %d", now/second, got)
		}
	}
	if m.total != 1000 {
		t.Errorf("%d in total", m.total)
	}
	if got := m.perKilosecond(now + 9*second); got == 0 || got >= 20_000 {
		t.Errorf("9 s after the last message: %d", got)
	}
	if got := m.perKilosecond(now + 20*second); got != 0 {
		t.Errorf("20 s after the last message: %d", got)
	}
}

// TestWorkloadIsBounded settles messages of many queues that do not exist.
func TestWorkloadIsBounded(t *testing.T) {
	var w workload
	for i := range uint64(10_000) {
		w.add(1, i, 1, 0)
	}
	if len(w.queues) > workloadQueues {
		t.Errorf("%d queues", len(w.queues))
	}
}

// TestLeaseStartsForgetOldTimesFirst: with ever more marks, times stay exact in proportion
// to the age of a lease.
func TestLeaseStartsForgetOldTimesFirst(t *testing.T) {
	var c leaseStarts
	const last = 100_000
	for i := int64(1); i <= last; i++ {
		c.add(leaseMark{uint64(10 * i), 500 * i})
	}
	if len(c.marks) > leaseMarks {
		t.Fatalf("%d marks", len(c.marks))
	}
	for _, token := range []uint64{10, 5_000, 500_000, 990_000, 999_990} {
		exact := 50 * int64(token)
		age := 500*last - exact
		if got := c.began(token, 0); got < exact || got > exact+500+age/20 {
			t.Errorf("token %d: %d, want %d", token, got, exact)
		}
	}
	if got := c.began(10*last+1, 77); got != 77 {
		t.Errorf("a lease after the last mark: %d", got)
	}
	c.add(leaseMark{5, 1})
	if got := c.began(3, 77); got != 1 || len(c.marks) != 1 {
		t.Errorf("after a restore: %d, %d marks", got, len(c.marks))
	}
}

// TestClosedClientComesBack: a Go program whose connection was closed gets messages again, in
// a new session.
func TestClosedClientComesBack(t *testing.T) {
	b := startBroker(t, "a", newLeading(t, "a"), nil)
	operator, worker := dialBroker(t, b), dialBroker(t, b)
	ctx := t.Context()
	if err := operator.CreateQueue(ctx, "q", client.QueueSettings{}); err != nil {
		t.Fatal(err)
	}
	got := make(chan string)
	k, err := worker.Consume(ctx, "q", func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Body)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	find := func() (found client.ConsumerInfo) {
		waitFor(t, "the consumer", func() bool {
			for c, err := range operator.Consumers(ctx, "q") {
				if err != nil {
					t.Fatal(err)
				}
				found = c
			}
			return found.Connection != ""
		})
		return found
	}
	before := find()
	if err := operator.CloseConnection(ctx, before.Connection); err != nil {
		t.Fatal(err)
	}
	if _, err := operator.Publish(ctx, "q", client.Message{Body: []byte("after")}); err != nil {
		t.Fatal(err)
	}
	if body := <-got; body != "after" {
		t.Errorf("got %q", body)
	}
	if after := find(); after.Connection == before.Connection || after.Session == before.Session {
		t.Errorf("the same connection or session: %+v", after)
	}
	if err := k.Stop(ctx); err != nil {
		t.Error(err)
	}
}

func TestConnectionIsListedWithItsUserDoorAndAddress(t *testing.T) {
	s := newSecured(t, userWith())
	consoleClient(t, s.b, "u", "192.0.2.7").ok(transport.OpPing, nil)
	got := map[string]string{}
	for _, c := range s.root.connections().Connections {
		got[c.User] = c.Door + " " + c.Addr
	}
	if got["u"] != "console 192.0.2.7" || got["root"] != "tcp pipe" {
		t.Errorf("connections: %q", got)
	}
}
