package broker

import (
	"log/slog"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
)

const (
	// missedEvery is the shortest time between two warnings about subscriptions that miss
	// messages.
	missedEvery = 10 * time.Second
	// missedNamed is how many of the subscriptions are logged by name each time.
	missedNamed = 10
)

// missWatch tracks the messages that the group's subscriptions missed, so that the leader
// can log a warning. The counters of the state also include the entries that were replayed
// after a restart, which a former leader has logged. So a new leader starts from the
// current values. When it stops leading, it logs the last changes. If a leader crashes, its
// unlogged changes are only in the metrics and in ferry explain.
type missWatch struct {
	// Only sample uses these.
	misses
	led  bool  // at the last check
	next int64 // earliest time of the next warning

	mu     sync.Mutex
	leads  bool
	before *misses // when this node began to lead; nil: sample has them
}

// setLeader reports whether this node leads.
func (w *missWatch) setLeader(g Group, self bool) {
	var now misses
	if self {
		g.View(func(s *fsm.View) { now.update(s.MissedTotal(), s.MissedCounts()) })
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if self && !w.leads {
		w.before = &now
	}
	w.leads = self
}

// misses are the counters of missed messages in a state.
type misses struct {
	total  uint64
	counts map[uint64]uint64 // by the ID of the subscription
}

// sample logs a warning for subscriptions that miss messages, if this node leads or
// did until now. The messages are lost, and the publisher gets no error. last is set for
// the last call, when the broker stops.
func (w *missWatch) sample(g Group, log *slog.Logger, now int64, last bool) {
	w.mu.Lock()
	leads, before := w.leads, w.before
	w.before = nil
	w.mu.Unlock()
	led := w.led
	if before != nil && !led {
		w.misses, led = *before, true
	}
	w.led = leads
	if !led || leads && !last && now < w.next {
		return
	}
	total, all := w.total, []fsm.MissedCount(nil)
	g.View(func(s *fsm.View) {
		if total = s.MissedTotal(); total != w.total {
			all = s.MissedCounts()
		}
	})
	if total == w.total {
		return
	}
	rest, fresh := increase(total, w.total), w.update(total, all)
	w.next = now + int64(missedEvery)
	for _, m := range fresh[:min(len(fresh), missedNamed)] {
		rest -= min(rest, m.Missed)
		log.Warn("a subscription misses messages, see ferry explain",
			"group", g.ID(), "subscription", m.Queue, "topic", m.Topic, "messages", m.Missed, "total", m.Total, "why", m.Why)
	}
	if rest > 0 {
		log.Warn("other subscriptions miss messages", "group", g.ID(), "messages", rest)
	}
}

// update sets the counters and returns the changes, latest first.
func (w *misses) update(total uint64, all []fsm.MissedCount) (fresh []fsm.MissedCount) {
	counts := make(map[uint64]uint64, len(all))
	for i := len(all) - 1; i >= 0; i-- {
		m := all[i]
		counts[m.Incarnation] = m.Missed
		if m.Missed = increase(m.Missed, w.counts[m.Incarnation]); m.Missed > 0 {
			fresh = append(fresh, m)
		}
	}
	w.total, w.counts = total, counts
	return fresh
}

// increase returns how much a counter grew. A lower value means that it started again from
// 0, because the state was restored or the subscription was deleted.
func increase(now, was uint64) uint64 {
	if now < was {
		return now
	}
	return now - was
}
