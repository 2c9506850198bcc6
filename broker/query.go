package broker

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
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
	case <-c.done:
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
		if err := c.sendFrame(frame); err != nil {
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
		e.RetryAfterMs = retryAfterMillis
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
		if d := b.dispatchers[q.Group]; q.Stale && d != nil {
			return d.addUnapplied(reply, err)
		}
		return reply, err
	case transport.QueryNodes:
		return transport.QueryReply{Stale: true, Body: transport.Marshal(b.o.Peers.Nodes())}, nil
	case transport.QueryAccess:
		if d := b.rules.home; !q.Stale && !d.hasVersion(command.VersionUsers) && b.compareRules(ctx) == nil && !b.rules.hasUsers() {
			reply := d.readAccess() // a leader with an older build would answer with a list of queues
			reply.Stale = false
			return reply, nil
		}
	case transport.QueryQueues, transport.QueryQueue, transport.QueryTopics, transport.QueryTopic,
		transport.QuerySubscriptions, transport.QueryTenants, transport.QueryTrace, transport.QueryExplain, transport.QueryBrowse,
		transport.QueryConsumers, transport.QueryConnections:
	default:
		return transport.QueryReply{}, transport.Errorf(api.CodeUnsupported, "query %q", q.Kind)
	}
	d, err := b.replica(q.Group)
	if err != nil {
		return transport.QueryReply{}, err
	}
	switch q.Kind {
	case transport.QueryExplain:
		return b.explain(ctx, d, q)
	case transport.QueryConsumers:
		return b.consumerList(ctx, d, q)
	case transport.QueryConnections:
		return b.connectionList(ctx, d, q)
	}
	if q.Stale {
		return d.addUnapplied(d.read(ctx, q))
	}
	switch mode, leader := d.route(); mode {
	case modeLead:
		return d.readVerified(ctx, q)
	case modeForward:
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

// replica returns the dispatcher of a group.
func (b *Broker) replica(group uint32) (*dispatcher, error) {
	if d := b.dispatchers[group]; d != nil {
		return d, nil
	}
	return nil, transport.Errorf(api.CodeNotFound, "this node has no replica of group %d", group)
}

// addUnapplied adds to a stale reply how many entries of the log this node has not applied.
// After a restart without a majority, these can be all entries since the last snapshot.
func (d *dispatcher) addUnapplied(reply transport.QueryReply, err error) (transport.QueryReply, error) {
	reply.Unapplied = d.group.Lag()
	if e := (*transport.Error)(nil); reply.Unapplied > 0 && errors.Is(err, api.CodeNotFound) && errors.As(err, &e) {
		err = transport.Errorf(api.CodeNotFound, "%s (log entries that node %s has not applied yet: %d)",
			e.Message, d.b.o.Node, reply.Unapplied)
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
		return b.onAlarms(body)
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
	d, err := b.replica(q.Group)
	if err != nil {
		return nil, err
	}
	read := d.readVerified
	switch {
	case q.Kind == transport.QueryExplain && q.Stale:
		read = func(_ context.Context, q *transport.Query) (transport.QueryReply, error) { return d.explainLocally(q) }
	case q.Kind == transport.QueryExplain:
		read = d.explainAsLeader
	}
	reply, err := read(ctx, &q)
	if err != nil {
		return nil, err
	}
	return reply.AppendTo(nil), nil
}

// readVerified answers a query after it has verified that this node still leads.
func (d *dispatcher) readVerified(ctx context.Context, q *transport.Query) (transport.QueryReply, error) {
	if err := d.group.Verify(ctx); err != nil {
		return transport.QueryReply{}, err
	}
	reply, err := d.read(ctx, q)
	reply.Stale = false
	return reply, err
}

func (d *dispatcher) read(ctx context.Context, q *transport.Query) (transport.QueryReply, error) {
	switch q.Kind {
	case transport.QuerySubscriptions:
		return d.readSubscriptions(q)
	case transport.QueryAccess:
		return d.readAccess(), nil
	case transport.QueryBrowse:
		return d.readBrowse(ctx, q)
	case transport.QueryTrace:
		return d.readTrace(q)
	}
	reply := transport.QueryReply{Stale: true}
	var body interface{ AppendTo([]byte) []byte }
	what, found := "queue", true
	d.group.View(func(s *fsm.View) {
		reply.Index = s.Index()
		switch q.Kind {
		case transport.QueryQueue:
			var info api.QueueInfo
			info, found = s.Queue(q.Name)
			body = transport.QueueReply(info)
		case transport.QueryTopic:
			var info api.TopicInfo
			info, found = s.Topic(q.Name)
			body, what = transport.TopicReply(info), "topic"
		case transport.QueryTopics:
			var list transport.TopicList
			list.Topics, list.More = s.Topics(q.Name, q.After, page(q.Limit))
			body = list
		case transport.QueryTenants:
			// The first page begins with the tenant without a name. It must have another one
			// as well, because the next page begins after the last name.
			var list transport.TenantList
			list.Tenants, list.More, found = s.Tenants(q.Name, q.After, max(page(q.Limit), 2))
			body = list
		default:
			var list transport.QueueList
			list.Queues, list.More = s.Queues(q.Name, q.After, page(q.Limit))
			body = list
		}
	})
	if !found {
		return reply, transport.Errorf(api.CodeNotFound, "%s %q", what, q.Name)
	}
	reply.Body = body.AppendTo(nil)
	return reply, nil
}

func page(limit uint32) int {
	if limit == 0 {
		return pageDefault
	}
	return min(int(limit), pageMax)
}

// readSubscriptions returns the subscriptions of a topic ordered by name. The state has
// them in another order, so all of them are read. There are at most api.MaxSubscriptions.
func (d *dispatcher) readSubscriptions(q *transport.Query) (transport.QueryReply, error) {
	reply := transport.QueryReply{Stale: true}
	var infos []api.QueueInfo
	var ok bool
	d.group.View(func(s *fsm.View) {
		infos, _, ok = s.Subscriptions(q.Name, 0, api.MaxSubscriptions)
		reply.Index = s.Index()
	})
	if !ok {
		return reply, transport.Errorf(api.CodeNotFound, "topic %q", q.Name)
	}
	infos = slices.DeleteFunc(infos, func(i api.QueueInfo) bool { return i.Name <= q.After })
	slices.SortFunc(infos, func(a, b api.QueueInfo) int { return strings.Compare(a.Name, b.Name) })
	n := min(len(infos), page(q.Limit))
	list := transport.QueueList{Queues: infos[:n], More: n < len(infos)}
	reply.Body = list.AppendTo(nil)
	return reply, nil
}

func (d *dispatcher) readTrace(q *transport.Query) (transport.QueryReply, error) {
	reply := transport.QueryReply{Stale: true}
	var m transport.TraceQuery
	if err := m.Decode(q.Body); err != nil {
		return reply, err
	}
	t := d.b.o.Trace(d.id)
	if t == nil {
		return reply, transport.Errorf(api.CodeUnsupported, "node %s keeps no trace", d.b.o.Node)
	}
	d.group.View(func(s *fsm.View) { reply.Index = s.Index() })
	reply.Body = t.Find(api.MessageID{Group: d.id, Index: m.Index, Position: m.Position}).AppendTo(nil)
	return reply, nil
}
