package amqp

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/internal/text/errtext"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport"
)

// The most messages that a link may have unanswered.
const (
	publishCredit = 1024
	requestCredit = 8
)

// The fields of transfer.
const (
	transferID, transferFormat, transferSettled, transferMore            = 1, 3, 4, 5
	transferReceiverMode, transferState, transferResume, transferAborted = 6, 7, 8, 9
)

// inbound is the part of a link on which the client sends.
type inbound struct {
	// Only the reader uses these fields.
	current  arrival
	begun    bool     // a further transfer belongs to current
	parts    [][]byte // of current
	received int      // their bytes
	refused  bool     // a failure waits behind earlier steps

	// The mutex of the connection guards these fields. The step open sets the first two.
	relays     bool               // each message has its own address
	last       frame.BasicPublish // the address of the link, or else of its last message
	unanswered int
	publishing []arrival // that the channel has, the oldest first
}

// arrival is a message that the client has sent.
type arrival struct {
	id      uint32
	settled bool
	bytes   int // its memory
}

func (l *link) sizeMax() int {
	if l.role == requests {
		return frameMax
	}
	return l.conn.shared.MessageMax
}

func (l *link) openTarget(ctx context.Context, target *amqp10.Fields) (err error) {
	var to frame.BasicPublish
	address := target.Text(terminusAddress)
	switch {
	case l.role == requests:
	case target.Bool(terminusDynamic):
		err = l.declareTemporary(ctx)
		to.RoutingKey, target.Items[terminusAddress] = l.temporary, queueAddress(l.temporary)
	case address != "":
		if to, err = parseAddress(address); err == nil {
			err = l.queues.CheckTarget(ctx, to.Exchange, to.RoutingKey)
		}
	}
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	l.in.last, l.in.relays = to, address == "" && l.temporary == ""
	return err
}

// grant gives the client more credit and a wider window, where that doubles them. The mutex is held.
func (l *link) grant() {
	most := publishCredit
	if l.role == requests {
		most = requestCredit
	}
	credit := uint32(max(most-l.in.unanswered, 0))
	switch widened := l.session.widen(); {
	case l.session.ending:
	case !l.role.sends() && l.attached && !l.closing && credit > 2*l.credit:
		l.credit = credit
		l.sendFlow(false)
	case widened:
		l.session.sendFlow()
	}
}

// receive handles a transfer on the reader. It returns an error that closes the connection, or nil.
func (l *link) receive(f *amqp10.Frame) error {
	c, in := l.conn, &l.in
	first := !in.begun
	if first {
		f.Require(transferID)
		in.current = arrival{id: f.Uint(transferID, 0)}
	}
	in.current.settled = in.current.settled || f.Bool(transferSettled)
	aborted := f.Bool(transferAborted)
	in.begun = f.Bool(transferMore) && !aborted
	refusal := l.checkTransfer(f)
	if f.Err != nil {
		return f.Err
	}
	if l.role.sends() {
		return frame.Errorf(frame.ChannelError, "a transfer on the link %.64q, on which the client receives", l.name)
	}
	if !in.current.settled { // the client will send it again after a loss
		c.noteHolds()
	}
	if !l.takeCredit(first) && refusal == nil {
		refusal = withCondition(transferLimit, frame.Errorf(frame.PreconditionFailed, "the client has sent a message without link credit"))
	}
	bytes := commandBytes + len(f.Payload)
	if refusal == nil && !in.refused && !aborted {
		c.releaseFrame()
		c.reading, c.mayCome = l, l.mayCome(in.received+len(f.Payload))
		refusal = c.shared.Inflow.Reserve(bytes, in.current.bytes)
		c.reading, c.mayCome = nil, 0
	}
	if refusal != nil && !in.refused {
		in.refused = true
		l.submit(func() { l.Fail(refusal, 0) })
	}
	switch {
	case in.refused || aborted:
		if !aborted && !in.begun {
			c.port.metrics.discarded.Inc()
		}
		l.dropPartial()
		l.countFrame(bytes, 0, 0)
	case in.begun:
		l.countFrame(bytes, 1-min(len(in.parts), 1), 0)
		in.parts = append(in.parts, append(bufferFor(len(f.Payload)), f.Payload...))
		in.current.bytes, in.received = in.current.bytes+bytes, in.received+len(f.Payload)
	default:
		l.pass(f.Payload)
	}
	return nil
}

// mayCome returns how many bytes may follow those that a message has so far. No transfer tells the size of its message,
// so a split one counts as the largest. On a relay that begins only when it is large, or each new address would cost a
// question to the leader. The link has had credit, so the step open is done.
func (l *link) mayCome(received int) int {
	if !l.in.begun || (l.in.relays && !channel.IsLarge(received)) {
		return 0
	}
	return l.sizeMax() - received
}

func (l *link) checkTransfer(f *amqp10.Frame) error {
	switch {
	case f.Uint(transferFormat, 0) != 0:
		return notServed("the message format %d is not supported", f.Uint(transferFormat, 0))
	case f.Bool(transferResume):
		return errResumes
	case f.Has(transferState):
		return notServed("a transfer with a state is not supported, as in a transaction")
	case f.Uint(transferReceiverMode, 0) == receiverSettlesSecond && !l.in.current.settled:
		return errSettlesSecond
	case l.in.received+len(f.Payload) > l.sizeMax():
		return frame.Errorf(frame.ContentTooLarge, "the message has more than %d bytes: see --message-max", l.sizeMax())
	}
	return nil
}

// takeCredit counts a transfer, and reports whether the client had the credit for it.
func (l *link) takeCredit(first bool) bool {
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	s := l.session
	s.nextIn, s.window = s.nextIn+1, max(s.window, 1)-1
	if !first {
		return true
	}
	had := l.credit > 0
	l.count, l.credit = l.count+1, max(l.credit, 1)-1
	return had
}

// countFrame notes a transfer with so much memory. partial changes the session's unfinished messages, and whole is the
// memory of a message that is complete with it, or 0.
func (l *link) countFrame(bytes, partial, whole int) {
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	s := l.session
	s.frameBytes, s.partial, s.unanswered = max(bytes, s.frameBytes/2), s.partial+partial, s.unanswered+whole
	if whole > 0 {
		l.in.unanswered++
	}
	l.grant()
}

// dropPartial forgets the message that is being read. Only the reader calls it.
func (l *link) dropPartial() {
	in := &l.in
	if len(in.parts) == 0 {
		return
	}
	l.conn.shared.Inflow.Add(-in.current.bytes, -in.current.bytes)
	in.parts, in.received, in.current.bytes = nil, 0, 0
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	l.session.partial--
}

// isPooled reports whether a buffer is used again. That would waste most of it for a tiny message, and a large body is
// shared.
func isPooled(size int) bool { return size >= 1<<10 && !channel.IsLarge(size) }

func bufferFor(size int) []byte {
	if isPooled(size) {
		return transport.FrameBuffer(size)
	}
	return make([]byte, 0, size)
}

func freeBuffer(b []byte) {
	if isPooled(len(b)) {
		transport.FreeFrameBuffer(b)
	}
}

// pass gives a message to the link's steps. last is the payload of its last transfer.
func (l *link) pass(last []byte) {
	in, inflow := &l.in, l.conn.shared.Inflow
	payload := bufferFor(in.received + len(last))
	for _, part := range in.parts {
		payload = append(payload, part...)
		freeBuffer(part)
	}
	payload = append(payload, last...)
	m := in.current
	m.bytes += commandBytes + len(last)
	inflow.Add(0, -m.bytes)
	inflow.Arrived()
	l.countFrame(commandBytes+len(last), -min(len(in.parts), 1), m.bytes)
	in.parts, in.received = nil, 0
	l.submit(func() {
		if l.role == requests {
			l.serve(m, payload)
		} else {
			l.publish(m, payload)
		}
		freeBuffer(payload)
		inflow.Add(-m.bytes, 0)
	})
}

// errDiscarded is the outcome of a message that has arrived behind the failure of its link.
var errDiscarded = errors.New("discarded")

func (l *link) publish(m arrival, payload []byte) {
	stored, err := sections.Store(payload)
	if err == nil {
		err = checkSize(l.conn.shared, len(stored.Properties), uint64(len(stored.Body)))
	}
	var to frame.BasicPublish
	if to, err = l.address(m, stored.To, err); err == nil {
		if err = l.channel.Publish(&to, stored.Properties, stored.Body); err == nil {
			return
		}
	}
	l.conn.mu.Lock()
	l.in.publishing = l.in.publishing[:len(l.in.publishing)-1]
	failure := l.answer([]arrival{m}, err)
	l.conn.mu.Unlock()
	if failure != nil {
		l.Fail(failure, 0)
	}
}

// address adds a message to those that wait for an outcome. It returns its exchange and key, or why it is refused, which
// may be the given error.
func (l *link) address(m arrival, to string, err error) (frame.BasicPublish, error) {
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	l.in.publishing = append(l.in.publishing, m)
	if l.failure != nil || l.finished {
		l.conn.port.metrics.discarded.Inc()
		err = errDiscarded
	} else if l.in.relays && err == nil {
		l.in.last, err = parseAddress(to)
	}
	return l.in.last, err
}

// confirm takes the outcome of the oldest messages that the channel has.
func (l *link) confirm(count int, outcome error) {
	l.conn.mu.Lock()
	failure := l.answer(l.in.publishing[:count], outcome)
	l.in.publishing = l.in.publishing[count:]
	l.conn.mu.Unlock()
	if failure != nil {
		l.Fail(failure, 0)
	}
}

// answer sends the outcome of messages, and new credit. It returns an error that must close the link. The mutex is held.
func (l *link) answer(list []arrival, outcome error) (failure error) {
	s := l.session
	state, refusal := l.stateOf(outcome)
	if state == nil {
		failure = refusal
	}
	first := 0
	for i, m := range list {
		s.unanswered -= m.bytes
		switch {
		case m.settled && refusal != nil: // only a detach can tell the client
			failure = refusal
		case m.settled || state == nil:
		case i+1 < len(list) && list[i+1].id == m.id+1 && !list[i+1].settled:
			continue
		default:
			s.send(amqp10.Disposition.With(amqp10.Bool(true), amqp10.Uint(list[first].id), amqp10.Uint(m.id), amqp10.Bool(true), state))
		}
		first = i + 1
	}
	l.in.unanswered -= len(list)
	l.grant()
	return failure
}

var accepted, released = amqp10.Accepted.With(), amqp10.Released.With()

// stateOf returns the state for the outcome of a publish, or nil if the refusal concerns the whole link. As in 0-9-1
// without confirms, a message that is unroutable or that a queue does not take is no refusal for a client that asks for
// no outcome. The mutex is held.
func (l *link) stateOf(outcome error) (state amqp10.Value, refusal error) {
	to := &l.in.last
	toQueue := !l.in.relays && to.Exchange == ""
	switch {
	case outcome == nil:
		return accepted, nil
	case outcome == errDiscarded:
		return nil, nil
	case errors.Is(outcome, client.ErrUnroutable) && toQueue:
		return nil, l.conn.shared.ErrorAbout(client.ErrNotFound, "queue", to.RoutingKey)
	case errors.Is(outcome, client.ErrUnroutable):
		return released, nil
	case errors.Is(outcome, client.ErrRefused):
		code, info := uint16(frame.PreconditionFailed), []amqp10.Value(nil)
		if errors.Is(outcome, client.ErrQueueFull) {
			code, info = frame.ResourceError, append(info, amqp10.Symbol("reason"), amqp10.Symbol("maxlen"))
		}
		if toQueue {
			info = append(info, amqp10.Symbol("queue"), amqp10.String(frame.ShortText(to.RoutingKey)))
		}
		return amqp10.Rejected.With(encodeError(frame.Errorf(code, "%s", errtext.Plain(outcome.Error())), info...)), nil
	}
	e := errorOf10(outcome)
	if endsConnection(e) || (!l.in.relays && (e.Code == frame.NotFound || e.Code == frame.AccessRefused)) {
		return nil, e
	}
	return amqp10.Rejected.With(encodeError(e)), e
}
