package exchange

import "github.com/ferrymq/ferrymq/transport/api"

// This file adds and removes exchanges and bindings. The ends of a binding are its source exchange and
// its destination, a queue or an exchange.
//
// A deleted queue or exchange may have more bindings than one entry of the log can remove. So Delete
// only notes it in Store.deleted, and later entries call Clear, which removes the bindings in pieces.
// Until then these bindings dangle: they pass no message and are not shown to users, and a new queue or
// exchange with the same name cannot be bound.
//
// Exchanges and bindings are shared with copies of the store, so a change stores a new struct.

// LabelBytes returns the part of Store.Bytes that the labels of an exchange use.
func LabelBytes(labels []api.Label) int {
	return api.LabelBytes(labels) + len(labels)*api.LabelOverheadBytes
}

// Create adds an exchange for which Get returns nil. The store keeps the labels, which must be ordered
// by name.
func (s *Store) Create(name string, e api.Exchange) {
	s.exchanges.Set(name, &Exchange{Name: name, Exchange: e, since: s.nextRevision(), changed: s.stamps.next()})
	s.bytes += LabelBytes(e.Labels)
}

// Relabel replaces the labels of an exchange that was created. The store keeps them, and they must be ordered by name.
func (s *Store) Relabel(e *Exchange, labels []api.Label) {
	next := *e
	next.Labels = labels
	s.exchanges.Set(e.Name, &next)
	s.bytes += LabelBytes(labels) - LabelBytes(e.Labels)
}

// Bind adds a binding that Find does not find and that does not await Clear. Its exchanges must exist. The
// store keeps the arguments. The binding has no owner yet.
func (s *Store) Bind(b api.Binding, made Moment) *Binding {
	added := &Binding{Binding: b, Made: made}
	if IsSubscription(&b) {
		for revision := range s.Revisions(&b) { // a change of its attributes makes no new subscription
			added.Made = revision.Made
			break
		}
	}
	s.add(added)
	return added
}

// add stores a binding, and counts it in its source exchange.
func (s *Store) add(b *Binding) {
	s.index(b)
	s.bytes += len(b.Arguments)
	// Only a binding from a snapshot can have a deleted source. An exchange that has this name now is a new one,
	// and does not count the binding.
	if !s.isDeleted(sourceOf(&b.Binding)) {
		source := *s.Get(b.Source)
		source.Bindings++
		source.made += b.Made.Index
		source.changed = s.stamps.next()
		s.exchanges.Set(source.Name, &source)
	}
}

// index adds a binding to both indexes, or replaces the one that equals it.
func (s *Store) index(b *Binding) {
	b.since = s.nextRevision() // lets callers see that a message may now reach further queues
	s.bySource.Set(sourceItem{b.Source, b.Key, b})
	s.byDestination.Set(destinationItem{destinationOf(&b.Binding), b})
}

// Unbind removes a binding of the store. If it was the last binding from an auto-delete exchange, Unbind
// deletes that exchange. A standard exchange, such as amq.topic, always exists, but is stored only while
// it is the source of a binding or has an alternate.
func (s *Store) Unbind(b *Binding) {
	s.bySource.Delete(sourceItem{b.Source, b.Key, b})
	s.byDestination.Delete(destinationItem{destinationOf(&b.Binding), b})
	s.bytes -= len(b.Arguments)
	if s.isDeleted(sourceOf(&b.Binding)) { // a deleted source has no count to update
		return
	}
	source := *s.Get(b.Source)
	source.Bindings--
	source.made -= b.Made.Index
	source.changed = s.stamps.next()
	switch {
	case source.isImplicit():
		s.exchanges.Delete(source.Name)
	case source.Bindings == 0 && source.AutoDelete:
		s.Delete(End{source.Name, true}) // true: it is an exchange
	default:
		// With one binding less, more messages may go to the alternate exchange.
		source.since = s.nextRevision()
		s.exchanges.Set(source.Name, &source)
	}
}

// Delete deletes an exchange, or notes that a queue was deleted. Their bindings dangle from now on.
func (s *Store) Delete(end End) {
	if !end.IsExchange {
		s.sparing.Delete(end.Name)
	} else if e, ok := s.exchanges.Delete(end.Name); ok {
		s.bytes -= LabelBytes(e.Labels)
		s.traffic.Delete(e.Name)
	}
	if s.anyBinding(end) != nil { // without bindings, Clear has nothing to do
		s.deleted.Set(end)
	}
}

// Clear removes dangling bindings, which may delete auto-delete exchanges and so make more bindings
// dangle. It takes at most limit steps, and returns their number.
func (s *Store) Clear(limit int) (steps int) {
	for ; steps < limit; steps++ {
		end, ok := s.deleted.Min()
		if !ok {
			break
		}
		if b := s.nextToClear(end); b != nil && s.spares(&b.Binding) {
			s.spare(b)
		} else if b != nil {
			s.Unbind(b)
		}
		if s.nextToClear(end) == nil {
			s.deleted.Delete(end)
			if !end.IsExchange {
				s.sparing.Delete(end.Name)
			}
		}
	}
	return steps
}

// Clearing reports whether Clear has work.
func (s *Store) Clearing() bool { return s.deleted.Len() > 0 }

// AwaitsClear reports whether an end of a binding was deleted, and Clear is not done with that end.
func (s *Store) AwaitsClear(b *api.Binding) bool {
	return s.Clearing() && (s.isDeleted(sourceOf(b)) || s.isDeleted(destinationOf(b)))
}

// Dangles reports whether Clear will remove a binding.
func (s *Store) Dangles(b *api.Binding) bool { return s.AwaitsClear(b) && !s.spares(b) }

func (s *Store) isDeleted(end End) bool {
	_, ok := s.deleted.Get(end)
	return ok
}

// anyBinding returns the first binding to or from an end, or nil.
func (s *Store) anyBinding(end End) *Binding {
	for b := range s.To(end, nil) { // nil: from the first binding on
		return b
	}
	if end.IsExchange {
		for b := range s.From(end.Name) {
			return b
		}
	}
	return nil
}
