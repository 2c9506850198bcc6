package transport

import "github.com/ferrymq/ferrymq/transport/api"

// exchangeSamples are the frames of exchanges and bindings.
func exchangeSamples() []sample {
	head := func(number uint64) OpHeader { return OpHeader{Handle: 1, Number: number, AnsweredThrough: number - 1} }
	reply := func(name string, stream uint32, b body) sample {
		return of(name, OpQueryReply, stream, QueryReply{Index: 1003, Body: b.AppendTo(nil)})
	}
	exchange := api.Exchange{Type: api.ExchangeHeaders, AutoDelete: true, Internal: true, Delayed: true, Alternate: "rest",
		Labels: []api.Label{{Name: "team", Value: "billing"}}}
	binding := api.Binding{Source: "orders", Destination: "audit", ToExchange: true, Key: "order.#", Arguments: []byte("\x04paidt\x01")}
	return []sample{
		of("exchangecreate", OpExchangeCreate, 70, ExchangeCreate{OpHeader: head(80), Name: "orders", Exchange: exchange}),
		of("exchangedelete", OpExchangeDelete, 71, ExchangeDelete{OpHeader: head(81), Name: "orders", IfUnused: true}),
		of("exchangerelabel", OpExchangeRelabel, 76, ExchangeRelabel{OpHeader: head(84), Name: "orders",
			Set: []api.Label{{Name: "sqs.tag.team", Value: "billing"}}, Remove: []string{"sqs.DisplayName"}}),
		reply("queryreply-keys", 77, &KeyList{Labels: exchange.Labels, Next: "b", Version: 11, Stamp: "s", Kept: true, Checksum: 7,
			Keys: []KeyInfo{{Key: "a", Subscribes: true, Arguments: binding.Arguments, Delay: "5", Standard: true}}}),
		of("bind", OpBind, 72, Bind{OpHeader: head(82), Binding: binding}),
		of("bind-if", OpBind, 78, Bind{OpHeader: head(85), Binding: binding, If: "none"}),
		of("unbind", OpUnbind, 73, Unbind{OpHeader: head(83), Binding: binding}),
		reply("queryreply-exchanges", 74, &ExchangeList{More: true,
			Exchanges: []api.ExchangeInfo{{Name: "orders", Exchange: exchange, Bindings: 2, Owner: "shop", Stopped: true}}}),
		of("query-bindings", OpQuery, 75, Query{Kind: QueryBindings, Name: "orders", After: BindingCursor(&binding), Limit: 100}),
		reply("queryreply-bindings", 75, &BindingList{Bindings: []api.BindingInfo{{Binding: binding, Owner: "shop", Stopped: true}}, More: true}),
	}
}
