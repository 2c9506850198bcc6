package amqp

import (
	"bytes"
	"cmp"
	"context"
	"fmt"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/basic"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/declare"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// The fields of attach.
const (
	attachName, attachHandle, attachRole, attachSenderMode, attachReceiverMode = 0, 1, 2, 3, 4
	attachSource, attachTarget, attachUnsettled, attachCount, attachSizeMax    = 5, 6, 7, 9, 10
	attachProperties                                                           = 13
)

// The settle modes that differ from the default.
const senderSettles, receiverSettlesSecond = 1, 1

// role is the client's use of a link.
type role uint8

const (
	publishes role = iota
	requests
	consumes
	getsResponses
)

// sends reports whether the door is the sender.
func (r role) sends() bool { return r >= consumes }

// link is a link of AMQP 1.0, from the client's attach until both sides have detached it. It implements channel.Closer.
type link struct {
	conn    *wire10
	session *session10
	role    role
	name    string
	handle  uint32 // the door's
	memory  *budget.Account
	steps   commandQueue[func()]
	queues  *declare.Channel
	channel *basic.Channel // nil on the management links

	temporary string // the queue that ends with the link, or ""; only steps use it

	// The mutex of the connection guards these fields.
	count, credit uint32 // its transfers so far, and how many may follow
	attached      bool   // the door has answered the attach
	closing       bool   // finish is among its steps
	failure       *frame.Error
	finished      bool
	detached      bool // by the client
	suspended     bool // its detach did not close the link

	in  inbound
	out outbound
}

func (s *session10) attach(f *amqp10.Frame) error {
	c := s.conn
	f.Require(attachName, attachHandle, attachRole)
	l := &link{conn: c, session: s, name: f.Text(attachName), role: publishes}
	attach, bytesOfFields := f.Fields, 0
	for i, field := range f.Items {
		attach.Items[i], bytesOfFields = bytes.Clone(field), bytesOfFields+len(field)
	}
	if f.Bool(attachRole) {
		l.role = consumes
	} else {
		l.count = f.Uint(attachCount, 0)
	}
	own := amqp10.FieldsOf(attach.Items[l.ownTerminus()])
	if own.Items[terminusAddress].Text() == managementAddress {
		l.role++
	}
	handle := f.Uint(attachHandle, 0)
	err := cmp.Or(f.Err, own.Err)
	if err == nil {
		l.memory, err = channel.Admit(c.port.o.Budget, "link", channelBytes+bytesOfFields)
	}
	if err != nil {
		return err
	}
	if old, _ := s.linkOf(f, attachHandle); old != nil {
		old.dropPartial()
	}
	if err := s.add(handle, l); err != nil {
		l.memory.Close()
		return err
	}
	go l.work([]func(){func() { l.open(&attach, &own) }})
	return nil
}

// ownTerminus returns the field of attach with the door's end of the link.
func (l *link) ownTerminus() int {
	if l.role.sends() {
		return attachSource
	}
	return attachTarget
}

// add gives the caller the first turn of the link's steps.
func (s *session10) add(handle uint32, l *link) error {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := s.links[handle]; old != nil && old.finished { // RabbitMQ's Python client does not answer a detach
		delete(s.links, handle)
		old.detach(true)
	}
	if s.ending || s.links[handle] != nil {
		return withCondition(handleInUse, frame.Errorf(frame.ChannelError, "the handle %d has a link already", handle))
	}
	var ok bool
	if l.handle, ok = s.handles.take(); !ok || c.links == channelMax {
		return frame.Errorf(frame.ResourceError, "a connection has at most %d links, and a session no more than its handle-max allows", channelMax)
	}
	to := &channel.Link{Connection: c.shared, Closer: l}
	l.queues = declare.NewChannel(to, c.broker.declare)
	switch l.role {
	case publishes:
		l.channel = basic.NewPublishingLink(to, &c.broker.basic, l.confirm)
	case consumes:
		l.channel = basic.NewConsumingLink(to, &c.broker.basic, l.queues, l)
		c.consumers++
	}
	l.steps.takeTurn()
	s.links[handle] = l
	s.open++
	c.links++
	c.unfinished.Add(1)
	c.port.metrics.channels.Inc()
	return nil
}

// submit runs a step after the earlier ones. It never blocks.
func (l *link) submit(step func()) {
	if l.steps.push(step) {
		go l.work(l.steps.next())
	}
}

// submitCounted is submit for a step of which no credit limits the number. The reader waits while there are too many.
func (l *link) submitCounted(bytes int, step func()) {
	c, size := l.conn, int64(commandBytes+bytes)
	c.addQueued(size)
	l.submit(func() {
		step()
		c.addQueued(-size)
		c.changes.notify()
	})
}

func (l *link) work(waiting []func()) {
	for ; waiting != nil; waiting = l.steps.next() {
		for i, step := range waiting {
			waiting[i] = nil
			step()
		}
	}
}

// open answers the attach. A refusal is an attach without the door's terminus, and then a detach with the error.
func (l *link) open(attach, own *amqp10.Fields) {
	c := l.conn
	err := checkAttach(attach, own)
	if err == nil && l.role.sends() {
		err = l.openSource(c.shared.Context, attach, own)
	} else if err == nil {
		err = l.openTarget(c.shared.Context, own)
	}
	err = cmp.Or(err, attach.Err, own.Err)
	answer := [len(attach.Items)]amqp10.Value{amqp10.String(l.name), amqp10.Uint(l.handle), amqp10.Bool(!l.role.sends()),
		attach.Items[attachSenderMode], attach.Items[attachReceiverMode], attach.Items[attachSource], attach.Items[attachTarget]}
	answer[l.ownTerminus()] = nil
	if err == nil {
		answer[l.ownTerminus()] = own.Code.With(own.Items[:]...)
	}
	if l.role.sends() {
		answer[attachCount] = amqp10.Uint(0)
	} else {
		answer[attachSizeMax] = amqp10.Ulong(uint64(l.sizeMax()))
	}
	if l.role == requests || l.role == getsResponses {
		answer[attachProperties] = amqp10.Map(amqp10.Symbol("paired"), amqp10.Bool(true))
	}
	if err != nil {
		l.Fail(err, 0)
	}

	c.mu.Lock()
	if c.failure.Load() == nil { // otherwise the client would take a passing error for the lack of its queue
		l.session.send(amqp10.Attach.With(answer[:]...))
		l.attached = true
		l.grant()
	}
	c.mu.Unlock()
	offer([]*link{l})
}

// holds notes that the end of the connection frees messages or queues.
func (c *wire10) holds() {
	c.broker.holds.Store(true)
	c.noteHolds()
}

// declareTemporary creates the queue of a dynamic terminus.
func (l *link) declareTemporary(ctx context.Context) (err error) {
	l.conn.holds()
	answer, err := l.queues.Declare(ctx, &frame.QueueDeclare{Exclusive: true})
	if err == nil {
		l.temporary = answer.(*frame.QueueDeclareOk).Queue
	}
	return err
}

// sendFlow sends the state of the link. The mutex is held.
func (l *link) sendFlow(drained bool) {
	l.session.sendFlow(amqp10.Uint(l.handle), amqp10.Uint(l.count), amqp10.Uint(l.credit), nil, amqp10.Bool(drained))
}

// detach notes the client's detach. The mutex is held.
func (l *link) detach(closed bool) {
	l.detached, l.suspended = true, !closed
	l.close()
	l.release()
}

// close ends the link behind its earlier steps. The mutex is held.
func (l *link) close() {
	if !l.closing {
		l.closing = true
		l.submit(l.finish)
		l.conn.changes.notify()
	}
}

// release frees the handle once both sides have detached. The mutex is held.
func (l *link) release() {
	if l.finished && l.detached {
		l.session.handles.give(l.handle)
		l.conn.links--
		l.memory.Close()
		l.session.release()
	}
}

// Fail implements channel.Closer.
func (l *link) Fail(err error, _ frame.ID) {
	e := errorOf10(err)
	if endsConnection(e) {
		l.conn.fail(e, 0)
	}
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	if l.attached && e.Code == frame.NotFound && !l.in.relays {
		e = withCondition(resourceDeleted, e)
	}
	l.failure = cmp.Or(l.failure, e)
	l.close()
}

// failed reports whether the link has an error.
func (l *link) failed() bool {
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	return l.failure != nil
}

// finish closes the channel, and only then sends the detach: a client that sees it finds its messages in their queue.
func (l *link) finish() {
	c, s := l.conn, l.session
	defer c.unfinished.Done()
	if l.role.sends() {
		l.stopSending()
	}
	if l.channel != nil {
		if err := l.channel.Flush(c.shared.Context); err != nil {
			l.Fail(err, 0) // a plain detach would say that the publishes are stored
		}
		ending := basic.ClosedByBroker // which blames no message
		if c.isAbandoned() {
			ending = basic.ConnectionLost
		}
		l.channel.Close(c.cleanup, ending)
	}
	if l.temporary != "" && !c.isEnding() {
		_, _ = l.queues.Declare(c.shared.Context, &frame.QueueDelete{Queue: l.temporary}) // else it ends with the connection
	}
	c.port.metrics.channels.Dec()

	c.mu.Lock()
	why := l.failure
	if why != nil && endsConnection(why) {
		why = nil
	}
	if l.role == consumes {
		c.consumers--
		l.forgetUnsettled()
	}
	if !c.isEnding() { // the channel reports nothing behind a failure, and the session's window must not wait for that
		_ = l.answer(l.in.publishing, errDiscarded)
		l.in.publishing = nil
	}
	if c.failure.Load() == nil && (!s.ending || why != nil) {
		s.send(amqp10.Detach.With(amqp10.Uint(l.handle), amqp10.Bool(!l.suspended), encodeError(why)))
	}
	l.finished = true
	l.release()
	c.mu.Unlock()

	if why != nil {
		c.port.metrics.count(why)
		c.logClient(fmt.Sprintf("AMQP link closed: %s: %s", conditionOf(why), description(why)))
	}
}
