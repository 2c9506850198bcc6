package amqp

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/basic"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// contentSlack is enough for the method and the header frame of most messages.
const contentSlack = 256

// openChannel is a channel from channel.open to the last channel.close-ok. It implements channel.Sender and
// channel.Closer.
type openChannel struct {
	conn      *wire091
	number    uint16
	memory    *budget.Account
	handler   handler
	commands  commandQueue[command]
	muted     atomic.Bool // the handler's frames are dropped
	failure   atomic.Pointer[failure]
	sentClose atomic.Bool
	timedOut  atomic.Bool
	consumes  atomic.Bool // the client has asked for messages

	// Only commands use these fields.
	finished bool
	gotNoAck bool   // the last get was without an ack
	batch    uint64 // counts the lists of commands that were taken from the queue

	// Only the reader uses these fields.
	content content
	closing bool // the client has sent channel.close
	refused bool // a failure waits behind earlier commands
	ack     frame.BasicAck
	nack    frame.BasicNack
	reject  frame.BasicReject

	transacts bool // the client has asked for transactions
	confirms  bool // or for confirms
}

func newOpenChannel(c *wire091, number uint16, memory *budget.Account) *openChannel {
	ch := &openChannel{conn: c, number: number, memory: memory, content: content{limits: c.shared}}
	ch.handler = c.session.open(&channel.Link{Connection: c.shared, Sender: ch, Closer: ch})
	c.port.metrics.channels.Inc()
	return ch
}

// receive handles a frame on the reader. It returns an error that closes the connection, or nil.
func (ch *openChannel) receive(f frame.Frame) error {
	switch {
	case ch.closing || ch.refused || ch.failure.Load() != nil:
		return ch.receiveWhileClosing(f)
	case ch.content.expects != 0:
		return ch.receiveContent(f)
	case f.Type != frame.TypeMethod:
		return frame.Errorf(frame.UnexpectedFrame, "expected method frame, got non method frame instead")
	case is[*frame.BasicPublish](f):
		return ch.beginPublish(f.Payload)
	}
	m, err := ch.decode(f)
	if err != nil {
		return err
	}
	switch m.(type) {
	case *frame.ChannelOpen, *frame.ChannelClose, *frame.ChannelCloseOk:
		return ch.receiveWhileClosing(f)
	case *frame.TxSelect:
		ch.transacts = true
		ch.conn.transacts.Store(true)
		ch.conn.mustRead.Store(true)
	case *frame.TxCommit, *frame.TxRollback:
		ch.content.uncommitted = 0
	case *frame.BasicConsume, *frame.BasicGet:
		ch.consumes.Store(true)
		ch.conn.mustRead.Store(true)
	case *frame.ConfirmSelect:
		ch.confirms = true
		ch.conn.mustRead.Store(true)
	}
	if ch.confirms || ch.transacts || mayHold(m) {
		ch.conn.noteHolds()
	}
	c := command{method: m, size: len(f.Payload)}
	ch.noteMethod(&c, f.Payload)
	ch.submit(c)
	return nil
}

// decode allocates nothing for a settle.
func (ch *openChannel) decode(f frame.Frame) (m frame.Method, err error) {
	switch frame.IDOf(f.Payload) {
	case ch.ack.ID():
		m = &ch.ack
	case ch.nack.ID():
		m = &ch.nack
	case ch.reject.ID():
		m = &ch.reject
	default:
		return frame.ReadMethod(f.Payload)
	}
	return m, frame.ReadInto(m, f.Payload)
}

// receiveWhileClosing discards all frames but those that open and close a channel.
func (ch *openChannel) receiveWhileClosing(f frame.Frame) error {
	ch.content.reset()
	switch {
	case is[*frame.BasicPublish](f):
		ch.conn.port.metrics.discarded.Inc()
	case is[*frame.ChannelOpen](f):
		return frame.Errorf(frame.ChannelError, "second 'channel.open' seen")
	case is[*frame.ChannelCloseOk](f) && ch.sentClose.Load() && !ch.closing:
		ch.conn.channels.remove(ch)
	case is[*frame.ChannelClose](f) && !ch.closing:
		ch.closing = true
		ch.conn.endStreak()
		ch.submit(command{step: func() {
			ch.finish()
			ch.conn.channels.remove(ch) // first, because the client may open it again at once
			if ch.conn.failure.Load() == nil {
				ch.conn.send(ch.number, nil, &frame.ChannelCloseOk{})
			}
		}})
	}
	return nil
}

func (ch *openChannel) beginPublish(payload []byte) error {
	c := ch.conn
	if err := frame.ReadInto(&ch.content.publish, payload); err != nil {
		return err
	}
	if ch.content.publish.Immediate {
		return frame.Errorf(frame.NotImplemented, "immediate=true")
	}
	ch.content.expects = frame.TypeHeader
	c.shared.Inflow.Arrived()
	c.changes.await(c.ending, func() bool { return !c.blocked.Load() })
	return nil
}

func (ch *openChannel) receiveContent(f frame.Frame) error {
	ch.conn.reading = ch
	body, whole, err := ch.content.add(f)
	if err == nil && !whole {
		return nil
	}
	publish := command{method: &ch.content.publish, properties: ch.content.properties, body: body}
	ch.conn.shared.Inflow.Arrived()
	defer ch.content.reset()
	switch {
	case err == nil:
		if ch.transacts {
			ch.content.uncommitted += ch.content.held
		}
		ch.notePublish(&publish)
		ch.submit(publish)
	case channel.ErrorOf(err).Hard():
		return err
	default:
		ch.refuse(err, publish.method.ID())
	}
	return nil
}

// refuse fails the channel behind its earlier commands.
func (ch *openChannel) refuse(err error, cause frame.ID) {
	ch.refused = true
	ch.submit(command{step: func() { ch.fail(err, cause) }})
}

// submit runs a command after the earlier ones. It runs a quick one itself if there are none.
func (ch *openChannel) submit(c command) {
	if c.isQuick() && ch.commands.takeTurn() {
		ch.run(c)
		if waiting := ch.commands.next(); waiting != nil {
			go ch.work(waiting)
		}
		return
	}
	ch.conn.addQueued(c.bytes())
	if ch.commands.push(c.copied()) {
		go ch.work(ch.commands.next())
	}
}

// work runs commands until none waits. The connection waits for it by a last command.
func (ch *openChannel) work(waiting []command) {
	for ; waiting != nil; waiting = ch.commands.next() {
		ch.batch++
		for i, c := range waiting {
			waiting[i] = command{}
			ch.run(c)
			ch.conn.addQueued(-c.bytes())
			ch.conn.changes.notify()
		}
	}
}

func (ch *openChannel) run(c command) {
	switch {
	case c.step != nil:
		c.step()
	case c.owedBy != nil:
		ch.runOwed(ch.conn.shared.Context, c)
	case !ch.isOver():
		if err := ch.handle(ch.conn.shared.Context, c); err != nil {
			ch.fail(err, c.method.ID())
		}
	}
}

// isOver reports whether the client's methods no longer run.
func (ch *openChannel) isOver() bool {
	return ch.finished || ch.failure.Load() != nil || ch.conn.failure.Load() != nil
}

func (ch *openChannel) handle(ctx context.Context, c command) error {
	switch m := c.method.(type) {
	case *frame.BasicPublish:
		return ch.handler.Publish(m, c.properties, c.body)
	case *frame.BasicGet:
		return ch.get(ctx, m)
	case *frame.BasicAck, *frame.BasicNack, *frame.BasicReject:
		return ch.handler.Handle(ctx, m)
	case *frame.ChannelFlowOk, *frame.BasicCancelOk: // some clients answer the server's basic.cancel
		return nil
	case *frame.ChannelFlow:
		if !m.Active {
			return frame.Errorf(frame.NotImplemented, "active=false")
		}
		ch.Send(&frame.ChannelFlowOk{Active: true})
		return nil
	case *frame.AccessRequest: // of AMQP 0-8; php-amqplib can still send it
		ch.Send(&frame.AccessRequestOk{Ticket: 1})
		return nil
	}
	switch id := c.method.ID(); {
	case !id.IsRequest() || id.Class() == frame.ClassConnection:
		return frame.Errorf(frame.CommandInvalid, "a client cannot send '%v' on a channel", id)
	case isDeclaration(id):
		// A purge or a count must not overtake the channel's publishes and settles, one of which may fail it.
		if err := ch.handler.Flush(ctx); err != nil || ch.isOver() {
			return err
		}
		if c.repeatable != nil {
			return ch.declare(ctx, c)
		}
	}
	return ch.handler.Handle(ctx, c.method)
}

// get waits until the client has read enough, because no credit limits gets.
func (ch *openChannel) get(ctx context.Context, m *frame.BasicGet) error {
	c := ch.conn
	// The client can be quicker than the writer, which acks the last message. That ack may free the next one.
	if ch.gotNoAck {
		c.out.awaitWritten(c.hurried)
	}
	ch.gotNoAck = m.NoAck
	c.gets <- struct{}{}
	defer func() { <-c.gets }()
	if !c.out.progress.await(c.hurried, c.hasRoom) {
		return nil
	}
	return ch.handler.Handle(ctx, m)
}

// fail closes the channel after its earlier publishes are confirmed, or else the connection.
func (ch *openChannel) fail(err error, cause frame.ID) {
	e := channel.ErrorOf(err)
	if e.Hard() {
		ch.conn.fail(e, cause)
	} else if ch.failure.CompareAndSwap(nil, &failure{e, cause}) {
		ch.submit(command{step: ch.finish})
	}
}

// finish closes the handler, and only then reports a failure: a client that sees the channel closed
// finds its messages in their queues. It is a step, and does nothing the second time.
func (ch *openChannel) finish() {
	if ch.finished {
		return
	}
	ch.finished = true
	c := ch.conn
	if err := ch.handler.Flush(c.shared.Context); err != nil {
		ch.fail(err, 0) // close-ok would say that the publishes are stored
	}
	ch.muted.Store(true)
	if !ch.timedOut.Load() { // a worker that hangs may never read again
		c.out.awaitWritten(c.hurried) // a message without acks is settled when it is written
	}
	ch.handler.Close(c.cleanup, ch.ending())
	c.port.metrics.channels.Dec()
	if f := ch.failure.Load(); f != nil {
		c.port.metrics.count(f.Error)
		ch.logFailure(f)
		ch.sentClose.Store(true)
		c.send(ch.number, nil, &frame.ChannelClose{Code: f.Code, Text: f.Text, Cause: f.cause})
	}
}

// ending returns how a finished channel has ended.
func (ch *openChannel) ending() basic.Ending {
	switch c := ch.conn; {
	case c.isAbandoned():
		return basic.ConnectionLost
	case c.failure.Load() != nil || ch.failure.Load() != nil:
		return basic.ClosedByBroker
	}
	return basic.ClosedByClient
}

// logFailure logs why the channel is closed. TimeOut has logged more, and passive declares ask whether a name exists.
func (ch *openChannel) logFailure(f *failure) {
	declares := f.cause == new(frame.QueueDeclare).ID() || f.cause == new(frame.ExchangeDeclare).ID()
	if ch.timedOut.Load() || (declares && f.Code == frame.NotFound) {
		return
	}
	ch.conn.logClient(fmt.Sprintf("AMQP channel closed: %d %s", f.Code, f.Text))
}

// Send implements channel.Sender.
func (ch *openChannel) Send(methods ...frame.Method) {
	ch.conn.send(ch.number, &ch.muted, methods...)
}

// SendContent implements channel.Sender.
func (ch *openChannel) SendContent(m frame.Method, properties, body []byte, leased *client.MessageID, written func()) bool {
	c := ch.conn
	if sharesBody(body, leased) {
		return c.sendShared(&ch.muted, frame.NewContent(ch.number, m, properties, len(body), c.frameMax), body, leased, written)
	}
	return c.out.add(&ch.muted, mark{written: written}, func(b []byte) []byte {
		b = slices.Grow(b, len(properties)+len(body)+len(body)/(c.frameMax-frame.Overhead)*frame.Overhead+contentSlack)
		return frame.AppendContent(frame.AppendMethod(b, ch.number, m), ch.number, properties, body, c.frameMax)
	})
}

// TimeOut implements channel.Closer. The reply begins like RabbitMQ's.
func (ch *openChannel) TimeOut(queue, consumerTag string, limit time.Duration) {
	c := ch.conn
	holder := "basic.get"
	if consumerTag != "" {
		holder = fmt.Sprintf("consumer %.64q", consumerTag)
	}
	why := fmt.Sprintf("consumer timeout: %s did not ack a message of queue %.100q in vhost %.40q within %v", holder, queue, c.vhost, limit)
	c.port.o.Refusals.Log(slog.LevelWarn, "", "AMQP channel closed: "+why, c.peer.remote)
	ch.timedOut.Store(true)
	ch.Fail(frame.Errorf(frame.PreconditionFailed, "delivery acknowledgement on channel %d timed out. Timeout value used: %d ms. "+
		"Ack sooner, or raise x-consumer-timeout or the policy's consumer-timeout of queue '%s'", ch.number, limit.Milliseconds(), queue), 0)
}

// Fail implements channel.Closer. It mutes at once, so that no later confirm covers a failed publish.
func (ch *openChannel) Fail(err error, cause frame.ID) {
	if wasMuted := ch.muted.Swap(true); !wasMuted || channel.ErrorOf(err).Hard() {
		ch.fail(err, cause)
	}
}
