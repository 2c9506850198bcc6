package check

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// CodeNotSent is the code of an SQS request for which the client got no connection.
const CodeNotSent = "not_sent"

// MeansUnknown reports whether a code of SQS or SNS says that the node does not know the outcome.
func MeansUnknown(code string) bool { return code == "InternalFailure" || code == "InternalError" }

// snsThrottled is the code of a publish that a limit has refused.
const snsThrottled = "Throttling"

// sqsTransient has the codes of refusals that a fault explains. A node with a wrong clock finds signatures expired.
var sqsTransient = []string{CodeNotSent, "RequestThrottled", snsThrottled, "ServiceUnavailable", "RequestExpired"}

// sqsOutdated has the codes for a receipt handle whose visibility timeout has ended.
var sqsOutdated = []string{"InvalidParameterValue", "MessageNotInflight", "ReceiptHandleIsInvalid"}

const (
	// sqsSlack is how much earlier than on the clients' clock a time may end.
	sqsSlack = int64(100 * time.Millisecond)
	// sqsRecovery is how long a fault may affect requests after the healing.
	sqsRecovery = int64(5 * time.Second)
	// sqsLinger is how long a node may work on a request that its client has given up.
	sqsLinger = int64(15 * time.Second)
	// sqsBatch is the most messages of one receive.
	sqsBatch = 10
)

// SQS checks a workload of SQS programs against Amazon's promises. It is stricter in one way: Amazon allows
// a standard queue to deliver a message that is invisible or deleted, and FerryMQ does not. The history has:
//
//	Publish, Republish  a sent message. In a FIFO queue, Key.Producer is its group and Value its sequence number
//	Take                a receive, with a Consumer of its own. Value is the time of its long poll
//	Deliver             a message of the receive with that Consumer. Value is its visibility timeout
//	Extend              the change of a delivery's visibility timeout to Value; at most one, before the Ack
//	Ack                 the deletion of a delivery
//
// Times in Value are milliseconds. A publish to an SNS topic counts as a send to each of its queues.
type SQS struct {
	Workload    string
	Queues      []SQSQueue
	Full        string // begins the names of further subscribers, which are always full
	MaxReceives int    // of the redrive policies
	Floors      SQSFloors
}

// SQSQueue is a queue with its dead-letter queue.
type SQSQueue struct {
	Name, Dead string
	FIFO       bool
	Topic      string // of SNS, from which it gets its messages; "": none
	Envelope   bool   // its subscription has no raw delivery
}

// SQSFloors is how much each queue must have.
type SQSFloors struct {
	Confirmed   int64
	Healed      int64 // messages that were confirmed after the healing
	Changes     int64 // of visibility timeouts
	DeadLetters int64
	Refused     int64 // publishes, because of a full subscriber
}

func (SQS) Name() string { return "sqs" }

// sqsMessage has the operations on one message.
type sqsMessage struct {
	key        history.Key
	sends      []*history.Op
	confirm    *history.Op    // the first send that succeeded
	live, dead []*sqsDelivery // from the queue and from its dead-letter queue, by receive count
}

func (m *sqsMessage) received() bool { return len(m.live)+len(m.dead) > 0 }

// sqsDelivery is a delivery with the requests that belong to it.
type sqsDelivery struct {
	*history.Op
	place                     int // in the history
	receive, change, deletion *history.Op
}

// sqsEnd returns the earliest end of a time that a request has started.
func sqsEnd(request *history.Op, milliseconds uint64) int64 {
	return request.Call + max(0, int64(milliseconds)*int64(time.Millisecond)-sqsSlack)
}

// mayHaveEffect reports whether an operation was sent, and did not certainly fail.
func mayHaveEffect(o *history.Op) bool { return o != nil && o.Outcome != history.Fail }

// succeededBefore reports whether an operation was sent, and had succeeded before a time.
func succeededBefore(o *history.Op, at int64) bool {
	return o != nil && o.Outcome == history.OK && o.Return < at
}

// hiddenUntil returns until when the message is certainly invisible. A late change may succeed without effect.
func (d *sqsDelivery) hiddenUntil() int64 {
	until := sqsEnd(d.receive, d.Value)
	switch {
	case succeededBefore(d.change, until):
		return sqsEnd(d.change, d.change.Value)
	case mayHaveEffect(d.change):
		return min(until, sqsEnd(d.change, d.change.Value))
	}
	return until
}

// leasedUntil returns until when the message is certainly in flight.
func (d *sqsDelivery) leasedUntil() int64 {
	if mayHaveEffect(d.deletion) {
		return min(d.hiddenUntil(), d.deletion.Call)
	}
	return d.hiddenUntil()
}

// sqsCheck is the check of one queue in progress.
type sqsCheck struct {
	SQS
	queue    SQSQueue
	run      *history.Run
	v        *Verdict
	messages []*sqsMessage
	byKey    map[history.Key]*sqsMessage
	polls    []*history.Op // long polls of the queue that got no message, although there was no fault
	doubtful []*history.Op // receives from the queue whose messages may not have reached the client
	seen     SQSFloors
}

// Check compares each message with the receives that got nothing, of which there are few.
func (c SQS) Check(run *history.Run) Verdict {
	v, confirmed := NewVerdict(c.Name(), c.Workload), int64(0)
	firsts := map[string]*sqsCheck{} // the first queue of each topic
	for _, q := range c.Queues {
		x := &sqsCheck{SQS: c, queue: q, run: run, v: v, byKey: map[history.Key]*sqsMessage{}}
		ops := pick(run, c.Workload, []string{q.Name, q.Dead, q.Topic})
		x.read(ops)
		x.checkRequests(ops)
		for _, m := range x.messages {
			x.checkSends(m)
			x.checkDeliveries(m)
			x.checkRedrive(m)
			if q.FIFO {
				x.checkGroup(m)
			} else {
				x.checkPolls(m)
			}
		}
		if first := firsts[q.Topic]; first != nil {
			x.checkHalves(first)
		} else {
			confirmed += x.seen.Confirmed
			if q.Topic != "" {
				firsts[q.Topic] = x
				v.Saw("refused by "+q.Topic, x.seen.Refused, c.Floors.Refused)
			}
		}
		v.Saw("confirmed by "+q.Name, x.seen.Confirmed, c.Floors.Confirmed)
		v.Saw("confirmed after healing by "+q.Name, x.seen.Healed, c.Floors.Healed)
		v.Saw("changes of visibility in "+q.Name, x.seen.Changes, c.Floors.Changes)
		v.Saw("dead letters of "+q.Name, x.seen.DeadLetters, c.Floors.DeadLetters)
		v.Notes["empty long polls"] += int64(len(x.polls))
	}
	v.Saw("confirmed", confirmed, 0)
	return v.Done()
}

func (x *sqsCheck) read(ops []*history.Op) {
	type receipt struct {
		receive uint32
		key     history.Key
	}
	receives, deliveries := map[uint32]*history.Op{}, map[receipt]*sqsDelivery{}
	for place, o := range ops {
		switch r := (receipt{o.Consumer, o.Key}); o.Kind {
		case history.Publish, Republish:
			m := x.message(o.Key)
			m.sends = append(m.sends, o)
			if m.confirm == nil && o.Outcome == history.OK {
				m.confirm = o
			}
		case Take:
			receives[o.Consumer] = o
		case history.Deliver:
			deliveries[r] = &sqsDelivery{Op: o, place: place, receive: receives[o.Consumer]}
			if m := x.message(o.Key); o.Queue == x.queue.Name {
				m.live = append(m.live, deliveries[r])
			} else {
				m.dead = append(m.dead, deliveries[r])
			}
		case history.Extend:
			deliveries[r].change = o
		case history.Ack:
			deliveries[r].deletion = o
		}
	}
	// An answer can be so slow that the next delivery overtakes it.
	byCount := func(a, b *sqsDelivery) int { return cmp.Compare(a.Attempt, b.Attempt) }
	for _, m := range x.messages {
		slices.SortStableFunc(m.live, byCount)
		slices.SortStableFunc(m.dead, byCount)
	}
}

func (x *sqsCheck) message(key history.Key) *sqsMessage {
	if x.byKey[key] == nil {
		x.byKey[key] = &sqsMessage{key: key}
		x.messages = append(x.messages, x.byKey[key])
	}
	return x.byKey[key]
}

// calm reports whether a period is before the first fault or after the healing.
func (x *sqsCheck) calm(from, to int64) bool {
	return from >= x.run.Healed || !slices.ContainsFunc(x.run.Faults, func(f history.Fault) bool { return f.From <= to })
}

// checkRequests checks that each error has a cause, and that long polls wait.
func (x *sqsCheck) checkRequests(ops []*history.Op) {
	served := map[uint32]bool{}
	for _, o := range ops {
		if o.Kind == history.Deliver {
			served[o.Consumer] = true
		}
	}
	for _, o := range ops {
		if MeansUnknown(o.Code) {
			x.v.Notes["answered as unknown"]++
		}
		settles := o.Kind == history.Ack || o.Kind == history.Extend
		switch {
		case o.Code == "" || o.Kind == history.Read: // reads are those of the native client that watches the drain
		case settles && slices.Contains(sqsOutdated, o.Code): // see checkDeliveries
		case o.Code == snsThrottled && x.Full != "" && strings.Contains(o.Error, x.Full):
			x.seen.Refused++
		case !slices.Contains(sqsTransient, o.Code) && !MeansUnknown(o.Code):
			x.v.Add(KindOutcome, o.Call, "an SDK would not repeat it: %s: %s", o, o.Error)
		case o.Call > x.run.Healed+sqsRecovery:
			x.v.Add(KindFailing, o.Call, "long after the healing: %s: %s", o, o.Error)
		}
		switch {
		case o.Kind != Take || o.Queue != x.queue.Name || served[o.Consumer] || o.Code == CodeNotSent:
		case o.Outcome != history.OK || !x.calm(o.Call, o.Return): // a node that stops ends its long polls
			x.doubtful = append(x.doubtful, o)
		case o.Return < sqsEnd(o, o.Value):
			x.v.Add(KindTooSoon, o.Call, "a long poll of %d ms ended empty after %.3f s: %s", o.Value, seconds(o.Return-o.Call), o)
		case o.Value > 0:
			x.polls = append(x.polls, o)
		}
	}
}

// checkSends checks that a message arrives if it was confirmed, and only if it was sent.
func (x *sqsCheck) checkSends(m *sqsMessage) {
	all := slices.Concat(m.live, m.dead)
	switch {
	case len(m.sends) == 0:
		x.v.Add(KindUnexpected, all[0].Call, "no client sent it there: %s", all[0].Op)
	case len(all) > 0 && !slices.ContainsFunc(m.sends, mayHaveEffect):
		x.v.Add(KindGhost, all[0].Call, "%s, after %s", all[0].Op, m.sends[0])
	case len(all) == 0 && m.confirm != nil && x.run.Drained != 0:
		x.v.Add(KindLost, m.confirm.Return, "never received: %s", m.confirm)
	}
	if x.queue.Topic != "" {
		x.checkCopy(m, all)
	} else if m.confirm != nil {
		x.checkID(m, all)
	}
	if m.confirm == nil {
		x.v.Notes["unconfirmed"]++
		return
	}
	x.seen.Confirmed++
	if m.confirm.Return >= x.run.Healed {
		x.seen.Healed++
	}
	x.v.Notes["repeated sends"] += int64(len(m.sends) - 1)
}

// checkID checks that all sends and deliveries of a confirmed message have one ID.
func (x *sqsCheck) checkID(m *sqsMessage, all []*sqsDelivery) {
	for _, o := range m.sends {
		if o.Outcome == history.OK && o.MessageID != m.confirm.MessageID {
			x.v.Add(KindDoubled, o.Call, "one deduplication ID got two message IDs: %s, and %s", m.confirm, o)
		}
	}
	for _, d := range all {
		if d.MessageID != m.confirm.MessageID {
			x.v.Add(KindIdentity, d.Call, "sent as %s, and received as %s: %s", m.confirm.MessageID, d.MessageID, d.Op)
		}
	}
}

// checkCopy checks that a queue has stored a message of its topic once, and from the first publish that was not
// refused. Each publish gets a new MessageId, which only the envelope has.
func (x *sqsCheck) checkCopy(m *sqsMessage, all []*sqsDelivery) {
	first := slices.IndexFunc(m.sends, mayHaveEffect)
	for _, d := range all {
		switch {
		case d.MessageID != all[0].MessageID:
			x.v.Add(KindDoubled, d.Call, "stored as %s and as %s: %s", all[0].MessageID, d.MessageID, d.Op)
		case x.queue.Envelope && first >= 0 && m.sends[first] == m.confirm && d.Envelope != m.confirm.MessageID:
			x.v.Add(KindIdentity, d.Call, "published as %s, and received as %s: %s", m.confirm.MessageID, d.Envelope, d.Op)
		}
	}
}

// checkHalves checks that an unconfirmed message is in both queues of a topic, or in neither.
func (x *sqsCheck) checkHalves(other *sqsCheck) {
	for _, m := range x.messages {
		if m.confirm == nil && len(m.sends) > 0 && x.run.Drained != 0 && m.received() != other.byKey[m.key].received() {
			x.v.Add(KindHalf, m.sends[0].Call, "in only one of %s and %s: %s", other.queue.Name, x.queue.Name, m.sends[0])
		}
	}
}

// checkDeliveries checks that a message is invisible for its timeout, and comes again until it is deleted.
func (x *sqsCheck) checkDeliveries(m *sqsMessage) {
	all := slices.Concat(m.live, m.dead)
	for i, d := range all {
		until := d.hiddenUntil()
		for _, o := range []*history.Op{d.change, d.deletion} {
			if o != nil && o.Return < until && slices.Contains(sqsOutdated, o.Code) {
				x.v.Add(KindRefused, o.Call, "the message was in flight: %s: %s", o, o.Error)
			}
		}
		if d.change != nil && d.change.Outcome == history.OK {
			x.seen.Changes++
		}
		if i == len(all)-1 {
			if x.run.Drained != 0 && !mayHaveEffect(d.deletion) {
				x.v.Add(KindUnsettled, d.Call, "gone without a deletion: %s", d.Op)
			}
			return
		}
		switch next := all[i+1]; {
		case succeededBefore(d.deletion, until):
			x.v.Add(KindAfterAck, next.Call, "%s, after %s", next.Op, d.deletion)
		case next.Call < until:
			x.v.Add(KindDuplicated, next.Call, "invisible until %.3fs: %s, and %s", seconds(until), d.Op, next.Op)
		case next.Queue == d.Queue && next.Attempt == d.Attempt:
			x.v.Add(KindAttempt, next.Call, "both have the receive count %d: %s, and %s", d.Attempt, d.Op, next.Op)
		}
	}
}

// checkRedrive checks that a message becomes a dead letter after MaxReceives, and no sooner.
func (x *sqsCheck) checkRedrive(m *sqsMessage) {
	if len(m.live) > x.MaxReceives {
		d := m.live[x.MaxReceives]
		x.v.Add(KindFailures, d.Call, "received %d times: %s", len(m.live), d.Op)
	}
	if len(m.dead) == 0 || len(m.sends) == 0 {
		return
	}
	x.seen.DeadLetters++
	receives, dead := len(m.live), m.dead[0]
	for _, o := range x.doubtful {
		if o.Call < dead.Call && o.Return+sqsLinger > m.sends[0].Call {
			receives++
		}
	}
	if receives < x.MaxReceives {
		x.v.Add(KindDeadCause, dead.Call, "after at most %d receives: %s", receives, dead.Op)
	}
}

// checkGroup checks a message of a FIFO queue against the earlier ones of its group. Each of those comes
// before it in the same answer, or has left the queue.
func (x *sqsCheck) checkGroup(m *sqsMessage) {
	for back := uint64(1); back <= sqsBatch; back++ {
		earlier := x.byKey[history.Key{Producer: m.key.Producer, Seq: m.key.Seq - back}]
		if earlier == nil {
			return
		}
		if x.numbered(m) && x.numbered(earlier) && m.confirm.Value <= earlier.confirm.Value {
			x.v.Add(KindIDs, m.confirm.Call, "the sequence number does not rise: %s, after %s", m.confirm, earlier.confirm)
		}
		if len(earlier.live) == 0 {
			continue
		}
		last := earlier.live[len(earlier.live)-1]
		for _, d := range m.live {
			i := slices.IndexFunc(earlier.live, func(e *sqsDelivery) bool { return e.receive == d.receive })
			if (i >= 0 && earlier.live[i].place > d.place) || (i < 0 && d.Call < last.leasedUntil()) {
				x.v.Add(KindOrder, d.Call, "%s, before the end of %s", d.Op, last.Op)
			}
		}
	}
}

// numbered reports whether the confirmation of a message must have its sequence number. SNS may give none to a repeat.
func (x *sqsCheck) numbered(m *sqsMessage) bool {
	return m.confirm != nil && (x.queue.Topic == "" || m.confirm.Value != 0 || m.confirm.Kind == history.Publish)
}

// checkPolls checks that no long poll stays empty while a message of a standard queue is visible.
func (x *sqsCheck) checkPolls(m *sqsMessage) {
	if m.confirm == nil {
		return
	}
	visible := m.confirm.Return
	for i, d := range m.live {
		if d.Attempt != i+1 || !x.calm(m.confirm.Call, d.Call) { // a lost answer or a fault may have hidden it
			return
		}
		for _, poll := range x.polls {
			if poll.Call > visible && poll.Return < d.receive.Call {
				x.v.Add(KindOverdue, poll.Call, "%s was visible, but a long poll got nothing: %s", m.key, poll)
			}
		}
		// An election can prolong a visibility timeout, so only that of 0 has a certain end.
		if !succeededBefore(d.change, sqsEnd(d.receive, d.Value)) || d.change.Value != 0 {
			return
		}
		visible = d.change.Return
	}
}
