package fsm

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// This file adds messages to a history (keep.go), and ends the oldest ones by age or size. The timer of
// letterexpiry.go is also that of a history.

// keepFor gives a message to the history of a queue or topic, if there is one. stored says that a queue has its
// record.
func (b *batch) keepFor(name string, m *newMessage, a *arrival, stored bool) {
	if b.s.keptIDs.Len() == 0 {
		return
	}
	id := b.s.keptID(name, false)
	if id == 0 || record.ReplayOf(b.record(m)) != nil {
		return
	}
	if own, _ := b.s.names.Get(name); !a.forwarded || !b.returnsTo(m, name, []uint64{own}) {
		b.keep(b.s.queue(id), m, a, nil, stored)
	}
}

// keepRouted gives a routed message with this verdict to the histories of the exchanges that it has passed. Of a
// notification of SNS they get the first copy.
func (c *copies) keepRouted(w *way, v api.Verdict) {
	switch {
	case len(w.kept) == 0, w.mark == routed.Further:
		return
	case w.mark == routed.Unmarked && !c.stored && v.Code != api.CodeUnroutable && v.Code != api.CodeDropped:
		return // it is a repeat, or its publisher hears of a refusal
	case c.a.forwarded && c.b.returnsTo(c.m, w.exchange, w.queues):
		return
	}
	keys := w.keys
	if _, key := record.Origin(c.b.record(c.m)); w.mark != routed.Unmarked || (len(keys) == 1 && keys[0] == string(key)) {
		keys = nil
	}
	for _, id := range w.kept {
		c.stored = c.b.keep(c.b.s.queue(id), c.m, c.a, keys, c.stored)
	}
}

// deathsRead is the number of queues that returnsTo looks at.
const deathsRead = 16

// returnsTo reports whether a routed dead letter has died in one of some queues, as in a retry loop. A history has
// such a message from its first arrival. beside is a name of their virtual host.
func (b *batch) returnsTo(m *newMessage, beside string, queues []uint64) bool {
	headers, _ := record.EnvelopeHeaders(b.record(m))
	deaths, _ := headers.Get("x-death")
	left := deathsRead
	for death := range deaths.Items() {
		fields, _ := death.Table()
		value, _ := fields.Get("queue")
		name, _ := value.Text()
		if id, ok := b.s.names.Get(vhost.Of(beside).Map(name)); ok && slices.Contains(queues, id) {
			return true
		}
		if left--; left == 0 {
			break
		}
	}
	return false
}

// keep appends a message to a history, with the routing keys that its record lacks. stored and the result say that
// a queue has the record.
func (b *batch) keep(q *queue, m *newMessage, a *arrival, keys []string, stored bool) bool {
	s, k := b.s, q.kept
	if k.checked != s.access.Rules {
		k.stopped, k.checked = k.stops(s.access.Rules), s.access.Rules
	}
	if k.stopped {
		q.sequences++
		k.lacks = max(k.lacks, a.wall)
		s.countDrops(q, q.name, api.DropStopped, 1, a.id())
		return stored
	}
	if q.overLimit() { // so the history keeps up with any rate; the timer ends the rest
		s.forgetOldest(q)
	}
	if !b.keepRecord(m, a, stored) {
		return stored
	}
	s.work.budget.kept++
	q.ownMessages()
	q.published++
	sequence, p := q.nextSequence(a.id()), packed{index: a.index, wall: a.wall, position: a.position, size: a.size, headers: attributeMemory(a)}
	q.addBytes(new(p.message()))
	q.packed.append(sequence, p)
	k.noteClock(sequence, s.clock.WallMillis-s.clock.SteadyMillis)
	if keys != nil {
		k.addKeys(sequence, joinKeys(keys))
	}
	return true
}

// attributeBytes is about the memory that a body file needs for the attributes of a message, beside their texts.
const attributeBytes = 8

// attributeMemory returns the memory for the group and the tenant of a message, which body files keep. A history has
// no use for the size of the headers, so this takes its place, and queue.readyHeaders has the sum.
func attributeMemory(a *arrival) uint16 {
	texts := 0
	if a.info != nil && a.info.Present.Has(record.TagGroupKey) {
		texts += len(a.info.Group)
	}
	if a.info != nil && a.info.Present.Has(record.TagTenant) {
		texts += len(a.info.Tenant)
	}
	if texts == 0 {
		return 0
	}
	return uint16(min(texts+attributeBytes, math.MaxUint16))
}

func joinKeys(keys []string) string {
	var b []byte
	for _, key := range keys {
		b = append(binary.AppendUvarint(b, uint64(len(key))), key...)
	}
	return string(b)
}

// splitKeys undoes joinKeys.
func splitKeys(joined string) (keys []string) {
	for b := []byte(joined); len(b) > 0; {
		size, n := binary.Uvarint(b)
		if n <= 0 || size > uint64(len(b)-n) {
			break
		}
		keys, b = append(keys, string(b[n:n+int(size)])), b[n+int(size):]
	}
	return keys
}

// keysBytes is the memory of an item in kept.keys, beside its text.
const keysBytes = 56

func keysMemory(joined string) uint64 { return uint64(len(joined)) + keysBytes }

func (k *kept) addKeys(sequence uint64, joined string) {
	k.keys.Set(sequence, joined)
	k.keyBytes += keysMemory(joined)
}

// memory returns the part of the state's messageMemory that a queue has as a history. k may be nil.
func (k *kept) memory() uint64 {
	if k == nil {
		return 0
	}
	return k.keyBytes
}

// removed notes that a message has left the history.
func (k *kept) removed(sequence uint64, m *message) {
	k.lacks = max(k.lacks, m.wall.int64())
	if k.keys.Len() == 0 {
		return
	}
	if joined, had := k.keys.Delete(sequence); had {
		k.keyBytes -= keysMemory(joined)
	}
}

// purged notes that all messages have left the history. k may be nil.
func (k *kept) purged(now int64) {
	if k != nil {
		k.keys.Clear()
		k.lacks, k.keyBytes = max(k.lacks, now), 0
	}
}

// keptClock translates the times of kept messages, from the sequence number first on, to the steady clock. So a
// jump of the wall clock neither ends messages early, nor misleads the search for a time.
type keptClock struct {
	first  uint64
	offset int64 // of the wall clock
}

const (
	keptClocksMax = 64
	clockSlack    = 1000 // milliseconds by which the offset may change without a new keptClock
)

func (k *kept) noteClock(sequence uint64, offset int64) {
	if n := len(k.clocks); n > 0 && max(offset-k.clocks[n-1].offset, k.clocks[n-1].offset-offset) <= clockSlack {
		return
	}
	k.clocks = append(slices.Clone(k.clocks), keptClock{sequence, offset})
	if len(k.clocks) > keptClocksMax { // the oldest two become one, by which no message ends earlier
		k.clocks[1] = keptClock{k.clocks[0].first, min(k.clocks[0].offset, k.clocks[1].offset)}
		k.clocks = k.clocks[1:]
	}
}

// endOf returns when a message has reached its age, on the steady clock. That is a whole second, so that few
// entries are needed.
func (k *kept) endOf(sequence uint64, wall int64) int64 {
	offset := int64(0)
	for i := len(k.clocks) - 1; i >= 0; i-- {
		offset = k.clocks[i].offset
		if k.clocks[i].first <= sequence {
			break
		}
	}
	return max(1, ((wall-offset+int64(k.AgeMs)+clockSlack)/1000+1)*1000)
}

// keptSize returns what a history counts against its limits.
func (q *queue) keptSize() api.HistorySize {
	keys := q.readyHeaders + q.kept.keyBytes
	return api.HistorySize{Bytes: q.bytes + keys + q.packed.count*api.KeptDiskBytes, Memory: keys + q.packed.count*api.KeptMemoryBytes}
}

func (q *queue) overLimit() bool { return q.keptSize().Exceeds(q.kept.Max) }

// nextToForget is nextToExpire for a history.
func (q *queue) nextToForget() (sequence uint64, at int64) {
	sequence, m, ok := q.packed.front()
	switch {
	case !ok:
		return 0, 0
	case q.overLimit():
		return sequence, 1
	}
	return sequence, q.kept.endOf(sequence, m.wall)
}

// forgetOldest ends the first message of a history. An end before its age is a drop. Neither has a trace, which
// follows the message through its queues.
func (s *state) forgetOldest(q *queue) {
	sequence, m := s.takeReady(q, 0)
	if q.kept.endOf(sequence, m.wall.int64()) <= s.clock.SteadyMillis {
		q.expired++
	} else {
		q.overflowed++
		s.countDrops(q, q.name, api.DropOverflow, 1, m.id())
	}
	s.removeFromQueue(q, sequence, &m)
	s.releaseBody(m.index, m.position)
}

// sharedSize returns the sum of the shared histories, and their limit.
func (s *view) sharedSize() (sum, limit api.HistorySize) {
	s.keptIDs.Scan(func(_ string, id uint64) bool {
		if q, _ := s.queues.Get(id); q.kept.Shared {
			sum, limit = sum.Plus(q.keptSize()), q.kept.Max
		}
		return true
	})
	return sum, limit
}

// trimShared ends the oldest messages of the largest shared history, if the entry has taken them above their limit.
func trimShared(s *state) {
	grew := func(id uint64) bool {
		q, ok := s.queues.Get(id)
		return ok && q.kept != nil && q.kept.Shared
	}
	if s.work.budget.kept == 0 || !slices.ContainsFunc(s.work.changed, grew) {
		return
	}
	sum, limit := s.sharedSize()
	for left := s.bounds.Evictions + s.work.budget.kept; left > 0 && sum.Exceeds(limit); {
		q := s.queue(s.largestShared(sum.Bytes > limit.Bytes))
		others := sum.Less(q.keptSize())
		for ; left > 0 && sum.Exceeds(limit) && q.packed.count > 0; left-- {
			s.forgetOldest(q)
			sum = others.Plus(q.keptSize())
		}
	}
}

func (s *view) largestShared(onDisk bool) (largest uint64) {
	most := uint64(0)
	s.keptIDs.Scan(func(_ string, id uint64) bool {
		q, _ := s.queues.Get(id)
		size := q.keptSize().Memory
		if onDisk {
			size = q.keptSize().Bytes
		}
		if q.kept.Shared && size > most {
			largest, most = id, size
		}
		return true
	})
	return largest
}
