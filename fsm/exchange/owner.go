package exchange

import (
	"github.com/ferrymq/ferrymq/internal/feed"
	"github.com/ferrymq/ferrymq/transport/access"
)

// A binding goes on passing messages long after a user has made it. So does an alternate, which is the
// exchange that gets the messages which match no binding. They must not keep doing what their user may
// no longer do. So each has that user as its owner, and is stopped while the owner lacks a right that it
// needs. Package feed says which rights these are.
//
// Stopped follows from the owner and the access rules, and Review calculates it again when those change.
// Without an owner nothing stops, and in a cluster without users nothing has an owner.

// bindingOwner returns the values of Owner and Stopped for a binding that a user owns.
func bindingOwner(b *Binding, user string, rules *access.Rules) (owner string, stopped bool) {
	if user == "" || !rules.HasUsers() {
		return "", false
	}
	return user, feed.Stops(feed.Binding(b.Binding), user, rules)
}

// alternateOwner is like bindingOwner, for the alternate of an exchange. Without an alternate there is no owner.
func alternateOwner(e *Exchange, user string, rules *access.Rules) (owner string, stopped bool) {
	if user == "" || !rules.HasUsers() || e.Alternate == "" {
		return "", false
	}
	return user, feed.Stops(e.Feed(), user, rules)
}

// Feed returns the alternate in the form in which package feed checks the rights of its owner.
func (e *Exchange) Feed() feed.Alternate { return feed.Alternate{Exchange: e.Name, To: e.Alternate} }

// SetBindingOwner makes a user the owner of a binding of the store, and reports whether that has changed it.
func (s *Store) SetBindingOwner(b *Binding, user string, rules *access.Rules) bool {
	owner, stopped := bindingOwner(b, user, rules)
	if owner == b.Owner && stopped == b.Stopped {
		return false
	}
	if stopped != b.Stopped {
		s.stamps.ofAll = s.stamps.next()
	}
	// Copies of the store share b, so a new struct replaces it in the indexes.
	s.index(&Binding{Binding: b.Binding, Owner: owner, Stopped: stopped, Outlived: b.Outlived, Made: b.Made})
	return true
}

// SetAlternateOwner is like SetBindingOwner, for the alternate of an exchange.
func (s *Store) SetAlternateOwner(e *Exchange, user string, rules *access.Rules) bool {
	return s.SetAlternate(e, e.Alternate, user, rules)
}

// SetAlternate is like SetAlternateOwner, and can name another alternate.
func (s *Store) SetAlternate(e *Exchange, alternate, user string, rules *access.Rules) bool {
	next := *e // copies of the store share e
	next.Alternate = alternate
	next.Owner, next.Stopped = alternateOwner(&next, user, rules)
	if alternate == e.Alternate && next.Owner == e.Owner && next.Stopped == e.Stopped {
		return false
	}
	next.since = s.nextRevision() // lets callers see that a message may now reach further queues
	if next.isImplicit() {
		s.exchanges.Delete(e.Name)
	} else {
		s.exchanges.Set(e.Name, &next)
	}
	return true
}

// Review stops and restarts bindings and alternates after a change of the access rules. It reports
// whether it has changed any. It iterates over a copy, because it changes the store meanwhile.
func (s *Store) Review(rules *access.Rules) (changed bool) {
	before := s.Copy()
	for e := range before.Exchanges("") {
		changed = s.SetAlternateOwner(e, e.Owner, rules) || changed
	}
	for b := range before.All() {
		changed = s.SetBindingOwner(b, b.Owner, rules) || changed
	}
	return changed
}

// Pass gives the bindings and alternates that match to a user, and reports whether it has changed any. The user
// "" means no owner, so that they never stop.
func (s *Store) Pass(matches func(f feed.Feed, owner string) bool, user string, rules *access.Rules) (changed bool) {
	before := s.Copy()
	for e := range before.Exchanges("") {
		if matches(e.Feed(), e.Owner) {
			changed = s.SetAlternateOwner(e, user, rules) || changed
		}
	}
	for b := range before.All() {
		if matches(feed.Binding(b.Binding), b.Owner) {
			changed = s.SetBindingOwner(b, user, rules) || changed
		}
	}
	return changed
}
