package body

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"testing/iotest"
	"weak"

	"github.com/ferrymq/ferrymq/transport/record"
)

type bodyID struct {
	index    uint64
	position uint32
}

type modelBody struct {
	data       []byte
	references int
}

// bodies is a store with a model of what it must have.
type bodies struct {
	*testing.T
	rng   *rand.Rand
	files MemoryFiles
	store *Store
	model map[bodyID]*modelBody
	last  uint64
}

func newBodies(t *testing.T, seed uint64) *bodies {
	return &bodies{T: t, rng: rand.New(rand.NewPCG(seed, 1)), store: &Store{}, model: map[bodyID]*modelBody{}}
}

func (b *bodies) must(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// add stores an entry with some records between other bytes.
func (b *bodies) add() {
	b.last += 1 + b.rng.Uint64N(3)
	var entry []byte
	type place struct{ position, from, until int }
	var places []place
	position := b.rng.IntN(3)
	for range b.rng.IntN(8) {
		m := record.Message{Body: make([]byte, b.rng.IntN(200))}
		if b.rng.IntN(3) == 0 {
			m.GroupKey, m.TTLMillis = fmt.Sprint("g", b.rng.IntN(9)), uint64(b.rng.IntN(3))
		}
		if len(m.Body)%4 == 0 {
			m.Envelope = &record.Envelope{Exchange: "x"}
		}
		entry = append(entry, make([]byte, b.rng.IntN(50))...)
		from := len(entry)
		var err error
		entry, err = record.Append(entry, &m)
		b.must(err)
		places = append(places, place{position, from, len(entry)})
		position += 1 + b.rng.IntN(3)*100
	}
	for _, p := range places {
		b.must(b.store.Add(b.last, uint32(p.position), entry, p.from, p.until-p.from))
		b.model[bodyID{b.last, uint32(p.position)}] = &modelBody{slices.Clone(entry[p.from:p.until]), 1}
	}
	b.store.Settled(b.last)
}

// change drops and retains some bodies: mostly old ones, as in a queue.
func (b *bodies) change() {
	for id, m := range b.model {
		switch old := b.last-id.index > 40; {
		case b.rng.IntN(8) == 0 || (old && b.rng.IntN(3) == 0):
			b.must(b.store.Drop(id.index, id.position))
			if m.references--; m.references == 0 {
				delete(b.model, id)
			}
		case b.rng.IntN(30) == 0:
			b.must(b.store.Retain(id.index, id.position))
			m.references++
		}
	}
}

func (b *bodies) check() {
	b.Helper()
	left := map[bodyID]bool{}
	for id, m := range b.model {
		left[id] = true
		r, err := b.store.Get(id.index, id.position)
		b.must(err)
		data, err := r.Load()
		if err != nil || !bytes.Equal(data, m.data) || r.Len() != len(m.data) {
			b.Fatalf("%v: %d bytes, want %d: %v", id, len(data), len(m.data), err)
		}
		var got, want record.Info
		b.must(b.store.Attributes(id.index, id.position, &got))
		b.must(want.Peek(m.data))
		if !bytes.Equal(got.Group, want.Group) || got.TTLMillis != want.TTLMillis || got.Present != want.Present {
			b.Fatalf("%v: attributes %+v, want %+v", id, got, want)
		}
	}
	if b.store.Len() != uint64(len(b.model)) {
		b.Fatalf("%d bodies, want %d", b.store.Len(), len(b.model))
	}
}

func (b *bodies) checkReferences() {
	b.Helper()
	n, sum := 0, 0
	var before bodyID
	b.store.Each(func(index uint64, position uint32, references uint64) {
		id := bodyID{index, position}
		m := b.model[id]
		if m == nil || uint64(m.references) != references || index < before.index || (index == before.index && n > 0 && position <= before.position) {
			b.Fatalf("%v after %v: %d references, want %+v", id, before, references, m)
		}
		before = id
		n++
		sum += len(m.data)
	})
	if n != len(b.model) || b.store.Bytes() != uint64(sum) {
		b.Fatalf("%d bodies, %d bytes, want %d, %d", n, b.store.Bytes(), len(b.model), sum)
	}
}

// save writes a range of bodies to a segment, and moves them in small steps while the store
// changes.
func (b *bodies) save(v *View, from, until uint64) {
	g, err := v.Write(&b.files, from, until)
	b.must(err)
	b.add()
	if g == nil {
		return
	}
	b.change()
	b.must(b.store.Adopt(g, from, until))
	for b.store.Move(1 + b.rng.IntN(20)) {
		b.check()
		b.change()
		b.add()
	}
	b.check()
}

// restore makes a store like this one from its segments, as a snapshot does.
func (b *bodies) restore() {
	b.restoreWith(OpenSegment, &b.files, b.saved().Segments())
	b.check()
	b.checkReferences()
}

// saved writes all bodies to files, and returns them.
func (b *bodies) saved() *View {
	v := b.store.View()
	segments, err := v.Save(&b.files, SegmentMax, SegmentMax, func(g *Segment, from, until uint64) error {
		err := b.store.Adopt(g, from, until)
		for b.store.Move(10) {
		}
		return err
	})
	b.must(err)
	return v.Saved(segments)
}

// restoreWith replaces the store by one that has opened the files of the segments.
func (b *bodies) restoreWith(open func(Files, string) (*Segment, error), files Files, segments []*Segment) {
	restored := &Store{}
	for _, saved := range segments {
		g, err := open(files, saved.Name())
		b.must(err)
		b.must(restored.Attach(g))
	}
	for id, m := range b.model {
		for range m.references {
			b.must(restored.Claim(id.index, id.position, uint32(len(m.data))))
		}
	}
	b.must(restored.Claimed())
	b.store = restored
}

// Bodies move to files, are merged there and restored, and stay the same all the time.
func TestSegmentsAgainstMap(t *testing.T) {
	for range 20 {
		seed := rand.Uint64()
		t.Logf("seed %d", seed)
		b := newBodies(t, seed)
		for round := range 30 {
			for range b.rng.IntN(20) {
				b.add()
				b.change()
			}
			v := b.store.View()
			pinned := map[bodyID][]byte{}
			for id, m := range b.model {
				pinned[id] = m.data
			}
			if from, until, ok := v.Unstored(0, SegmentMax, SegmentMax); ok {
				b.save(v, from, until)
			}
			n := 0
			b.must(v.Each(func(index uint64, position uint32, data []byte) error {
				n++
				if !bytes.Equal(data, pinned[bodyID{index, position}]) {
					return fmt.Errorf("body %d-%d changed in a view", index, position)
				}
				return nil
			}))
			if n != len(pinned) {
				t.Fatalf("%d bodies in a view, want %d", n, len(pinned))
			}
			b.checkReferences()
			if round%10 == 9 {
				b.restore()
			}
		}
	}
}

// A file keeps its space while anything refers to its segment.
func TestStoreForgetsEmptySegments(t *testing.T) {
	b := newBodies(t, 1)
	var all []weak.Pointer[Segment]
	for range 50 {
		for range 20 {
			b.add()
		}
		b.saved()
		for _, g := range b.store.Segments() {
			all = append(all, weak.Make(g))
		}
	}
	for id := range b.model {
		b.must(b.store.Drop(id.index, id.position))
	}
	runtime.GC()
	if i := slices.IndexFunc(all, func(g weak.Pointer[Segment]) bool { return g.Value() != nil }); i >= 0 {
		t.Errorf("segment %d of %d is still there", i, len(all))
	}
	runtime.KeepAlive(b)
}

// sample returns a segment with some records.
func sample(t testing.TB) (name string, content []byte) {
	var s Store
	for i := range 70 {
		entry, err := record.Append(nil, &record.Message{Body: []byte(fmt.Sprint("body ", i)), GroupKey: []string{"", "a", "b"}[i%3]})
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Add(uint64(1+i), 0, entry, 0, len(entry)); err != nil {
			t.Fatal(err)
		}
	}
	files := &MemoryFiles{}
	g, err := s.View().Write(files, 0, AllEntries)
	if err != nil {
		t.Fatal(err)
	}
	return g.name, files.files[g.name].data
}

// Each flipped bit and each cut is found, at the latest when the record is read.
func TestDamagedSegmentIsFound(t *testing.T) {
	name, whole := sample(t)
	read := func(b []byte) error {
		g, err := OpenSegment(&MemoryFiles{files: map[string]*memoryContent{name: {data: b}}}, name)
		if err != nil {
			return err
		}
		g.Check(func(_ ID, _ int, fault error) bool {
			err = fault
			return err == nil
		})
		return err
	}
	if err := read(whole); err != nil {
		t.Fatal(err)
	}
	for i := range whole {
		bad := slices.Clone(whole)
		bad[i] ^= 1 << (i % 8)
		if err := read(bad); !errors.Is(err, ErrSegment) {
			t.Fatalf("bit %d of byte %d: %v", i%8, i, err)
		}
		if err := read(whole[:i]); !errors.Is(err, ErrSegment) {
			t.Fatalf("cut off at %d: %v", i, err)
		}
	}
}

// A segment of any content is refused, or can be read without a panic.
func FuzzSegment(f *testing.F) {
	_, whole := sample(f)
	f.Add(whole)
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) >= segmentFoot { // the checksum would hide most inputs from the parser
			end := len(b) - segmentFoot
			data, attributes := int(binary.BigEndian.Uint32(b[end:])), int(binary.BigEndian.Uint32(b[end+4:]))
			if from := end - data - attributes; from >= 0 && data >= 0 && attributes >= 0 {
				b = slices.Clone(b)
				binary.BigEndian.PutUint32(b[end+20:], directorySum(b[from:from+data], b[from+data:end], b[end:end+20]))
			}
		}
		g := &Segment{file: bytes.NewReader(b), size: int64(len(b))}
		if g.open() != nil {
			return
		}
		for c := g.marks[0]; c.ordinal < g.count; {
			e := g.next(&c)
			if again, _, ok := g.find(e.index, e.position); !ok || again != e {
				t.Fatalf("%+v, found %+v", e, again)
			}
			_ = g.attributesAt(e)
			_, _ = Ref{segment: g, offset: e.offset, length: e.length}.Load()
		}
	})
}

// A copy of a file has its bytes, and no copy has a damaged record.
func TestReaderFindsDamagedRecords(t *testing.T) {
	b := newBodies(t, 7)
	for range 50 {
		b.add()
	}
	all, err := b.store.SaveAll(&b.files)
	b.must(err)
	g := all[0]
	whole, err := io.ReadAll(iotest.OneByteReader(g.Reader()))
	b.must(err)
	file, size, err := b.files.Open(g.Name())
	b.must(err)
	want, err := io.ReadAll(io.NewSectionReader(file, 0, size))
	b.must(err)
	if !bytes.Equal(whole, want) {
		t.Error("the copy differs from the file")
	}
	b.files.Damage()
	if _, err := io.ReadAll(g.Reader()); !errors.Is(err, ErrSegment) || g.Damage() == nil {
		t.Errorf("read a damaged file: %v", err)
	}
}

// Two clusters may use one ID for different records of the same length. A backup of one cluster
// that is restored into the other must not find its bodies in the other's files.
func TestNameFollowsFromTheContent(t *testing.T) {
	names := map[string]string{}
	for _, text := range []string{"from a cluster", "from a restore"} {
		var s Store
		entry, err := record.Append(nil, &record.Message{Body: []byte(text)})
		if err == nil {
			err = s.Add(1, 0, entry, 0, len(entry))
		}
		if err != nil {
			t.Fatal(err)
		}
		segments, err := s.SaveAll(new(MemoryFiles))
		if err != nil {
			t.Fatal(err)
		}
		if other := names[segments[0].Name()]; other != "" {
			t.Errorf("%s has %q and %q", segments[0].Name(), other, text)
		}
		names[segments[0].Name()] = text
	}
}

func TestLiveFilesHaveExactlyTheLiveBodies(t *testing.T) {
	b := newBodies(t, 1)
	for range 5 {
		for range 60 {
			b.add()
		}
		v := b.store.View()
		from, until, _ := v.Unstored(0, 0, SegmentMax)
		b.save(v, from, until)
	}
	b.change()
	v := b.store.View()
	segments, contents := v.LiveFiles()
	var copies MemoryFiles
	var got, want []ID
	for i, g := range segments {
		b.must(Copy(&copies, contents[i], g.Name(), g.Size()))
		opened, err := OpenSegment(&copies, g.Name())
		b.must(err)
		opened.Check(func(id ID, _ int, err error) bool {
			b.must(err)
			got = append(got, id)
			return true
		})
	}
	s := v.scan(0, AllEntries)
	for e, ok := s.next(); ok; e, ok = s.next() {
		want = append(want, e.id())
	}
	if len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("the files have %d bodies, want %d", len(got), len(want))
	}

	// The records come from the store's files while they are read, so there is no copy of them anywhere.
	_, contents = v.LiveFiles()
	names, _ := b.files.Names()
	for _, name := range names {
		b.files.Change(name, func(content []byte) []byte { return make([]byte, len(content)) })
	}
	if _, err := io.ReadAll(io.MultiReader(contents...)); !errors.Is(err, ErrSegment) {
		t.Errorf("reading damaged files: %v", err)
	}
}

func TestADirectoryHasEachSetOfAttributesOnce(t *testing.T) {
	const sets = 5000
	w := newDirectoryWriter()
	setOf := func(i int) []byte { return fmt.Append(nil, "group-", i%sets) }
	size := 0
	for i := range 2 * sets {
		w.add(1, uint32(i), 10, setOf(i))
		if i < sets {
			size += 1 + len(setOf(i))
		}
	}
	if len(w.attributes) != size || len(w.seen) > 4*sets {
		t.Fatalf("%d bytes of attributes in place of %d, and %d slots", len(w.attributes), size, len(w.seen))
	}
	for i := range 2 * sets {
		if e, _, _ := w.find(1, uint32(i)); !bytes.Equal(w.attributesAt(e), setOf(i)) {
			t.Fatalf("record %d has the attributes %q", i, w.attributesAt(e))
		}
	}
}
