package broker

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// exchangeRightsRows are the rows of exchanges and bindings. Each first creates the exchange t, and binds
// the queue to.
func exchangeRightsRows() []rightsRow {
	bound := api.Binding{Source: "t", Destination: "to"}
	row := func(op transport.Op, needs string, body func(transport.OpHeader) payload) rightsRow {
		return rightsRow{op, needs, func(s *rightsScene) payload {
			s.root.ok(transport.OpExchangeCreate, transport.ExchangeCreate{OpHeader: s.root.header(), Name: "t"})
			s.root.ok(transport.OpBind, transport.Bind{OpHeader: s.root.header(), Binding: bound})
			return body(s.h())
		}}
	}
	query := func(needs, kind, name string) rightsRow {
		return row(transport.OpQuery, needs, func(transport.OpHeader) payload { return transport.Query{Kind: kind, Name: name} })
	}
	type header = transport.OpHeader
	return []rightsRow{
		row(transport.OpExchangeCreate, "manage:r", func(h header) payload { return transport.ExchangeCreate{OpHeader: h, Name: "r"} }),
		row(transport.OpExchangeCreate, "manage:r consume:r publish:t", func(h header) payload {
			return transport.ExchangeCreate{OpHeader: h, Name: "r", Exchange: api.Exchange{Alternate: "t"}}
		}),
		row(transport.OpExchangeDelete, "manage:t", func(h header) payload { return transport.ExchangeDelete{OpHeader: h, Name: "t"} }),
		row(transport.OpExchangeRelabel, "manage:t", func(h header) payload { return transport.ExchangeRelabel{OpHeader: h, Name: "t"} }),
		query("publish:t", transport.QueryKeys, "t"),
		row(transport.OpBind, "consume:t manage:q publish:q", func(h header) payload {
			return transport.Bind{OpHeader: h, Binding: api.Binding{Source: "t", Destination: "q"}}
		}),
		// Either end is enough, so the other end is one on which the user never has a right.
		row(transport.OpUnbind, "manage:t", func(h header) payload {
			return transport.Unbind{OpHeader: h, Binding: api.Binding{Source: "t", Destination: "foreign"}}
		}),
		row(transport.OpUnbind, "manage:to", func(h header) payload {
			return transport.Unbind{OpHeader: h, Binding: api.Binding{Source: "foreign", Destination: "to"}}
		}),
		row(transport.OpQuery, "", func(header) payload { // without the rights to bind, the list is empty
			return transport.Query{Kind: transport.QueryBound, Name: "t", Body: transport.Marshal(&bound)}
		}),
		query("", transport.QueryBuiltInExchanges, ""),
		query("", transport.QueryExchanges, ""), query("any:t", transport.QueryExchange, "t"), query("any:t", transport.QueryBindings, "t"),
		query("any:to", transport.QueryBindingsToQueue, "to"), query("any:t", transport.QueryBindingsToExchange, "t"),
	}
}

func TestExchangesThatNoShardAcceptsDoNotReachTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t)
		c := s.root
		refused := func(want api.Code, op transport.Op, m payload) {
			t.Helper()
			before := s.hash()
			require.Equal(t, want, c.outcome(op, m))
			require.Equal(t, before, s.hash())
		}
		refused(api.CodeInvalid, transport.OpExchangeDelete, transport.ExchangeDelete{OpHeader: c.header(), Name: strings.Repeat("x", 197)})
		refused(api.CodeInvalid, transport.OpBind, transport.Bind{OpHeader: c.header(), Binding: api.Binding{Key: strings.Repeat("k", 256)}})
		refused(api.CodeTooLarge, transport.OpUnbind, transport.Unbind{OpHeader: c.header(), Binding: api.Binding{Arguments: make([]byte, 4097)}})
		refused(api.CodeInvalid, transport.OpQuery, transport.Query{Kind: transport.QueryBindings, Name: "amq.topic", After: "c1"})
	})
}

func TestAnAlternateWithoutASessionIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t)
		c := s.greet(s.b, "root")
		m := transport.ExchangeCreate{OpHeader: c.header(), Name: "amq.topic", Exchange: api.Exchange{Type: api.ExchangeTopic, Alternate: "amq.topic"}}
		require.Equal(t, api.CodeInvalid, c.outcome(transport.OpExchangeCreate, m))
	})
}

func TestAUserSeesOnlyBindingsWithARightOnBothEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith("publish:x", "consume:mine"))
		root := s.root
		root.create("mine")
		root.create("secret")
		root.ok(transport.OpExchangeCreate, transport.ExchangeCreate{OpHeader: root.header(), Name: "x", Exchange: api.Exchange{Alternate: "secret"}})
		const each = api.MaxExchangeListPageItems + 2
		for i := range each {
			for _, queue := range []string{"mine", "secret"} {
				root.ok(transport.OpBind, transport.Bind{OpHeader: root.header(), Binding: api.Binding{Source: "x", Destination: queue, Key: fmt.Sprint(i, "\xff")}})
			}
		}
		u := s.attach(s.b, "u", 2)
		var exchanges transport.ExchangeList
		u.ask(transport.Query{Kind: transport.QueryExchanges}, &exchanges)
		require.Len(t, exchanges.Exchanges, 1)
		require.Equal(t, hiddenName, exchanges.Exchanges[0].Exchange.Alternate)

		keys := map[string]bool{}
		for q, more := (transport.Query{Kind: transport.QueryBindings, Name: "x", Limit: 1000}), true; more; {
			var list transport.BindingList
			u.ask(q, &list)
			require.LessOrEqual(t, len(list.Bindings), api.MaxExchangeListPageItems)
			for _, b := range list.Bindings {
				require.Equal(t, "mine", b.Binding.Destination)
				require.NotContains(t, keys, b.Binding.Key)
				keys[b.Binding.Key], q.After = true, transport.BindingCursor(&b.Binding)
			}
			more = list.More
		}
		require.Len(t, keys, each)
	})
}

func TestALaggingNodeAnswersNoDeclarationWithARevokedRight(t *testing.T) {
	b := api.Binding{Source: "amq.direct", Destination: "q"}
	for _, q := range []transport.Query{
		{Kind: transport.QueryLabels, Name: "q", WithQueue: true}, {Kind: transport.QueryExchange, Name: b.Source},
		{Kind: transport.QueryBound, Name: b.Source, Body: transport.Marshal(&b)},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, replica := newSecured(t, userWith("admin")), newFakeGroup(t)
			s.applyUsers(replica)
			node, link := s.follower(replica)
			link()
			c := s.attach(node, "u", 2)
			c.create("q")
			c.ok(transport.OpBind, transport.Bind{OpHeader: c.header(), Binding: b})
			c.ok(transport.OpQuery, q)
			s.users.Remove("u")
			s.applyUsers(s.g)
			c.send(transport.OpQuery, q)
			answer := c.next("an answer", func(f transport.Frame) bool { return f.Op == transport.OpError || f.Op == transport.OpQueryReply })
			require.Equal(t, transport.OpError, answer.Op, q.Kind)
		})
	}
}

func TestTheQueueBesideItsLabelsHidesOtherNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith("consume:mine"))
		s.root.create("mine")
		s.root.create("secret")
		change := api.OptionsChange{Set: api.QueueOptions{DeadLetterTarget: "secret"}}
		s.root.ok(transport.OpQueueOptions, transport.QueueOptions{OpHeader: s.root.header(), Queue: "mine", Change: change})
		var list transport.LabelList
		s.attach(s.b, "u", 2).ask(transport.Query{Kind: transport.QueryLabels, Name: "mine", WithQueue: true}, &list)
		require.Equal(t, hiddenName, list.Queue.DeadLetterTarget)
	})
}
