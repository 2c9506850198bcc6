package modeltest

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// The model of routed messages, and their generator. A history compares fewer words than an entry may.

func (m *Model) route(x *command.Route, c Command, got fsm.Result) Outcome {
	to := target{routed: true}
	switch n := int(x.Count); {
	case x.Ordered:
		return answer(api.CodeInvalid)
	case !m.continuesChain(&command.Publish{OpHeader: x.OpHeader, Stop: x.Stop}):
		return answer(api.CodeOutOfOrder)
	case n > api.MaxItems:
		return answer(api.CodeTooLarge)
	case n == 0, c.Broken:
		return answer(api.CodeInvalid)
	case m.total(to, c.Drafts) > api.MaxOperationBytes:
		return answer(api.CodeTooLarge)
	}
	return m.storeEach(to, c.Drafts, got.Position, x.Stop)
}

// addressFault returns why a message cannot enter its exchange. Without an address it has none.
func (m *Model) addressFault(d Draft) api.Verdict {
	switch e, exists := m.exchange(d.Address.Exchange); {
	case d.Address.Exchange == "", d.Address.DeadLetter && !exists:
	case !exists:
		return api.Verdict{Code: api.CodeNotFound, Cause: api.CauseNoExchange}
	case e.Internal && !d.Address.DeadLetter:
		return api.Verdict{Code: api.CodeDenied}
	default:
		return m.markFault(d.Address)
	}
	return api.Verdict{}
}

// destinations returns the queues of a message: those that it reaches only through a delayed exchange,
// and the others.
func (m *Model) destinations(d Draft) (delayed, others []*queue) {
	a := d.Address
	if m.addressFault(d).Code != api.CodeOK || a.Mark == routed.Filtered {
		return nil, nil
	}
	all, direct := a.Keys, a.Keys
	if a.Exchange != "" {
		all, direct = m.reach(a.Exchange, a.Keys, true, map[string]bool{}), m.reach(a.Exchange, a.Keys, false, map[string]bool{})
	}
	for _, q := range m.queueList() {
		switch {
		case q.dlq == nil, q.lifetime.dormant, slices.Contains(a.Except, q.name):
		case slices.Contains(direct, q.name):
			others = append(others, q)
		case slices.Contains(all, q.name):
			delayed = append(delayed, q)
		}
	}
	return delayed, others
}

func (m *Model) allDestinations(d Draft) []*queue {
	delayed, others := m.destinations(d)
	return append(delayed, others...)
}

// reach returns the names of the queues behind an exchange.
func (m *Model) reach(name string, keys []string, alsoDelayed bool, seen map[string]bool) (queues []string) {
	e, exists := m.exchange(name)
	if !exists || seen[name] || (e.Delayed && !alsoDelayed) {
		return nil
	}
	seen[name] = true
	matched := false
	for _, b := range m.bindings {
		if b.source != name || !slices.ContainsFunc(keys, func(key string) bool { return b.passes(e.Type, key) }) {
			continue
		}
		if e.Type == api.ExchangeConsistentHash && b != m.chosenByHash(name, keys[0]) {
			continue
		}
		matched = true
		if b.toExchange {
			queues = append(queues, m.reach(b.destination, keys, alsoDelayed, seen)...)
		} else {
			queues = append(queues, m.queueOf(b))
		}
	}
	if !matched {
		return m.reach(e.Alternate, keys, alsoDelayed, seen)
	}
	return queues
}

// chosenByHash returns the binding of a consistent-hash exchange that gets a key.
func (m *Model) chosenByHash(source, key string) (chosen binding) {
	if m.exchanges[source].HashHeader != "" {
		key = "" // no generated message has the header
	}
	least := math.Inf(1)
	for _, b := range m.bindings {
		pair := binary.LittleEndian.AppendUint64(nil, xxhash.Sum64String(key))
		pair = append(binary.LittleEndian.AppendUint64(pair, xxhash.Sum64String(b.destination)), 0)
		if b.toExchange {
			pair[16] = 1
		}
		if score := -math.Log(float64(xxhash.Sum64(pair))/(1<<64)) / hashWeights[b.key]; b.source == source && score < least {
			chosen, least = b, score
		}
	}
	return chosen
}

// passes reports whether a binding matches a generated message, which lacks the headers of all arguments.
func (b binding) passes(t api.ExchangeType, key string) bool {
	words := func(text string) []string { return strings.FieldsFunc(text, func(c rune) bool { return c == '.' }) }
	switch t {
	case api.ExchangeDirect:
		return b.key == key
	case api.ExchangeTopic:
		return patternMatches(words(b.key), words(key))
	case api.ExchangeHeaders:
		return b.arguments == noArguments
	}
	return true
}

func patternMatches(pattern, key []string) bool {
	switch {
	case len(pattern) == 0:
		return len(key) == 0
	case pattern[0] == "#":
		return patternMatches(pattern[1:], key) || (len(key) > 0 && patternMatches(pattern, key[1:]))
	}
	return len(key) > 0 && (pattern[0] == "*" || pattern[0] == key[0]) && patternMatches(pattern[1:], key[1:])
}

// storeRouted stores a message in each of its queues that takes it, and returns their number.
func (m *Model) storeRouted(d Draft, id api.MessageID) (verdict api.Verdict, copies uint64) {
	if v := m.addressFault(d); v.Code != api.CodeOK {
		return v, 0
	}
	if d.Address.Mark != routed.Unmarked {
		return m.storeMarked(d, id)
	}
	return m.storeCopies(d, id)
}

func (m *Model) storeCopies(d Draft, id api.MessageID) (verdict api.Verdict, copies uint64) {
	m.toTopic = false
	delayed, _ := m.destinations(d)
	all := m.allDestinations(d)
	if !m.attempting && len(all) > 1 && m.lacksRoom(all, d) {
		return api.Verdict{Code: api.CodeBusy, Cause: api.CauseRoom}, 0
	}
	verdict.Code = api.CodeUnroutable
	lacksQueue := m.lacksQueue(d)
	if len(all) == 0 && (!lacksQueue || d.Address.DeadLetter) && d.Address.Mark != routed.Further {
		m.count(nil, m.whyUnrouted(d))
	}
	for _, q := range all {
		own := d
		if d.Address.DelayIfDelayed && !slices.Contains(delayed, q) {
			own.Delay = 0
		}
		if m.awaitsDeliveryTime(q, own) {
			own.Delay, own.DeliverAt = 0, uint64(d.DeliveryTime)
		}
		v, _ := m.storeMessage(m.copyTarget(q, d), own, id)
		if v.Code == api.CodeOK {
			copies++
		}
		switch {
		case v.Cause == api.CauseRoom && (m.attempting || len(all) == 1):
			return v, copies
		case verdict.Code == api.CodeRefused:
		case !accepted(v.Code):
			verdict = api.Verdict{Code: api.CodeRefused, Cause: v.Cause}
			ofThisCommit := m.attempting && v.FirstIndex == id.Index && v.FirstPosition >= m.position
			if v.Code == api.CodeConflict && v.Cause == api.CauseNone && m.version >= 10 && !ofThisCommit {
				verdict.Cause = api.CauseIDReused
			}
			if m.attempting {
				return verdict, copies
			}
		case v.Code == api.CodeOK && verdict.Code != api.CodeOK, verdict.Code == api.CodeUnroutable:
			verdict = v
		}
	}
	if lacksQueue {
		m.count(nil, api.DropNoQueue)
	}
	m.keepRouted(d, id, verdict, copies)
	m.countTraffic(d.Address, copies)
	return verdict, copies
}

// countTraffic replaces the map, so that an attempt leaves no trace in the model that it was copied from.
func (m *Model) countTraffic(a routed.Address, copies uint64) {
	exchange, in := a.Exchange, uint64(1)
	if a.Mark == routed.Further {
		in = 0
	}
	if _, exists := m.exchange(exchange); exists && m.version >= 6 {
		before := m.traffic
		m.traffic = map[string][2]uint64{}
		maps.Copy(m.traffic, before)
		m.traffic[exchange] = [2]uint64{before[exchange][0] + in, before[exchange][1] + copies}
	}
}

// lacksRoom reports whether one of the queues must evict more for a message than the entry has left.
func (m *Model) lacksRoom(all []*queue, d Draft) bool {
	reserved := 0
	for _, q := range all {
		if m.checkID(m.copyTarget(q, d), d).Code != api.CodeOK {
			continue
		}
		v, repeats := m.checkRepeat(q, d)
		if repeats && v.Code == api.CodeOK {
			reserved--
		}
		if repeats || q.neverHolds(d.Size) || m.refusesPublish(q, q.limitedBytes(d)) != api.CauseNone {
			continue
		}
		switch cause, drops := m.refuses(q, d, reserved); cause {
		case api.CauseRoom:
			m.addShortfall(q, d.Size, cause)
			return true
		case api.CauseNone:
			reserved += drops
		}
	}
	return false
}

// boundCauses returns the bindings that the explanation of a queue names.
func (m *Model) boundCauses(q *queue) (all []fsm.ExplainedCause) {
	for _, b := range m.bindings {
		switch {
		case b.toExchange || b.destination != q.name || len(q.messages) > 0:
		case len(all) == 8:
			all[7].Count++
		default:
			all = append(all, fsm.ExplainedCause{Kind: api.ExplainBound})
		}
	}
	return all
}

// route publishes before version 3, in which no node proposes routed messages.
func (g *generator) route(t *rapid.T) Command {
	if g.m.version < 3 {
		return g.publish(t)
	}
	x := &command.Route{OpHeader: g.header(t)}
	if x.Ordered && percent(t, "ordered") < 80 {
		x.Ordered, x.Predecessor = false, 0
	}
	if s := g.m.sessions[x.Session]; s != nil && !x.Ordered && percent(t, "chained") < 40 {
		x.Stop = choose(t, "stop", api.StopBrief, api.StopBusy)
		x.Predecessor = choose(t, "follows", 0, 0, s.lastNumber, s.lastNumber, x.Number-1)
		x.AnsweredThrough = min(x.AnsweredThrough, s.answered)
	}
	c := Command{Command: x, Drafts: g.drafts(t)}
	x.Count, x.Records = g.address(t, c.Drafts)
	if c.Broken = percent(t, "broken") < 1; c.Broken {
		x.Count++
	}
	return c
}

// address gives addresses to drafts, and returns them as routed messages.
func (g *generator) address(t *rapid.T, drafts []Draft) (count uint32, messages []byte) {
	const ownAddresses = 8 // the others share the last one
	var a routed.Address
	for i := range drafts {
		if i == 0 || (i < ownAddresses && percent(t, "another address") < 50) {
			a = g.newAddress(t)
		}
		drafts[i].Address = a
		g.addDeliveryTime(t, &drafts[i])
	}
	return routedRecords(drafts)
}

func (g *generator) newAddress(t *rapid.T) routed.Address {
	a := routed.Address{DelayIfDelayed: percent(t, "delay if delayed") < 60, DeadLetter: percent(t, "dead letter") < 15}
	switch p := percent(t, "exchange"); {
	case p < 50 && len(g.m.bindings) > 0:
		b := choose(t, "binding", g.m.bindings...)
		if a.Exchange = b.source; b.isSubscription() {
			a.Keys = []string{b.key}
		}
	case p < 60:
		a.Exchange = g.exchangeName(t)
	}
	for range choose(t, "keys", 1, 1, 2, 3) {
		if a.Exchange == "" {
			a.Keys = append(a.Keys, g.destination(t))
		} else {
			a.Keys = append(a.Keys, choose(t, "key", "", "a", "a.b", "a.b.c", "#"))
		}
	}
	if a.DeadLetter && percent(t, "except") < 50 {
		a.Except = []string{choose(t, "excepted", g.queue(t), a.Keys[0])}
	}
	return a
}
