package amqp

import (
	"context"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/budget"
	rabbit "github.com/ferrymq/ferrymq/internal/rabbit/message"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/table"
)

// outbound is the part of a link on which the door sends. The step open sets the first two fields, and the mutex of the
// connection guards the others.
type outbound struct {
	settled bool   // the client acks nothing
	sizeMax uint64 // of the messages that it takes; 0: any
	overdue bool   // messages have timed out, and the client has settled none of them since
	flows   uint64 // that have set the credit
	starved bool   // it is among those of its session
}

// linkArguments has the arguments of a consumer in 0-9-1 for the properties of a link.
var linkArguments = map[string]string{"rabbitmq:priority": "x-priority", "rabbitmq:consumer-timeout": "x-consumer-timeout"}

func (l *link) openSource(ctx context.Context, attach, source *amqp10.Fields) (err error) {
	dynamic := source.Bool(terminusDynamic)
	replies := dynamic && source.Items[sourceCapabilities].Has(volatileQueue)
	if replies {
		attach.Items[attachSenderMode] = amqp10.Fixed(amqp10.TypeUbyte, senderSettles)
	}
	l.out.settled = attach.Uint(attachSenderMode, 0) == senderSettles
	l.out.sizeMax, _ = attach.Items[attachSizeMax].Uint()
	// Java's libraries ask for a failure, which at each deploy would hit all that they have prefetched.
	source.Items[sourceDefaultOutcome] = released
	if l.role == getsResponses {
		return nil
	}
	m := frame.BasicConsume{NoAck: l.out.settled}
	for key, value := range attach.Items[attachProperties].Entries() {
		n, isNumber := value.Int()
		if name := linkArguments[key.Text()]; name != "" && !isNumber {
			return frame.Errorf(frame.CommandInvalid, "the link property %s must be an integer", key.Text())
		} else if name != "" {
			m.Arguments = m.Arguments.With(name, table.Int(n))
		}
	}
	switch {
	case replies:
		m.Queue = channel.DirectReplyTo
	case dynamic:
		err = l.declareTemporary(ctx)
		m.Queue = l.temporary
	default:
		m.Queue, err = queueOf(source.Text(terminusAddress))
	}
	if err != nil {
		return err
	}
	l.conn.holds()
	queue, err := l.channel.Attach(ctx, m)
	if dynamic {
		source.Items[terminusAddress] = queueAddress(queue)
	}
	return err
}

func queueOf(address string) (string, error) {
	from, err := parseAddress(address)
	if err == nil && (from.Exchange != "" || from.RoutingKey == channel.DirectReplyTo) {
		err = frame.Errorf(frame.CommandInvalid, "the source %.100q is not a queue: use /queues/NAME, or a dynamic source for direct replies", address)
	}
	return from.RoutingKey, err
}

// offer lets links send what waits for their credit or their session's window.
func offer(links []*link) {
	for _, l := range links {
		if l.role == consumes {
			l.channel.Offer()
		} else if l.role == getsResponses {
			l.conn.changes.notify()
		}
	}
}

// answerFlow sends the state of the link. For a drain, it first sends the messages that the queue has, and then uses up
// the credit, unless a later flow has replaced it.
func (l *link) answerFlow(drain bool) {
	c := l.conn
	flows := l.out.flows // only the reader changes it
	l.submitCounted(0, func() {
		if drain && l.role == consumes && !l.isClosing() {
			_ = l.channel.Drain(c.shared.Context) // the connection is closing
			c.changes.await(c.ending, l.hasSentAll)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if drain = drain && flows == l.out.flows; drain {
			l.count, l.credit = l.count+l.credit, 0
		}
		if l.attached && !l.closing {
			l.sendFlow(drain)
		}
	})
}

func (l *link) isClosing() bool {
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	return l.closing
}

// hasSentAll reports whether the link is not in the middle of a message.
func (l *link) hasSentAll() bool {
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	return l.closing || l.session.rest == nil || l.session.rest.link != l
}

// Credit implements basic.Receiver.
func (l *link) Credit() int {
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	if !l.maySend() {
		return 0
	}
	return int(min(l.credit, math.MaxInt32/2))
}

// maySend reports whether the link can begin a message. If only its session lacks room, the link is offered again
// once there is some. The mutex is held.
func (l *link) maySend() bool {
	s := l.session
	if !l.attached || l.closing || l.credit == 0 || l.out.overdue {
		return false
	}
	hasRoom := s.room > 0 && s.rest == nil
	if !hasRoom && !l.out.starved {
		l.out.starved, s.starved = true, append(s.starved, l)
	}
	return hasRoom
}

// Deliver implements basic.Receiver.
func (l *link) Deliver(tag uint64, m *client.Delivery, content rabbit.Content, written func()) bool {
	out := outgoing{tag: tag, leased: &m.ID, written: written}
	out.head, out.body, out.tail = sections.Restore(content.Properties, m.Body,
		sections.Delivery{Exchange: content.Exchange, Key: content.Key, Redelivered: m.Redelivered, Failures: m.Failures})
	if size := out.size(); l.out.sizeMax > 0 && uint64(size) > l.out.sizeMax {
		l.Fail(frame.Errorf(frame.ContentTooLarge, "message %v has %d bytes, and the max-message-size of the link is %d", m.ID, size, l.out.sizeMax), 0)
		return false
	}
	return l.send(&out)
}

// outgoing is a message for the client.
type outgoing struct {
	head, body, tail []byte
	tag              uint64            // in its channel; 0 for a response
	leased           *client.MessageID // see channel.Sender
	written          func()
}

func (m *outgoing) size() int { return len(m.head) + len(m.body) + len(m.tail) }

// send sends a message, unless the link has no credit or the session no room.
func (l *link) send(m *outgoing) (sent bool) {
	c, s := l.conn, l.session
	c.mu.Lock()
	defer c.mu.Unlock()
	if !l.maySend() {
		return false
	}
	t := transfers{amqp10.Delivery{Channel: s.number, Handle: l.handle, ID: s.nextID, Settled: l.out.settled}, c.frameMax - amqp10.TransferOverhead}
	shared, copied := t.count(len(m.head))+t.count(len(m.body))+t.count(len(m.tail)), t.count(m.size())
	switch {
	case sharesBody(m.body, m.leased) && shared <= s.room:
		c.sendShared(nil, t.layout(m), m.body, m.leased, m.written)
		s.countSent(shared)
	case copied <= s.room:
		c.out.add(nil, mark{written: m.written}, func(b []byte) []byte { return t.append(b, false, m.head, m.body, m.tail) })
		s.countSent(copied)
	default:
		s.keepRest(l, t.append(nil, false, m.head, m.body, m.tail), m.written)
	}
	if m.tag != 0 && !l.out.settled {
		s.unsettled[t.ID] = sentMessage{l, m.tag}
	}
	s.nextID, l.count, l.credit = s.nextID+1, l.count+1, l.credit-1
	return true
}

func (s *session10) countSent(frames uint32) { s.nextOut, s.room = s.nextOut+frames, s.room-frames }

// transfers splits a message into frames with at most step bytes of it.
type transfers struct {
	amqp10.Delivery
	step int
}

func (t transfers) count(size int) uint32 { return uint32((size + t.step - 1) / t.step) }

// append appends the frames with these parts. more says whether further frames follow.
func (t transfers) append(b []byte, more bool, parts ...[]byte) []byte {
	size := 0
	for _, part := range parts {
		size += len(part)
	}
	b = slices.Grow(b, size+int(t.count(size))*amqp10.TransferOverhead)
	room := 0
	for _, part := range parts {
		for len(part) > 0 {
			if room == 0 {
				room = min(size, t.step)
				size -= room
				b = t.AppendTransfer(b, room, more || size > 0)
			}
			n := min(len(part), room)
			b, part, room = append(b, part[:n]...), part[n:], room-n
		}
	}
	return b
}

// layout gives the body frames of its own.
func (t transfers) layout(m *outgoing) frame.Layout {
	return frame.Layout{
		Before: t.append(nil, true, m.head), After: t.append(nil, false, m.tail), Size: len(m.body), Step: t.step,
		Full: t.AppendTransfer(nil, t.step, true), Last: t.AppendTransfer(nil, (len(m.body)-1)%t.step+1, len(m.tail) > 0),
	}
}

// restOfMessage has the frames of a message that wait for the window of its session. The session begins no other
// message meanwhile.
type restOfMessage struct {
	link    *link
	frames  []byte
	written func()
	memory  *budget.Account
}

// keepRest sends the frames that the session has room for, and keeps the others. The mutex is held.
func (s *session10) keepRest(l *link, frames []byte, written func()) {
	c, pool := s.conn, &s.conn.port.o.Budget.Deliveries
	if channel.IsLarge(len(frames)) {
		pool = &c.port.o.Budget.LargeOut
	}
	s.rest = &restOfMessage{l, frames, written, pool.OpenFor(budget.Client{Evict: c.evict, Patience: func() time.Duration { return busyPatience }})}
	s.rest.memory.Force(len(frames))
	s.sendRest()
}

// sendRest is called with the mutex held.
func (s *session10) sendRest() {
	r, end := s.rest, 0
	for ; s.room > 0 && end < len(r.frames); s.countSent(1) {
		end += int(binary.BigEndian.Uint32(r.frames[end:]))
	}
	var then mark
	if end == len(r.frames) {
		then.written = r.written
		s.dropRest()
	}
	if end > 0 {
		s.conn.out.add(nil, then, func(b []byte) []byte { return append(b, r.frames[:end]...) })
		r.frames = r.frames[end:]
		r.memory.Stall()
	}
}

// dropRest is called with the mutex held.
func (s *session10) dropRest() {
	s.rest.memory.Close()
	s.rest = nil
	s.conn.changes.notify()
}

// resume sends the rest of a message, and returns the links that may send again. The mutex is held.
func (s *session10) resume() (links []*link) {
	if s.rest != nil {
		s.sendRest()
	}
	if s.room == 0 || len(s.starved) == 0 {
		return nil
	}
	// The first one may use up the window, and must then come last.
	links, s.starved = append(s.starved[1:], s.starved[0]), nil
	for _, l := range links {
		l.out.starved = false
	}
	return links
}

// stopSending is the first part of finish. The detach that follows aborts a message that has begun.
func (l *link) stopSending() {
	c, s := l.conn, l.session
	c.mu.Lock()
	if s.rest != nil && s.rest.link == l {
		s.dropRest()
	}
	s.starved = slices.DeleteFunc(s.starved, func(other *link) bool { return other == l })
	others := s.resume()
	c.mu.Unlock()
	offer(others)

	if l.out.settled {
		c.out.awaitWritten(c.hurried) // such a message is acked when it is written
	}
}
