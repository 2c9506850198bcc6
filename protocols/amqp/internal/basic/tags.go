package basic

import (
	"cmp"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// unacked is a message that the channel has sent and whose lease it holds.
type unacked struct {
	tag      uint64
	from     *source
	consumer *consumer        // nil for a get
	delivery *client.Delivery // of a consumer
	handle   client.Handle    // of a get
	job      *job             // nil without a deduplication ID
	bytes    int              // its size, which it takes from the credit of its consumer

	sentAfter time.Duration // since its channel was opened

	counted    bool // against the prefetch of the channel
	ackMayWait bool // see autoack.go
}

func compareTags(a, b unacked) int { return cmp.Compare(a.tag, b.tag) }

func (u *unacked) isHole() bool { return u.delivery == nil && u.handle == "" }

// tagTable finds unacked messages by their delivery tags. Most are acked in order, so it is a sorted list. A
// message that is removed from the middle leaves a hole, until half of the list are holes.
type tagTable struct {
	list  []unacked // never begins with a hole
	holes int
}

// add adds a message whose tag is above all others.
func (t *tagTable) add(u unacked) { t.list = append(t.list, u) }

// remove appends the message with a tag to a list, with multiple also all before it. It reports whether
// the tag is known.
func (t *tagTable) remove(to []unacked, tag uint64, multiple bool) ([]unacked, bool) {
	i, found := 0, len(t.list) > 0 && t.list[0].tag == tag
	if !found {
		i, found = slices.BinarySearchFunc(t.list, tag, func(u unacked, tag uint64) int { return cmp.Compare(u.tag, tag) })
	}
	if !found || t.list[i].isHole() {
		return to, false
	}
	if multiple || i == 0 {
		return t.removeFirst(to, i+1), true
	}
	to = append(to, t.list[i])
	t.list[i] = unacked{tag: tag}
	if t.holes++; 2*t.holes > len(t.list) {
		t.closeHoles()
	}
	return to, true
}

func (t *tagTable) removeAll(to []unacked) []unacked { return t.removeFirst(to, len(t.list)) }

// removeFirst removes n places of the list and the holes behind them.
func (t *tagTable) removeFirst(to []unacked, n int) []unacked {
	for n < len(t.list) && t.list[n].isHole() {
		n++
	}
	for i := range t.list[:n] {
		if u := &t.list[i]; u.isHole() {
			t.holes--
		} else {
			to = append(to, *u)
		}
	}
	t.list = dropFront(t.list, n)
	return to
}

func (t *tagTable) closeHoles() {
	t.list, t.holes = slices.DeleteFunc(t.list, func(u unacked) bool { return u.isHole() }), 0
}

// restore puts back messages that were removed.
func (t *tagTable) restore(list []unacked) {
	t.closeHoles()
	t.list = append(t.list, list...)
	slices.SortFunc(t.list, compareTags)
}
