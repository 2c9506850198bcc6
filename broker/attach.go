package broker

import (
	"crypto/sha256"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The operations that open, attach and end sessions.

func decodeOpen(in *intake, payload []byte) (command.Command, error) {
	var m transport.Open
	if err := m.Decode(payload); err != nil {
		return nil, err
	}
	if in.dispatcher = in.c.b.dispatchers[m.Group]; in.dispatcher == nil {
		return nil, noGroup(m.Group)
	}
	in.session = m.Session
	secret := sha256.Sum256(m.Secret[:])
	return &command.Open{Session: m.Session, Secret: secret, Principal: in.c.sessionPrincipal(), IdleExpiryMillis: m.IdleExpiryMs}, nil
}

func noGroup(group uint32) error {
	return refuse(api.CodeNotFound, "this node has no replica of group %d", group)
}

func decodeAttach(in *intake, payload []byte) (command.Command, error) {
	var m transport.Attach
	if err := m.Decode(payload); err != nil {
		return nil, err
	}
	h, err := in.handleFor(&m)
	if err != nil {
		return nil, err
	}
	in.use(h)
	h.drawConnection()
	in.setTerms(true)
	revision := in.c.rights.rules.Revision()
	if !h.attached.Load() {
		h.revision.Store(revision)
	}
	return &command.Attach{
		Session: h.session, Connection: h.connection.Load(), Again: h.attached.Load(),
		Secret: sha256.Sum256(m.Secret[:]), Epoch: h.epoch, Node: in.o.Node, Resume: m.Resume, Tokens: m.Tokens,
		Revision: revision, Principal: in.c.sessionPrincipal(),
	}, nil
}

func decodeEnd(in *intake, payload []byte) (command.Command, error) {
	var m transport.End
	if err := m.Decode(payload); err != nil {
		return nil, err
	}
	head, err := in.header(&transport.OpHeader{Handle: m.Handle}, 0)
	return &command.End{Session: head.Session, Connection: head.Connection, Epoch: head.Epoch}, err
}

// handleFor returns the handle for an Attach, and creates it if necessary.
func (in *intake) handleFor(m *transport.Attach) (*handle, error) {
	d := in.c.b.dispatchers[m.Group]
	if d == nil {
		return nil, noGroup(m.Group)
	}
	if len(m.Tokens) > api.MaxHeldTokens {
		return nil, refuse(api.CodeTooLarge, "%d tokens, at most %d", len(m.Tokens), api.MaxHeldTokens)
	}
	for i := 1; i < len(m.Tokens); i++ {
		if m.Tokens[i] <= m.Tokens[i-1] {
			return nil, refuse(api.CodeInvalid, "tokens do not ascend")
		}
	}
	old := in.handles[m.Handle]
	if old != nil && old.dispatcher == d && old.session == m.Session && old.epoch == m.Epoch && !old.ended.Load() {
		return old, nil
	}
	switch {
	case old == nil:
		if len(in.handles) >= in.o.HandlesMax {
			in.dropEnded()
		}
		if len(in.handles) >= in.o.HandlesMax {
			return nil, refuse(api.CodeLimit, "more than %d sessions on a connection", in.o.HandlesMax)
		}
	case !old.ended.Load() && (old.dispatcher != d || old.session != m.Session):
		return nil, refuse(api.CodeInvalid, "handle %d belongs to another session", m.Handle)
	default: // the same session with another epoch, or one that has ended
		in.release(old, false)
	}
	h := &handle{conn: in.c, dispatcher: d, number: m.Handle, session: m.Session, epoch: m.Epoch}
	in.handles[m.Handle] = h
	d.sessions.add(h)
	return h, nil
}

func (in *intake) dropEnded() {
	for number, h := range in.handles {
		if h.ended.Load() {
			in.release(h, false)
			delete(in.handles, number)
		}
	}
}

// release removes a handle. If gone is set, the connection has ended, and the session is
// detached.
func (in *intake) release(h *handle, gone bool) {
	h.dispatcher.sessions.remove(h)
	if !gone || h.ended.Load() {
		return
	}
	d := command.Detach{Session: h.session, Connection: h.connection.Load(), Epoch: h.epoch, Node: in.o.Node, Cause: command.DetachConnection}
	h.dispatcher.submitOwn(ownCommand{kind: command.KindDetach, session: h.session, command: command.Append(nil, &d)})
}

// detach reports to the groups that the sessions of this connection are detached.
func (in *intake) detach() {
	for _, h := range in.handles {
		in.release(h, true)
	}
}
