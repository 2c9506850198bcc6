package modeltest

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The model of exchanges and bindings, and their generator. A deleted end loses its bindings at once: a
// history has fewer than an entry may remove. The model has no users, so nothing has an owner.

// The arguments of generated bindings. The second and third are the same table in another order.
const (
	noArguments       = ""
	sortedArguments   = "\x01at\x01\x01bt\x00"
	unsortedArguments = "\x01bt\x00\x01at\x01"
	wrongMatch        = "\x07x-matcht\x01"
	brokenArguments   = "\x01a"
)

// hashWeights has the generated keys that a consistent-hash exchange accepts.
var hashWeights = map[string]float64{"1": 1, "3": 3}

type binding struct {
	source, destination string
	toExchange          bool
	key, arguments      string
}

func bindingOf(b api.Binding) binding {
	arguments := string(b.Arguments)
	if arguments == unsortedArguments {
		arguments = sortedArguments
	}
	return binding{b.Source, b.Destination, b.ToExchange, b.Key, arguments}
}

var standardExchanges = map[string]api.Exchange{
	"amq.direct": {}, "amq.fanout": {Type: api.ExchangeFanout}, "amq.topic": {Type: api.ExchangeTopic},
	"amq.headers": {Type: api.ExchangeHeaders}, "amq.match": {Type: api.ExchangeHeaders},
}

func (m *Model) exchange(name string) (api.Exchange, bool) {
	if e, ok := standardExchanges[name]; ok {
		return e, true
	}
	e, ok := m.exchanges[name]
	return e, ok
}

func (m *Model) bindingsFrom(source string) (n int) {
	for _, b := range m.bindings {
		if b.source == source {
			n++
		}
	}
	return n
}

// exchangeUse returns the exchanges and bytes that count against the limits of a shard.
func (m *Model) exchangeUse() (exchanges, bytes int) {
	for _, e := range m.exchanges {
		exchanges++
		bytes += labelBytes(e)
	}
	for name := range standardExchanges {
		exchanges += min(1, m.bindingsFrom(name))
	}
	for _, b := range m.bindings {
		bytes += len(b.arguments)
	}
	return exchanges, bytes
}

func labelBytes(e api.Exchange) int {
	return api.LabelBytes(e.Labels) + len(e.Labels)*api.LabelOverheadBytes
}

var noExchange = Outcome{Code: api.CodeNotFound, Cause: api.CauseNoExchange}

func (m *Model) exchangeCreate(x *command.ExchangeCreate) Outcome {
	wanted := x.Exchange
	if !goodName(x.Name) || (wanted.Alternate != "" && !goodName(wanted.Alternate)) || wanted.Type > api.ExchangeConsistentHash ||
		(wanted.Type == api.ExchangeConsistentHash && m.version < 5) {
		return answer(api.CodeInvalid)
	}
	if _, exists := m.exchange(x.Name); !exists && m.needsMarks(wanted.Alternate) {
		return answer(api.CodeInvalid)
	}
	if e, exists := m.exchange(x.Name); exists {
		if len(wanted.Labels) == 0 || slices.Contains(e.Labels, wanted.Labels[0]) {
			wanted.Labels = e.Labels
		}
		if reflect.DeepEqual(wanted, e) {
			return answer(api.CodeDuplicate)
		}
		return Outcome{Code: api.CodeDuplicate, Cause: api.CauseSettings}
	}
	if n, bytes := m.exchangeUse(); n >= m.bounds.Exchanges || bytes+labelBytes(wanted) > m.bounds.ExchangeBytes {
		return answer(api.CodeTooLarge)
	}
	if m.exchanges == nil {
		m.exchanges = map[string]api.Exchange{}
	}
	m.exchanges[x.Name] = wanted
	delete(m.topicIDs, x.Name)
	return answer(api.CodeOK)
}

// exchangeRelabel sets or removes the label sqs.a.
func (m *Model) exchangeRelabel(x *command.ExchangeRelabel) Outcome {
	_, standard := standardExchanges[x.Name]
	old, exists := m.exchanges[x.Name]
	next := old
	next.Labels = slices.DeleteFunc(slices.Clone(old.Labels), func(l api.Label) bool { return l.Name == "sqs.a" })
	next.Labels = append([]api.Label(nil), slices.Concat(next.Labels, x.Set)...)
	slices.SortFunc(next.Labels, func(a, b api.Label) int { return strings.Compare(a.Name, b.Name) })
	switch _, bytes := m.exchangeUse(); {
	case standard, x.Remove[0] != "sqs.a":
		return answer(api.CodeInvalid)
	case !exists:
		return noExchange
	case bytes+labelBytes(next)-labelBytes(old) > m.bounds.ExchangeBytes:
		return answer(api.CodeTooLarge)
	}
	m.exchanges[x.Name] = next
	return answer(api.CodeOK)
}

func (m *Model) exchangeDelete(x *command.ExchangeDelete) Outcome {
	_, standard := standardExchanges[x.Name]
	_, exists := m.exchanges[x.Name]
	switch n := m.bindingsFrom(x.Name); {
	case standard:
		return answer(api.CodeInvalid)
	case !exists:
		return noExchange
	case x.IfUnused && n > 0:
		return Outcome{Code: api.CodeInUse, Value: uint64(n)}
	}
	m.removeExchange(x.Name)
	delete(m.topicIDs, x.Name)
	return answer(api.CodeOK)
}

func (m *Model) removeExchange(name string) {
	delete(m.exchanges, name)
	delete(m.traffic, name)
	m.removeBindings(func(b binding) bool { return b.source == name || (b.toExchange && b.destination == name) })
}

// removeBindings removes some bindings, and the auto-delete exchanges that lose their last one.
func (m *Model) removeBindings(which func(binding) bool) {
	before := m.bindings
	m.bindings = slices.DeleteFunc(slices.Clone(before), which)
	m.outlived = slices.DeleteFunc(slices.Clone(m.outlived), which)
	for _, b := range before {
		if which(b) && m.exchanges[b.source].AutoDelete && m.bindingsFrom(b.source) == 0 {
			m.removeExchange(b.source)
		}
	}
}

func (b binding) invalid() bool {
	return !goodName(b.source) || !goodName(b.destination) || b.arguments == brokenArguments
}

func (m *Model) bind(x *command.Bind) Outcome {
	b := bindingOf(x.Binding)
	source, hasSource := m.exchange(b.source)
	_, hasDestination := m.exchange(b.destination)
	_, bytes := m.exchangeUse()
	switch {
	case b.invalid():
		return answer(api.CodeInvalid)
	case !hasSource:
		return noExchange
	case source.Type == api.ExchangeHeaders && b.arguments == wrongMatch, !b.toExchange && m.topics[b.destination] != nil:
		return answer(api.CodeInvalid)
	case source.Type == api.ExchangeConsistentHash && hashWeights[b.key] == 0:
		return answer(api.CodeInvalid)
	case b.toExchange && !hasDestination:
		return noExchange
	case !b.toExchange && m.awake(b.destination) == nil && !m.needsNoQueue(b):
		return answer(api.CodeNotFound)
	case !b.toExchange && m.locked(m.queues[b.destination], x.Session):
		return m.queues[b.destination].lock()
	}
	replaced, refusal := m.checkCondition(b, x.If)
	for _, old := range replaced {
		bytes -= len(old.arguments)
	}
	code := api.CodeDuplicate
	switch {
	case refusal.Code != api.CodeOK:
		return refusal
	case slices.Contains(m.bindings, b):
	case b.toExchange && m.needsMarks(b.destination), m.needsMarks(b.source) && b.arguments == redriveArguments && !b.isSubscription():
		return answer(api.CodeInvalid)
	case x.If == "" && m.isOutranked(b):
		return Outcome{Code: api.CodeConflict, Cause: api.CauseSettings}
	case len(m.bindings)-len(replaced) >= m.bounds.Bindings || bytes+len(b.arguments) > m.bounds.ExchangeBytes:
		return answer(api.CodeTooLarge)
	default:
		m.bindings, code = append(slices.Clip(m.bindings), b), api.CodeOK
	}
	m.removeBindings(func(other binding) bool { return other != b && slices.Contains(replaced, other) })
	return answer(code)
}

func (m *Model) unbind(x *command.Unbind) Outcome {
	b := bindingOf(x.Binding)
	removed, refusal := m.checkCondition(b, x.If)
	if x.If == "" && slices.Contains(m.bindings, b) {
		removed = []binding{b}
	}
	switch {
	case b.invalid():
		return answer(api.CodeInvalid)
	case !b.toExchange && m.locked(m.queues[b.destination], x.Session):
		return m.queues[b.destination].lock()
	case len(removed) == 0:
		return refusal
	}
	m.removeBindings(func(other binding) bool { return slices.Contains(removed, other) })
	return Outcome{Code: api.CodeOK, Value: 1}
}

// sameExchanges compares the exchanges and their bindings, page by page.
func sameExchanges(m *Model, s fsm.State) error {
	want := map[string]api.Exchange{}
	maps.Copy(want, m.exchanges)
	if m.version >= 3 {
		maps.Copy(want, standardExchanges)
	}
	exchanges := s.Exchanges()
	var names []string
	var bindings []binding
	for after, more := "", true; more; {
		var page []api.ExchangeInfo
		page, more = exchanges.List("", after, 3)
		for _, e := range page {
			after = e.Name
			if !reflect.DeepEqual(e.Exchange, want[e.Name]) || int(e.Bindings) != m.bindingsFrom(e.Name) {
				return fmt.Errorf("exchange %+v, want %+v with %d bindings", e, want[e.Name], m.bindingsFrom(e.Name))
			}
			if got := [2]uint64{e.PublishedIn, e.PublishedOut}; got != m.traffic[e.Name] {
				return fmt.Errorf("exchange %s has the traffic %v, want %v", e.Name, got, m.traffic[e.Name])
			}
			names, bindings = append(names, e.Name), appendBindings(bindings, exchanges, e.Name)
		}
	}
	if !slices.Equal(names, slices.Sorted(maps.Keys(want))) {
		return fmt.Errorf("exchanges %v, want %v", names, want)
	}
	if len(bindings) != len(m.bindings) || slices.ContainsFunc(m.bindings, func(b binding) bool { return !slices.Contains(bindings, b) }) {
		return fmt.Errorf("bindings %+v, want %+v", bindings, m.bindings)
	}
	return sameSNSSubscriptions(m, exchanges, names)
}

func appendBindings(all []binding, exchanges fsm.Exchanges, source string) []binding {
	var after *api.Binding
	for more := true; more; {
		var page []api.BindingInfo
		page, more = exchanges.From(source, after, 1)
		for _, b := range page {
			all, after = append(all, bindingOf(b.Binding)), &b.Binding
		}
	}
	return all
}

// exchangeName returns mostly the name of an exchange that exists.
func (g *generator) exchangeName(t *rapid.T) string {
	if len(g.m.exchanges) > 0 && percent(t, "existing exchange") < 70 {
		return choose(t, "exchange", slices.Sorted(maps.Keys(g.m.exchanges))...)
	}
	return choose(t, "exchange", "x", "y", "z", "amq.direct", "amq.fanout", "amq.topic", "amq.match", "x.dlq")
}

// changeExchanges pauses a queue before version 3, in which no node proposes these commands.
func (g *generator) changeExchanges(t *rapid.T) Command {
	switch p := percent(t, "change of exchanges"); {
	case g.m.version < 3:
		return g.pause(t)
	case p < 25:
		return Command{Command: &command.ExchangeCreate{OpHeader: g.header(t), Exchange: g.exchange(t),
			Name: choose(t, "new exchange", "x", "x", "y", "y", "z", "z", "amq.topic", "$x")}}
	case p < 37:
		return Command{Command: &command.ExchangeDelete{OpHeader: g.header(t), Name: g.exchangeName(t), IfUnused: percent(t, "careful") < 50}}
	case p < 45 && g.m.version >= 10:
		return Command{Command: &command.ExchangeRelabel{OpHeader: g.header(t), Name: g.exchangeName(t),
			Set: choose(t, "set", nil, []api.Label{{Name: "sqs.a", Value: "2"}}), Remove: []string{choose(t, "remove", "sqs.a", "sqs.a", "amqp.a")}}}
	case p < 85:
		b, condition := g.perhapsSubscription(t, g.binding(t, 10))
		return Command{Command: &command.Bind{OpHeader: g.header(t), Binding: b, If: condition}}
	}
	b, condition := g.perhapsSubscription(t, g.binding(t, 80))
	return Command{Command: &command.Unbind{OpHeader: g.header(t), Binding: b, If: condition}}
}

func (g *generator) exchange(t *rapid.T) api.Exchange {
	e := api.Exchange{Type: api.ExchangeType(choose(t, "type", 0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5)), AutoDelete: percent(t, "auto-delete") < 50,
		Internal: percent(t, "internal") < 10, Delayed: percent(t, "delayed") < 10}
	if e.Type == api.ExchangeConsistentHash && g.m.version >= 5 {
		e.HashHeader = choose(t, "hash header", "", "", "missing")
	}
	if percent(t, "alternate") < 25 {
		e.Alternate = g.exchangeName(t)
	}
	if percent(t, "label") < 25 {
		e.Labels = []api.Label{{Name: choose(t, "label", labelNames...), Value: "1"}}
	}
	return e
}

// binding returns a binding, which exists with about this probability in percent.
func (g *generator) binding(t *rapid.T, existing int) api.Binding {
	var b binding
	if len(g.m.bindings) > 0 && percent(t, "existing binding") < existing {
		if b = choose(t, "binding", g.m.bindings...); b.arguments == sortedArguments {
			b.arguments = unsortedArguments
		}
	} else {
		b = binding{g.exchangeName(t), g.destination(t), percent(t, "to an exchange") < 30, choose(t, "key", "", "a", "a.*", "#"),
			choose(t, "arguments", noArguments, noArguments, noArguments, noArguments, sortedArguments, unsortedArguments, wrongMatch, brokenArguments)}
		if g.m.exchanges[b.source].Type == api.ExchangeConsistentHash {
			b.key = choose(t, "weight", "1", "1", "3", "3", "0", b.key)
		}
		if b.toExchange {
			b.destination = g.exchangeName(t)
		}
	}
	return api.Binding{Source: b.source, Destination: b.destination, ToExchange: b.toExchange, Key: b.key, Arguments: []byte(b.arguments)}
}
