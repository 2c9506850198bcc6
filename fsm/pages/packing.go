package pages

import "slices"

// A long map can pack the pages that were not changed lately. A change unpacks its page for a while. A read decodes
// a copy, because readers may run at once. Only Packed shows which pages are packed.

// Packer encodes the values of a page.
type Packer[V any] interface {
	Pack(values []V) *Block
	// Unpack passes over skip values, and decodes the next len(into).
	Unpack(b *Block, skip int, into []V)
}

// Block has the values of a packed page. It never changes, so copies of the map share it.
type Block struct {
	Data   []byte
	Texts  []string
	Counts [len(Counts{})]int32
}

// Counts are sums over blocks. The Packer decides what they count.
type Counts [5]int64

// Add adds n times other counts.
func (c *Counts) Add(n int64, other Counts) {
	for i, v := range other {
		c[i] += n * v
	}
}

const (
	// PackFrom is the number of keys from which SetPacked packs.
	PackFrom = 1024
	// PackStride is the largest average distance between keys whose pages are packed.
	PackStride = 8

	warmPages = 4
)

// packing is the state of a map that packs. It lasts until the map is empty.
type packing[V any] struct {
	packer Packer[V]
	warm   [warmPages]uint64 // the numbers of the pages that are packed next, the newest first
	counts Counts
}

func (k *packing[V]) count(n int64, b *Block) {
	for i, v := range b.Counts {
		k.counts[i] += n * int64(v)
	}
}

// Packed returns the sums over the packed pages.
func (m *Map[V]) Packed() Counts {
	if m.packing == nil {
		return Counts{}
	}
	return m.packing.counts
}

// SetPacked is like Set, and in a long map packs the key's page after changes of some other pages. All calls for a
// map must have the same packer.
func (m *Map[V]) SetPacked(key uint64, v V, packer Packer[V]) {
	m.Set(key, v)
	if m.packing != nil {
		m.packLater(key / perPage)
	} else if m.count >= PackFrom {
		m.startPacking(packer, perPage/PackStride)
	}
}

// PackAll packs every page, however short the map is. Tests use it.
func (m *Map[V]) PackAll(packer Packer[V]) { m.startPacking(packer, 1) }

func (m *Map[V]) startPacking(packer Packer[V], least int) {
	m.packing = &packing[V]{packer: packer, counts: m.Packed()}
	for _, n := range m.pages.Keys() {
		m.pack(n, least)
	}
}

// packLater makes page n the newest warm page, and packs the oldest if there are too many.
func (m *Map[V]) packLater(n uint64) {
	warm := m.packing.warm[:]
	i := slices.Index(warm, n)
	if i < 0 {
		i = warmPages - 1
		m.pack(warm[i], perPage/PackStride)
	}
	copy(warm[1:], warm[:i])
	warm[0] = n
}

// pack packs page n, if it has at least so many values.
func (m *Map[V]) pack(n uint64, least int) {
	p, ok := m.find(n)
	if !ok || p.block != nil || p.len() < least {
		return
	}
	b := m.packing.packer.Pack(p.live())
	m.packing.count(1, b)
	m.replace(n, p, page[V]{used: p.used, block: b})
}

// unpack unpacks page n for a change.
func (m *Map[V]) unpack(n uint64, p *page[V]) *page[V] {
	m.packLater(n)
	m.packing.count(-1, p.block)
	return m.replace(n, p, page[V]{used: p.used, slots: m.values(p)})
}

// replace gives page n another form. It overwrites a page that is not shared, because splits of the tree leave
// pointers behind, which would keep the old form in memory.
func (m *Map[V]) replace(n uint64, p *page[V], form page[V]) *page[V] {
	if p.owner != m.owner {
		p, m.hot = new(page[V]), nil
		m.pages.Set(n, p)
	}
	form.owner = m.owner
	*p = form
	return p
}

// values returns the values of a page by rank. Those of a packed page are a copy.
func (m *Map[V]) values(p *page[V]) []V {
	if p.block == nil {
		return p.live()
	}
	all := make([]V, p.len())
	m.packing.packer.Unpack(p.block, 0, all)
	return all
}

// value returns one value of a page.
func (m *Map[V]) value(p *page[V], rank int) V {
	if p.block == nil {
		return p.live()[rank]
	}
	var v [1]V
	m.packing.packer.Unpack(p.block, rank, v[:])
	return v[0]
}
