package fsm

import (
	"io"
	"math"
	"runtime"
	"strconv"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/pages"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// TestMemoryOfMessages checks the documented memory of a message besides its record: 24
// bytes if it only waits, 128 if it is leased or has a timer. A message that was published alone
// takes more until its body is in a file. MessageMemory returns about the same.
func TestMemoryOfMessages(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	const messages, many = 1 << 14, 256
	for _, c := range []struct {
		name      string
		frame     int // messages in an entry
		consumers int // which lease all of it
		message   func(n int) record.Message
		bytes     float64
	}{
		{"waiting", many, 0, func(int) record.Message { return record.Message{} }, 24},
		{"waiting in few groups", many, 0, func(n int) record.Message { return record.Message{GroupKey: string(rune('a' + n/many%8))} }, 32},
		{"waiting, published alone", 1, 0, func(int) record.Message { return record.Message{} }, 24},
		{"leased", many, 4, func(int) record.Message { return record.Message{} }, 128},
		{"expiring", many, 0, func(n int) record.Message { return record.Message{TTLMillis: 1_000_000} }, 48},
		{"leased, expiring", many, 4, func(n int) record.Message { return record.Message{TTLMillis: 1_000_000} }, 128},
		{"scheduled in order", many, 0, func(n int) record.Message { return record.Message{DelayMillis: 1_000_000 + uint64(n)} }, 128},
		{"scheduled in any order", many, 0, func(n int) record.Message {
			return record.Message{DelayMillis: 1_000_000 + uint64(n)*7919%messages*4}
		}, 128},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newBench(t, 1, false)
			var commands []byte
			for i := range c.consumers {
				commands = command.Append(commands, &command.Consume{OpHeader: x.header(), Queue: "q", Consumer: uint32(i + 1),
					CreditMessages: api.MaxCreditMessages, CreditBytes: api.MaxCreditBytes})
			}
			x.apply(t, commands, c.consumers)
			before := heap()
			for n := 0; n < messages; n += c.frame {
				commands = command.Append(commands[:0], &command.Publish{OpHeader: x.header(), Queue: "q", Count: uint32(c.frame),
					Records: recordsOfKind(c.frame, 1, c.message(n))})
				x.apply(t, commands, 1)
			}
			got := float64(heap()-before-x.s.Bodies().Held()) / messages
			q, _ := x.s.Queue("q")
			if leased := c.consumers * api.MaxCreditMessages; q.Leased != uint64(leased) || q.Ready+q.Scheduled+q.Leased != messages {
				t.Fatalf("leased %d, ready %d, scheduled %d", q.Leased, q.Ready, q.Scheduled)
			}
			if _, err := x.s.Bodies().SaveAll(noFiles{}); err != nil {
				t.Fatal(err)
			}
			stored := float64(heap()-before) / messages
			t.Logf("%.1f B, %.1f B with the body in a file", got, stored)
			if stored > c.bytes || (c.frame == many && got > c.bytes) {
				t.Errorf("a message takes %.1f B, or %.1f B with the body in a file, more than %.0f", got, stored, c.bytes)
			}
			x.s.version = command.VersionCurrent // older ones count packed pages in full
			counted := float64(x.s.MessageMemory()+x.s.HistoryMemory()) / messages
			if counted < 0.7*stored || counted > 1.4*stored {
				t.Errorf("a message takes %.1f B, but MessageMemory has %.1f B", stored, counted)
			}
			runtime.KeepAlive(x)
		})
	}
}

// A message group takes more memory than its messages, and MessageMemory counts it.
func TestMemoryOfGroups(t *testing.T) {
	const groups, each = 1 << 14, 256
	x := newBench(t, 1, false)
	before := heap()
	var commands []byte
	for n := 0; n < groups; n += each {
		var records []byte
		for i := range each {
			records = append(records, recordsOfKind(1, 1, record.Message{GroupKey: strconv.Itoa(n + i)})...)
		}
		commands = command.Append(commands[:0], &command.Publish{OpHeader: x.header(), Queue: "q", Count: each, Records: records})
		x.apply(t, commands, 1)
	}
	if _, err := x.s.Bodies().SaveAll(noFiles{}); err != nil {
		t.Fatal(err)
	}
	taken, counted := float64(heap()-before)/groups, float64(x.s.MessageMemory())/groups
	if counted < 0.7*taken || counted > 1.4*taken {
		t.Errorf("a message group takes %.1f B, but MessageMemory has %.1f B", taken, counted)
	}
	runtime.KeepAlive(x)
}

// noFiles writes segments that cannot be read.
type noFiles struct{ body.Files }

type noFile struct{ io.Writer }

func (noFiles) Create() (body.File, error)       { return noFile{io.Discard}, nil }
func (noFile) Close(string) (io.ReaderAt, error) { return nil, nil }
func (noFile) Cancel()                           {}

func heap() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// TestLeaseNumbersStartAgain: the numbers of a consumer's leases start again after the last
// possible one.
func TestLeaseNumbersStartAgain(t *testing.T) {
	x := newBench(t, 1, true)
	buf := x.round(t, nil, 1, 8)
	y := x.s.session(x.s.byID[x.id])
	c := x.s.consumer(y.consumers[0].serial)
	leased := c.leased
	c.leased, c.lastLease = pages.Map[uint64]{}, math.MaxUint32
	q := x.s.queueNamed("q")
	leased.Scan(func(number, sequence uint64) bool {
		l, _ := q.leased.Get(sequence)
		l.number = math.MaxUint32 - uint32(8-number)
		c.leased.Set(uint64(l.number), sequence)
		q.leased.Set(sequence, l)
		return true
	})
	if err := x.s.Check(); err != nil {
		t.Fatal(err)
	}
	first := x.items[:3]
	x.items = x.items[3:]
	x.round(t, buf, 1, 4)
	if err := x.s.Check(); err != nil {
		t.Fatal(err)
	}
	if c.leased.Len() != 7 || c.lastLease != 7 {
		t.Errorf("%d leased, the last number is %d", c.leased.Len(), c.lastLease)
	}
	x.items = first
	x.round(t, buf, 1, 1)
	if c.leased.Len() != 5 || c.lastLease != 8 {
		t.Errorf("%d leased, the last number is %d", c.leased.Len(), c.lastLease)
	}
}
