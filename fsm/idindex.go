package fsm

import (
	"cmp"
	"maps"
	"slices"
	"sort"

	"github.com/tidwall/btree"
)

// idIndex finds the sequence number of a message by its ID, in a time that does not depend on the
// length of the queue. A map with all IDs would take too much memory.
//
// The IDs of published messages ascend with their sequence numbers. So the index divides the sequence
// numbers into blocks of idBlock, and stores only the highest ID of each block, its mark. That takes
// less than a byte for a message. An ID is in the first block whose mark is not below it, and the
// caller reads that block. For example, if the blocks 0, 1 and 2 have the marks 50, 90 and 140, then
// the ID 70 can only be in block 1, at the sequence numbers 128 to 255.
//
// A message that is not where the marks say is a stray, and has an entry of its own. Strays are dead
// letters and messages that an operator has requeued, moved or edited.
//
// The index is derived. It decides no outcome, so replicas may have different ones, and it must not
// be read from a snapshot's queue.
type idIndex struct {
	marks  []idMark             // blocks and IDs ascend
	unused int                  // marks without messages
	strays *btree.BTreeG[stray] // nil: none
}

// idBlock is the most messages that a search looks at for an ID, besides strays with this ID.
const idBlock = 128

// idMark has the highest ID of a block, and the number of messages that are found by it.
type idMark struct {
	block    uint64 // sequence number / idBlock
	index    uint64 // with position, the highest ID
	position uint32
	messages uint32
}

func (k *idMark) id() messageID { return messageID{k.index, k.position} }

// stray is a message with its own entry. A queue can have an ID several times, if messages were moved
// into it from the subscriptions of one topic.
type stray struct {
	id       messageID
	sequence uint64
}

func (m *message) id() messageID { return messageID{m.index, m.position} }

func (a messageID) compare(b messageID) int {
	if a.index != b.index {
		return cmp.Compare(a.index, b.index)
	}
	return cmp.Compare(a.position, b.position)
}

// add adds a message. The highest ID so far raises the last mark, or begins a new one. If the marks
// then do not lead to the block of the message, it becomes a stray.
func (x *idIndex) add(id messageID, sequence uint64) {
	block := sequence / idBlock
	i := x.markOf(id)
	if i == len(x.marks) { // the highest ID so far
		switch {
		// The block gets its first mark, or the last mark rises. If the block is before that of the last mark, no
		// case applies, and the message becomes a stray.
		case i == 0 || x.marks[i-1].block < block:
			x.marks = append(x.marks, idMark{block, id.index, id.position, 0})
			x.unused++ // until the message is counted below
		case x.marks[i-1].block == block:
			i--
			x.marks[i].index, x.marks[i].position = id.index, id.position
		}
	}
	if i == len(x.marks) || x.marks[i].block != block {
		x.addStray(stray{id, sequence})
		return
	}
	if x.marks[i].messages++; x.marks[i].messages == 1 {
		x.unused--
	}
}

func (x *idIndex) addStray(m stray) {
	if x.strays == nil {
		less := func(a, b stray) bool { return cmp.Or(a.id.compare(b.id), cmp.Compare(a.sequence, b.sequence)) < 0 }
		x.strays = btree.NewBTreeGOptions(less, noLocks)
	}
	x.strays.Set(m)
}

// remove removes a message that was added.
func (x *idIndex) remove(id messageID, sequence uint64) {
	if x.strays != nil {
		if _, was := x.strays.Delete(stray{id, sequence}); was {
			if x.strays.Len() == 0 {
				x.strays = nil
			}
			return
		}
	}
	k := &x.marks[x.markOf(id)]
	if k.messages--; k.messages > 0 {
		return
	}
	// Unused marks are removed together once they are the majority, because each removal moves the whole list.
	if x.unused++; x.unused > len(x.marks)/2 {
		x.dropUnused()
	}
}

// dropUnused removes the marks without messages, and frees the memory of a long list.
func (x *idIndex) dropUnused() {
	const small = 16 // marks; a queue that is often empty keeps their memory
	x.marks, x.unused = slices.DeleteFunc(x.marks, func(k idMark) bool { return k.messages == 0 }), 0
	if cap(x.marks) > max(small, 4*len(x.marks)) { // more than three quarters are free
		x.marks = append([]idMark(nil), x.marks...)
	}
}

// markOf returns the position of the first mark that is not below an ID, len(x.marks) if there is none.
func (x *idIndex) markOf(id messageID) int {
	n := len(x.marks)
	if n == 0 || x.marks[n-1].id().compare(id) < 0 { // as for every new message
		return n
	}
	return sort.Search(n-1, func(i int) bool { return x.marks[i].id().compare(id) >= 0 }) // n-1 if no earlier mark fits
}

// len returns the number of messages.
func (x *idIndex) len() (n uint64) {
	for i := range x.marks {
		n += uint64(x.marks[i].messages)
	}
	return n + uint64(x.strayCount())
}

func (x *idIndex) strayCount() int {
	if x.strays == nil {
		return 0
	}
	return x.strays.Len()
}

// span has the sequence numbers above after, up to last.
type span struct{ after, last uint64 }

// straysOfID is the most strays with the same ID that one search returns.
const straysOfID = 8

// search returns the spans of sequence numbers above after in which messages with these IDs can be.
// The spans ascend, may overlap, and contain other messages too. If search has left strays out, through
// is the sequence number up to which the result is complete. Otherwise it is 0.
func (x *idIndex) search(ids []messageID, after uint64) (spans []span, through uint64) {
	for _, id := range ids {
		if i := x.markOf(id); i < len(x.marks) && x.marks[i].messages > 0 {
			first := x.marks[i].block * idBlock
			if last := first + idBlock - 1; last > after {
				// The block, without the sequence numbers up to after. A span begins behind its first field.
				spans = append(spans, span{max(first, after+1) - 1, last})
			}
		}
		if x.strays == nil {
			continue
		}
		found := 0
		x.strays.Ascend(stray{id, after}, func(m stray) bool {
			// Stop at the next ID. Pass over a stray at after itself, where Ascend begins.
			if m.id != id || m.sequence == after {
				return m.id == id
			}
			spans = append(spans, span{m.sequence - 1, m.sequence})
			if found++; found == straysOfID && (through == 0 || m.sequence < through) {
				through = m.sequence
			}
			return found < straysOfID
		})
	}
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.after, b.after) })
	return spans, through
}

// newIDIndex builds the index of existing messages, for example after a restore. Marks must ascend, so
// one block with a very high ID would make strays of all later messages. Therefore it finds the highest
// ID of each block, and keeps the longest ascending subsequence of these as marks.
func newIDIndex(h *messages) idIndex {
	highest := map[uint64]*idMark{}
	var k *idMark // the mark of the last block, which saves most lookups in the map
	h.eachID(func(id messageID, sequence uint64) {
		if block := sequence / idBlock; k == nil || k.block != block {
			if k = highest[block]; k == nil {
				k = &idMark{block: block}
				highest[block] = k
			}
		}
		if k.id().compare(id) < 0 {
			k.index, k.position = id.index, id.position
		}
	})
	byBlock := slices.SortedFunc(maps.Values(highest), func(a, b *idMark) int { return cmp.Compare(a.block, b.block) })
	x := idIndex{marks: longestAscent(byBlock)}
	x.unused = len(x.marks) // add counts the messages of each mark
	h.eachID(x.add)
	return x
}

// longestAscent returns the longest subsequence of marks whose IDs ascend. It is the usual algorithm for
// a longest increasing subsequence: each mark extends the longest one that ends below it.
func longestAscent(all []*idMark) []idMark {
	var ends []int                  // for each length, the last mark of the subsequence that ends lowest
	before := make([]int, len(all)) // for each mark, the one before it in its subsequence
	for i, k := range all {
		n := sort.Search(len(ends), func(j int) bool { return all[ends[j]].id().compare(k.id()) >= 0 })
		if n > 0 {
			before[i] = ends[n-1]
		}
		if n == len(ends) {
			ends = append(ends, i)
		}
		ends[n] = i
	}
	if len(ends) == 0 {
		return nil
	}
	marks := make([]idMark, len(ends))
	for n, i := len(ends)-1, ends[len(ends)-1]; n >= 0; n, i = n-1, before[i] {
		marks[n] = *all[i]
	}
	return marks
}

// eachID visits the IDs and sequence numbers of all messages, in no useful order.
func (h *messages) eachID(visit func(id messageID, sequence uint64)) {
	own := func(sequence uint64, m message) bool {
		visit(m.id(), sequence)
		return true
	}
	h.eachPackedList(func(_ uint32, l *packedList) bool {
		l.each(func(sequence uint64, m packed) bool {
			visit(messageID{m.index, m.position}, sequence)
			return true
		})
		return true
	})
	h.eachReturned(own)
	h.waiting.Scan(own)
	h.parked.Scan(own)
	h.leased.Scan(func(sequence uint64, l lease) bool { return own(sequence, l.message) })
}

// indexKept builds the index of the leased messages that a purge has kept. It either removes the purged
// messages from the old index or builds a new one, whichever has fewer messages to visit.
func (h *messages) indexKept(purged *messages) {
	switch {
	case h.leased.Len() == 0: // nothing was kept, so the index stays empty
	case purged.messageCount() < h.messageCount():
		h.ids = purged.ids
		purged.eachID(h.ids.remove)
	default:
		h.ids = newIDIndex(h)
	}
}

// nextSequence returns the sequence number for a message at the end of the queue, and adds the message to
// the index of IDs.
func (q *queue) nextSequence(id messageID) uint64 {
	q.sequences++
	q.ids.add(id, q.sequences)
	return q.sequences
}
