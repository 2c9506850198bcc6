package exchange

import "sync/atomic"

// Stamp stands for the bindings from an exchange, with the settings and options of their queues. If two stamps of
// an exchange from one process are equal, none of these has changed in between. Stamps are in no snapshot and differ
// between replicas, so they must not decide an outcome.
type Stamp [2]uint64

// stores counts the stores of the process. A state that is restored or recovered has a new one, so it cannot be
// mistaken for an earlier state with the same number of changes.
var stores atomic.Uint64

// touchedMax is the number of bindings to a queue up to which its change affects only the stamps of their sources.
const touchedMax = 64

type stamps struct {
	store uint64
	last  uint64 // the number of the last change
	ofAll uint64 // that of the last change that counts for all exchanges
}

func (s *stamps) next() uint64 {
	s.last++
	return s.last
}

// Stamp returns the stamp of an exchange.
func (s *Store) Stamp(name string) Stamp {
	changed := s.stamps.ofAll
	if e, ok := s.exchanges.Get(name); ok {
		changed = max(changed, e.changed)
	}
	return Stamp{s.stamps.store, changed}
}

// TouchQueue notes that a queue was created, changed or deleted.
func (s *Store) TouchQueue(name string) {
	touched := 0
	for b := range s.To(End{Name: name}, nil) {
		if touched++; touched > touchedMax {
			s.stamps.ofAll = s.stamps.next()
			return
		}
		if e, ok := s.exchanges.Get(b.Source); ok {
			next := *e // copies of the store share e
			next.changed = s.stamps.next()
			s.exchanges.Set(e.Name, &next)
		}
	}
}
