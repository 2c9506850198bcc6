// Package exchange has the exchanges and bindings of a shard. It is a part of the state machine, and
// follows its rules: no clock, no I/O, and no order of a Go map.
//
// As in AMQP, an exchange passes each message on through its matching bindings, to queues or further
// exchanges. If none matches, it passes the message to its alternate exchange. Standard exchanges, such
// as amq.topic, exist without being created.
//
// It knows queues only by name. Package fsm checks commands, says which queues exist and which names
// the shard owns, and stores the messages.
//
// store.go has the types and the indexes, change.go adds and deletes, sns.go has what differs for
// subscriptions of SNS, owner.go stops bindings whose
// owner lacks a right, and snapshot.go has the bytes and the invariants. walk.go finds the queues of a
// message, with match_topic.go, match_headers.go and match_hash.go. traffic.go counts the messages, and
// stamp.go tells readers whether the bindings of an exchange have changed.
//
// The package is part of the server and no library for users: its names may change.
package exchange

import (
	"bytes"
	"cmp"
	"iter"
	"strings"

	"github.com/tidwall/btree"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Exchange is an exchange of a store. It never changes: the store replaces it.
type Exchange struct {
	Name string
	api.Exchange
	Owner    string // the user who named the alternate; "": there is none, or it never stops
	Stopped  bool   // the owner lacks a right; derived
	Bindings int    // that have it as their source; derived
	made     uint64 // the sum of the indexes at which those were made; derived
	since    uint64 // the Revision of the last change that may send more messages to its alternate
	changed  uint64 // see Store.Stamp
}

// Checksum changes with each binding from the exchange that is made while the shard has a history. It is never 0.
// Unlike a Stamp, it is the same on all replicas.
func (e *Exchange) Checksum() uint64 { return e.made<<1 | 1 }

// ActiveAlternate returns the exchange that gets the messages which match no binding, or "". That
// exchange need not exist.
func (e *Exchange) ActiveAlternate() string {
	if e.Stopped {
		return ""
	}
	return e.Alternate
}

// isImplicit reports whether e is a standard exchange as Get returns it without storing it.
func (e *Exchange) isImplicit() bool {
	_, standard := api.StandardExchange(e.Name)
	return standard && e.Bindings == 0 && e.Alternate == ""
}

// Binding is a binding of a store. It never changes: the store replaces it.
type Binding struct {
	api.Binding        // the arguments are a valid table, ordered by name
	Owner       string // the user who made it; "": it never stops
	Stopped     bool   // the owner lacks a right; derived
	Outlived    bool   // it is a subscription of SNS whose queue was deleted: see Store.Outlived
	Made        Moment // zero if the shard had no history then, so that it is older than every kept message
	since       uint64 // the Revision at which it was stored
}

// Moment is a position in the log, as in the ID of a message.
type Moment struct {
	Index    uint64
	Position uint32
}

// After reports whether a is later than b.
func (a Moment) After(b Moment) bool {
	return a.Index > b.Index || (a.Index == b.Index && a.Position > b.Position)
}

// End is a queue or an exchange, as an end of bindings.
type End struct {
	Name       string
	IsExchange bool
}

func sourceOf(b *api.Binding) End      { return End{b.Source, true} }
func destinationOf(b *api.Binding) End { return End{b.Destination, b.ToExchange} }

// Store has the exchanges and bindings of a shard. Each binding is in two sorted indexes: by source for
// routing, and by destination for deleting a queue or exchange. Use New. One goroutine changes the
// store, and others may read a Copy.
type Store struct {
	// exchanges has a standard exchange only while it is the source of a binding or has an alternate.
	exchanges     *btree.Map[string, *Exchange]
	bySource      *btree.BTreeG[sourceItem]
	byDestination *btree.BTreeG[destinationItem]
	// deleted has the ends that were deleted and still have bindings. Those bindings dangle: they pass no
	// message, and Clear removes them in steps.
	deleted *btree.BTreeG[End]
	// sparing has those deleted queues whose subscriptions of SNS stay, each with the last one that Clear has passed.
	sparing  *btree.Map[string, api.Binding]
	bytes    int    // see Bytes
	revision uint64 // see Revision
	stamps   stamps

	// The message counters by name: of created exchanges, and of standard and default exchanges (traffic.go).
	traffic, builtInTraffic *btree.Map[string, Traffic]
}

// The items of the indexes repeat the first fields of their order, so that a search allocates no
// binding. An item without a binding comes before all others with these fields.
type (
	sourceItem struct {
		source, key string
		binding     *Binding
	}
	destinationItem struct {
		destination End
		binding     *Binding
	}
)

// New returns a store that has only the standard exchanges.
func New() *Store {
	noLocks := btree.Options{NoLocks: true} // only one goroutine changes the trees
	return &Store{
		stamps:        stamps{store: stores.Add(1)},
		exchanges:     new(btree.Map[string, *Exchange]),
		bySource:      btree.NewBTreeGOptions(lessBySource, noLocks),
		byDestination: btree.NewBTreeGOptions(lessByDestination, noLocks),
		deleted:       btree.NewBTreeGOptions(func(a, b End) bool { return compareEnds(a, b) < 0 }, noLocks),
		sparing:       new(btree.Map[string, api.Binding]),

		traffic:        new(btree.Map[string, Traffic]),
		builtInTraffic: new(btree.Map[string, Traffic]),
	}
}

// Copy returns a copy in constant time. Only the goroutine that changes the store may call it.
func (s *Store) Copy() *Store {
	return &Store{s.exchanges.Copy(), s.bySource.Copy(), s.byDestination.Copy(), s.deleted.Copy(), s.sparing.Copy(), s.bytes, s.revision, s.stamps,
		s.traffic.Copy(), s.builtInTraffic.Copy()}
}

// Revision returns a number that grows with each change after which a message may reach further queues.
// It is in no snapshot and may differ between replicas, so it must not decide an outcome.
func (s *Store) Revision() uint64 { return s.revision }

func (s *Store) nextRevision() uint64 {
	s.revision++
	return s.revision
}

func lessBySource(a, b sourceItem) bool {
	if c := strings.Compare(a.source, b.source); c != 0 {
		return c < 0
	}
	if c := strings.Compare(a.key, b.key); c != 0 {
		return c < 0
	}
	return lessBinding(a.binding, b.binding)
}

func lessByDestination(a, b destinationItem) bool {
	if c := compareEnds(a.destination, b.destination); c != 0 {
		return c < 0
	}
	return lessBinding(a.binding, b.binding)
}

// lessBinding orders bindings by all fields that identify them. nil, which a search passes, comes first.
func lessBinding(a, b *Binding) bool {
	if a == nil || b == nil {
		return b != nil
	}
	return cmp.Or(strings.Compare(a.Source, b.Source), strings.Compare(a.Key, b.Key),
		compareEnds(destinationOf(&a.Binding), destinationOf(&b.Binding)), bytes.Compare(a.Arguments, b.Arguments)) < 0
}

// compareEnds puts queues before exchanges.
func compareEnds(a, b End) int {
	switch {
	case a.IsExchange == b.IsExchange:
		return strings.Compare(a.Name, b.Name)
	case b.IsExchange:
		return -1
	}
	return 1
}

// Get returns an exchange, or nil. It returns a standard exchange also if another shard owns the name.
func (s *Store) Get(name string) *Exchange {
	if e, ok := s.exchanges.Get(name); ok {
		return e
	}
	if t, ok := api.StandardExchange(name); ok {
		return &Exchange{Name: name, Exchange: api.Exchange{Type: t}}
	}
	return nil
}

// Has reports whether an exchange was created, or is a standard exchange with an alternate or a binding from it.
func (s *Store) Has(name string) bool {
	_, ok := s.exchanges.Get(name)
	return ok
}

// Exchanges returns the exchanges for which Has is true in the order of their names, from first on.
func (s *Store) Exchanges(first string) iter.Seq[*Exchange] {
	return func(yield func(*Exchange) bool) {
		s.exchanges.Ascend(first, func(_ string, e *Exchange) bool { return yield(e) })
	}
}

// Len returns the numbers of exchanges for which Has is true, and of bindings.
func (s *Store) Len() (exchanges, bindings int) { return s.exchanges.Len(), s.bySource.Len() }

// Bytes returns the size of all labels and arguments, which api.MaxShardExchangeBytes limits.
func (s *Store) Bytes() int { return s.bytes }

// NameAt returns the name of the exchange at a position below their number.
func (s *Store) NameAt(i int) string {
	name, _, _ := s.exchanges.GetAt(i)
	return name
}

// BindingAt returns the binding at a position below their number.
func (s *Store) BindingAt(i int) *Binding {
	item, _ := s.bySource.GetAt(i)
	return item.binding
}

// Find returns the stored binding that equals b, or nil.
func (s *Store) Find(b api.Binding) *Binding {
	item, _ := s.bySource.Get(sourceItem{b.Source, b.Key, &Binding{Binding: b}})
	return item.binding
}

// Active reports whether a binding passes messages. The lists of bindings below also have those that
// do not, so that a caller can count them as work.
func (s *Store) Active(b *Binding) bool { return !b.Stopped && !s.Dangles(&b.Binding) }

// From returns the bindings of a source, ordered by key.
func (s *Store) From(source string) iter.Seq[*Binding] { return s.FromAfter(source, nil) }

// FromAfter is like From, but begins behind a binding of the source unless that is nil.
func (s *Store) FromAfter(source string, after *api.Binding) iter.Seq[*Binding] {
	return func(yield func(*Binding) bool) {
		first := sourceItem{source: source}
		if after != nil {
			first.key, first.binding = after.Key, &Binding{Binding: *after}
		}
		s.bySource.Ascend(first, func(item sourceItem) bool {
			// Stop at the next source. Ascend begins with the binding that equals after, if it still exists. That
			// binding is not above first, so it is skipped.
			return item.source == source && (!lessBinding(first.binding, item.binding) || yield(item.binding))
		})
	}
}

// WithKey returns the bindings of a source that have a key.
func (s *Store) WithKey(source, key string) iter.Seq[*Binding] {
	return func(yield func(*Binding) bool) {
		s.bySource.Ascend(sourceItem{source: source, key: key}, func(item sourceItem) bool {
			return item.key == key && item.source == source && yield(item.binding)
		})
	}
}

// To returns the bindings to a destination, ordered by source and key. It begins behind a binding
// unless that is nil.
func (s *Store) To(destination End, after *api.Binding) iter.Seq[*Binding] {
	return func(yield func(*Binding) bool) {
		first := destinationItem{destination: destination}
		if after != nil {
			first.binding = &Binding{Binding: *after}
		}
		s.byDestination.Ascend(first, func(item destinationItem) bool {
			// Stop at the next destination, and skip the binding after, as in FromAfter.
			return item.destination == destination && (!lessBinding(first.binding, item.binding) || yield(item.binding))
		})
	}
}

// All returns all bindings, ordered by source and key.
func (s *Store) All() iter.Seq[*Binding] {
	return func(yield func(*Binding) bool) {
		s.bySource.Scan(func(item sourceItem) bool { return yield(item.binding) })
	}
}

// InUse reports whether an exchange was created, or is a standard exchange with an alternate or at an end of a
// binding. Such a name cannot be given to another shard.
func (s *Store) InUse(name string) bool { return s.Has(name) || s.anyBinding(End{name, true}) != nil }

// NamesInUse returns the names with a prefix for which InUse is true. It may repeat names.
func (s *Store) NamesInUse(prefix string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for e := range s.Exchanges(prefix) {
			if !strings.HasPrefix(e.Name, prefix) {
				break
			}
			if !yield(e.Name) {
				return
			}
		}
		// A standard exchange that is only the destination of bindings is not in s.exchanges. Exchanges come after
		// queues in this index, so the search meets no queue.
		s.byDestination.Ascend(destinationItem{destination: End{prefix, true}}, func(item destinationItem) bool {
			return strings.HasPrefix(item.destination.Name, prefix) && yield(item.destination.Name)
		})
	}
}
