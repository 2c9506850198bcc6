package server

import (
	"cmp"
	"sync"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/internal/budget"
)

// traces has the trace of each replica of a node, and divides the events among them.
type traces struct {
	events int // of all traces; 0: traces are off

	mu      sync.Mutex
	byGroup map[uint32]*broker.Trace
	fewer   int // the events while the heap is short; 0: it is not
}

// begin implements cluster.NodeOptions.Tracer. A rebuilt replica begins with an empty trace.
func (t *traces) begin(group uint32) cluster.Tracer {
	if t.events == 0 {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byGroup == nil {
		t.byGroup = make(map[uint32]*broker.Trace)
	}
	t.byGroup[group] = broker.NewTrace(t.events)
	t.divide()
	return t.byGroup[group]
}

// of implements broker.Options.Trace.
func (t *traces) of(group uint32) *broker.Trace {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byGroup[group]
}

func (t *traces) forget(group uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byGroup, group)
	t.divide()
}

// divide gives each trace an equal part of the events. The caller holds mu.
func (t *traces) divide() {
	for _, trace := range t.byGroup {
		trace.Keep(cmp.Or(t.fewer, t.events) / len(t.byGroup))
	}
}

// shortEventBytes is the part of the memory limit for each event while the heap is short. A full trace with errors
// takes as much as a small node has between its holds and its alarm.
const shortEventBytes = 8 << 10

// yieldTo returns measure, which then also shortens the traces while the heap is short. measure may be nil.
func (t *traces) yieldTo(b *budget.Budget, measure func(counted, queues int64) (live, limit int64)) func(int64, int64) (int64, int64) {
	if measure == nil {
		return nil
	}
	return func(counted, queues int64) (int64, int64) {
		t.keepFewer(b)
		return measure(counted, queues)
	}
}

func (t *traces) keepFewer(b *budget.Budget) {
	fewer := 0
	if b.HeapShort() {
		fewer = min(t.events, int(b.Memory/shortEventBytes))
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if fewer != t.fewer {
		t.fewer = fewer
		t.divide()
	}
}
