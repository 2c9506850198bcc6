package management

import (
	"context"
	"fmt"
	"hash/maphash"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	minWindow    = time.Second     // the shortest time over which a rate is computed
	usualWindow  = 5 * time.Second // as in RabbitMQ; longer if requests are rarer
	sampleLife   = 2 * time.Minute // unused samples stay for once to twice this time
	samplesBytes = 320             // of one queue or exchange
)

// statNames has RabbitMQ's names of the counters that it shows.
var statNames = [...]string{health.Published: "publish", health.Delivered: "deliver_get", health.Consumed: "deliver",
	health.Taken: "get", health.Redelivered: "redeliver", health.Acked: "ack"}

// stats is RabbitMQ's message_stats.
type stats [health.NumCounters]struct {
	count     uint64
	perSecond float64
}

// add adds to a sum, in which a publish counts once, however many queues it has reached.
func (s *stats) add(o stats) {
	o[health.Published] = o[health.Originals]
	for i := range s {
		s[i].count += o[i].count
		s[i].perSecond += o[i].perSecond
	}
}

func (s stats) MarshalJSON() ([]byte, error) {
	return s.marshal(statNames[:]...), nil
}

// marshal returns the first counters under the given names.
func (s stats) marshal(names ...string) []byte {
	b := []byte{'{'}
	for i, name := range names {
		b = fmt.Appendf(b, `"%s":%d,"%[1]s_details":{"rate":%[3]v},`, name, s[i].count, s[i].perSecond)
	}
	b[len(b)-1] = '}'
	return b
}

// exchangeStats is the message_stats of an exchange, which has only two counters.
type exchangeStats stats

func (s exchangeStats) MarshalJSON() ([]byte, error) {
	return stats(s).marshal("publish_in", "publish_out"), nil
}

// sampleID identifies a queue or an exchange.
type sampleID struct {
	shard  string // of a queue; "" for an exchange
	number uint64 // the incarnation of a queue, or the hash of an exchange's name
}

var nameSeed = maphash.MakeSeed()

// sample has the counters of a queue or exchange at one time.
type sample struct {
	at     time.Time
	counts health.Counters
}

// rates has two samples of each queue and exchange that a request has read lately.
type rates struct {
	memory *budget.Account

	mu            sync.Mutex
	recent, older map[sampleID][2]sample // a call of age is planned unless recent is nil
}

// note remembers a sample if there is memory for it. It returns an earlier one, or else the same.
func (r *rates) note(id sampleID, now sample) sample {
	r.mu.Lock()
	defer r.mu.Unlock()
	pair, known := r.recent[id]
	if !known {
		pair, known = r.older[id]
		delete(r.older, id)
	}
	switch {
	case !known && !r.memory.TakeSpare(samplesBytes, 1):
		return now
	case !known, now.counts.WentBack(pair[0].counts):
		pair = [2]sample{now, now}
	case now.at.Sub(pair[1].at) >= usualWindow:
		pair = [2]sample{pair[1], now}
	}
	if r.recent == nil {
		r.beginPeriod()
	}
	r.recent[id] = pair
	return pair[0]
}

// beginPeriod is called with the mutex.
func (r *rates) beginPeriod() {
	r.recent = map[sampleID][2]sample{}
	time.AfterFunc(sampleLife, r.age)
}

// age forgets the samples that no request has read for a whole period.
func (r *rates) age() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.memory.Give(len(r.older) * samplesBytes)
	if r.older, r.recent = r.recent, nil; len(r.older) > 0 {
		r.beginPeriod()
	}
}

// meter computes the rates for one request.
type meter struct {
	*rates
	first map[sampleID]sample // of the queues whose rates are unknown; nil outside of measure
}

// stats returns the counters of a queue with their rates. An unknown rate is 0.
func (m *meter) stats(q *client.QueueInfo) stats {
	return m.statsOf(sampleID{api.ShardName(q.Shard), q.Incarnation}, health.CountersOf(q))
}

// exchangeStats is like stats, for an exchange.
func (m *meter) exchangeStats(e *client.ExchangeInfo) exchangeStats {
	return exchangeStats(m.statsOf(sampleID{number: maphash.String(nameSeed, e.Name)}, health.ExchangeCounters(e)))
}

func (m *meter) statsOf(id sampleID, counts health.Counters) stats {
	now := sample{time.Now(), counts}
	before := m.note(id, now)
	if first, ok := m.first[id]; ok {
		before = first
	}
	var perSecond health.Rates
	window := now.at.Sub(before.at)
	if window >= minWindow {
		perSecond, _ = counts.Since(before.counts, window)
	}
	var s stats
	for i, n := range counts {
		s[i].count, s[i].perSecond = n, perSecond[i]
	}
	if window < minWindow && m.first != nil && s != (stats{}) {
		m.first[id] = before
	}
	return s
}

// measure calls read, and again a moment later if a rate was unknown. An autoscaler would take an unknown
// rate for an idle queue, and remove its workers.
func (m *meter) measure(ctx context.Context, read func() error) error {
	m.first = map[sampleID]sample{}
	if err := read(); err != nil || len(m.first) == 0 {
		return err
	}
	select {
	case <-time.After(minWindow):
	case <-ctx.Done(): // read fails
	}
	return read()
}
