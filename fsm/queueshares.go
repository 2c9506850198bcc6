package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"maps"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Four limits bound the queues of a shard: their number, labels, bindings, and memory without messages. A
// program that leaks queues must not use up any of them. So the queues are counted in shares, by the user who
// created them and by vhost, and a new queue must leave free a part of what its share uses. The largest share
// stops first, and the smaller ones get the rest.
//
// Only the leader knows its memory, and adds it to the command (command.QueueRoom). The numbers and texts in this
// file decide results, so they change only with the machine version.

const (
	sharePart = 16 // a single share gets 16/17 of a limit
	userPart  = 64 // the same for all shares of a user, who may leak vhosts too

	usualBindings = 64 // with more for each queue, it is not new queues that use up the bindings

	// The approximate bytes of a queue with its dead-letter queue, besides names and labels.
	pairBytes    = 1950
	optionsBytes = 240
	breakerBytes = 200
	filterBytes  = 240 // a subscription in its topic
	filledBytes  = 960 // the collections that a queue keeps after its first message
	bindingBytes = 300
)

// shareKey names a share. Many programs have the same user and vhost, so temporary queues have their own share:
// a worker needs new ones at each start.
type shareKey struct {
	user, vhostPrefix string
	temporary         bool
}

func shareKeyOf(user, queue string, temporary bool) shareKey {
	return shareKey{user, vhost.PrefixOf(queue), temporary}
}

// footprint is what a queue and its dead-letter queue add to their share.
type footprint struct {
	memory, labels uint32
	temporary      bool
}

// footprint returns zero for a dead-letter queue.
func (q *queue) footprint() footprint {
	if q.source != 0 {
		return footprint{}
	}
	f := footprint{memory: pairBytes + 2*uint32(len(q.name))}
	if o := q.options; o != nil {
		f.labels, f.temporary = uint32(o.memory()), o.Rules.Owned || o.Rules.AutoDelete
		f.memory += optionsBytes + f.labels
	}
	if sub := q.subscription; sub != nil {
		f.memory, f.temporary = f.memory+filterBytes+uint32(len(sub.filter)), sub.session != 0
	}
	if q.settings.Breaker {
		f.memory += breakerBytes
	}
	f.memory += filledBytes * uint32(min(q.sequences, 1)+min(q.dead, 1))
	return f
}

// queueSum is a sum of footprints.
type queueSum struct{ pairs, memory, labels int64 }

func (u queueSum) plus(n int64, f footprint) queueSum {
	return queueSum{u.pairs + n, u.memory + n*int64(f.memory), u.labels + n*int64(f.labels)}
}

// queueShares has the sums of all queues. It is derived.
type queueShares struct {
	all    queueSum
	byKey  map[shareKey]queueSum
	byUser map[string]queueSum
}

func newQueueShares() queueShares {
	return queueShares{byKey: map[shareKey]queueSum{}, byUser: map[string]queueSum{}}
}

// count replaces the footprint with which a queue is counted.
func (h *queueShares) count(q *queue, now footprint) {
	if now != q.inShare {
		h.add(q, -1, q.inShare)
		h.add(q, 1, now)
		q.inShare = now
	}
}

func (h *queueShares) add(q *queue, n int64, f footprint) {
	if f != (footprint{}) {
		h.all = h.all.plus(n, f)
		addFootprint(h.byKey, shareKeyOf(q.creator, q.name, f.temporary), n, f)
		addFootprint(h.byUser, q.creator, n, f)
	}
}

func addFootprint[K comparable](sums map[K]queueSum, key K, n int64, f footprint) {
	if sums[key] = sums[key].plus(n, f); sums[key].pairs == 0 {
		delete(sums, key)
	}
}

// leakOf returns the number of queues in the share of a queue that seems leaked, or 0. Such a queue has had no
// message, has no consumer, and belongs to a large share. Only the leader's holds use this.
func (h *queueShares) leakOf(q *queue) int64 {
	const leastQueues, leastPart = 256, 8
	if q.source != 0 || q.sequences > 0 || q.members.Len() > 0 {
		return 0
	}
	if n := h.byKey[shareKeyOf(q.creator, q.name, q.inShare.temporary)].pairs; n >= max(leastQueues, h.all.pairs/leastPart) {
		return n
	}
	return 0
}

func (s *view) QueueMemory() int64 {
	_, bindings := s.exchanges.Len()
	return s.shares.all.memory + int64(bindings)*bindingBytes
}

// creatorOf returns the user for whom the new queues of a session count.
func (s *view) creatorOf(x *session) string {
	if !s.version.SharesQueues() || !s.access.HasUsers() {
		return ""
	}
	return x.user()
}

// checkShare returns why the shard has no room for a queue like q, or CodeOK.
func (s *view) checkShare(q *queue, room command.QueueRoom) Result {
	if !s.version.SharesQueues() || room == command.RestoredRoom {
		return Result{}
	}
	h, f := &s.shares, q.footprint()
	key := shareKeyOf(q.creator, q.name, f.temporary)
	all, share, user := h.all.plus(1, f), h.byKey[key].plus(1, f), h.byUser[key.user].plus(1, f)
	short := func(free, ofShare, ofUser int64) bool { return free < max(ofShare/sharePart, ofUser/userPart) }
	// The memory can be above its limit, as after an upgrade or with a smaller leader. Small shares go on then too.
	assured := share.memory <= int64(room.Assured)/int64(len(h.byKey)+1)
	_, n := s.exchanges.Len()
	bindings := int64(n) // they are not counted by share, so each queue is taken to have equally many
	var what, remedy string
	switch {
	case short(api.MaxQueues/2-all.pairs, share.pairs, user.pairs):
		what, remedy = "the shard has too many", "add a shard"
	case f.labels > 0 && short(api.MaxShardLabelBytes-all.labels, share.labels, user.labels):
		what, remedy = "space for labels is short", "add a shard"
	case bindings <= all.pairs*usualBindings && short(api.MaxBindings-bindings, bindings*share.pairs/all.pairs, bindings*user.pairs/all.pairs):
		what, remedy = "the shard has too many bindings", "add a shard"
	case room != (command.QueueRoom{}) && !assured && short(int64(room.Bytes)-s.QueueMemory()-int64(f.memory), share.memory, user.memory):
		what, remedy = "memory is short", "raise --memory-limit"
	default:
		return Result{}
	}
	return Result{Code: api.CodeBusy, Cause: api.CauseSessions, RetryAfterMs: api.RetryCountMillis,
		Detail: fmt.Sprintf("%s, and %s: use fewer queues, or %s", h.describe(key), what, remedy)}
}

// describe returns a text such as "user ann has 20 queues in vhost shop". It describes all queues of the user if
// these reach a limit before the share does.
func (h *queueShares) describe(key shareKey) string {
	sum, what, where := h.byKey[key], "queue", "vhost "+string(vhost.Of(key.vhostPrefix))
	if user := h.byUser[key.user]; user.memory/userPart > sum.memory/sharePart {
		sum, where = user, "this shard"
	} else if key.temporary {
		what = "temporary queue"
	}
	if key.user == "" {
		return where + " has " + api.Count(int(sum.pairs), what)
	}
	return "user " + key.user + " has " + api.Count(int(sum.pairs), what) + " in " + where
}

func (s *view) NoteLargestShare(all *limit.Uses, k limit.Kind) {
	h := &s.shares
	if !all[k].High() {
		return
	}
	var largest shareKey
	var most int64
	for key, sum := range h.byKey {
		weight := max(sum.memory/sharePart, h.byUser[key.user].memory/userPart)
		if cmp.Or(cmp.Compare(weight, most), cmp.Compare(key.user, largest.user), cmp.Compare(key.vhostPrefix, largest.vhostPrefix)) > 0 {
			largest, most = key, weight
		}
	}
	text := h.describe(largest)
	left := 256 // a leak is among the newest queues, and its names tell the program
	s.queues.Reverse(func(_ uint64, q *queue) bool {
		if q.source == 0 && shareKeyOf(q.creator, q.name, q.inShare.temporary) == largest {
			text += ", such as " + q.name
			return false
		}
		left--
		return left > 0
	})
	all.NoteShare(k, s.layout.NameOf(s.group), text, int(most))
}

// checkShares checks the sums, which hold between entries.
func (s *checker) checkShares() error {
	want := newQueueShares()
	s.queues.Scan(func(_ uint64, q *queue) bool {
		want.add(q, 1, q.footprint())
		return true
	})
	if want.all != s.shares.all || !maps.Equal(want.byKey, s.shares.byKey) || !maps.Equal(want.byUser, s.shares.byUser) {
		return errors.New("the shares differ from the sums of their queues")
	}
	return nil
}
