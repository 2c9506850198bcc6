package body

import (
	"fmt"
	"testing"

	"github.com/ferrymq/ferrymq/transport/record"
)

// A merge and a check need a second directory in memory, and that of small messages with group keys is most of their file.
func TestDirectoriesOfNewFilesStaySmall(t *testing.T) {
	const rounds, records = 64, 2000
	b := newBodies(t, 1)
	for round := range rounds {
		b.last++
		var entry []byte
		ends := make([]int, records+1)
		for i := range records {
			var err error
			entry, err = record.Append(entry, &record.Message{GroupKey: fmt.Sprintf("%050d%050d", b.last, i)})
			b.must(err)
			ends[i+1] = len(entry)
		}
		for i := range records {
			b.must(b.store.Add(b.last, uint32(i), entry, ends[i], ends[i+1]-ends[i]))
		}
		b.store.Settled(b.last)
		if round >= rounds/3 { // the first save has many entries
			b.saved()
		}
	}
	if b.store.Len() != rounds*records || b.store.Unsaved() != 0 {
		t.Fatalf("%d bodies, of which %d bytes are not saved", b.store.Len(), b.store.Unsaved())
	}
	segments := b.store.View().Segments()
	if len(segments) > rounds/2 {
		t.Errorf("%d files after %d saves", len(segments), rounds)
	}
	for _, g := range segments {
		if size := directoryBytes(g.foot); size > 3*directoryMin {
			t.Errorf("a new file has a directory of %d bytes", size)
		}
		if unused := cap(g.attributes) - len(g.attributes); unused > 8<<10 {
			t.Errorf("a directory has %d unused bytes", unused)
		}
	}

	for index := uint64(1); index <= b.last; index++ {
		for i := range uint32(records * 2 / 3) {
			b.must(b.store.Drop(index, i))
		}
	}
	v := b.store.View()
	ranges := v.Sparse(0, SegmentMax, SegmentMax)
	if len(ranges) == 0 || len(ranges) >= len(segments) {
		t.Errorf("%d sparse files become %d", len(segments), len(ranges))
	}
	for _, r := range ranges {
		g, err := v.Write(&b.files, r.From, r.Until)
		b.must(err)
		if size := directoryBytes(g.foot); size > 2*directoryMin {
			t.Errorf("a rewritten file has a directory of %d bytes", size)
		}
	}
}
