package exchange

import (
	"iter"

	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A subscription of SNS is a binding that can outlive its queue, and can have several revisions (package snstopic).
// Clear passes each such binding of a deleted queue once, and marks it instead of removing it.

// IsSubscription reports whether a binding is a subscription of SNS.
func IsSubscription(b *api.Binding) bool {
	return snstopic.IsSubscription(b.Source, b.Destination, b.ToExchange, b.Key)
}

// SameSubscription reports whether two bindings differ at most in their arguments.
func SameSubscription(a, b *api.Binding) bool {
	return a.Key == b.Key && a.Source == b.Source && destinationOf(a) == destinationOf(b)
}

// Revisions returns the bindings that differ from b at most in their arguments.
func (s *Store) Revisions(b *api.Binding) iter.Seq[*Binding] {
	return func(yield func(*Binding) bool) {
		first := &Binding{Binding: *b}
		first.Arguments = nil
		s.bySource.Ascend(sourceItem{b.Source, b.Key, first}, func(item sourceItem) bool {
			return SameSubscription(&item.binding.Binding, b) && yield(item.binding)
		})
	}
}

// DeleteSparing is like Delete for a queue, but its subscriptions stay. Those that dangle already do not return.
func (s *Store) DeleteSparing(queue string) {
	end := End{Name: queue}
	if !s.isDeleted(end) && s.anyBinding(end) != nil { // an end that awaits Clear has got no further binding
		s.deleted.Set(end)
		s.sparing.Set(queue, api.Binding{Destination: queue}) // it lacks a source, so it is before all others
	}
}

// Outlived reports whether the queue of a subscription was deleted since the binding was stored.
func (s *Store) Outlived(b *Binding) bool { return b.Outlived || s.spares(&b.Binding) }

// SetOutlived marks a subscription of the store as one whose queue was deleted.
func (s *Store) SetOutlived(b *Binding) {
	next := *b
	next.Outlived = true
	s.index(&next)
}

// spares reports whether a binding is a subscription that stays while Clear works on its queue.
func (s *Store) spares(b *api.Binding) bool {
	_, sparing := s.sparing.Get(b.Destination)
	return sparing && !s.isDeleted(sourceOf(b)) && IsSubscription(b)
}

func (s *Store) spare(b *Binding) {
	s.SetOutlived(b)
	s.sparing.Set(b.Destination, b.Binding)
}

// nextToClear returns the next binding of a deleted end that Clear has not passed, or nil.
func (s *Store) nextToClear(end End) *Binding {
	passed, sparing := s.sparing.Get(end.Name)
	if !sparing || end.IsExchange {
		return s.anyBinding(end)
	}
	for b := range s.To(end, &passed) {
		return b
	}
	return nil
}

// HasSpared reports whether the store has a trace of DeleteSparing.
func (s *Store) HasSpared() bool {
	for b := range s.All() {
		if b.Outlived {
			return true
		}
	}
	return s.sparing.Len() > 0
}
