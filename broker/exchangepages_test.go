package broker

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
	"github.com/ferrymq/ferrymq/transport/table"
)

// topicWithTag returns a topic of SNS with a tag of so many bytes.
func topicWithTag(bytes int) api.Exchange {
	return api.Exchange{Labels: []api.Label{{Name: snstopic.Label, Value: "true"}, {Name: "sqs.tag.a", Value: strings.Repeat("x", bytes)}}}
}

const largestPage = exchangePageBytes + 2*snstopic.MaxArgumentBytes

func TestLargeSubscriptionsWaitForVersion11AndAreListedInSmallPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith("publish:x", "consume:mine.>"))
		root := s.root
		arguments := table.Append(nil, "DeliveryPolicy", table.Text(`{"a":"`+strings.Repeat("x", 32_000)+`"}`))
		subscribe := func(queue string) api.Code {
			root.create(queue)
			b := api.Binding{Source: "x", Destination: queue, Key: snstopic.Key("x", queue), Arguments: arguments}
			return root.outcome(transport.OpBind, transport.Bind{OpHeader: root.header(), Binding: b})
		}
		root.ok(transport.OpExchangeCreate, transport.ExchangeCreate{OpHeader: root.header(), Name: "x", Exchange: topicWithTag(1)})
		require.Equal(t, api.CodeUnsupported, subscribe("early"))
		s.g.raise(command.VersionLargeTopics)
		for i := range 40 {
			require.Equal(t, api.CodeOK, subscribe(fmt.Sprint("mine.", i)))
			require.Equal(t, api.CodeOK, subscribe(fmt.Sprint("secret.", i)))
		}

		for c, want := range map[*testClient]int{root: 80, s.attach(s.b, "u", 2): 40} {
			queues := map[string]bool{}
			for q, more := (transport.Query{Kind: transport.QueryBindings, Name: "x", Limit: 1000}), true; more; {
				var list transport.BindingList
				c.ask(q, &list)
				require.Less(t, len(list.AppendTo(nil)), largestPage)
				for _, b := range list.Bindings {
					require.NotContains(t, queues, b.Binding.Destination)
					queues[b.Binding.Destination], q.After = true, transport.BindingCursor(&b.Binding)
				}
				more = list.More
			}
			require.Len(t, queues, want)
		}
	})
}

func TestAListOfLargeTopicsInSeveralShardsSkipsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		for _, g := range s.groups {
			g.raise(command.VersionLargeTopics)
		}
		var want, got []string
		create := func(group uint32, prefix string, n, bytes int) {
			c := s.session("c", "", group, byte(1+group))
			for i := range n {
				name := fmt.Sprintf("%s%02d", prefix, i)
				c.ok(transport.OpExchangeCreate, transport.ExchangeCreate{OpHeader: c.header(), Name: name, Exchange: topicWithTag(bytes)})
				want = append(want, name)
			}
		}
		create(billing, "billing.", 40, 32_000)
		create(route.Main, "orders", 20, 32_000)
		create(web, "web.", 5, 1)

		c, _ := s.dial("c", "", true)
		for q, more := (transport.Query{Kind: transport.QueryExchanges, After: "amq.topic", Limit: 1000}), true; more; {
			var list transport.ExchangeList
			c.ask(q, &list)
			require.Less(t, len(list.AppendTo(nil)), largestPage)
			for _, e := range list.Exchanges {
				got, q.After = append(got, e.Name), e.Name
			}
			more = list.More
		}
		require.Equal(t, want, got)
	})
}
