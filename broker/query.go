package broker

import (
	"context"
	"errors"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	queryTimeout = 10 * time.Second
	pageDefault  = 100
	pageMax      = 1000 // queues, topics or messages in a reply

	// requestQuery is the kind of PeerRequest with a Query for a leader.
	requestQuery = "query"
)

func serveQuery(c *conn, f transport.Frame) error {
	var q transport.Query
	if err := q.Decode(f.Payload); err != nil {
		return err
	}
	return c.respond(f.Stream, func(ctx context.Context) (transport.QueryReply, error) {
		var notCompared error
		if c.principal.User != access.AdminUser && (!q.Stale || c.b.withholdsContents(&q)) {
			notCompared = c.b.compareRules(ctx) // without a leader, the query fails or is answered as a stale one
		}
		r, err := c.currentRights(ctx)
		if err != nil {
			return transport.QueryReply{}, err
		}
		event, audited := queryEvent(&q)
		if why := r.checkQuery(&q); why != "" {
			return transport.QueryReply{}, c.deny(event, why)
		}
		var reply transport.QueryReply
		if notCompared != nil && c.b.withholdsContents(&q) {
			err = transport.Errorf(api.CodeNoLeader, "node %s has reached no leader for %v, so it shows contents of messages only to the user admin", c.b.o.Node, contentsLease)
		} else {
			reply, err = c.b.visibleQuery(ctx, r, q)
		}
		if err == nil && !reply.Stale {
			err = notCompared // a leader has answered after all, and may have newer rules
		}
		if audited {
			event.Code = outcomeOf(err)
			c.audit(event)
		}
		return reply, err
	})
}

func serveControl(c *conn, f transport.Frame) error {
	var m transport.Control
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	return c.respond(f.Stream, func(ctx context.Context) (transport.QueryReply, error) {
		if c.principal.User != access.AdminUser {
			if err := c.b.compareForControl(ctx, &m); err != nil {
				return transport.QueryReply{}, err
			}
		}
		r, err := c.currentRights(ctx)
		if err != nil {
			return transport.QueryReply{}, err
		}
		if why := r.need("", access.Admin); why != "" {
			return transport.QueryReply{}, c.deny(controlEvent(&m), why)
		}
		c.controls.Add(1)
		context.AfterFunc(ctx, func() { c.controls.Add(-1) }) // respond cancels ctx after the reply
		reply, err := c.b.control(ctx, &m)
		c.auditControl(&m, r.rules, reply.Body, err)
		return reply, err
	})
}

func (b *Broker) control(ctx context.Context, m *transport.Control) (transport.QueryReply, error) {
	switch m.Kind {
	case transport.ControlCloseConnection:
		return transport.QueryReply{}, b.closeConnection(ctx, m)
	case transport.ControlSetAccess, transport.ControlSetCertificates:
		return b.changeUsers(ctx, m.Kind, m.Body)
	}
	return b.o.Admin.Control(ctx, *m)
}

// respond answers a request in a new goroutine. The number of these goroutines is limited
// for each connection; at the limit, the reader waits.
func (c *conn) respond(stream uint32, ask func(context.Context) (transport.QueryReply, error)) error {
	select {
	case c.queries <- struct{}{}:
	case <-c.t.Done():
		return nil
	}
	c.reads.Go(func() {
		defer func() { <-c.queries }()
		ctx, cancel := context.WithTimeout(c.ctx, queryTimeout)
		defer cancel()
		frame := transport.Frame{Op: transport.OpQueryReply, Stream: stream}
		reply, err := ask(ctx)
		if err != nil {
			frame.Op, frame.Payload = transport.OpError, c.b.queryError(err).AppendTo(nil)
		} else {
			frame.Payload = reply.AppendTo(nil)
		}
		if err := c.sender.sendFrame(frame); err != nil {
			c.b.log.Debug("reply not sent", "remote", c.t.RemoteAddr(), "err", err)
		}
	})
	return nil
}

func (b *Broker) queryError(err error) *transport.Error {
	e := transport.Error{}
	switch {
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		e = *transport.Errorf(api.CodeTimeout, "no answer within %v", queryTimeout)
	default:
		e = *transport.AsError(err)
	}
	if e.Code == api.CodeNotLeader {
		e.Code = api.CodeNoLeader
	}
	if e.Retryable && e.RetryAfterMs == 0 {
		e.RetryAfterMs = frames.RetryAfterMillis
	}
	b.metrics.refused(e.Code)
	return &e
}

// query answers a query from the leader's state or, if it is stale, from this node's.
func (b *Broker) query(ctx context.Context, q *transport.Query) (transport.QueryReply, error) {
	switch q.Kind {
	case transport.QueryCluster:
		info, err := b.o.Admin.Status(ctx, q.Stale)
		reply := transport.QueryReply{Stale: q.Stale, Body: info.AppendTo(nil)}
		if rep := b.replicas[q.Group]; q.Stale && rep != nil {
			return b.addUnapplied(rep, reply, err)
		}
		return reply, err
	case transport.QueryNodes:
		return transport.QueryReply{Stale: true, Body: transport.Marshal(b.o.Peers.Nodes())}, nil
	case transport.QueryAccess:
		if rep := b.rules.home; !q.Stale && !hasVersion(rep.group, command.VersionUsers) && b.compareRules(ctx) == nil && !b.rules.hasUsers() {
			reply := b.readAccess() // a leader with an older build would answer with a list of queues
			reply.Stale = false
			return reply, nil
		}
	case transport.QueryQueues, transport.QueryQueue, transport.QueryTopics, transport.QueryTopic,
		transport.QuerySubscriptions, transport.QueryTenants, transport.QueryTrace, transport.QueryExplain, transport.QueryBrowse,
		transport.QueryConsumers, transport.QueryConnections:
	default:
		return transport.QueryReply{}, transport.Errorf(api.CodeUnsupported, "query %q", q.Kind)
	}
	rep, err := b.replicas.find(q.Group)
	if err != nil {
		return transport.QueryReply{}, err
	}
	switch q.Kind {
	case transport.QueryExplain:
		return b.explain(ctx, rep, q)
	case transport.QueryConsumers:
		return b.consumerList(ctx, rep, q)
	case transport.QueryConnections:
		return b.connectionList(ctx, rep, q)
	}
	if q.Stale {
		reply, err := b.read(ctx, rep.group, q)
		return b.addUnapplied(rep, reply, err)
	}
	switch route, leader := rep.route(); route {
	case dispatch.Leads:
		return b.readVerified(ctx, rep, q)
	case dispatch.Forwards:
		body, err := b.o.Peers.Request(ctx, leader, requestQuery, q.AppendTo(nil))
		if err != nil {
			return transport.QueryReply{}, err
		}
		var reply transport.QueryReply
		err = reply.Decode(body)
		return reply, err
	}
	return transport.QueryReply{}, transport.Errorf(api.CodeNoLeader, "no leader of group %d is known", q.Group)
}

// addUnapplied adds to a stale reply how many entries of the log this node has not applied.
// After a restart without a majority, these can be all entries since the last snapshot.
func (b *Broker) addUnapplied(rep *replica, reply transport.QueryReply, err error) (transport.QueryReply, error) {
	reply.Unapplied = rep.group.Lag()
	if e := (*transport.Error)(nil); reply.Unapplied > 0 && errors.Is(err, api.CodeNotFound) && errors.As(err, &e) {
		err = transport.Errorf(api.CodeNotFound, "%s (log entries that node %s has not applied yet: %d)",
			e.Message, b.o.Node, reply.Unapplied)
	}
	return reply, err
}

// PeerRequests returns the kinds of requests between nodes that a broker answers.
func PeerRequests() []string {
	return []string{requestQuery, requestAlarms, requestConnections, requestClients, requestCloseConnection, requestRevision,
		transport.ControlSetAccess, transport.ControlSetCertificates}
}

// HandlePeerRequest answers a request of another node.
func (b *Broker) HandlePeerRequest(ctx context.Context, kind string, body []byte) ([]byte, error) {
	switch kind {
	case requestQuery:
		return b.onQuery(ctx, body)
	case requestRevision:
		return b.onRevision(ctx, body)
	case transport.ControlSetAccess, transport.ControlSetCertificates:
		return b.onChangeUsers(ctx, kind, body)
	case requestAlarms:
		return b.monitor.onAlarms(body)
	case requestConnections, requestClients, requestCloseConnection:
		return b.onClients(ctx, kind, body)
	}
	return nil, transport.Errorf(api.CodeUnsupported, "request %q", kind)
}

// onQuery answers a query of another node: from the state if this node leads, or with this
// node's part of an explanation.
func (b *Broker) onQuery(ctx context.Context, body []byte) ([]byte, error) {
	var q transport.Query
	if err := q.Decode(body); err != nil {
		return nil, err
	}
	rep, err := b.replicas.find(q.Group)
	if err != nil {
		return nil, err
	}
	var reply transport.QueryReply
	switch {
	case q.Kind != transport.QueryExplain:
		reply, err = b.readVerified(ctx, rep, &q)
	case q.Stale:
		reply, err = b.explainLocally(rep, &q)
	default:
		reply, err = b.explainAsLeader(ctx, rep, &q)
	}
	if err != nil {
		return nil, err
	}
	return reply.AppendTo(nil), nil
}

// readVerified answers a query after it has verified that this node still leads.
func (b *Broker) readVerified(ctx context.Context, rep *replica, q *transport.Query) (transport.QueryReply, error) {
	if err := rep.group.Verify(ctx); err != nil {
		return transport.QueryReply{}, err
	}
	reply, err := b.read(ctx, rep.group, q)
	reply.Stale = false
	return reply, err
}

// read answers a query from this node's replica.
func (b *Broker) read(ctx context.Context, g Group, q *transport.Query) (transport.QueryReply, error) {
	switch q.Kind {
	case transport.QuerySubscriptions:
		return readSubscriptions(g, q)
	case transport.QueryAccess:
		return b.readAccess(), nil
	case transport.QueryBrowse:
		return readBrowse(ctx, &b.o, g, q)
	case transport.QueryTrace:
		return readTrace(&b.o, g, q)
	}
	return readQueues(g, q)
}
