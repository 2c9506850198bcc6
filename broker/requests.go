package broker

import (
	"crypto/sha256"
	"fmt"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// take handles a frame. An error ends the connection.
func (c *conn) take(f transport.Frame) error {
	if err := c.useRules(); err != nil {
		return err
	}
	switch f.Op {
	case transport.OpPublish:
		return c.publish(f)
	case transport.OpSettle:
		return c.settle(f)
	case transport.OpCredit:
		return c.credit(f)
	case transport.OpPing:
		return c.sendFrame(transport.Frame{Op: transport.OpPong, Stream: f.Stream})
	case transport.OpPong:
		return nil
	case transport.OpOpen:
		return c.open(f)
	case transport.OpAttach:
		return c.attach(f)
	case transport.OpEnd:
		return c.endSession(f)
	case transport.OpConsume, transport.OpCancel,
		transport.OpQueueCreate, transport.OpQueueUpdate, transport.OpQueueDelete, transport.OpQueuePurge, transport.OpQueuePause,
		transport.OpQueueBreaker, transport.OpGroupResume, transport.OpTenantWeight,
		transport.OpTopicCreate, transport.OpTopicDelete, transport.OpSubscribe:
		return c.adminOp(&f)
	case transport.OpCommit:
		return c.commit(f)
	case transport.OpRequest:
		return c.request(f)
	case transport.OpReply:
		return c.reply(f)
	case transport.OpAwait:
		return c.await(f)
	case transport.OpAmend:
		return c.amend(f)
	case transport.OpQuery:
		return c.query(f)
	case transport.OpControl:
		return c.control(f)
	case transport.OpHello:
		return transport.Errorf(api.CodeHandshake, "a second Hello")
	case transport.OpHelloOK, transport.OpReattach, transport.OpEvents, transport.OpError,
		transport.OpGoAway, transport.OpQueryReply:
		return transport.Errorf(api.CodeMalformed, "a client must not send %v", f.Op)
	}
	if f.Op >= transport.OpPeerHello && f.Op <= transport.OpPeerReply {
		return transport.Errorf(api.CodeMalformed, "a client must not send %v", f.Op)
	}
	// A newer client may use new frames. That is no reason to end the connection.
	e := transport.Errorf(api.CodeUnsupported, "unknown op %d", uint16(f.Op))
	return c.sendFrame(transport.Frame{Op: transport.OpError, Stream: f.Stream, Payload: e.AppendTo(nil)})
}

// begin counts a request and returns its operation. It returns false if the connection has
// ended.
func (c *conn) begin(f *transport.Frame, items int) (op, bool) {
	cost := len(f.Payload) + transport.HeaderSize
	o := op{conn: c, stream: f.Stream, items: uint32(items), cost: int32(cost), since: c.b.now()}
	return o, c.admit(cost)
}

// submit passes the command of an attached session to the dispatcher of its group. If the
// user lacks a right or exceeds a rate, or the dispatcher refuses it, submit answers it.
func (c *conn) submit(o op, x command.Command) {
	if why := c.rights.checkCommand(x); why != "" {
		e := c.deny(commandEvent(x), why)
		c.answer(&o, refusal(e.Code, e.Message))
		return
	}
	if r, ok := c.count(&o, x); !ok {
		c.answer(&o, r)
		return
	}
	if !isTraffic(x.Kind()) {
		o.event = new(commandEvent(x))
	}
	if r, taken := o.handle.dispatcher.submit(o, o.handle.session, x); !taken {
		c.answer(&o, r)
	}
}

// operation finds the handle of a numbered operation. It returns false if the operation was
// answered with an error.
func (c *conn) operation(f *transport.Frame, h *transport.OpHeader, items int) (op, command.OpHeader, bool) {
	o, ok := c.begin(f, items)
	if !ok {
		return o, command.OpHeader{}, false
	}
	o.handle = c.handles[h.Handle]
	if o.handle == nil {
		c.answer(&o, refusal(api.CodeInvalid, fmt.Sprintf("handle %d is not attached", h.Handle)))
		return o, command.OpHeader{}, false
	}
	return o, command.OpHeader{
		Session: o.handle.session, Connection: o.handle.connection.Load(), Epoch: o.handle.epoch,
		Number: h.Number, AnsweredThrough: h.AnsweredThrough,
		Ordered: h.Ordered, Predecessor: h.Predecessor,
	}, true
}

func (c *conn) open(f transport.Frame) error {
	var m transport.Open
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	o, ok := c.begin(&f, 0)
	if !ok {
		return nil
	}
	d := c.b.dispatchers[m.Group]
	if d == nil {
		c.answer(&o, noGroup(m.Group))
		return nil
	}
	secret := sha256.Sum256(m.Secret[:])
	x := &command.Open{Session: m.Session, Secret: secret, Principal: c.sessionPrincipal(), IdleExpiryMillis: m.IdleExpiryMs}
	if r, taken := d.submit(o, m.Session, x); !taken {
		c.answer(&o, r)
	}
	return nil
}

func noGroup(group uint32) transport.Result {
	return refusal(api.CodeNotFound, fmt.Sprintf("this node has no replica of group %d", group))
}

func (c *conn) attach(f transport.Frame) error {
	var m transport.Attach
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	o, ok := c.begin(&f, 0)
	if !ok {
		return nil
	}
	h, refused := c.handleFor(&m)
	if h == nil {
		c.answer(&o, refused)
		return nil
	}
	o.handle = h
	h.drawConnection()
	o.terms = termsOf(&o, true)
	revision := c.rights.rules.Revision()
	if !h.attached.Load() {
		h.revision.Store(revision)
	}
	secret := sha256.Sum256(m.Secret[:])
	c.submit(o, &command.Attach{
		Session: h.session, Connection: h.connection.Load(), Again: h.attached.Load(),
		Secret: secret, Epoch: h.epoch, Node: c.b.o.Node, Resume: m.Resume, Tokens: m.Tokens,
		Revision: revision, Principal: c.sessionPrincipal(),
	})
	return nil
}

// handleFor returns the handle for an Attach, and creates it if necessary.
func (c *conn) handleFor(m *transport.Attach) (*handle, transport.Result) {
	d := c.b.dispatchers[m.Group]
	if d == nil {
		return nil, noGroup(m.Group)
	}
	if len(m.Tokens) > api.MaxHeldTokens {
		return nil, refusal(api.CodeTooLarge, fmt.Sprintf("%d tokens, at most %d", len(m.Tokens), api.MaxHeldTokens))
	}
	for i := 1; i < len(m.Tokens); i++ {
		if m.Tokens[i] <= m.Tokens[i-1] {
			return nil, refusal(api.CodeInvalid, "tokens do not ascend")
		}
	}
	old := c.handles[m.Handle]
	if old != nil && old.dispatcher == d && old.session == m.Session && old.epoch == m.Epoch && !old.ended.Load() {
		return old, transport.Result{}
	}
	switch {
	case old == nil:
		if len(c.handles) >= c.b.o.HandlesMax {
			c.dropEnded()
		}
		if len(c.handles) >= c.b.o.HandlesMax {
			return nil, refusal(api.CodeLimit, fmt.Sprintf("more than %d sessions on a connection", c.b.o.HandlesMax))
		}
	case !old.ended.Load() && (old.dispatcher != d || old.session != m.Session):
		return nil, refusal(api.CodeInvalid, fmt.Sprintf("handle %d belongs to another session", m.Handle))
	default: // the same session with another epoch, or one that has ended
		c.release(old, false)
	}
	h := &handle{conn: c, dispatcher: d, number: m.Handle, session: m.Session, epoch: m.Epoch}
	c.handles[m.Handle] = h
	d.sessions.add(h)
	return h, transport.Result{}
}

func (c *conn) dropEnded() {
	for number, h := range c.handles {
		if h.ended.Load() {
			c.release(h, false)
			delete(c.handles, number)
		}
	}
}

// release removes a handle. If gone is set, the connection has ended, and the session is
// detached.
func (c *conn) release(h *handle, gone bool) {
	h.dispatcher.sessions.remove(h)
	if !gone || h.ended.Load() {
		return
	}
	d := command.Detach{Session: h.session, Connection: h.connection.Load(), Epoch: h.epoch, Node: c.b.o.Node, Cause: command.DetachConnection}
	h.dispatcher.submitOwn(ownCommand{kind: command.KindDetach, session: h.session, command: command.Append(nil, &d)})
}

func (c *conn) endSession(f transport.Frame) error {
	var m transport.End
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	o, head, ok := c.operation(&f, &transport.OpHeader{Handle: m.Handle}, 0)
	if !ok {
		return nil
	}
	c.submit(o, &command.End{Session: head.Session, Connection: head.Connection, Epoch: head.Epoch})
	return nil
}
