package serve

import (
	"sync"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/cluster"
)

// traces has the trace of each replica of a node.
type traces struct {
	events  int      // of each trace; 0: traces are off
	byGroup sync.Map // uint32 -> *broker.Trace
}

// begin implements cluster.NodeOptions.Tracer. A rebuilt replica begins with an empty trace.
func (t *traces) begin(group uint32) cluster.Tracer {
	if t.events == 0 {
		return nil
	}
	trace := broker.NewTrace(t.events)
	t.byGroup.Store(group, trace)
	return trace
}

// of implements broker.Options.Trace.
func (t *traces) of(group uint32) *broker.Trace {
	found, _ := t.byGroup.Load(group)
	trace, _ := found.(*broker.Trace)
	return trace
}

func (t *traces) forget(group uint32) { t.byGroup.Delete(group) }
