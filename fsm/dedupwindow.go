package fsm

import (
	"bytes"
	"slices"

	"github.com/tidwall/btree"
)

// dedupEntry is a message ID in a deduplication window, with the message that had it first.
type dedupEntry struct {
	id       hash
	content  hash   // of headers and body; from version 3 on without the trace headers
	index    uint64 // with position, the ID of that first message
	position uint32
	due      int64 // lease clock at which it is removed
}

// IDBytes is about the memory of an ID in both trees of a window.
const IDBytes = 115

const (
	// entriesDegree makes a full node of entries just fit a size class of the allocator: 57 of 56 bytes in 3,200.
	entriesDegree = 29

	trimEvery = 256 // new entries, see trim
)

// idKey says when an ID with this prefix is due, which leads to its dedupEntry. In rare cases, several IDs have
// one prefix, or even one key.
type idKey struct {
	prefix idPrefix
	due    millis
}

type idPrefix [6]byte

func (x *dedupEntry) key() idKey { return idKey{idPrefix(x.id[:]), millisOf(x.due)} }

// dedupWindow has the message IDs that were published to a queue or topic within its
// deduplication window. It exists while there are IDs.
//
// A snapshot shares the entries, and a change then copies a node of their tree. They are in order of time, so they
// change only at both ends, unless a unique job is replaced. In order of the IDs, which are random, a few changes
// would copy all of them.
type dedupWindow struct {
	entries   *btree.BTreeG[dedupEntry] // by time and ID
	armedAt   int64                     // time of its timer; 0: none
	untrimmed int                       // new entries since the last trim

	keys *btree.BTreeG[idKey] // by prefix and time; derived, and must not be read in a Snapshot, as it is changed in place
}

func newDedupWindow() *dedupWindow {
	byDue := func(a, b dedupEntry) bool {
		return a.due < b.due || (a.due == b.due && bytes.Compare(a.id[:], b.id[:]) < 0)
	}
	byPrefix := func(a, b idKey) bool {
		if a.prefix == b.prefix {
			return a.due.int64() < b.due.int64()
		}
		return bytes.Compare(a.prefix[:], b.prefix[:]) < 0
	}
	entries := btree.NewBTreeGOptions(byDue, btree.Options{NoLocks: true, Degree: entriesDegree})
	return &dedupWindow{entries: entries, keys: btree.NewBTreeGOptions(byPrefix, noLocks)}
}

// clone returns a copy that can change while a snapshot reads w. The two share keys, which no snapshot reads.
func (w *dedupWindow) clone() *dedupWindow {
	if w == nil {
		return nil
	}
	c := *w
	pinned := *w.entries // Copy also writes to its receiver, which a snapshot may be reading
	c.entries = pinned.Copy()
	return &c
}

func (w *dedupWindow) len() int {
	if w == nil {
		return 0
	}
	return w.entries.Len()
}

func (w *dedupWindow) get(id hash) (x dedupEntry, found bool) {
	if w == nil {
		return x, false
	}
	prefix := idPrefix(id[:])
	w.keys.Ascend(idKey{prefix: prefix}, func(k idKey) bool {
		if k.prefix == prefix {
			x, found = w.entries.Get(dedupEntry{id: id, due: k.due.int64()})
		}
		return k.prefix == prefix && !found
	})
	return x, found
}

// set adds an entry, and reports whether it replaces one with the same ID.
func (w *dedupWindow) set(x dedupEntry) bool {
	old, replaced := w.get(x.id)
	if replaced {
		w.delete(old)
	}
	w.keys.Set(x.key())
	w.entries.Set(x)
	if w.untrimmed++; w.untrimmed == trimEvery {
		w.trim()
	}
	return replaced
}

// trim frees the unused halves of the newest nodes. A node that splits keeps its whole array, but its copy does not.
func (w *dedupWindow) trim() {
	w.untrimmed = 0
	older, _ := w.entries.GetAt(w.len() - trimEvery)
	newer, _ := w.entries.GetAt(w.len() - trimEvery/2)
	last, _ := w.entries.Max()
	if older.due == newer.due || newer.due == last.due {
		return // many entries of one time come in random order, and fill their nodes
	}
	left := trimEvery + 2*entriesDegree
	w.entries = w.entries.Copy()
	w.entries.ReverseMut(func(dedupEntry) bool { left--; return left > 0 })
}

func (w *dedupWindow) delete(x dedupEntry) {
	w.entries.Delete(x)
	key, first, shared := x.key(), dedupEntry{due: x.due}, false
	copy(first.id[:], key.prefix[:])
	w.entries.Ascend(first, func(next dedupEntry) bool { shared = next.key() == key; return false })
	if !shared {
		w.keys.Delete(key)
	}
}

// A large window is sorted in up to partsMax parts of at least partLeast entries, which needs little memory.
const (
	partLeast = 4096
	partsMax  = 16
)

// byID yields the entries in order of their IDs. It may be used in a Snapshot.
func (w *dedupWindow) byID(yield func(dedupEntry) bool) {
	parts := min(1+w.len()/partLeast, partsMax)
	some := make([]dedupEntry, 0, w.len()/parts*9/8)
	for part := range parts {
		some = some[:0]
		w.entries.Scan(func(x dedupEntry) bool {
			if int(x.id[0])*parts/256 == part {
				some = append(some, x)
			}
			return true
		})
		slices.SortFunc(some, func(a, b dedupEntry) int { return bytes.Compare(a.id[:], b.id[:]) })
		for _, x := range some {
			if !yield(x) {
				return
			}
		}
	}
}

// idLoader fills windows from a snapshot. Its ascending IDs would leave every node of the trees half empty, and a
// restart would need more memory than the node had before. So every third ID is added after the others.
type idLoader struct {
	window *dedupWindow
	count  int // of its IDs
	last   hash
	late   []dedupEntry
}

// add adds an ID to a window. It returns false unless the IDs of each window come in a row, and ascend.
func (l *idLoader) add(w *dedupWindow, x dedupEntry) bool {
	if w != l.window {
		l.flush()
		if w.len() > 0 {
			return false
		}
		l.window, l.count = w, 0
	}
	if l.count > 0 && bytes.Compare(l.last[:], x.id[:]) >= 0 {
		return false
	}
	if l.count, l.last = l.count+1, x.id; l.count%3 == 0 {
		l.late = append(l.late, x)
	} else {
		w.set(x)
	}
	return true
}

func (l *idLoader) flush() {
	for _, x := range l.late {
		l.window.set(x)
	}
	l.late = nil
}
