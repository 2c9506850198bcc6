package management

import (
	"context"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	minWindow    = time.Second     // the shortest time over which a rate is computed
	usualWindow  = 5 * time.Second // as in RabbitMQ; longer if requests are rarer
	sampleLife   = 2 * time.Minute // unused samples stay for once to twice this time
	samplesBytes = 256             // of one queue
)

// stats is RabbitMQ's message_stats.
type stats struct {
	Publish     uint64 `json:"publish"`
	PublishRate rate   `json:"publish_details"`
	Deliver     uint64 `json:"deliver_get"`
	DeliverRate rate   `json:"deliver_get_details"`
	Ack         uint64 `json:"ack"`
	AckRate     rate   `json:"ack_details"`
}

type rate struct {
	PerSecond float64 `json:"rate"`
}

func (s *stats) add(o stats) {
	s.Publish, s.Deliver, s.Ack = s.Publish+o.Publish, s.Deliver+o.Deliver, s.Ack+o.Ack
	s.PublishRate.PerSecond += o.PublishRate.PerSecond
	s.DeliverRate.PerSecond += o.DeliverRate.PerSecond
	s.AckRate.PerSecond += o.AckRate.PerSecond
}

type queueID struct {
	shard       string
	incarnation uint64
}

// sample has the counters of a queue at one time.
type sample struct {
	at                          time.Time
	published, delivered, acked uint64
}

// rates has two samples of each queue that a request has read lately.
type rates struct {
	memory *budget.Account

	mu            sync.Mutex
	recent, older map[queueID][2]sample // a call of age is planned unless recent is nil
}

// note remembers a sample if there is memory for it. It returns an earlier one, or else the same.
func (r *rates) note(id queueID, now sample) sample {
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
	case !known, now.published < pair[0].published: // a restore turns counters back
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
	r.recent = map[queueID][2]sample{}
	time.AfterFunc(sampleLife, r.age)
}

// age forgets the queues that no request has read for a whole period.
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
	first map[queueID]sample // of the queues whose rates are unknown; nil outside of measure
}

// stats returns the counters of a queue with their rates. An unknown rate is 0.
func (m *meter) stats(q *client.QueueInfo) stats {
	id, now := queueID{api.ShardName(q.Shard), q.Incarnation}, sample{time.Now(), q.Published, q.Delivered, q.Acked}
	before := m.note(id, now)
	if first, ok := m.first[id]; ok {
		before = first
	}
	s := stats{Publish: now.published, Deliver: now.delivered, Ack: now.acked}
	if window := now.at.Sub(before.at); window >= minWindow {
		since := func(was, is uint64) rate { return rate{float64(max(is, was)-was) / window.Seconds()} }
		s.PublishRate, s.DeliverRate, s.AckRate = since(before.published, s.Publish), since(before.delivered, s.Deliver), since(before.acked, s.Ack)
	} else if m.first != nil && s != (stats{}) {
		m.first[id] = before
	}
	return s
}

// measure calls read, and again a moment later if a rate was unknown. An autoscaler would take an unknown
// rate for an idle queue, and remove its workers.
func (m *meter) measure(ctx context.Context, read func() error) error {
	m.first = map[queueID]sample{}
	if err := read(); err != nil || len(m.first) == 0 {
		return err
	}
	select {
	case <-time.After(minWindow):
	case <-ctx.Done(): // read fails
	}
	return read()
}
