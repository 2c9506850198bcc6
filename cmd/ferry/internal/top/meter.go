package top

import (
	"math"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

// meter makes frames of samples. The zero value has seen no sample.
type meter struct {
	at     time.Time
	before map[queueID]counters // nil after a failure: a rate over an outage would describe no moment
}

// queueID distinguishes a queue from an earlier one of the same name.
type queueID struct {
	name, shard string
	incarnation uint64
}

type counters struct {
	published, delivered, acked, dead uint64
	countsDeliveries                  bool // older nodes do not
}

func countersOf(q *client.QueueInfo) counters {
	return counters{q.Published, q.Delivered, q.Acked, q.Dead, q.Delivered > 0 || q.Acked+q.Leased+q.Retrying == 0}
}

// ratesSince returns no rates if a counter has gone back, as after a restore or the recovery of a shard.
func (c counters) ratesSince(before counters, took time.Duration) (r view.TopRates) {
	if took <= 0 || c.published < before.published || c.acked < before.acked || c.dead < before.dead {
		return r
	}
	rate := func(n uint64) *float64 { return new(rounded(float64(n) / took.Seconds())) }
	r.Published, r.Acked, r.Dead = rate(c.published-before.published), rate(c.acked-before.acked), rate(c.dead-before.dead)
	if c.countsDeliveries && before.countsDeliveries && c.delivered >= before.delivered {
		r.Delivered = rate(c.delivered - before.delivered)
	}
	return r
}

func rounded(rate float64) float64 { return math.Round(rate*1e4) / 1e4 }

// frame returns the frame of a sample, or of the failure to read one.
func (m *meter) frame(now time.Time, s Sample, err error) view.Top {
	f := view.Top{Time: now, Answered: err == nil, Nodes: append([]view.TopNode{}, s.Nodes...), Queues: []view.TopQueue{}, Problems: s.Problems}
	if err != nil {
		m.before = nil
		f.Problems = []string{"The cluster does not answer: " + strings.NewReplacer("ferry: ", "", "\n", "; ").Replace(err.Error())}
		return f
	}
	seen := make(map[queueID]counters, len(s.Queues))
	for i := range s.Queues {
		q := &s.Queues[i]
		id, row := queueID{q.Name, q.Shard, q.Incarnation}, view.TopQueueOf(*q)
		seen[id] = countersOf(q)
		if before, ok := m.before[id]; ok {
			row.TopRates = seen[id].ratesSince(before, now.Sub(m.at))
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
