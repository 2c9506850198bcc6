package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// busyState returns a state after random commands, so that it has items of all kinds.
func busyState(t testing.TB, entries int) (*state, func()) {
	s := prepared(t)
	rng := rand.New(rand.NewPCG(1, 2))
	var lease int64
	step := func() {
		b := make([]byte, 120)
		for i := range b {
			b[i] = byte(rng.Uint32() >> 9)
		}
		b[1] = 0 // no raw bytes
		if _, err := s.Apply(s.Index()+1, (&fuzzInput{b: b}).entry(&lease)); err != nil {
			t.Fatal(err)
		}
	}
	for range entries {
		step()
	}
	return s, step
}

// A snapshot that another goroutine writes while the state changes has the bytes of the
// time when it was taken.
func TestSnapshotIsPinned(t *testing.T) {
	s, step := busyState(t, 200)
	for range 20 {
		var before, after bytes.Buffer
		if _, err := s.Snapshot().WriteTo(&before); err != nil {
			t.Fatal(err)
		}
		p := s.Snapshot()
		var wg sync.WaitGroup
		wg.Go(func() {
			if _, err := p.WriteTo(&after); err != nil {
				t.Error(err)
			}
		})
		for range 50 {
			step()
		}
		wg.Wait()
		if !bytes.Equal(before.Bytes(), after.Bytes()) {
			t.Fatal("the snapshot changed after it was taken")
		}
		p.Release()
		if err := s.Check(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestLargeSnapshotComesBack(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.publish("q", 5000)
	d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: testRecords(1, api.MaxMessageBytes)})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 700})
	c := copyOf(t, d.s)
	if c.Hash() != d.s.Hash() || c.Digest() != d.s.Digest() || c.Index() != d.s.Index() || c.Group() != 1 || c.Bodies().Bytes() != d.s.Bodies().Bytes() {
		t.Fatal("it came back different")
	}
	// The bytes do not depend on where the chunks begin.
	for range 3 {
		entry := entryOf(command.Clock{}, &command.Publish{OpHeader: d.op(), Queue: "q", Count: 200, Records: testRecords(200, 4)},
			&command.Cancel{OpHeader: d.op(), Consumer: 1, Return: true}, &command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 900})
		for _, s := range []*state{d.s, c} {
			if _, err := s.Apply(s.Index()+1, entry); err != nil {
				t.Fatal(err)
			}
		}
	}
	if c.Hash() != d.s.Hash() {
		t.Fatal("they went on differently")
	}
}

// withDiscarded returns a state with a purged queue. It has two messages more than one
// entry removes: one of its own subqueue, and one that is scheduled.
func withDiscarded(t testing.TB) *driver {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.publish("q", collectMax)
	for _, m := range []record.Message{{GroupKey: "g"}, {DelayMillis: 60_000}} {
		d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: recordsOfKind(1, 4, m)})
	}
	d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q"})
	return d
}

// Discarded messages are restored with the reason and the entry.
func TestDiscardedMessagesAreRestored(t *testing.T) {
	d := withDiscarded(t)
	purge := d.s.Index()
	c := copyOf(t, d.s)
	var traced []TraceEvent
	c.SetTrace(func(e TraceEvent) { traced = append(traced, e) })
	if _, err := c.Apply(c.Index()+1, entryOf(command.Clock{})); err != nil {
		t.Fatal(err)
	}
	if len(traced) != 2 || traced[1].Kind != api.TracePurged || traced[1].Queue != "q" || traced[1].Detail != fmt.Sprintf("by entry %d", purge) {
		t.Fatalf("%+v", traced)
	}
	for _, change := range []func(*discarded){
		func(j *discarded) { j.reason = 0 },
		func(j *discarded) { j.reason = discardReasonLast + 1 },
		func(j *discarded) { j.index = d.s.Index() + 1 },
	} {
		p := d.s.Snapshot().(*snapshot)
		serial, j, _ := p.discarded.Min()
		bad := *j
		change(&bad)
		p.discarded.Set(serial, &bad)
		var b bytes.Buffer
		if _, err := p.WriteTo(&b); err != nil {
			t.Fatal(err)
		}
		if _, err := restoreState(&b, nil); !errors.Is(err, ErrSnapshot) {
			t.Errorf("discarded messages with reason %d, entry %d: %v", bad.reason, bad.index, err)
		}
	}
}

// A snapshot with an invalid combination of a message's fields is not restored.
func TestUnfitMessagesAreRefused(t *testing.T) {
	for name, change := range map[string]func(*message){
		"as it is":                  func(*message) {},
		"no request, without retry": func(m *message) { m.flags = m.flags&^flagRequest | flagNoRetry },
		"extended, and not leased":  func(m *message) { m.flags |= flagExtended },
		"ready when it is over":     func(m *message) { m.expires = m.at },
	} {
		d := newDriver(t)
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
		d.ok(&command.Consume{OpHeader: d.op(), Consumer: 1, Queue: "q", CreditMessages: 1})
		d.ok(&command.Request{OpHeader: d.op(), Queue: "q", NoRetry: true,
			Records: recordsOfKind(1, 4, record.Message{DelayMillis: 500, DeadlineMillis: 1000})})
		q := d.s.queueNamed("q")
		sequence, m, _ := q.waiting.Min()
		change(&m)
		q.waiting.Set(sequence, m)
		var b bytes.Buffer
		if _, err := d.s.Snapshot().WriteTo(&b); err != nil {
			t.Fatal(err)
		}
		if _, err := restoreState(&b, nil); errors.Is(err, ErrSnapshot) != (name != "as it is") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestDamagedSnapshotsAreRefused(t *testing.T) {
	s, _ := busyState(t, 50)
	var b bytes.Buffer
	n, err := s.Snapshot().WriteTo(&b)
	if err != nil || n != int64(b.Len()) {
		t.Fatal(n, err)
	}
	whole := b.Bytes()
	for i := range whole {
		bad := bytes.Clone(whole)
		bad[i] ^= 0x40
		if _, err := restoreState(bytes.NewReader(bad), nil); !errors.Is(err, ErrSnapshot) {
			t.Fatalf("byte %d changed: %v", i, err)
		}
		if _, err := restoreState(bytes.NewReader(whole[:i]), nil); !errors.Is(err, ErrSnapshot) {
			t.Fatalf("cut at byte %d: %v", i, err)
		}
	}
}

// WriteTo returns the error of its writer.
func TestSnapshotReportsWriteErrors(t *testing.T) {
	s, _ := busyState(t, 50)
	if _, err := s.Snapshot().WriteTo(&fullDisk{left: 100}); !errors.Is(err, io.ErrShortWrite) {
		t.Fatal(err)
	}
}

type fullDisk struct{ left int }

func (w *fullDisk) Write(b []byte) (int, error) {
	if len(b) > w.left {
		return w.left, io.ErrShortWrite
	}
	w.left -= len(b)
	return len(b), nil
}

// A packed list returns the messages in the order in which they were appended, also if a
// copy shares its chunks.
func TestPackedListIsAQueue(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	var l packedList
	var want []packed
	var sequences []uint64
	m := packed{index: 1}
	sequence := uint64(0)
	for range 200 {
		for range rng.IntN(900) {
			sequence++
			if rng.IntN(500) == 0 {
				sequence += 3
			}
			if rng.IntN(3) == 0 {
				m.index += uint64(rng.IntN(1 << 20))
				m.position = uint32(rng.IntN(5))
			} else {
				m.position++
			}
			m.size, m.wall = uint32(rng.IntN(api.MaxMessageBytes)), m.wall+int64(rng.IntN(3))
			l.append(sequence, m)
			want, sequences = append(want, m), append(sequences, sequence)
		}
		pinned := l
		l = l.clone()
		for range rng.IntN(20) {
			if len(want) == 0 {
				break
			}
			i := rng.IntN(len(want))
			if got, ok := l.find(sequences[i]); !ok || got != want[i] {
				t.Fatalf("sequence number %d: found %+v, want %+v", sequences[i], got, want[i])
			}
			l.remove(sequences[i])
			if _, ok := l.find(sequences[i]); ok {
				t.Fatalf("sequence number %d is found after it was removed", sequences[i])
			}
			want, sequences = slices.Delete(want, i, i+1), slices.Delete(sequences, i, i+1)
		}
		for range rng.IntN(900) {
			at, got, ok := l.front()
			if !ok {
				break
			}
			if got != want[0] || at != sequences[0] {
				t.Fatalf("sequence number %d: %+v, want %d: %+v", at, got, sequences[0], want[0])
			}
			l.pop()
			want, sequences = want[1:], sequences[1:]
		}
		if l.count != uint64(len(want)) {
			t.Fatalf("%d waiting, want %d", l.count, len(want))
		}
		n := uint64(0)
		pinned.each(func(uint64, packed) bool { n++; return true })
		if n != pinned.count {
			t.Fatalf("the pinned one has %d of %d", n, pinned.count)
		}
	}
}
