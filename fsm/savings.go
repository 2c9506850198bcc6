package fsm

import "github.com/ferrymq/ferrymq/fsm/pages"

// The sums of memory.go, history.go and deathsahead.go count each message with its unpacked size, which snapshots
// and older builds need. This file counts how much less the messages in packed pages take. That differs a little
// between replicas, and after a restore, so Apply must never read it.
//
// The unpacked size plans disk space, because a snapshot has each letter in full. The packed size decides holds
// and alarms, from machine version 9 on. Leases, retries and delayed messages change in random order, so they
// are not packed.
//
// No hold keeps a message from expiring, or from following its group to the dead-letter queue. So it is charged
// in advance: 40 bytes if its letter will be packed, and otherwise the whole letter.
//
// Each message group, tenant and priority has its own map, whose pages are often too empty to pack. So packed
// letters wait while such a target, or one with unique jobs, is held for memory. That applies to a redrive too,
// and during an alarm. It also applies once 1,024 messages of the target stand behind newer ones, because each
// takes 36 bytes in the index of IDs.

// savings are the bytes by which MessageMemory, HistoryMemory and DeathsAhead are below the unpacked sizes.
type savings struct {
	messages, histories, ahead uint64

	retriesAhead uint64 // of DeathsAhead, beside ahead: an unpacked retry shrinks when it becomes a packed letter

	// tried is the growth by leases and retries. No hold stops it, so it counts as HistoryMemory, not as MessageMemory.
	tried uint64
}

// change replaces a part of a sum.
func (sum *savings) change(was, now savings) {
	sum.messages += now.messages - was.messages
	sum.histories += now.histories - was.histories
	sum.ahead += now.ahead - was.ahead
	sum.retriesAhead += now.retriesAhead - was.retriesAhead
	sum.tried += now.tried - was.tried
}

const (
	packedPageBytes   = 200 // beside its rows and texts
	textBytes         = 16  // beside its characters
	dueBytes          = 26  // an entry in the index of times
	strayBytes        = 36  // an entry in the index of IDs
	packedLetterBytes = 40  // the most that a waiting message usually grows by when it becomes a packed letter
)

// The meaning of pages.Counts.
const (
	countMessages  = iota
	countDeaths    // and origins
	countExpiring  // messages with a TTL
	countStored    // bytes, without those of histories
	countHistories // bytes that histories save
)

// countBlock sets the counts of a packed page. attemptRows is the part of its data that attempts take.
func countBlock(b *pages.Block, all []message, attemptRows int) {
	unpacked, texts := 0, 0
	for i := range all {
		m := &all[i]
		unpacked += int(m.more.size().memory)
		b.Counts[countDeaths] += int32(bitIf(m.death() != nil, 1) + bitIf(m.origin() != nil, 1))
		b.Counts[countExpiring] += int32(bitIf(!m.expires.zero(), 1))
	}
	for _, text := range b.Texts {
		texts += textBytes + len(text)
	}
	histories := min(unpacked, attemptRows+texts)
	b.Counts[countMessages] = int32(len(all))
	b.Counts[countStored] = int32(packedPageBytes + cap(b.Data) + texts - histories)
	b.Counts[countHistories] = int32(unpacked - histories)
}

// packedCounts returns the sums over all packed pages.
func (h *messages) packedCounts() pages.Counts {
	c := h.returned.Packed()
	c.Add(1, h.parked.Packed())
	if h.subqueues != nil {
		c.Add(1, h.subqueues.packedPages)
	}
	return c
}

// changeReturned changes the returned messages of a subqueue, and keeps o.packedPages right.
func (o *subqueues) changeReturned(n uint32, change func(*readyList)) {
	l := o.at(n)
	o.packedPages.Add(-1, l.returned.Packed())
	change(&l.readyList)
	o.packedPages.Add(1, l.returned.Packed())
}

// savingsOf returns the savings of packed pages. further is added to those of the messages.
func savingsOf(c pages.Counts, further int64) savings {
	messages := c[countMessages]*messageBytes - c[countStored] + further
	return savings{messages: uint64(max(0, messages)), histories: uint64(c[countHistories])}
}

func (j *discarded) savings() savings { return savingsOf(j.packedCounts(), 0) }

func (q *queue) savings() savings {
	c := q.packedCounts()
	strays := min(int64(q.ids.strayCount()), c[countMessages])
	saved := savingsOf(c, c[countDeaths]*deathBytes-c[countExpiring]*dueBytes-strays*strayBytes)
	// The first letters stay unpacked, so only the later ones need less in advance.
	unpacked := uint64(pages.PackFrom)
	if !q.packsLetters() {
		unpacked += q.subqueues.messages
	}
	later := func(letters uint64) uint64 { return letters - min(letters, unpacked) }
	saved.messages += later(q.expiriesAhead()) * (deathBytes - packedLetterBytes + dueBytes) // it leaves the index of times
	saved.ahead = later(q.groupDeathsAhead()/groupDeathBytes) * (groupDeathBytes - packedLetterBytes)
	saved.retriesAhead = later(min(q.mortalRetries(), q.triedCount()-uint64(q.leased.Len()))) * retryGrowth
	// Retries count here also while they are ready again, unless they may be packed.
	saved.tried = max(q.triedCount(), less(uint64(q.history.retried), uint64(c[countMessages]))) * triedBytes
	return saved
}

// packsLetters reports whether many dead letters of a queue would all stay packed. Its dead-letter queue has no
// subqueues. A target has, and their pages are too empty.
func (q *queue) packsLetters() bool { return !q.usesSubqueues() || !q.options.forwards() }

func (q *queue) usesSubqueues() bool { return q.subqueues != nil && q.subqueues.messages > 0 }

func (s *view) MoveUnpacks(from string, to uint64) bool {
	id, _ := s.names.Get(from)
	source, hasSource := s.queues.Get(id)
	target, hasTarget := s.queues.Get(to)
	return hasSource && hasTarget && s.version.PacksPages() && source.packedCounts()[countMessages] > 0 &&
		(target.jobs.Messages() > 0 || target.usesSubqueues() || target.ids.strayCount() >= pages.PackFrom)
}

// usable returns savings if every replica has them, and otherwise none.
func (s *view) usable(saved savings) savings {
	if !s.version.PacksPages() {
		return savings{}
	}
	return saved
}
