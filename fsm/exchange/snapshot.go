package exchange

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"reflect"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// This file writes the store to a snapshot, reads it back, and checks its invariants. The snapshot has
// only what cannot be derived. The reader rebuilds both indexes, the counts, and from the access rules
// whether a binding or alternate is stopped. Standard exchanges always exist, and are left out unless they
// have an alternate.
//
// The order of the items matters. A binding needs its source to be known already: as an exchange, or as
// a deleted end whose bindings are not removed yet (change.go).

// The kinds of items in a snapshot, in their order. An item is its kind and then its fields.
const (
	itemExchange = iota + 1
	itemDeleted
	itemBinding
	itemTraffic // since machine version 6

	// Since machine version 11:

	itemSparing  // see Store.sparing
	itemOutlived // in place of itemBinding
	itemMade     // Binding.Made, in front of the kind of its binding's item
)

// Items returns the store as the items of a snapshot. Each is valid until the next one.
func (s *Store) Items() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		var item []byte
		for e := range s.Exchanges("") {
			if _, standard := api.StandardExchange(e.Name); standard && e.Alternate == "" {
				continue
			}
			item = wire.AppendString(wire.AppendUint(item[:0], itemExchange), e.Name)
			item = wire.AppendString(command.AppendExchange(item, e.Exchange), e.Owner)
			if !yield(item) {
				return
			}
		}
		for _, end := range s.deleted.Items() {
			item = wire.AppendString(wire.AppendUint(item[:0], itemDeleted), end.Name)
			item = wire.AppendBool(item, end.IsExchange)
			if !yield(item) {
				return
			}
		}
		for b := range s.All() {
			kind := uint64(itemBinding)
			if b.Outlived {
				kind = itemOutlived
			}
			item = item[:0]
			if b.Made != (Moment{}) {
				item = wire.AppendUint(wire.AppendUint(wire.AppendUint(item, itemMade), b.Made.Index), uint64(b.Made.Position))
			}
			item = command.AppendBinding(wire.AppendUint(item, kind), b.Binding)
			item = wire.AppendString(item, b.Owner)
			if !yield(item) {
				return
			}
		}
		for _, t := range append(s.traffic.Values(), s.builtInTraffic.Values()...) {
			item = wire.AppendString(wire.AppendUint(item[:0], itemTraffic), t.Name)
			item = wire.AppendUint(wire.AppendUint(item, t.In), t.Out)
			if !yield(item) {
				return
			}
		}
		for _, passed := range s.sparing.Values() {
			if !yield(command.AppendBinding(wire.AppendUint(item[:0], itemSparing), passed)) {
				return
			}
		}
	}
}

// ReadItem adds the next item of a snapshot to the store. Call Check after the last one.
func (s *Store) ReadItem(c *wire.Cursor, rules *access.Rules) error {
	kind, made := c.Uint8(), Moment{}
	if kind == itemMade {
		made, kind = Moment{c.Uint(), c.Uint32()}, c.Uint8()
		if made == (Moment{}) || (kind != itemBinding && kind != itemOutlived) {
			return errors.New("the moment of a binding is zero, or lacks its binding")
		}
	}
	switch kind {
	case itemExchange:
		e := &Exchange{Name: c.StringMax(api.MaxNameBytes), Exchange: command.ReadExchange(c), Owner: c.StringMax(api.MaxPrincipalBytes)}
		if s.Has(e.Name) || e.isImplicit() {
			return fmt.Errorf("exchange %q twice", e.Name)
		}
		_, e.Stopped = alternateOwner(e, e.Owner, rules)
		s.exchanges.Set(e.Name, e)
		s.bytes += LabelBytes(e.Labels)
	case itemDeleted:
		// s.add must know all deleted ends, because a binding from one is not counted in its source.
		if s.bySource.Len() > 0 {
			return errors.New("a deleted end behind a binding")
		}
		s.deleted.Set(End{c.StringMax(api.MaxNameBytes), c.Bool()})
	case itemBinding, itemOutlived:
		b := &Binding{Binding: command.ReadBinding(c), Owner: c.StringMax(api.MaxPrincipalBytes), Outlived: kind == itemOutlived, Made: made}
		if s.Find(b.Binding) != nil || (s.Get(b.Source) == nil && !s.isDeleted(sourceOf(&b.Binding))) {
			return fmt.Errorf("binding from %.200q: twice, or without its source", b.Source)
		}
		b.Arguments = bytes.Clone(b.Arguments) // they alias the snapshot's buffer
		_, b.Stopped = bindingOwner(b, b.Owner, rules)
		s.add(b)
	case itemTraffic:
		t := Traffic{Name: c.StringMax(api.MaxNameBytes), In: c.Uint(), Out: c.Uint()}
		// A built-in exchange, which is a standard or default exchange, can have counters without being stored.
		if s.Traffic(t.Name) != (Traffic{}) || (!s.Has(t.Name) && !isBuiltIn(t.Name)) {
			return fmt.Errorf("traffic of %q: twice, or without its exchange", t.Name)
		}
		s.Count(t)
	case itemSparing:
		passed := command.ReadBinding(c)
		if passed.ToExchange || !s.isDeleted(destinationOf(&passed)) {
			return fmt.Errorf("subscriptions of %.200q are spared, but it is no deleted queue", passed.Destination)
		}
		passed.Arguments = bytes.Clone(passed.Arguments)
		s.sparing.Set(passed.Destination, passed)
	default:
		return fmt.Errorf("item %d of the exchanges", kind)
	}
	return c.Err()
}

// Check returns the first invariant that does not hold. hasQueue reports whether the queue of a binding exists
// and can be bound, or need not exist.
func (s *Store) Check(rules *access.Rules, hasQueue func(*api.Binding) bool) error {
	size, counts := 0, map[string]int{}
	for b := range s.All() {
		if fault := s.bindingFault(b, rules, hasQueue); fault != "" {
			return fmt.Errorf("binding from %.200q to %.200q: %s", b.Source, b.Destination, fault)
		}
		size += len(b.Arguments)
		if !s.isDeleted(sourceOf(&b.Binding)) { // a new exchange with the name of a deleted one does not count its bindings
			counts[b.Source]++
		}
	}
	for e := range s.Exchanges("") {
		if fault := exchangeFault(e, counts[e.Name], rules); fault != "" {
			return fmt.Errorf("exchange %q: %s", e.Name, fault)
		}
		size += LabelBytes(e.Labels)
	}
	if size != s.bytes || s.bySource.Len() != s.byDestination.Len() {
		return fmt.Errorf("exchanges take %d bytes, %d counted; %d bindings by source, %d by destination",
			size, s.bytes, s.bySource.Len(), s.byDestination.Len())
	}
	return nil
}

// bindingFault returns the invariant that a binding from the index by source breaks, or "".
func (s *Store) bindingFault(b *Binding, rules *access.Rules, hasQueue func(*api.Binding) bool) string {
	if _, fault := snstopic.BindingFault(&b.Binding); fault != "" {
		return fault
	}
	twin, _ := s.byDestination.Get(destinationItem{destinationOf(&b.Binding), b})
	sorted, valid := SortArguments(b.Arguments)
	owner, stopped := bindingOwner(b, b.Owner, rules)
	switch {
	case twin.binding != b: // both indexes must point to the same struct
		return "the indexes differ"
	case !valid || !bytes.Equal(sorted, b.Arguments):
		return "the arguments are invalid or out of order"
	case owner != b.Owner || stopped != b.Stopped:
		return "its owner or state does not follow from the users"
	case b.Outlived && !IsSubscription(&b.Binding):
		return "it has outlived its queue, and is no subscription"
	case s.Dangles(&b.Binding): // an end was deleted, so the checks below do not apply
	case !s.Has(b.Source), b.ToExchange && s.Get(b.Destination) == nil, !b.ToExchange && !hasQueue(&b.Binding):
		return "an end is missing"
	// A consistent-hash exchange reads the key of a binding as its weight.
	case s.Get(b.Source).Type == api.ExchangeConsistentHash && api.BindingWeight(b.Key) == 0:
		return "the key is no weight"
	}
	return ""
}

// exchangeFault returns the invariant that a stored exchange breaks, or "". bindings is the number of bindings
// from it that Check has found.
func exchangeFault(e *Exchange, bindings int, rules *access.Rules) string {
	for i := 1; i < len(e.Labels); i++ {
		if e.Labels[i-1].Name >= e.Labels[i].Name {
			return "the labels are out of order"
		}
	}
	if t, standard := api.StandardExchange(e.Name); standard && !reflect.DeepEqual(e.Exchange, api.Exchange{Type: t, Alternate: e.Alternate}) {
		return "a standard exchange with other settings"
	}
	if e.Bindings != bindings || e.isImplicit() {
		return fmt.Sprintf("%d bindings, %d counted", bindings, e.Bindings)
	}
	if owner, stopped := alternateOwner(e, e.Owner, rules); owner != e.Owner || stopped != e.Stopped {
		return "its owner or state does not follow from the users"
	}
	_, fault := snstopic.ExchangeFault(&e.Exchange)
	return fault
}
