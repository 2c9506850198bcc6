package fsm

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/fsm/exchange"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// Exchanges reads the exchanges and bindings of a state. It is valid as long as the View is. The caller
// may keep results, but must not change their labels and arguments.
type Exchanges struct{ s *View }

// ExchangesOf returns the reader for a state.
func ExchangesOf(s *View) Exchanges { return Exchanges{s} }

// Get returns an exchange.
func (v Exchanges) Get(name string) (info api.ExchangeInfo, exists bool) {
	e := v.s.exchanges.Get(name)
	if e == nil || !v.s.version.KeepsExchanges() || !v.s.exchanges.Has(name) && !v.s.owns(name) {
		return info, false
	}
	return v.info(e), true
}

func (v Exchanges) info(e *exchange.Exchange) api.ExchangeInfo {
	return api.ExchangeInfo{Name: e.Name, Exchange: e.Exchange, Bindings: uint32(e.Bindings), Owner: e.Owner, Stopped: e.Stopped,
		Shard: v.s.shardName(), Durability: v.s.Durability()}
}

// List returns the next exchanges after a name that begin with a prefix, and whether there are more. It has
// a standard exchange of a virtual host only while that is the source of a binding.
func (v Exchanges) List(prefix, after string, limit int) (list []api.ExchangeInfo, more bool) {
	for e := range v.s.exchanges.Exchanges(max(prefix, after)) {
		if !strings.HasPrefix(e.Name, prefix) || len(list) > limit {
			break
		}
		if e.Name != after {
			list = append(list, v.info(e))
		}
	}
	for _, name := range api.StandardExchanges() {
		if info, exists := v.Get(name); exists && info.Bindings == 0 && name > after && strings.HasPrefix(name, prefix) {
			list = append(list, info)
		}
	}
	slices.SortFunc(list, func(a, b api.ExchangeInfo) int { return strings.Compare(a.Name, b.Name) })
	return list[:min(len(list), limit)], len(list) > limit
}

// From returns the next bindings of a source, and whether there are more. after is nil for the first ones.
func (v Exchanges) From(source string, after *api.Binding, limit int) (list []api.BindingInfo, more bool) {
	return v.page(v.s.exchanges.FromAfter(source, after), limit)
}

// To is like From, for the bindings to a queue or exchange.
func (v Exchanges) To(destination string, toExchange bool, after *api.Binding, limit int) (list []api.BindingInfo, more bool) {
	return v.page(v.s.exchanges.To(exchange.End{Name: destination, IsExchange: toExchange}, after), limit)
}

func (v Exchanges) page(bindings iter.Seq[*exchange.Binding], limit int) (list []api.BindingInfo, more bool) {
	for b := range bindings {
		if v.s.exchanges.Dangles(&b.Binding) {
			continue
		}
		if len(list) == limit {
			return list, true
		}
		list = append(list, api.BindingInfo{Binding: b.Binding, Owner: b.Owner, Stopped: b.Stopped})
	}
	return list, false
}

// Count returns the numbers of exchanges and bindings. A standard exchange counts only while it is the
// source of a binding.
func (v Exchanges) Count() (exchanges, bindings int) { return v.s.exchanges.Len() }

// FirstInUse returns an exchange that was created or has a binding, or "" if there is none.
func (v Exchanges) FirstInUse() string {
	for name := range v.s.exchanges.NamesInUse("") {
		return name
	}
	return ""
}

// leavingExchange is like LeavingName, for the exchanges whose names match a pattern of the handover. A
// standard exchange is in use while a binding begins or ends at it.
func leavingExchange(s *View, pattern string) string {
	prefix, wildcard := route.Prefix(pattern)
	for name := range s.exchanges.NamesInUse(prefix) {
		if (wildcard || name == prefix) && s.layout.Leaves(name) {
			return name
		}
	}
	return ""
}

// exchanges writes the exchanges and bindings. The tags of a snapshot have no gap for them, so their
// items follow the topics, and begin with nil.
func (f *frameWriter) exchanges(store *exchange.Store) {
	for item := range store.Items() {
		if !f.item(tagTopic) {
			return
		}
		f.b = append(wire.AppendNil(f.b), item...)
	}
}

func (s *checker) checkExchanges() error {
	if n, _ := s.exchanges.Len(); !s.version.KeepsExchanges() && (n > 0 || s.exchanges.Clearing()) {
		return errors.New("exchanges before machine version 3")
	}
	for e := range s.exchanges.Exchanges("") {
		if fault := exchangeNamesFault(e.Name, e.Alternate); fault != "" {
			return fmt.Errorf("exchange %q: %s", e.Name, fault)
		}
	}
	return s.exchanges.Check(s.access.Rules, func(name string) bool { return hasOwnQueue(s.View, name) })
}
