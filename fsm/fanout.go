package fsm

import (
	"slices"

	"github.com/tidwall/btree"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/exchange"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// A small command can put 100,000 copies into queues, so the leader counts their memory before it accepts the
// command. Widths gives an upper bound without the state, and CopiesMemory a close estimate. Both leave out the
// messages that reach only one queue. Neither decides an outcome of Apply.

// CopyBytesMax is the most memory that CopiesMemory counts for one copy.
const CopyBytesMax = messageBytes + 2*deathBytes + whereBytes + subqueueBytes + jobBytes + IDBytes

// Widths knows how many queues a message can reach. It never changes, so any goroutine may use it without a lock.
type Widths struct {
	definitions, bindings uint64 // the revisions of the state that it was copied from

	version       command.Version
	words         int
	exchanges     *exchange.Store
	subscriptions *btree.Map[string, int]
}

func (s *view) Widths(last *Widths) *Widths {
	if last != nil && last.definitions == s.definitions && last.bindings == s.exchanges.Revision() {
		return last
	}
	return &Widths{s.definitions, s.exchanges.Revision(), s.version, s.bounds.Words, s.exchanges.Copy(), s.wideTopics.Copy()}
}

// OfTopic returns the number of a topic's subscriptions, or 0 if the name has fewer than two.
func (w *Widths) OfTopic(name string) int {
	n, _ := w.subscriptions.Get(name)
	return n
}

// MostCopies returns an upper bound of the copies of those messages that reach several queues.
func (w *Widths) MostCopies(p command.CommitPublish) (copies int) {
	if !p.Routed() {
		return min(int(min(p.Count, api.MaxItems))*w.OfTopic(p.Queue), api.MaxFanOut)
	}
	var (
		walker       exchange.Walker
		to           routed.Address
		known        string // the last address, if width holds for each message with it
		width, words int
	)
	for c := wire.NewCursor(p.Records); c.Left() > 0 && copies < api.MaxFanOut && words <= w.words; {
		address, content, err := routed.Split(c.Bytes())
		if err != nil {
			break // Apply refuses them
		}
		if string(address) != known {
			known, width = string(address), 0
			to.Read(known)
			if to.Exchange == "" {
				width = len(to.Keys)
			} else if e := w.exchanges.Get(to.Exchange); e != nil && to.Mark != routed.Filtered {
				reach := walker.Walk(w.version, w.exchanges, e, to.Keys, content, w.words-words)
				width, words = len(reach.Queues), words+reach.Words
				if reach.ByHeaders {
					known = ""
				}
			}
		}
		if width > 1 {
			copies += width
		}
	}
	if words > w.words { // Apply may get a little further
		return api.MaxFanOut
	}
	return min(copies, api.MaxFanOut)
}

// countSubscriptions updates wideTopics after a topic has gained or lost a subscription.
func (s *view) countSubscriptions(t *topic) {
	if n := t.subscriptions.Len(); n > 1 {
		s.wideTopics.Set(t.name, n)
	} else {
		s.wideTopics.Delete(t.name)
	}
}

// copyKind has all that the memory of a message's copies depends on.
type copyKind struct {
	list        int // see targetFinder.list
	present     record.Set
	delayed     bool
	marked      bool
	newSubqueue bool // no earlier message of the command has had these queues, and this group, tenant and priority
}

func (s *view) CopiesMemory(c *command.Commit) (sum uint64, first HeldQueue) {
	type subqueueOf struct {
		list int
		key  subqueueKey
	}
	var (
		find      = targetFinder{s: s, wordsLeft: s.bounds.Words}
		forwarded = slices.ContainsFunc(c.Settles, hasCopy)
		subqueues = map[subqueueOf]bool{}
		kinds     = map[copyKind]uint64{} // the memory of all copies of one such message
		copies    int
	)
	for i := range c.Publishes {
		p := &c.Publishes[i]
		for records := wire.NewCursor(p.Records); records.Left() > 0 && records.Err() == nil; {
			queues, _ := find.next(p, records.Bytes())
			if copies += len(queues); copies > api.MaxFanOut { // Apply stores no further message
				return sum, first
			}
			if len(queues) < 2 {
				continue
			}
			if q, ok := s.queues.Get(queues[0]); ok && first.ID == 0 {
				first = HeldQueue{ID: q.id, Name: q.name, Cause: api.CauseMemory, Backlog: s.backlogOf(q)}
			}
			info := &find.info
			wait, _ := readyIn(s.clock, info)
			subqueue := subqueueOf{find.list, subqueueKey{group: string(info.Group), tenant: string(info.Tenant), priority: info.Priority}}
			kind := copyKind{find.list, info.Present, wait > 0, find.mark != routed.Unmarked, !subqueues[subqueue]}
			subqueues[subqueue] = true
			if _, known := kinds[kind]; !known {
				for _, id := range queues {
					if q, ok := s.queues.Get(id); ok {
						kinds[kind] += q.copyMemory(info, kind, forwarded)
					}
				}
			}
			sum += kinds[kind]
			if find.mark.Begins() && info.Present.Has(record.TagDedupID) {
				sum += IDBytes // in the window of the topic
			}
		}
	}
	return sum, first
}

// copyMemory returns about how much memory a new message takes in the queue, with its deduplication ID.
func (q *queue) copyMemory(info *record.Info, kind copyKind, forwarded bool) uint64 {
	bytes, expires := uint64(packedBytes), q.life(info) > 0
	if kind.delayed || expires || forwarded {
		bytes = messageBytes
	}
	if expires && q.settings.ExpiredDead {
		bytes += deathBytes
	}
	if forwarded {
		bytes += deathBytes
	}
	if _, ok := q.subqueueKeyOf(info); ok {
		bytes += whereBytes
		if kind.newSubqueue {
			bytes += subqueueBytes
		}
	}
	if info.Present.Has(record.TagDedupID) && q.settings.DedupMs != 0 && (!kind.marked || q.outlastsTopicWindow()) {
		bytes += IDBytes
	}
	if info.Present.Has(record.TagDedupID) && q.rules().Unique {
		bytes += jobBytes
	}
	return bytes
}
