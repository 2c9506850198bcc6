package client

import (
	"context"
	"errors"
	"reflect"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// Before a node is full, its leader holds the largest queues: it refuses each operation with a message for one of
// them, as a whole and before the log. A hold can last for days, and must stop nothing else on the Conn:
//
//   - The other messages of a refused batch are sent again without the held ones (sortOutHeld).
//   - A batch that is only too large for the memory that is left is sent again in parts (asksForParts).
//   - A refused resend does not stop the session (resendBehindMarker).
//   - A gateway can ask whether a message would wait, before it spends memory on the body (RouteWaits).

// resentPerHeld limits the next attempt to so many messages for each held one that the last has found. A refusal
// names only one message, so a large batch with many held keys would otherwise be sent once for each.
const resentPerHeld = 64

// isHold reports whether a held queue has caused a refusal. Value is the queue's ID, and 0 for an alarm.
func isHold(r *transport.Result) bool {
	return r.Code == api.CodeBusy && (r.Cause == api.CauseDisk || r.Cause == api.CauseMemory) && r.Index == 0 && r.Value != 0
}

// asksForParts reports whether a hold would accept a smaller batch at once. Position is the size of that batch.
func asksForParts(r *transport.Result) bool {
	return isHold(r) && r.RetryAfterMs == 0 && r.Position > 0
}

// sortOutHeld limits the refusal of a batch to the messages that are known to reach the held queue. The first of
// them is at the result's Position. The others get CodeOutOfOrder, and so are repeated.
func (b *batch) sortOutHeld() {
	first, waits := int(b.result.Position), b.stop == api.StopBusy
	switch {
	case len(b.messages) == 1, first >= len(b.messages):
	case asksForParts(&b.result):
		b.sendQueue.width = max(b.sendQueue.width, attemptCopies/first) // also for the batches that several calls share
		fallthrough
	case waits && first > 0: // only the messages before the held one may be stored
		b.result, b.nextMost = transport.Result{Code: api.CodeOutOfOrder}, first
	case waits && (b.async || b.own): // all wait behind the first, to keep their order
	default:
		targets, items, held := b.targets(), make([]api.Verdict, len(b.messages)), 0
		for i := range items {
			items[i].Code = api.CodeOutOfOrder
			if reflect.DeepEqual(targets[i], targets[first]) {
				items[i] = verdictOf(&b.result, i)
				held++
			}
		}
		if held < len(items) {
			b.result.Items, b.nextMost = items, min(held*resentPerHeld, batchMessages)
		}
	}
}

// targets returns for each message the parts that choose its queues. The batch has encoded them, so they decode.
func (b *batch) targets() []any {
	all, c := make([]any, len(b.messages)), wire.NewCursor(b.records)
	for i := range all {
		if !b.sendQueue.routes() {
			m, _, _ := MessageOf(c.Bytes())
			all[i] = m.Subject
		} else if r, _ := routeOf(c.Bytes()); r.Exchange == "" {
			all[i] = r.Keys
		} else {
			r.Message.Body = nil // an exchange may look at anything else
			all[i] = r
		}
	}
	return all
}

// resendBehindMarker handles the hold of an operation that was sent more than once. An earlier send may still reach
// the log, so the operation must keep its number. It is sent again after a marker: an operation with a higher number
// that changes nothing. The leader then lets the old number pass, and the group answers with the result of the
// earlier send, or with CodeOvertaken. One marker serves all operations before it.
func (s *session) resendBehindMarker(op *operation) {
	op.state = sendBehindMarker
	if s.marker > op.number {
		return
	}
	number := s.last + 1 // hasRoom has kept it free
	s.marker = number
	s.add(&control{op: transport.OpCancel, name: "cancel", encode: encodeNoChange, done: func(r *transport.Result, _ *Error) {
		if r != nil && r.Index != 0 && r.Code == api.CodeNotFound { // the expected answer
			s.processed = max(s.processed, number)
		}
		if s.marker == number {
			s.marker = 0
		}
		for _, op := range s.operations {
			if op.state == sendBehindMarker && op.number < number {
				op.state, s.cursor = sendDue, 0
			}
		}
	}})
}

// encodeNoChange encodes a Cancel that changes nothing, because no consumer has the number 0.
func encodeNoChange(dst []byte, h transport.OpHeader) []byte {
	return transport.Cancel{OpHeader: h}.AppendTo(dst)
}

// RouteWaits asks the leader whether a held queue, an alarm or a rate would refuse a message of this Conn now. It
// is for a gateway that has not read the body yet, and stores nothing. A refusal blocks the Conn as that of a
// publish does (see WithFixedSession). Any other answer takes a log entry. After an error it returns false, and
// leaves it to the publish to report the error.
func (c Internal) RouteWaits(ctx context.Context, r Route) bool {
	a := r.address()
	m, err := recordFor(&a, new(r.message()))
	var b batch
	if err != nil || checkRoute(ctx, c.Conn, &a) != nil || b.add(&a, &m, a.Size()+record.Size(&m)) != nil {
		return false
	}
	_, err = c.shardConnOf(a.Name()).operate(ctx, &control{
		op: transport.OpRoute, name: "route", resource: a.Name(), messages: 1, bytes: len(b.records), callerRetries: true,
		encode: func(dst []byte, h transport.OpHeader) []byte {
			h.Predecessor = h.Number // it has no result yet, so the group refuses the message as out of order
			return transport.Route{OpHeader: h, Count: 1, Records: b.records, Stop: api.StopBusy}.AppendTo(dst)
		},
	}, nil)
	return errors.Is(err, ErrBusy)
}
