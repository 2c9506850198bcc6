package trace

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Operators want to know which services publish to a queue, and which consume from it. A use is one such fact:
// a client, a queue, the way in which the client used it (publishes, consumes or takes), and the exchange, if any.
// An unroutable publish is a use without a queue.
//
// The events of a Trace show this, but a Trace keeps only the latest ones in a ring, which in a busy group reaches
// back only for seconds. Also, an event names only a session, and a node forgets the client of a session soon after
// it has left. So CollectUses regularly reads the new events, looks up their clients, and keeps each use for useLife.
// Trace.Add, which records the events, does no work for that. Events that leave the ring between two calls are missed.

const (
	// UsesMax is the most uses of a trace, and of a reply.
	UsesMax = 4096

	useLife      = 15 * time.Minute // after the last event
	pruneEvery   = 10 * time.Second
	useKeys      = 3   // the most routing keys that a use lists
	useKeyBytes  = 100 // of each; a longer one counts as too many
	eventsPerUse = 16  // a trace keeps at most one use for so many events, because a use takes about 300 bytes
)

// Actor is a session with the node through which it was attached.
type Actor struct {
	Session api.SessionID
	Node    string
}

// Client is the program behind an Actor.
type Client struct {
	Service api.Service
	Door    string // the protocol by which it is connected
}

// useKey identifies a use. Who is an Actor while the events are read, and a Client once that is looked up.
type useKey[Who comparable] struct {
	who                  Who
	queue, way, exchange string // way is transport.UsePublishes, UseConsumes or UseTakes
}

// useTimes says when a use was seen first and last, in Unix milliseconds, and with which routing keys.
type useTimes struct {
	first, last int64
	keys        []string // sorted
	moreKeys    bool     // there were too many keys to list; keys is then nil
	unroutable  bool     // keys has the latest keys instead, the newest last, because no binding shows them
}

func (u *useTimes) addKey(key string) {
	if u.unroutable {
		u.addLatestKey(key)
		return
	}
	at, has := slices.BinarySearch(u.keys, key)
	switch {
	case has, key == "", u.moreKeys: // nothing to add, or the list was given up
	case len(u.keys) == useKeys, len(key) > useKeyBytes:
		u.keys, u.moreKeys = nil, true
	default:
		u.keys = slices.Insert(u.keys, at, key)
	}
}

func (u *useTimes) addLatestKey(key string) {
	if len(key) > useKeyBytes {
		key = strings.ToValidUTF8(key[:useKeyBytes-len("…")], "") + "…"
	}
	u.keys = append(slices.DeleteFunc(u.keys, func(k string) bool { return k == key }), key)
	if len(u.keys) > useKeys {
		u.keys, u.moreKeys = slices.Delete(u.keys, 0, 1), true
	}
}

// merge adds later events of the same use.
func (u *useTimes) merge(newer *useTimes) {
	u.last = max(u.last, newer.last)
	for _, key := range newer.keys {
		u.addKey(key)
	}
	u.moreKeys = u.moreKeys || newer.moreKeys
	if u.moreKeys && !u.unroutable {
		u.keys = nil
	}
}

// useTable has the uses that CollectUses has found.
type useTable struct {
	mu       sync.Mutex
	all      map[useKey[Client]]*useTimes
	prunedAt time.Time
	lostAt   int64 // when a use was last left out because of the limit
}

// CollectUses adds the events since its last call to the uses. clients returns the clients that it finds.
// exists reports whether the group has a queue. Calls must not overlap.
func (t *Trace) CollectUses(now time.Time, clients func([]Actor) map[Actor]Client, exists func(queue string) bool) {
	oldest := now.Add(-useLife).UnixMilli()
	news, limit, lost := t.newUses(oldest)
	actors := map[Actor]bool{}
	for k := range news {
		actors[k.who] = true
	}
	found := clients(slices.Collect(maps.Keys(actors)))

	u := &t.uses
	u.mu.Lock()
	defer u.mu.Unlock()
	// Remove old uses, and those of deleted queues: a client that makes a reply queue for each request would soon fill
	// the table.
	if now.Sub(u.prunedAt) >= pruneEvery {
		u.prunedAt = now
		maps.DeleteFunc(u.all, func(k useKey[Client], x *useTimes) bool {
			return x.last < oldest || (!x.unroutable && !exists(k.queue))
		})
	}
	for k, x := range news {
		key := useKey[Client]{found[k.who], k.queue, k.way, k.exchange}
		switch {
		case key.who.Service == api.Service{}: // the broker itself, or a client that is forgotten
		case u.all[key] != nil:
			u.all[key].merge(x)
		case len(u.all) < limit:
			u.all[key] = x
		default:
			lost = true
		}
	}
	if lost {
		u.lostAt = now.UnixMilli()
	}
}

// newUses returns the uses in the events that it has not read yet, without events before the time oldest.
// limit is the most uses that this trace keeps, and lost reports whether there were more.
func (t *Trace) newUses(oldest int64) (news map[useKey[Actor]]*useTimes, limit int, lost bool) {
	news = map[useKey[Actor]]*useTimes{}
	t.mu.Lock()
	// Events are numbered, and stored in blocks of blockEvents. The ring has the numbers from t.first to before t.next,
	// and at most t.max events. t.usesNext is the first unread number. So the blocks first to last have unread events.
	first, last, limit := int64(max(t.first, t.usesNext)/blockEvents), int64(t.next/blockEvents), min(UsesMax, 1+t.max/eventsPerUse)
	t.mu.Unlock()
	for n := first; n <= last; n++ {
		t.read(n, func(b *eventBlock, from, end uint64) {
			// e.source is the index of the event's session, kind and queue in b.sources. Events with the same index
			// show the same use, so it is looked up only for the first of them.
			var useOf [blockEvents]*useTimes // each event adds at most one source
			for number := max(from, t.usesNext); number < end; number++ {
				e := &b.events[number%blockEvents]
				if e.wallMillis < oldest {
					continue
				}
				if x := useOf[e.source]; x != nil {
					x.last = e.wallMillis
					continue
				}
				k, key := b.sources[e.source].use()
				if k.way == "" { // the event shows no use
					continue
				}
				x := news[k]
				switch {
				case x == nil && len(news) == limit:
					lost = true
					continue
				case x == nil:
					x = &useTimes{first: e.wallMillis, unroutable: k.queue == ""}
					news[k] = x
				}
				x.last = e.wallMillis
				x.addKey(key)
				useOf[e.source] = x
			}
			t.usesNext = end
		})
	}
	return news, limit, lost
}

// use returns the use that an event shows, with its routing key. Its way is "" if it shows none.
func (s *eventSource) use() (k useKey[Actor], routingKey string) {
	switch {
	case s.node == "": // no session has caused the event
		return k, ""
	case s.kind == api.TracePublished:
		k.way, k.exchange = transport.UsePublishes, s.address().exchange
	case s.drop == api.DropUnroutable: // the event has the exchange or topic in place of a queue
		return useKey[Actor]{who: Actor{s.session, s.node}, way: transport.UsePublishes, exchange: s.queue}, s.address().validKey()
	case s.kind == api.TraceDelivered && s.consumer == 0: // without a consumer: the client fetched the message once
		k.way = transport.UseTakes
	case s.kind == api.TraceDelivered:
		k.way = transport.UseConsumes
	default:
		return k, ""
	}
	k.who, k.queue = Actor{s.session, s.node}, s.queue
	return k, s.address().validKey()
}

// Uses returns the services that have recently used queues, in the order in which they began.
func (t *Trace) Uses(now time.Time) transport.UseList {
	u := &t.uses
	u.mu.Lock()
	defer u.mu.Unlock()
	// More says that the list may be incomplete: a use that was left out could still be alive.
	list := transport.UseList{Tracing: true, More: u.lostAt > now.Add(-useLife).UnixMilli()}
	for k, x := range u.all {
		to := &list.Uses
		if x.unroutable {
			to = &list.Unroutable
		}
		*to = append(*to, transport.Use{
			Queue: k.queue, Service: k.who.Service, Door: k.who.Door, Way: k.way, Exchange: k.exchange,
			Keys: slices.Sorted(slices.Values(x.keys)), MoreKeys: x.moreKeys, FirstMs: x.first, LastMs: x.last,
		})
	}
	byStart := func(a, b transport.Use) int {
		return cmp.Or(cmp.Compare(a.FirstMs, b.FirstMs), cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Way, b.Way),
			cmp.Compare(a.Exchange, b.Exchange), cmp.Compare(a.Service.String(), b.Service.String()))
	}
	slices.SortFunc(list.Uses, byStart)
	slices.SortFunc(list.Unroutable, byStart)
	return list
}
