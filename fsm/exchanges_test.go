package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/exchange"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

func TestBindingsAndAlternatesStopWhileTheirOwnerLacksARight(t *testing.T) {
	d := newOptionsDriver(t)
	declare := func(user string) {
		require.True(t, d.code(&command.ExchangeCreate{OpHeader: d.as(user), Name: "x", Exchange: api.Exchange{Alternate: "rest"}}).Accepted())
		require.True(t, d.code(&command.Bind{OpHeader: d.as(user), Binding: api.Binding{Source: "x", Destination: "q"}}).Accepted())
	}
	want := func(owner string, stopped bool, why string) {
		t.Helper()
		definitions, err := concrete(d.s.CopyDefinitions())
		require.NoError(t, err)
		for _, s := range []*state{d.s, copyOf(t, d.s), definitions} {
			e, _ := s.Exchanges().Get("x")
			bindings, _ := s.Exchanges().To("q", false, nil, 10)
			require.Len(t, bindings, 1)
			require.Equal(t, []any{owner, stopped, owner, stopped}, []any{e.Owner, e.Stopped, bindings[0].Owner, bindings[0].Stopped}, why)
		}
	}
	anonymous, b := access.OpenDocument().Users[0], access.User{Name: "b", Admin: true}
	a := access.User{Name: "a", Consume: []string{"x"}, Manage: []string{"x", "q"}, Publish: []string{"rest", "q"}}

	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	declare("")
	d.setUsers(anonymous, a, b)
	want("", false, "they are older than the users")
	declare("a")
	declare("")
	want("a", false, "a client without credentials does not replace a working owner")
	for _, lose := range []func(*access.User){
		func(u *access.User) { u.Consume = nil }, func(u *access.User) { u.Manage = nil }, func(u *access.User) { u.Publish = nil },
	} {
		less := a
		lose(&less)
		pinned, hash := d.s.Snapshot(), d.s.Hash()
		d.setUsers(anonymous, less, b)
		require.Equal(t, hash, pinned.Hash())
		want("a", true, "a right is missing")
		d.setUsers(anonymous, a, b)
		want("a", false, "it is back")
	}
	declare("b")
	d.setUsers(anonymous)
	want("b", true, "b was removed")
	declare("")
	want(access.AnonymousUser, false, "anyone with the rights can adopt a stopped one")
	d.s.ReplaceAccess(Access{Rules: access.OpenRules()})
	want("", false, "the cluster has no users")
}

// newBoundShard returns main with an exchange, a queue, and a standard exchange at each end of a binding.
func newBoundShard(t *testing.T) *driver {
	d := newShardDriver(t, route.Main)
	d.takeLayout(owning(t, 1))
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	d.ok(&command.ExchangeCreate{OpHeader: d.as(""), Name: "e.x"})
	d.ok(&command.Bind{OpHeader: d.as(""), Binding: api.Binding{Source: "e.x", Destination: "vhost.a.amq.topic", ToExchange: true}})
	d.ok(&command.Bind{OpHeader: d.as(""), Binding: api.Binding{Source: "amq.direct", Destination: "q"}})
	return d
}

func TestANameWithAnExchangeStaysInItsShard(t *testing.T) {
	for pattern, want := range map[string]string{
		"e.>": "e.x", "e.x": "e.x", "vhost.a.>": "vhost.a.amq.topic", "amq.>": "amq.direct", "e": "", "amq.topic": "", "vhost.b.>": "",
	} {
		d := newBoundShard(t)
		d.takeLayout(testLayout(t, 2, func(l *layout.Layout) {
			l.Handover = &layout.Handover{Revision: 2, Changes: []route.Assignment{assigned(pattern, groupMemory)}}
		}))
		require.Equal(t, want, d.s.LeavingName(), pattern)
		require.Equal(t, want != "", d.s.HasName(want), pattern)
	}
}

func TestANewGenerationDropsTheExchangesOfOtherShards(t *testing.T) {
	d := newBoundShard(t)
	d.s.exchanges.Count(exchange.Traffic{Name: "vhost.a.amq.default", In: 1})
	d.s.exchanges.Count(exchange.Traffic{Name: "vhost.b.amq.default", In: 1})
	c := d.s.Catalog()
	c.Layout = owning(t, 2, assigned("amq.>", groupMemory), assigned("vhost.a.>", groupMemory))
	dropped, err := d.s.StartGeneration(c, 0, 1)
	require.NoError(t, err)
	require.Equal(t, []string{"amq.direct"}, dropped)
	left, _ := d.s.Exchanges().List("", "", 10)
	require.Equal(t, []api.ExchangeInfo{{Name: "e.x", Exchange: left[0].Exchange, Shard: d.s.shardName()}}, left)
	counted, _ := d.s.Exchanges().BuiltIn("", "", 10)
	require.Equal(t, []api.ExchangeInfo{{Name: "vhost.b.amq.default", PublishedIn: 1}}, counted)
}

func TestOnlyTheLabelsOfSQSChangeInAnExchange(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.SetVersion{Version: 9})
	d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: "x", Exchange: api.Exchange{Labels: []api.Label{{Name: "amqp.a", Value: "1"}, {Name: "sqs.a", Value: "1"}}}})
	relabel := func(name, value string, remove ...string) api.Code {
		return d.code(&command.ExchangeRelabel{OpHeader: d.op(), Name: "x", Set: []api.Label{{Name: name, Value: value}}, Remove: remove})
	}
	require.Equal(t, api.CodeUnsupported, relabel("sqs.b", "2"))
	d.ok(&command.SetVersion{Version: 10})
	require.Equal(t, api.CodeInvalid, relabel("amqp.a", "2"))
	require.Equal(t, api.CodeInvalid, relabel("sqs.b", "2", "amqp.a"))
	require.Equal(t, api.CodeTooLarge, relabel("sqs.b", string(make([]byte, api.MaxExchangeLabelBytes))))
	require.Equal(t, api.CodeOK, relabel("sqs.b", "2", "sqs.a"))
	e, _ := copyOf(t, d.s).Exchanges().Get("x")
	require.Equal(t, []api.Label{{Name: "amqp.a", Value: "1"}, {Name: "sqs.b", Value: "2"}}, e.Exchange.Labels)
}
