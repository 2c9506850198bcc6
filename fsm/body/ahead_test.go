package body

import (
	"errors"
	"io"
	"testing"

	"github.com/ferrymq/ferrymq/transport/record"
)

// countingFile counts the reads, and fails those that touch a bad byte.
type countingFile struct {
	io.ReaderAt
	reads int
	bytes int
	bad   int64
}

var errBadSector = errors.New("bad sector")

func (f *countingFile) ReadAt(p []byte, from int64) (int, error) {
	f.reads++
	f.bytes += len(p)
	if f.bad > 0 && from <= f.bad && f.bad < from+int64(len(p)) {
		return 0, errBadSector
	}
	return f.ReaderAt.ReadAt(p, from)
}

func largeSegment(t *testing.T, records int) (*Segment, *countingFile) {
	t.Helper()
	var s Store
	entry, err := record.Append(nil, &record.Message{Body: make([]byte, 1000)})
	if err != nil {
		t.Fatal(err)
	}
	for i := range records {
		if err := s.Add(uint64(1+i), 0, entry, 0, len(entry)); err != nil {
			t.Fatal(err)
		}
	}
	g, err := s.View().Write(&MemoryFiles{}, 0, AllEntries)
	if err != nil {
		t.Fatal(err)
	}
	f := &countingFile{ReaderAt: g.file}
	g.file = f
	return g, f
}

// cachedFile is in the page cache, except for the bytes before dropped.
type cachedFile struct {
	io.ReaderAt
	t       *testing.T
	dropped int64
}

func (f *cachedFile) DropCache(from, bytes int64) {
	if from != f.dropped {
		f.t.Fatalf("dropped up to %d, and then from %d", f.dropped, from)
	}
	f.dropped += bytes
}

func (f *cachedFile) ReadAt(p []byte, from int64) (int, error) {
	if ahead := f.dropped - from - int64(len(p)); ahead < 0 || ahead > 2*checkAhead {
		f.t.Fatalf("read at %d with the cache dropped up to %d", from, f.dropped)
	}
	return f.ReaderAt.ReadAt(p, from)
}

func TestCheckReadsTheDiskAndLeavesTheRestCached(t *testing.T) {
	g, _ := largeSegment(t, 10_000)
	f := &cachedFile{ReaderAt: g.file, t: t}
	g.file = f
	g.Check(func(_ ID, _ int, err error) bool { return err == nil })
	if f.dropped < g.size {
		t.Fatalf("dropped %d of %d bytes", f.dropped, g.size)
	}
}

func TestRecordsAreReadAhead(t *testing.T) {
	g, f := largeSegment(t, 10_000)
	g.Check(func(id ID, _ int, err error) bool {
		if err != nil {
			t.Fatalf("record %v: %v", id, err)
		}
		return true
	})
	if f.reads > 300 {
		t.Fatalf("%d reads for 10 MB in order", f.reads)
	}
}

// The messages of many queues lie between each other, one by one or in batches.
func TestDeliveriesReadAtMostFourTimesTheirBytes(t *testing.T) {
	for _, queues := range []int{1, 2, 3, 4, 5, 50} {
		for _, batch := range []int{1, 10, 43, 90, 200} {
			g, f := largeSegment(t, 5000)
			delivered := 0
			for c := g.marks[0]; c.ordinal < g.count; {
				if e := g.next(&c); int(e.ordinal)/batch%queues == 0 {
					data, err := Ref{segment: g, offset: e.offset, length: e.length}.Load()
					if err != nil {
						t.Fatal(err)
					}
					delivered += sumBytes + len(data)
				}
			}
			if f.bytes > 4*delivered {
				t.Errorf("%d queues, batches of %d: %d bytes were read for %d", queues, batch, f.bytes, delivered)
			}
		}
	}
}

// Consumers of one queue get its messages in turn, and each reads its share at its own time.
func TestConsumersThatShareAQueueReadAhead(t *testing.T) {
	const records, consumers, window = 40_000, 4, 4000
	g, f := largeSegment(t, records)
	var all []entry
	for c := g.marks[0]; c.ordinal < g.count; {
		all = append(all, g.next(&c))
	}
	for from := 0; from < records; from += window {
		for consumer := range consumers {
			for i := from; i < from+window; i++ {
				if i/64%consumers != consumer {
					continue
				}
				if _, err := (Ref{segment: g, offset: all[i].offset, length: all[i].length}).Load(); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	if f.reads > records/20 {
		t.Fatalf("%d reads for %d records", f.reads, records)
	}
}

func TestUnreadableRecordDoesNotAffectItsNeighbours(t *testing.T) {
	g, f := largeSegment(t, 300)
	f.bad = 50_000
	var lost []uint64
	g.Check(func(id ID, _ int, err error) bool {
		if errors.Is(err, errBadSector) {
			lost = append(lost, id.Index)
		} else if err != nil {
			t.Fatal(err)
		}
		return true
	})
	if len(lost) != 1 {
		t.Fatalf("unreadable: %v, want one record", lost)
	}
}
