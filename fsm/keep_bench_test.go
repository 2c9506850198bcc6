package fsm

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// longHistory returns a driver whose queue q has had messages of 100 bytes, with a TTL, and so many in each entry.
// They are consumed, and their bodies are in files. heapEach is the memory for each of them.
func longHistory(b *testing.B, messages, perEntry int) (d *driver, heapEach float64) {
	d = newKeepDriver(b)
	d.unchecked = true
	c := keepOf(d.op(), "q")
	c.Settings.AgeMs = api.TenYearsMillis
	d.ok(c)
	records := recordsOfKind(perEntry, 100, record.Message{TTLMillis: keptHour})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, NoAck: true, CreditMessages: api.MaxCreditMessages, CreditBytes: api.MaxCreditBytes})
	before := heap()
	for n := perEntry; n <= messages; n += perEntry {
		d.lease += 60 * int64(perEntry) // ten million take a week
		d.do(&command.Publish{OpHeader: d.op(), Queue: "q", Count: uint32(perEntry), Records: records},
			&command.Credit{Session: d.id, Epoch: 1, Consumer: 1, Through: uint64(n - perEntry)})
		if n%250_000 == 0 {
			_, err := d.s.Bodies().View().Save(noFiles{}, body.SegmentMax, body.SegmentMax, func(g *body.Segment, from, until uint64) error {
				err := d.s.Bodies().Adopt(g, from, until)
				for d.s.Bodies().Move(1000) {
				}
				return err
			})
			require.NoError(b, err)
		}
	}
	require.EqualValues(b, messages, d.kept("q").Messages)
	require.Zero(b, d.queue("q").Ready)
	return d, float64(heap()-before) / float64(messages)
}

// BenchmarkKeptMemory reports the heap for each of ten million kept messages, and fails above api.KeptMemoryBytes.
func BenchmarkKeptMemory(b *testing.B) {
	for _, perEntry := range []int{1, 10, 100} {
		b.Run(fmt.Sprint("entries-of-", perEntry), func(b *testing.B) {
			for b.Loop() {
				d, each := longHistory(b, 10_000_000, perEntry)
				b.ReportMetric(each, "B/message")
				if each > api.KeptMemoryBytes {
					b.Errorf("a kept message takes %.1f B", each)
				}
				runtime.KeepAlive(d)
			}
		})
	}
}

// BenchmarkKeptRange finds the messages of a random hour. With a gap, they must also be counted.
func BenchmarkKeptRange(b *testing.B) {
	for _, messages := range []int{1_000_000, 10_000_000} {
		b.Run(fmt.Sprint(messages), func(b *testing.B) {
			d, _ := longHistory(b, messages, 100)
			h, _ := d.s.History("q.history")
			find := func(b *testing.B) {
				rng := rand.New(rand.NewPCG(1, 2))
				for b.Loop() {
					since := keptStart + rng.Int64N(d.lease-keptHour)
					if in, _ := h.Range(&api.ReplayRequest{SinceMs: since, UntilMs: since + keptHour}, 0); in.Last-in.After < 59_000 {
						b.Fatalf("%+v", in)
					}
				}
			}
			b.Run("whole", find)
			page, _ := h.Read(make([]KeptMessage, 0, 1), 1000, h.Last(), 1)
			d.deleteKept("q", page[0])
			b.Run("gap", find)
		})
	}
}

// BenchmarkPublishDeliverAckKept is BenchmarkPublishDeliverAck at the newest version, without a history and with a
// full one.
func BenchmarkPublishDeliverAckKept(b *testing.B) {
	for _, kept := range []bool{false, true} {
		b.Run(fmt.Sprint("history=", kept), func(b *testing.B) {
			x := newBench(b, 1024, true)
			x.apply(b, command.Append(nil, &command.SetVersion{Version: command.VersionCurrent}), 1)
			if kept {
				c := keepOf(x.header(), "q")
				c.Settings.AgeMs, c.Settings.Max.Bytes = api.TenYearsMillis, 16<<20
				require.Equal(b, api.CodeOK, x.apply(b, command.Append(nil, c), 1).Results[0].Code)
			}
			var buf []byte
			b.ReportAllocs()
			for i := 0; i < b.N; i += 128 {
				buf = x.round(b, buf, 8, 16)
			}
		})
	}
}
