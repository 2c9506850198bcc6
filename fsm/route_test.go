package fsm

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/table"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// routedMessage returns a routed message as a binary.
func routedMessage(t testing.TB, m record.Message, exchange string, keys ...string) []byte {
	return addressed(t, m, routed.Address{Exchange: exchange, Keys: keys})
}

func addressed(t testing.TB, m record.Message, a routed.Address) []byte {
	message, err := record.Append(a.AppendTo(nil), &m)
	require.NoError(t, err)
	return wire.AppendBytes(nil, message)
}

func TestStoppedBindingsAndAlternatesPassNothing(t *testing.T) {
	d := newOptionsDriver(t)
	root := access.User{Name: "root", Admin: true}
	binder := access.User{Name: "binder", Consume: []string{"x"}, Manage: []string{"q"}, Publish: []string{"q"}}
	declarer := access.User{Name: "declarer", Consume: []string{"x"}, Manage: []string{"x"}, Publish: []string{"amq.fanout"}}
	d.setUsers(root, binder, declarer)
	d.ok(&command.QueueCreate{OpHeader: d.as("root"), Queue: "q"})
	d.ok(&command.QueueCreate{OpHeader: d.as("root"), Queue: "rest"})
	d.ok(&command.Bind{OpHeader: d.as("root"), Binding: api.Binding{Source: "amq.fanout", Destination: "rest"}})
	d.ok(&command.ExchangeCreate{OpHeader: d.as("declarer"), Name: "x", Exchange: api.Exchange{Alternate: "amq.fanout"}})
	d.ok(&command.Bind{OpHeader: d.as("binder"), Binding: api.Binding{Source: "x", Destination: "q", Key: "k"}})
	route := func(want api.Code, inQueue, inRest uint64) {
		t.Helper()
		require.Equal(t, want, d.code(&command.Route{OpHeader: d.as("root"), Count: 1, Records: routedMessage(t, record.Message{}, "x", "k")}))
		q, _ := d.s.Queue("q")
		rest, _ := d.s.Queue("rest")
		require.Equal(t, []uint64{inQueue, inRest}, []uint64{q.Ready, rest.Ready})
	}
	route(api.CodeOK, 1, 0)
	d.setUsers(root, declarer)
	route(api.CodeOK, 1, 1)
	d.setUsers(root)
	route(api.CodeUnroutable, 1, 1)
	d.setUsers(root, binder)
	route(api.CodeOK, 2, 1)
}

func TestMessagesWithOneAddressAreMatchedByTheirOwnHeaders(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	d.ok(&command.Bind{OpHeader: d.as(""), Binding: api.Binding{Source: "amq.match", Destination: "q", Arguments: table.Append(nil, "n", table.Int(1))}})
	var messages []byte
	for _, n := range []int64{1, 2, 1} {
		p := table.Properties{Headers: table.Append(nil, "n", table.Int(n))}
		m := record.Message{Envelope: &record.Envelope{Keys: []string{""}, Properties: p.AppendTo(nil)}}
		messages = append(messages, routedMessage(t, m, "amq.match", "")...)
	}
	r := d.do(&command.Route{OpHeader: d.as(""), Count: 3, Records: messages}).Results[0]
	require.Equal(t, []api.Verdict{{}, {Code: api.CodeUnroutable}, {}}, r.Items)
}

func TestACommitCountsEachCopyOfARoutedMessage(t *testing.T) {
	d := newOptionsDriver(t)
	for _, name := range []string{"a", "b", "c"} {
		d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: name})
		d.ok(&command.Bind{OpHeader: d.as(""), Binding: api.Binding{Source: "amq.fanout", Destination: name}})
	}
	messages := slices.Concat(routedMessage(t, record.Message{}, "amq.fanout", ""), routedMessage(t, record.Message{}, "", "a", "missing"))
	parts := []command.CommitPublish{{Count: 2, Records: messages}}
	require.True(t, d.s.StoresMoreThan(parts, 3))
	require.False(t, d.s.StoresMoreThan(parts, 4))
}

// Celery sends the priority 0 with every message.
func TestRoutedMessagesTakeAsMuchMemoryAsPublishedOnes(t *testing.T) {
	const n = 500
	cost := func(rules api.QueueRules, store func(command.OpHeader) command.Command) (allocations float64, memory uint64) {
		x := newBench(t, 10, false)
		x.apply(t, command.Append(nil, &command.SetVersion{Version: command.VersionTakes}), 1)
		commands := command.Append(nil, &command.QueueCreate{OpHeader: x.header(), Queue: "jobs", Options: api.QueueOptions{Rules: rules}})
		commands = command.Append(commands, &command.Bind{OpHeader: x.header(), Binding: api.Binding{Source: "amq.topic", Destination: "jobs", Key: "a.#"}})
		x.apply(t, commands, 2)
		allocations = testing.AllocsPerRun(9, func() { x.apply(t, command.Append(commands[:0], store(x.header())), 1) })
		q, _ := x.s.Queue("jobs")
		require.EqualValues(t, 10*n, q.Ready)
		return allocations, x.s.MessageMemory()
	}
	rules := api.QueueRules{MaxPriority: api.Limit{Set: true}}
	records := testRecords(n, 10)
	published, packed := cost(rules, func(h command.OpHeader) command.Command {
		return &command.Publish{OpHeader: h, Queue: "jobs", Count: n, Records: records}
	})
	m := record.Message{Body: make([]byte, 10), Priority: new(uint8(0))}
	messages := slices.Repeat(slices.Concat(routedMessage(t, m, "", "jobs"), routedMessage(t, m, "amq.topic", "a.b")), n/2)
	allocations, memory := cost(rules, func(h command.OpHeader) command.Command {
		return &command.Route{OpHeader: h, Count: n, Records: messages}
	})
	require.Less(t, allocations, published+n/10, "a few for each address, and none for each message")
	require.Equal(t, packed, memory)
}

func TestContrivedBindingsAreRefusedByNameAlsoBehindOtherPublishes(t *testing.T) {
	const bits = 13
	d := newDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.many(1<<bits, func(i int) command.Command {
		pattern := "#."
		for k := range bits {
			pattern += []string{"a.", "*."}[i>>k&1]
		}
		return &command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "amq.topic", Destination: "q", Key: pattern + "b"}}
	})
	route := func(key string) command.Command {
		return &command.Route{OpHeader: d.op(), Count: 1, Records: routedMessage(t, record.Message{}, "amq.topic", key)}
	}
	results := d.do(route(strings.Repeat("c.", bits)+"b"), route(strings.Repeat("a.", 20)+"b")).Results
	require.Equal(t, api.CodeOK, results[0].Code)
	require.Equal(t, api.CodeTooLarge, results[1].Code)
	require.Contains(t, results[1].Detail, "the bindings behind exchange amq.topic")
}

func TestAMessageCountsAtTheExchangeThatItNames(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: 5})
	for _, name := range []string{"a", "b", "vhost.shop.a"} {
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: name})
	}
	d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: "x", Exchange: api.Exchange{Alternate: "inner"}})
	d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: "inner"})
	for _, b := range []api.Binding{{Source: "x", Destination: "a", Key: "both"}, {Source: "x", Destination: "inner", ToExchange: true, Key: "both"},
		{Source: "inner", Destination: "b", Key: "both"}, {Source: "inner", Destination: "b", Key: "alternate"}} {
		d.ok(&command.Bind{OpHeader: d.op(), Binding: b})
	}
	publish := func() {
		c := &command.Route{OpHeader: d.op()}
		for _, to := range [][]string{{"x", "both"}, {"x", "alternate"}, {"", "a", "b"}, {"", "vhost.shop.a"}, {"x", "nowhere"},
			{"", "missing"}, {"vhost.shop.amq.topic", "unbound"}, {"missing", "k"}} {
			c.Count, c.Records = c.Count+1, append(c.Records, routedMessage(t, record.Message{}, to[0], to[1:]...)...)
		}
		d.do(c)
	}
	traffic := func() map[string][2]uint64 {
		all := map[string][2]uint64{}
		created, _ := d.s.Exchanges().List("", "", 100)
		builtIn, _ := d.s.Exchanges().BuiltIn("", "", 100)
		for _, e := range append(created, builtIn...) {
			if e.PublishedIn > 0 {
				all[e.Name] = [2]uint64{e.PublishedIn, e.PublishedOut}
			}
		}
		return all
	}
	publish()
	require.Empty(t, traffic(), "version 5")

	d.do(&command.SetVersion{Version: 6})
	publish()
	pinned, hash := d.s.Snapshot(), d.s.Hash()
	publish()
	require.Equal(t, hash, pinned.Hash())
	d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: "a"})
	d.s = copyOf(t, d.s)
	require.Equal(t, map[string][2]uint64{"x": {6, 6}, "amq.default": {4, 4}, "vhost.shop.amq.default": {2, 2}, "vhost.shop.amq.topic": {2, 0}}, traffic())
	page, more := d.s.Exchanges().BuiltIn("vhost.shop.", "vhost.shop.amq.default", 1)
	require.Equal(t, []any{1, api.ExchangeTopic, false}, []any{len(page), page[0].Exchange.Type, more})

	d.ok(&command.ExchangeDelete{OpHeader: d.op(), Name: "x"})
	d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: "x"})
	require.NotContains(t, traffic(), "x")
}
