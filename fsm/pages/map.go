// Package pages has an ordered map for numeric keys that are mostly assigned in sequence,
// such as the sequence numbers of messages and the tokens of leases. It stores the values
// of 32 adjacent keys together. So values that are added in order take little more memory
// than their own size, and removing the first key moves no others. A copy shares all pages
// until one side changes them. A long map can also pack its pages, see packing.go.
//
// The package owns this layout, and must not know what the values are.
//
// The package is part of the server and no library for users: its names may change.
package pages

import (
	"math/bits"
	"sync/atomic"

	"github.com/tidwall/btree"
)

// Map is an ordered map from uint64. Its zero value is empty and ready for use. Several
// goroutines may read it if none changes it.
type Map[V any] struct {
	owner uint64                      // pages with another owner are shared, and copied before a change
	pages btree.Map[uint64, *page[V]] // by page number, which is key / perPage; none is empty
	count int                         // of keys
	hot   *page[V]                    // the page that was changed last, as it mostly is the next one, too; nil: none
	hotAt uint64                      // number of the hot page
	spare *page[V]                    // the last page that became empty, for the next add; nil: none

	packing *packing[V] // nil: no page is packed
}

// owners has the last owner number. Each copy of a map gets new ones, for itself and the
// original.
var owners atomic.Uint64

// Len returns the number of keys.
func (m *Map[V]) Len() int { return m.count }

// Copy returns a map with the same content. It takes little time, however large the map is:
// the two share their pages until one of them changes a page.
func (m *Map[V]) Copy() *Map[V] {
	c := *m
	c.pages = *m.pages.Copy()
	c.spare = nil                                   // the two maps must not fill the same page
	m.owner, c.owner = owners.Add(1), owners.Add(1) // now neither owns the existing pages, so both copy before a change
	if m.packing != nil {
		c.packing = new(*m.packing)
	}
	return &c
}

// Get returns the value of a key.
func (m *Map[V]) Get(key uint64) (v V, ok bool) {
	p, ok := m.find(key / perPage)
	if !ok || !p.has(key) {
		return v, false
	}
	return m.value(p, p.rank(key)), true
}

// Set sets the value of a key, and returns the previous one.
func (m *Map[V]) Set(key uint64, v V) (old V, replaced bool) {
	p := m.change(key / perPage)
	if p == nil {
		p = m.add(key / perPage)
	}
	if p.has(key) {
		at := &p.live()[p.rank(key)]
		old, *at = *at, v
		return old, true
	}
	p.insert(key, v)
	m.count++
	return old, false
}

// Delete removes a key, and returns its value.
func (m *Map[V]) Delete(key uint64) (old V, ok bool) {
	// Look first, so that a shared page is not copied for a key that is missing.
	if p, ok := m.find(key / perPage); !ok || !p.has(key) {
		return old, false
	}
	p := m.change(key / perPage)
	old = p.remove(key)
	m.count--
	if p.used == 0 {
		m.pages.Delete(key / perPage)
		p.from, m.spare, m.hot = 0, p, nil // the empty page becomes the spare one
	}
	if m.count == 0 {
		m.packing = nil
	}
	return old, true
}

// Min returns the lowest key.
func (m *Map[V]) Min() (key uint64, v V, ok bool) {
	n, p, ok := m.pages.Min()
	if !ok {
		return 0, v, false
	}
	return n*perPage + p.first(), m.value(p, 0), true
}

// Max returns the highest key.
func (m *Map[V]) Max() (key uint64, v V, ok bool) {
	n, p, ok := m.pages.Max()
	if !ok {
		return 0, v, false
	}
	return n*perPage + p.last(), m.value(p, p.len()-1), true
}

// PopMin removes the lowest key, and returns it.
func (m *Map[V]) PopMin() (key uint64, v V, ok bool) {
	if key, _, ok = m.Min(); ok {
		v, _ = m.Delete(key)
	}
	return key, v, ok
}

// Scan visits the keys in order until visit returns false. The map must not be changed
// meanwhile.
func (m *Map[V]) Scan(visit func(key uint64, v V) bool) {
	if m.count == 0 { // an iterator is allocated on the heap
		return
	}
	for it, more := m.from(0); more; more = it.Next() {
		if !visit(it.Key(), it.Value()) {
			return
		}
	}
}

// Descend is like Scan, from the highest key that is at most pivot downwards.
func (m *Map[V]) Descend(pivot uint64, visit func(key uint64, v V) bool) {
	m.pages.Descend(pivot/perPage, func(n uint64, p *page[V]) bool {
		values := m.values(p)
		// left has the bits of the keys that are not visited yet. Its highest bit is the next key.
		for left, rank := p.used, p.len()-1; left != 0; rank-- {
			key := n*perPage + uint64(bits.Len32(left)-1)
			if key <= pivot && !visit(key, values[rank]) {
				return false
			}
			left &^= bit(key)
		}
		return true
	})
}

func (m *Map[V]) from(key uint64) (*Iter[V], bool) {
	it := m.Iter()
	return it, it.Seek(key)
}

// find returns the page with the number n, for reading. It does not set hot, because readers may run at once.
func (m *Map[V]) find(n uint64) (*page[V], bool) {
	if m.hot != nil && m.hotAt == n {
		return m.hot, true
	}
	return m.pages.Get(n)
}

// change returns a page for a change, or nil if there is none. It copies a shared page
// first.
func (m *Map[V]) change(n uint64) *page[V] {
	p, ok := m.find(n)
	if !ok {
		return nil
	}
	if p.block != nil {
		p = m.unpack(n, p)
	} else if p.owner != m.owner {
		p = p.clone(m.owner)
		m.pages.Set(n, p)
	}
	m.hot, m.hotAt = p, n
	return p
}

// add adds a page. After a page that grew to its full size, the new one has its full size
// at once, as it will probably be filled, too.
func (m *Map[V]) add(n uint64) *page[V] {
	p := m.spare
	switch {
	case p != nil && p.owner == m.owner: // use the spare page, unless it is from before a Copy
	case m.hot != nil && m.hotAt+1 == n && len(m.hot.slots) == perPage: // the page before has its full size
		p = &page[V]{owner: m.owner, slots: make([]V, perPage)}
	default:
		p = &page[V]{owner: m.owner}
	}
	m.spare = nil
	m.pages.Set(n, p)
	m.hot, m.hotAt = p, n
	return p
}

// perPage is the number of adjacent keys in a page: one bit each in a word.
const perPage = 32

// page has the values of up to perPage adjacent keys. They lie in slots without gaps, by ascending key,
// beginning at from. The rank of a key is the number of lower keys in the page, so its value is
// slots[from+rank]. For example, with the keys 1, 4 and 5, used is 0b110010, and key 4 has the rank 1.
// Removing the lowest key only raises from.
type page[V any] struct {
	owner uint64 // only the Map with this owner may change the page
	used  uint32 // bit n: the n-th key is in the map
	from  int32  // index of the first value in slots; with an int, a page would take 64 bytes and not 48
	slots []V    // zero outside of that part, so that removed values are freed
	block *Block // in place of slots, if the page is packed
}

func bit(key uint64) uint32 { return 1 << (key % perPage) }

func (p *page[V]) has(key uint64) bool { return p.used&bit(key) != 0 }
func (p *page[V]) rank(key uint64) int { return bits.OnesCount32(p.used & (bit(key) - 1)) }
func (p *page[V]) len() int            { return bits.OnesCount32(p.used) }
func (p *page[V]) first() uint64       { return uint64(bits.TrailingZeros32(p.used)) }
func (p *page[V]) last() uint64        { return uint64(bits.Len32(p.used) - 1) }
func (p *page[V]) live() []V           { return p.slots[p.from:][:p.len()] }

// insert adds a key that is not in the page.
func (p *page[V]) insert(key uint64, v V) {
	n, i := p.len(), p.rank(key)
	if n == len(p.slots) {
		p.resize(max(1, 2*n))
	}
	// Open a gap at rank i. Move the lower values down if there is no free slot behind the values, or if
	// the key is the new first one and a slot before them is free. Otherwise move the higher values up.
	if int(p.from)+n == len(p.slots) || (i == 0 && p.from > 0) {
		p.from--
		copy(p.slots[p.from:], p.slots[p.from+1:][:i])
	} else {
		copy(p.slots[int(p.from)+i+1:], p.live()[i:])
	}
	p.slots[int(p.from)+i] = v
	p.used |= bit(key)
}

// remove removes a key that is in the page. At either end no other value moves. After a
// removal in the middle, a page that is mostly empty is made smaller.
func (p *page[V]) remove(key uint64) (old V) {
	live, i := p.live(), p.rank(key)
	old = live[i]
	var zero V
	p.used &^= bit(key)
	if i == 0 {
		live[0] = zero
		p.from++
		return old
	}
	last := len(live) - 1
	copy(live[i:], live[i+1:])
	live[last] = zero
	if i < last && last <= len(p.slots)/4 { // last is now the number of values
		p.resize(len(p.slots) / 2)
	}
	return old
}

func (p *page[V]) resize(n int) {
	slots := make([]V, n)
	copy(slots, p.live())
	p.slots, p.from = slots, 0
}

func (p *page[V]) clone(owner uint64) *page[V] {
	c := *p
	c.owner = owner
	c.resize(len(p.slots))
	return &c
}

// Iter iterates over the keys of a map in order. The map must not be changed meanwhile.
type Iter[V any] struct {
	pages  btree.MapIter[uint64, *page[V]]
	of     *Map[V]
	page   *page[V]
	values []V    // of the page; nil until one is needed
	left   uint32 // bits of the keys in this page from the current one on
	rank   int    // of the current key in its page
}

// Iter returns an iterator. Call First or Seek before Key and Value.
func (m *Map[V]) Iter() *Iter[V] { return &Iter[V]{pages: m.pages.Iter(), of: m} }

// First goes to the lowest key. It returns false if there is none.
func (it *Iter[V]) First() bool { return it.Seek(0) }

// Seek goes to the lowest key that is at least key. It returns false if there is none.
func (it *Iter[V]) Seek(key uint64) bool {
	if !it.pages.Seek(key / perPage) {
		return false
	}
	it.enter()
	if it.pages.Key() == key/perPage { // the page of key itself, whose lower keys must be skipped
		it.rank = it.page.rank(key)
		it.left &^= bit(key) - 1 // clears the bits below that of key
	}
	return it.left != 0 || it.nextPage()
}

// Next goes to the next key. It returns false if there is none.
func (it *Iter[V]) Next() bool {
	it.left &= it.left - 1 // clears the lowest bit
	it.rank++
	return it.left != 0 || it.nextPage()
}

// Key returns the current key.
func (it *Iter[V]) Key() uint64 {
	return it.pages.Key()*perPage + uint64(bits.TrailingZeros32(it.left))
}

// Value returns the value of the current key.
func (it *Iter[V]) Value() V {
	if it.values == nil {
		it.values = it.of.values(it.page)
	}
	return it.values[it.rank]
}

func (it *Iter[V]) nextPage() bool {
	if !it.pages.Next() {
		return false
	}
	it.enter()
	return true
}

// enter goes to the first key of the page at which it.pages stands.
func (it *Iter[V]) enter() {
	it.page, it.values = it.pages.Value(), nil
	it.left, it.rank = it.page.used, 0
}
