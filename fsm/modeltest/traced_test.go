package modeltest

import (
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
)

// traced has the trace events of the current entry, from the machine and from the replica.
// They must be equal. The final replay has no tracer, and shows that tracing does not
// change the state.
type traced struct{ state, replica []fsm.TraceEvent }

func (h *history) trace() {
	h.state.SetTrace(func(e fsm.TraceEvent) { h.traced.state = append(h.traced.state, byValue(e)) })
	h.traced.follow(h.replica)
}

func (x *traced) follow(replica fsm.State) {
	replica.SetTrace(func(e fsm.TraceEvent) { x.replica = append(x.replica, byValue(e)) })
}

// same compares the events, and removes them.
func (x *traced) same() error {
	defer func() { x.state, x.replica = x.state[:0], x.replica[:0] }()
	if !slices.Equal(x.state, x.replica) {
		return fmt.Errorf("traced at the state: %+v\nat the replica: %+v", x.state, x.replica)
	}
	return nil
}

// byValue returns an event that can be compared later. Its detail stands for the message that it points to.
func byValue(e fsm.TraceEvent) fsm.TraceEvent {
	if e.New != nil {
		e.Detail, e.New = fmt.Sprint(e.Detail, len(e.New.Record), e.New.Former), nil
	}
	return e
}
