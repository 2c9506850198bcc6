package check

import "github.com/ferrymq/ferrymq/jepsen/history"

// Pipeline checks steps that ack a message of one queue and publish its result,
// with the same key, to another queue. However often a worker began, each message
// has one result, and only if it was acked. The acks in the history are those
// steps; their Value is how often a full queue refused them.
type Pipeline struct {
	Workload string
	From, To []string

	Floors PipelineFloors
}

// PipelineFloors is how much the run must have.
type PipelineFloors struct {
	Results int64
	Refused int64 // steps without effect
	Stale   int64 // of those: in progress while their message was delivered again
	Resent  int64 // steps that were sent more than once
	Full    int64 // steps that found the queue for their result full
}

func (p Pipeline) Name() string { return "pipeline" }

// Check takes time linear in the operations, except for sorting.
func (p Pipeline) Check(run *history.Run) Verdict {
	v := NewVerdict(p.Name(), p.Workload)
	from, to := newLedger(run, p.Workload, p.From), newLedger(run, p.Workload, p.To)
	var seen PipelineFloors
	for _, m := range to.messages {
		if !m.delivered() {
			continue
		}
		seen.Results++
		source := from.byKey[m.key]
		if source == nil || source.publish == nil {
			v.Add(KindUnexpected, first(m).Call, "the result of nothing: %s", first(m))
			continue
		}
		p.result(v, source, m)
	}
	for _, m := range from.messages {
		r := to.byKey[m.key]
		there := r != nil && r.delivered()
		for _, s := range m.source.settles {
			if s.Kind != history.Ack {
				continue
			}
			p.step(v, &seen, m, s)
			if s.Outcome == history.OK && run.Drained != 0 && !there {
				v.Add(KindHalf, s.Call, "done, and there is no result: %s", s)
			}
		}
		if !there && m.publish != nil && m.publish.Outcome == history.OK && run.Drained != 0 {
			v.Add(KindLost, m.publish.Call, "no result of %s", m.publish)
		}
	}
	v.Saw("results", seen.Results, p.Floors.Results)
	v.Saw("refused steps", seen.Refused, p.Floors.Refused)
	v.Saw("stale steps", seen.Stale, p.Floors.Stale)
	v.Saw("resent steps", seen.Resent, p.Floors.Resent)
	v.Saw("steps to a full queue", seen.Full, p.Floors.Full)
	for _, queue := range p.To {
		ending(v, run, queue)
	}
	return v.Done()
}

// step counts a step, and checks that it had no effect if its message had a newer lease.
func (p Pipeline) step(v *Verdict, seen *PipelineFloors, m *message, s *history.Op) {
	if s.Sends > 1 {
		seen.Resent++
	}
	if s.Value > 0 {
		seen.Full++
	}
	if s.Outcome == history.Fail {
		seen.Refused++
	}
	for _, d := range m.source.deliveries {
		switch {
		case d.Token <= s.Token:
		case s.Outcome == history.OK:
			v.Add(KindStaleSettle, s.Call, "the message had token %d later: %s", d.Token, s)
		case s.Outcome == history.Fail && d.Client == s.Client && s.Call < d.Call && d.Call < s.Return:
			seen.Stale++
		}
	}
}

// result checks that a result came from one step of its message.
func (p Pipeline) result(v *Verdict, source, m *message) {
	d := first(m)
	if ids := idsOf(m.source.deliveries, m.dead.deliveries); len(ids) > 1 {
		v.Add(KindDoubled, d.Call, "%s has %d results: %v", m.key, len(ids), ids)
	}
	if source.publish.Outcome == history.Fail {
		v.Add(KindGhost, d.Call, "%s was refused (%s), and then: %s", m.key, source.publish.Code, d)
	}
	began, done := int64(forever), false
	for _, s := range source.source.settles {
		if s.Kind == history.Ack && maybe(s) {
			began, done = min(began, s.Call), true
		}
	}
	switch {
	case !done:
		v.Add(KindHalf, d.Call, "a result, and no step was done: %s", d)
	case d.Call < began:
		v.Add(KindEarly, d.Call, "done at %.3fs at the earliest: %s", float64(began)/1e9, d)
	}
	if !m.finished() {
		v.Add(KindUnsettled, d.Call, "%s is gone, but was never settled: %s", m.key, d)
	}
}
