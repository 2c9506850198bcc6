package logcheck

import (
	"fmt"

	"github.com/ferrymq/ferrymq/internal/logs/logjson"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/transport/api"
)

// compare compares the operations that took effect in the last entry, from next
// on, with the results of the log.
func (x *comparison) compare(next int, index uint64) int {
	all := x.r.results
	var last *history.Op
	for ; next < len(x.placed); next++ {
		o := &x.run.Ops[x.placed[next]]
		if o.At.Index != index {
			break
		}
		if last != nil && last.At == o.At {
			x.v.Add(KindReused, o.Return, "%s, and %s", last, o)
			continue
		}
		last = o
		for len(all) > 1 && all[1].Position <= o.At.Position {
			all = all[1:]
		}
		if len(all) == 0 || o.At.Position < all[0].Position || o.At.Position-all[0].Position >= all[0].positions() {
			x.v.Add(KindAbsent, o.Return, "%s: the entry has nothing there", o)
			continue
		}
		x.compareOne(o, &all[0])
	}
	return next
}

func (x *comparison) compareOne(o *history.Op, r *result) {
	x.compared++
	i := int(o.At.Position - r.Position)
	if other := mismatch(o, r.command, i); other != "" {
		x.v.Add(KindContent, o.Return, "%s: %s is there", o, other)
		return
	}
	want := r.verdict(i)
	accepted := want.Code == api.CodeOK
	switch {
	case o.Outcome == history.Unknown || o.Outcome == history.Pending:
	case o.Outcome == history.OK && !accepted:
		x.v.Add(KindOutput, o.Return, "%s: the log refuses it: %s %s", o, want.Code, causeOf(want))
	case o.Outcome == history.Fail && accepted:
		x.v.Add(KindOutput, o.Return, "%s: the log accepts it", o)
	case o.Outcome == history.Fail && !sameRefusal(o, want):
		x.v.Add(KindOutput, o.Return, "%s %s: the log says %s %s", o, o.Cause, want.Code, causeOf(want))
	case o.Outcome == history.OK && (o.Replaced.Index != want.FirstIndex || o.Replaced.Position != want.FirstPosition):
		x.v.Add(KindOutput, o.Return, "%s, in the place of %s: the log says %d-%d", o, o.Replaced, want.FirstIndex, want.FirstPosition)
	case o.Outcome == history.OK && o.Kind == history.Purge && o.Value != r.Value:
		x.v.Add(KindOutput, o.Return, "%s of %d messages: the log says %d", o, o.Value, r.Value)
	}
}

func causeOf(v api.Verdict) string {
	if v.Cause == api.CauseNone {
		return ""
	}
	return v.Cause.String()
}

func sameRefusal(o *history.Op, want api.Verdict) bool {
	return (o.Code == "" || o.Code == want.Code.String()) && (o.Cause == "" || o.Cause == causeOf(want))
}

// mismatch names the command in the log if it is not the operation, else "".
func mismatch(o *history.Op, c *logjson.Command, i int) string {
	switch o.Kind {
	case history.Publish, check.Republish, check.Ask:
		if (c.Kind != "publish" && c.Kind != "request") || c.Queue != o.Queue {
			break
		}
		if key, err := history.ParseKey([]byte(c.Bodies[min(i, len(c.Bodies)-1)])); err != nil || key != o.Key {
			return fmt.Sprintf("message %s", key)
		}
		return ""
	case history.Ack, history.Nack, history.Reject, history.Extend, check.Reply:
		if len(c.Items) == 0 {
			break
		}
		it := c.Items[min(i, len(c.Items)-1)]
		if it.Token != o.Token || it.Action != string(o.Kind) {
			return fmt.Sprintf("%s of token %d", it.Action, it.Token)
		}
		return ""
	case history.Update:
		if c.Kind == "queuechange" && c.Queue == o.Queue {
			return ""
		}
	case history.Create, history.Delete, history.Purge:
		if c.Kind == "queue"+string(o.Kind) && c.Queue == o.Queue {
			return ""
		}
	case history.Pause, history.Resume:
		if c.Kind == "queuepause" && c.Queue == o.Queue && c.Paused == (o.Kind == history.Pause) {
			return ""
		}
	case check.OpenBreaker, check.CloseBreaker:
		if c.Kind == "breaker" && c.Queue == o.Queue && (c.Action == "open") == (o.Kind == check.OpenBreaker) {
			return ""
		}
	case check.PauseSchedule, check.ResumeSchedule, check.RunSchedule:
		if c.Kind == "schedule" && c.Schedule.Target == o.Queue && c.Action+"_schedule" == string(o.Kind) {
			return ""
		}
	case check.Remove, check.Redrive:
		if c.Kind == "amend" && c.Queue == o.Queue && (c.Action == "move") == (o.Kind == check.Redrive) &&
			len(c.Targets) == 1 && c.Targets[0].Index == o.ID.Index && c.Targets[0].Position == o.ID.Position {
			return ""
		}
	}
	return fmt.Sprintf("%s %s", c.Kind, c.Queue)
}

// deliveries compares the deliveries that clients recorded with the leases of the log.
func (x *comparison) deliveries() {
	consumers := map[consumer]uint32{} // numbers in the history, by consumer of the log
	once, seen := map[unacked]bool{}, map[uint64]bool{}
	var byKey []*history.Op
	for i := range x.run.Ops {
		o := &x.run.Ops[i]
		if o.Kind != history.Deliver {
			continue
		}
		x.delivered++
		seen[o.Token] = true
		if _, ok := x.accepted[o.Key]; !ok {
			x.unaccepted(o)
			continue
		}
		if knownByKey(o) {
			byKey = append(byKey, o)
			continue
		}
		if o.Token == 0 {
			d := unacked{o.Queue, o.ID}
			if _, ok := x.r.unacked[d]; !ok || once[d] {
				x.wrong(o, "the log delivers it less often")
			}
			once[d] = true
			continue
		}
		l := x.r.lease(o.Token)
		if l == nil {
			x.wrong(o, "the log has no such token")
			continue
		}
		x.compareLease(o, l)
		if first, ok := consumers[l.consumer]; ok && first != o.Consumer {
			x.v.Add(KindConsumer, o.Call, "%s: to consumer %d, but consumer %d had deliveries of the same one", o, o.Consumer, first)
		}
		consumers[l.consumer] = o.Consumer
	}
	x.deliveriesByKey(byKey, seen)
	x.missing(seen)
}

func (x *comparison) compareLease(o *history.Op, l *lease) {
	switch {
	case l.id != o.ID || x.keys[l.id] != o.Key || l.queue != o.Queue:
		x.wrong(o, fmt.Sprintf("the log has the token for message %s of %s", x.keys[l.id], l.queue))
	case int(l.attempt) != o.Attempt || int(l.failures) != o.Failures || o.Redelivered != (l.attempt > 1):
		x.v.Add(KindDelivery, o.Call, "%s, failures %d, redelivered %t: the log has attempt %d, failures %d",
			o, o.Failures, o.Redelivered, l.attempt, l.failures)
	case o.Tick != nil && !x.ticks.match(o):
		x.wrong(o, fmt.Sprintf("the log has %+v", x.ticks.stored[o.ID]))
	case l.dead != o.Dead:
		x.wrong(o, fmt.Sprintf("the log has the reason %q for its death", l.dead))
	}
}

// missing reports leases that ended with an ack or reject although no handler
// got the message.
func (x *comparison) missing(seen map[uint64]bool) {
	for i := range x.r.leases {
		l, token := &x.r.leases[i], x.r.base+uint64(i)
		if (l.by == api.TraceAcked || l.by == api.TraceRejected) && !seen[token] {
			x.v.Add(KindDelivery, 0, "message %s of %s was %s under token %d in entry %d, but no handler got it",
				x.keys[l.id], l.queue, l.by, token, l.ended)
		}
	}
}

// wrong reports a delivery, unless the log is incomplete.
func (x *comparison) wrong(o *history.Op, why string) {
	if x.incomplete() {
		x.v.Notes["deliveries beyond a hole"]++
		return
	}
	x.v.Add(KindDelivery, o.Call, "%s, id %s: %s", o, o.ID, why)
}

// unaccepted reports the delivery of a message that the log does not accept.
func (x *comparison) unaccepted(o *history.Op) {
	if x.incomplete() {
		x.v.Notes["deliveries beyond a hole"]++
		return
	}
	p := x.published[o.Key]
	switch {
	case p == nil:
		x.v.Add(KindUnexpected, o.Call, "%s: no client published it", o)
	case p.outcome == history.Fail:
		x.v.Add(KindGhost, o.Call, "%s: its publish certainly failed", o)
	case p.outcome == history.OK:
		x.v.Add(KindDelivery, o.Call, "%s: the log does not accept it", o)
	default:
		x.v.Add(KindPhantom, o.Call, "%s: its publish is not in the log", o)
	}
}

// unknowns finds the operations of unknown outcome in the log. Those in it have
// been compared with everything else, those not in it had no effect. Operations
// that certainly failed must not be in it, and settles that succeeded must be.
func (x *comparison) unknowns() {
	if x.incomplete() {
		return
	}
	settled := map[uint64]int{} // settles of each token
	for i := range x.run.Ops {
		if o := &x.run.Ops[i]; settles[o.Kind] != "" {
			settled[o.Token]++
		}
	}
	for i := range x.run.Ops {
		o := &x.run.Ops[i]
		if o.At != (history.LogPosition{}) {
			continue
		}
		if o.Kind == history.Publish && o.Outcome != history.Fail && o.Outcome != history.OK {
			_, applied := x.accepted[o.Key]
			x.resolved("publishes", applied)
		}
		if l := x.r.lease(o.Token); l != nil && settles[o.Kind] != "" {
			x.unknownSettle(o, l, settled[o.Token])
		}
	}
}

func (x *comparison) unknownSettle(o *history.Op, l *lease, settled int) {
	applied := l.by == settles[o.Kind]
	switch {
	case o.Outcome == history.OK && !applied:
		x.v.Add(KindAbsent, o.Return, "%s: the log does not end its lease so", o)
	case o.Outcome == history.OK:
	case o.Outcome != history.Fail:
		x.resolved("settles", applied)
	case applied && settled == 1:
		x.v.Add(KindGhost, o.Return, "%s: the log has it at entry %d", o, l.ended)
	}
}

func (x *comparison) resolved(operations string, applied bool) {
	if applied {
		x.v.Notes["unknown "+operations+" applied"]++
	} else {
		x.v.Notes["unknown "+operations+" without effect"]++
	}
}
