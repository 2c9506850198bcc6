package fsm

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/record"
)

// indexed takes snapshots with index files, as a node does.
type indexed struct {
	*driver
	files    body.MemoryFiles
	segments []*body.Segment
	index    SavedIndex
	last     bytes.Buffer
}

func newIndexed(t testing.TB, messages int) *indexed {
	x := &indexed{driver: newDriver(t)}
	x.ok(&command.QueueCreate{OpHeader: x.op(), Queue: "q"})
	x.publish("q", messages)
	return x
}

func (x *indexed) must(err error) {
	x.t.Helper()
	if err != nil {
		x.t.Fatal(err)
	}
}

func (x *indexed) saveBodies() {
	var err error
	x.segments, err = x.s.Bodies().View().Save(&x.files, body.SegmentMax, body.SegmentMax, func(g *body.Segment, from, until uint64) error {
		err := x.s.Bodies().Adopt(g, from, until)
		for x.s.Bodies().Move(1000) {
		}
		return err
	})
	x.must(err)
}

// snapshot takes a snapshot, and returns its size with that of new index files.
func (x *indexed) snapshot() (written int64) {
	x.saveBodies()
	var previous []string
	for _, g := range x.index.Files {
		previous = append(previous, g.Name())
	}
	p := x.s.Snapshot()
	var err error
	x.index, err = p.SaveIndex(countedFiles{&x.files, &written}, previous, 512)
	x.must(err)
	x.last.Reset()
	n, err := p.WriteIndex(&x.last, x.segments, x.index)
	x.must(err)
	return written + n
}

type countedFiles struct {
	body.Files
	written *int64
}

type countedFile struct {
	body.File
	written *int64
}

func (c countedFiles) Create() (body.File, error) {
	f, err := c.Files.Create()
	return countedFile{f, c.written}, err
}

func (c countedFile) Write(b []byte) (int, error) {
	*c.written += int64(len(b))
	return c.File.Write(b)
}

func (x *indexed) restore() (*state, error) {
	return restoreState(bytes.NewReader(x.last.Bytes()), &x.files)
}

// restart continues with the state of the last snapshot, which must be the same.
func (x *indexed) restart() {
	x.t.Helper()
	s, err := x.restore()
	x.must(err)
	if s.Hash() != x.s.Hash() {
		x.t.Fatal("the restored state differs")
	}
	x.s = s
}

// consume removes messages from the front of the queue.
func (x *indexed) consume(n int) {
	x.ok(&command.Consume{OpHeader: x.op(), Queue: "q", Consumer: 1, CreditMessages: uint32(n), NoAck: true})
	x.ok(&command.Cancel{OpHeader: x.op(), Consumer: 1})
}

// A snapshot of a backlog writes only the chunks that have changed, also after a restart.
func TestSnapshotWritesOnlyNewChunks(t *testing.T) {
	x := newIndexed(t, 50_000)
	first := x.snapshot()
	for range 3 {
		x.consume(300)
		x.publish("q", 300)
		if n := x.snapshot(); n > first/20 {
			t.Fatalf("%d bytes were written, %d by the first snapshot", n, first)
		}
		x.restart()
	}
}

// While a backlog grows and shrinks, its index files are few and at least half live.
func TestIndexFilesAreBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	x := newIndexed(t, 0)
	x.ok(&command.QueueCreate{OpHeader: x.op(), Queue: "groups"})
	rng := rand.New(rand.NewPCG(1, 2))
	for round := range 120 {
		switch {
		case round < 60:
			x.publish("q", 600-5*round)
			x.ok(&command.Publish{OpHeader: x.op(), Queue: "groups", Count: 40,
				Records: recordsOfKind(40, 4, record.Message{GroupKey: string(rune('a' + rng.IntN(6)))})})
		case round == 100:
			x.ok(&command.QueuePurge{OpHeader: x.op(), Queue: "groups"})
		default:
			x.consume(500)
		}
		x.snapshot()
		whole, err := x.s.Snapshot().WriteIndex(io.Discard, nil, SavedIndex{})
		x.must(err)
		var size int64
		for _, g := range x.index.Files {
			size += g.Size()
		}
		if len(x.index.Files) > 7 || size > 2*whole {
			t.Fatalf("round %d: %d files with %d bytes for an index of %d", round, len(x.index.Files), size, whole)
		}
		if round%10 == 0 {
			x.restart()
		}
	}
	if n := len(x.index.Files); n > 0 {
		t.Errorf("%d files for %d messages", n, x.queue("q").Ready)
	}
}

// Restore names an index file with any damage, and the next snapshot writes its chunks again.
func TestDamagedIndexFileIsNamedAndReplaced(t *testing.T) {
	x := newIndexed(t, chunkMax+largeChunk)
	x.snapshot()
	name := x.index.Files[0].Name()
	whole, err := io.ReadAll(x.index.Files[0].Reader())
	x.must(err)
	check := func(err error) {
		t.Helper()
		x.must(err)
		if _, err := x.restore(); !errors.Is(err, ErrSnapshot) || !strings.Contains(err.Error(), name) {
			t.Fatalf("restore: %v", err)
		}
		x.snapshot()
		if x.index.Damage == nil || !strings.Contains(x.index.Damage.Error(), name) {
			t.Fatalf("next snapshot: %v", x.index.Damage)
		}
		x.restart()
	}
	check(x.files.Remove(name))
	for i := 0; i < len(whole); i += 7 {
		bad := bytes.Clone(whole)
		bad[i] ^= 1
		check(body.Copy(&x.files, bytes.NewReader(bad), name, int64(len(bad))))
		check(body.Copy(&x.files, bytes.NewReader(whole), name, int64(i)))
	}
}

// FuzzIndexFile restores a snapshot with any run and any chunk, behind correct checksums. Restore
// returns an error, or a state that it has checked.
func FuzzIndexFile(f *testing.F) {
	for _, item := range newIndexed(f, largeChunk).s.Snapshot().(*snapshot).largeChunks {
		f.Add(bytes.Clone(item), 0, uint32(0))
		f.Add(bytes.Clone(item), 1, uint32(0))
		f.Add(bytes.Clone(item), 0, uint32(1))
		f.Add(append(bytes.Clone(item), 0), 0, uint32(0))
	}
	f.Fuzz(func(t *testing.T, item []byte, file int, first uint32) {
		x := newIndexed(t, largeChunk)
		x.saveBodies()
		g, err := body.WriteIndexFile(&x.files, slices.Values([][]byte{item}))
		x.must(err)
		_, err = x.s.Snapshot().WriteIndex(&x.last, x.segments,
			SavedIndex{Files: []*body.Segment{g}, chunks: []chunkLocation{{&indexFile{used: true, number: file}, first}}})
		x.must(err)
		if _, err := x.restore(); !errors.Is(err, ErrSnapshot) && (err != nil || file != 0 || first != 0) {
			t.Fatal(err)
		}
	})
}

// BenchmarkBacklogSnapshots takes a snapshot of ten million messages, and another one after 1,000
// were consumed and 64,000 published. The files are in memory, and bodies do not count.
func BenchmarkBacklogSnapshots(b *testing.B) {
	timed := func(unit string, f func()) {
		began := time.Now()
		f()
		b.ReportMetric(time.Since(began).Seconds()*1000, unit)
	}
	records := testRecords(1000, 4)
	for range b.N {
		y := newBench(b, 1, false)
		x := &indexed{driver: &driver{t: b, s: y.s}}
		publish := func(thousands int) {
			for range thousands {
				y.apply(b, command.Append(nil, &command.Publish{OpHeader: y.header(), Queue: "q", Count: 1000, Records: records}), 1)
			}
			x.saveBodies()
		}
		publish(10_000)
		if n := x.queue("q").Ready; n != 10_000_000 {
			b.Fatalf("%d messages", n)
		}
		timed("capture-ms", func() { x.s.Snapshot() })
		timed("first-ms", func() { b.ReportMetric(float64(x.snapshot()), "first-B") })
		y.apply(b, command.Append(nil, &command.Consume{OpHeader: y.header(), Queue: "q", Consumer: 1, CreditMessages: 1000, NoAck: true}), 1)
		publish(64)
		timed("second-ms", func() { b.ReportMetric(float64(x.snapshot()), "second-B") })
		timed("restore-ms", func() {
			_, err := x.restore()
			x.must(err)
		})
	}
}
