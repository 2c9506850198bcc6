package broker

import (
	"context"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

func serveControl(c *conn, f transport.Frame) error {
	var m transport.Control
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	if !c.routes && m.Group == c.home {
		m.Group = route.Main // the client knows no other group, and means the cluster
	}
	return c.respond(f.Stream, func(ctx context.Context) (transport.QueryReply, error) {
		if c.principal.User != access.AdminUser {
			if err := c.b.comparer.forControl(ctx, &m); err != nil {
				return transport.QueryReply{}, err
			}
		}
		r, err := c.currentRights(ctx)
		if err != nil {
			return transport.QueryReply{}, err
		}
		if why := r.checkControl(&m); why != "" {
			return transport.QueryReply{}, c.deny(controlEvent(&m), why)
		}
		c.controls.Add(1)
		context.AfterFunc(ctx, func() { c.controls.Add(-1) }) // respond cancels ctx after the reply
		before := fsm.Catalog{Layout: layoutOf(&c.b.o), Access: fsm.Access{Rules: r.rules}}
		reply, err := control(ctx, c.b, &m)
		c.auditControl(&m, before, reply.Body, err)
		return reply, err
	})
}

// control performs a control that was allowed.
func control(ctx context.Context, b *Broker, m *transport.Control) (transport.QueryReply, error) {
	switch m.Kind {
	case transport.ControlCloseConnection:
		return transport.QueryReply{}, closeConnection(ctx, b, m)
	case transport.ControlSetAccess, transport.ControlSetCertificates:
		return changeUsers(ctx, b.comparer, m.Kind, m.Body)
	}
	return b.o.Admin.Control(ctx, *m)
}

// closeConnection ends the sessions of a connection and closes it. The sessions end first:
// otherwise the client could attach them again elsewhere, and keep its messages.
func closeConnection(ctx context.Context, b *Broker, m *transport.Control) error {
	if m.Node != b.o.Node {
		if !slices.ContainsFunc(b.o.Peers.Nodes(), func(n transport.NodeInfo) bool { return n.Node == m.Node }) {
			return transport.Errorf(api.CodeNotFound, "node %q", m.Node)
		}
		_, err := b.o.Peers.Request(ctx, m.Node, requestCloseConnection, m.AppendTo(nil))
		return err
	}
	var which transport.ConnectionClose
	if err := which.Decode(m.Body); err != nil {
		return err
	}
	c := b.conns.find(which.Number)
	if c == nil {
		return transport.Errorf(api.CodeNotFound, "node %s has no connection %d", b.o.Node, which.Number)
	}
	for _, sh := range b.shards.all() {
		if err := endSessions(ctx, sh, c); err != nil {
			return err
		}
	}
	b.log.Info("connection closed by an operator", "remote", c.t.RemoteAddr(), "name", c.identity.name)
	e := transport.Errorf(api.CodeSessionExpired, "an operator closed the connection")
	if err := c.t.Abort(e, closeTimeout); err != nil {
		b.log.Debug("close of a connection", "remote", c.t.RemoteAddr(), "err", err)
	}
	return nil
}

// onCloseConnection answers requestCloseConnection.
func onCloseConnection(ctx context.Context, b *Broker, body []byte) ([]byte, error) {
	var m transport.Control
	if err := m.Decode(body); err != nil {
		return nil, err
	}
	return nil, closeConnection(ctx, b, &m)
}

// endPoll is how often endSessions checks whether the sessions have ended.
const endPoll = 5 * time.Millisecond

// endSessions ends the sessions of a connection, and waits until the state machine has done
// so.
func endSessions(ctx context.Context, sh *shard, c *conn) error {
	handles := slices.DeleteFunc(sh.handles(), func(h *handle) bool { return h.conn != c })
	if _, err := sh.leader(); err != nil && (len(handles) > 0 || !hasLayout(sh.o)) {
		return err
	}
	for _, h := range handles {
		h.End()
	}
	// The End of a refused Attach is fenced, so its session may never end.
	handles = slices.DeleteFunc(handles, func(h *handle) bool { return !h.Attached() })
	poll := time.NewTicker(endPoll)
	defer poll.Stop()
	for {
		states, err := sh.sessionsOf(ctx, handles, "")
		ended := err == nil // otherwise the leader changes
		for i, s := range states {
			ended = ended && (!s.Exists || s.Epoch != handles[i].Epoch)
		}
		if ended {
			return nil
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
