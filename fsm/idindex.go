package fsm

import (
	"cmp"
	"maps"
	"slices"
	"sort"

	"github.com/tidwall/btree"
)

// idIndex finds the sequence number of a message by its ID, in a time that does not depend on the
// length of the queue.
//
// The IDs of published messages ascend with their sequence numbers. So it is enough to know the
// highest ID of each block of idBlock sequence numbers, which takes less than a byte for a message:
// an ID is in the first block whose mark is not below it. A message that is not where the marks say
// is a stray, and has an entry of its own. Strays are dead letters and messages that an operator has
// requeued, moved or edited.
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
	block    uint64
	index    uint64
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

// add adds a message.
func (x *idIndex) add(id messageID, sequence uint64) {
	block := sequence / idBlock
	i := x.markOf(id)
	if i == len(x.marks) { // the highest ID so far
		switch {
		case i == 0 || x.marks[i-1].block < block:
			x.marks = append(x.marks, idMark{block, id.index, id.position, 0})
			x.unused++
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
	if x.unused++; x.unused > len(x.marks)/2 {
		x.dropUnused()
	}
}

// dropUnused removes the marks without messages, and frees the memory of a long list.
func (x *idIndex) dropUnused() {
	const small = 16 // marks; a queue that is often empty keeps their memory
	x.marks, x.unused = slices.DeleteFunc(x.marks, func(k idMark) bool { return k.messages == 0 }), 0
	if cap(x.marks) > max(small, 4*len(x.marks)) {
		x.marks = append([]idMark(nil), x.marks...)
	}
}

// markOf returns the position of the first mark that is not below an ID, len(x.marks) if there is none.
func (x *idIndex) markOf(id messageID) int {
	n := len(x.marks)
	if n == 0 || x.marks[n-1].id().compare(id) < 0 { // as for every new message
		return n
	}
	return sort.Search(n-1, func(i int) bool { return x.marks[i].id().compare(id) >= 0 })
}

// len returns the number of messages.
func (x *idIndex) len() (n uint64) {
	for i := range x.marks {
		n += uint64(x.marks[i].messages)
	}
	if x.strays != nil {
		n += uint64(x.strays.Len())
	}
	return n
}

// span has the sequence numbers above after, up to last.
type span struct{ after, last uint64 }

// straysOfID is the most strays with the same ID that one search returns.
const straysOfID = 8

// search returns the spans above a sequence number that have the messages with these IDs, and
// others, in ascending order. The spans may overlap. If the search left strays out, it also returns
// the sequence number up to which it is complete; else 0.
func (x *idIndex) search(ids []messageID, after uint64) (spans []span, through uint64) {
	for _, id := range ids {
		if i := x.markOf(id); i < len(x.marks) && x.marks[i].messages > 0 {
			first := x.marks[i].block * idBlock
			if last := first + idBlock - 1; last > after {
				spans = append(spans, span{max(first, after+1) - 1, last})
			}
		}
		if x.strays == nil {
			continue
		}
		found := 0
		x.strays.Ascend(stray{id, after}, func(m stray) bool {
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

// newIDIndex returns the index of messages that exist already. As many blocks as possible get a mark,
// so that one message with a very high or low ID does not make strays of all others.
func newIDIndex(h *messages) idIndex {
	highest := map[uint64]*idMark{}
	var k *idMark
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
	x.unused = len(x.marks)
	h.eachID(x.add)
	return x
}

// longestAscent returns the longest subsequence of marks whose IDs ascend.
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

// indexKept gives the leased messages that a purge has kept the index of their queue. It takes time for
// the purged messages or for the kept ones, whichever are fewer.
func (h *messages) indexKept(purged *messages) {
	switch {
	case h.leased.Len() == 0:
	case purged.messageCount() < h.messageCount():
		h.ids = purged.ids
		purged.eachID(h.ids.remove)
	default:
		h.ids = newIDIndex(h)
	}
}

// nextPlace returns the sequence number for a message at the end of the queue, and adds the message to
// the index of IDs.
func (q *queue) nextSequence(id messageID) uint64 {
	q.sequences++
	q.ids.add(id, q.sequences)
	return q.sequences
}
