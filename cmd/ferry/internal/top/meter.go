package top

import (
	"math"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/errtext"
)

// meter makes frames of samples. The zero value has seen no sample.
type meter struct {
	at     time.Time
	before map[queueID]*client.QueueInfo // nil after a failure: a rate over an outage would describe no moment
}

// queueID distinguishes a queue from an earlier one of the same name.
type queueID struct {
	name, shard string
	incarnation uint64
}

// ratesSince returns the rates of a queue that are known.
func ratesSince(q, before *client.QueueInfo, took time.Duration) (shown view.TopRates) {
	r, known := health.CountersOf(q).Since(health.CountersOf(before), took)
	if !known {
		return shown
	}
	shown.Published, shown.Acked, shown.Dead = new(rounded(r[health.Published])), new(rounded(r[health.Acked])), new(rounded(r[health.Dead]))
	if q.Delivered >= before.Delivered {
		shown.Delivered = new(rounded(r[health.Delivered]))
	}
	return shown
}

func rounded(rate float64) float64 { return math.Round(rate*1e4) / 1e4 }

// frame returns the frame of a sample, or of the failure to read one.
func (m *meter) frame(now time.Time, s Sample, err error) view.Top {
	f := view.Top{Time: now, Answered: err == nil, Nodes: append([]view.TopNode{}, s.Nodes...), Queues: []view.TopQueue{}, Problems: s.Problems}
	if err != nil {
		m.before = nil
		f.Problems = []string{"The cluster does not answer: " + errtext.Line(err)}
		return f
	}
	seen := make(map[queueID]*client.QueueInfo, len(s.Queues))
	for i := range s.Queues {
		q := &s.Queues[i]
		id, row := queueID{q.Name, q.Shard, q.Incarnation}, view.TopQueueOf(health.QueueOf(q, &s.Cluster))
		seen[id] = q
		if before, ok := m.before[id]; ok {
			row.TopRates = ratesSince(q, before, now.Sub(m.at))
		}
		holdsDeadLetters := q.DeadLetter == ""
		if holdsDeadLetters && messages(&row) == 0 && activity(&row) == 0 && row.Consumers == 0 {
			continue // each queue has one
		}
		f.Queues = append(f.Queues, row)
		if holdsDeadLetters {
			row.Published = nil // the total has them as dead letters
		}
		add(&f.Total, &row.TopFigures)
	}
	m.at, m.before = now, seen
	return f
}

func add(total, q *view.TopFigures) {
	total.Ready += q.Ready
	total.Leased += q.Leased
	total.Waiting += q.Waiting
	total.Bytes += q.Bytes
	total.Consumers += q.Consumers
	total.TopRates = view.TopRates{Published: sum(total.Published, q.Published), Delivered: sum(total.Delivered, q.Delivered),
		Acked: sum(total.Acked, q.Acked), Dead: sum(total.Dead, q.Dead)}
}

// sum returns nil if both rates are unknown.
func sum(a, b *float64) *float64 {
	if a == nil && b == nil {
		return nil
	}
	return new(rounded(orZero(a) + orZero(b)))
}

func orZero(rate *float64) float64 {
	if rate == nil {
		return 0
	}
	return *rate
}

func messages(q *view.TopQueue) uint64 { return q.Ready + q.Leased + q.Waiting }

func activity(q *view.TopQueue) float64 {
	return orZero(q.Published) + orZero(q.Delivered) + orZero(q.Acked) + orZero(q.Dead)
}
