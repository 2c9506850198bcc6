package server

import (
	"sync"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/cluster"
)

// traces has the trace of each replica of a node, and divides the events among them.
type traces struct {
	events int // of all traces; 0: traces are off

	mu      sync.Mutex
	byGroup map[uint32]*broker.Trace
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
		trace.Keep(t.events / len(t.byGroup))
	}
}
