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
		if c.principal.User != access.AdminUser && (!q.Stale || c.b.rules.withholdsContents(&q)) {
			notCompared = c.b.rules.compareWithLeader(ctx) // without a leader, the query fails or is answered as a stale one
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
		if notCompared != nil && c.b.rules.withholdsContents(&q) {
			err = transport.Errorf(api.CodeNoLeader, "node %s has reached no leader for %v, so it shows contents of messages only to the user admin", c.b.o.Node, contentsLease)
		} else {
			reply, err = c.b.queries.visibleQuery(ctx, r, q)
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
			e := queryError(err)
			c.b.metrics.refused(e.Code)
			frame.Op, frame.Payload = transport.OpError, e.AppendTo(nil)
		} else {
			frame.Payload = reply.AppendTo(nil)
		}
		if err := c.sender.sendFrame(frame); err != nil {
			c.b.log.Debug("reply not sent", "remote", c.t.RemoteAddr(), "err", err)
		}
	})
	return nil
}

func queryError(err error) *transport.Error {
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
	return &e
}

// queries answers the queries of clients and of other nodes. It decides which nodes must be
// asked, and joins their replies. It checks no rights; serveQuery does.
type queries struct {
	o        *Options
	now      func() int64
	replicas *replicas
	rules    *nodeRules
	conns    *connSet
	linked   func() []string // returns the nodes whose links are up
}

// query answers a query from the leader's state or, if it is stale, from this node's.
func (qs *queries) query(ctx context.Context, q *transport.Query) (transport.QueryReply, error) {
	switch q.Kind {
	case transport.QueryCluster:
		info, err := qs.o.Admin.Status(ctx, q.Stale)
		reply := transport.QueryReply{Stale: q.Stale, Body: info.AppendTo(nil)}
		if rep := qs.replicas.get(q.Group); q.Stale && rep != nil {
			return qs.addUnapplied(rep, reply, err)
		}
		return reply, err
	case transport.QueryNodes:
		return transport.QueryReply{Stale: true, Body: transport.Marshal(qs.o.Peers.Nodes())}, nil
	case transport.QueryAccess:
		if rep := qs.rules.home; !q.Stale && !hasVersion(rep.group, command.VersionUsers) && qs.rules.compareWithLeader(ctx) == nil && !qs.rules.hasUsers() {
			reply := readAccess(qs.rules) // a leader with an older build would answer with a list of queues
			reply.Stale = false
			return reply, nil
		}
	case transport.QueryQueues, transport.QueryQueue, transport.QueryTopics, transport.QueryTopic,
		transport.QuerySubscriptions, transport.QueryTenants, transport.QueryTrace, transport.QueryExplain, transport.QueryBrowse,
		transport.QueryConsumers, transport.QueryConnections:
	default:
		return transport.QueryReply{}, transport.Errorf(api.CodeUnsupported, "query %q", q.Kind)
	}
	rep, err := qs.replicas.find(q.Group)
	if err != nil {
		return transport.QueryReply{}, err
	}
	switch q.Kind {
	case transport.QueryExplain:
		return qs.explain(ctx, rep, q)
	case transport.QueryConsumers:
		return qs.consumerList(ctx, rep, q)
	case transport.QueryConnections:
		return qs.connectionList(ctx, rep, q)
	}
	if q.Stale {
		reply, err := qs.read(ctx, rep.group, q)
		return qs.addUnapplied(rep, reply, err)
	}
	switch route, leader := rep.route(); route {
	case dispatch.Leads:
		return qs.readVerified(ctx, rep, q)
	case dispatch.Forwards:
		body, err := qs.o.Peers.Request(ctx, leader, requestQuery, q.AppendTo(nil))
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
func (qs *queries) addUnapplied(rep *replica, reply transport.QueryReply, err error) (transport.QueryReply, error) {
	reply.Unapplied = rep.group.Lag()
	if e := (*transport.Error)(nil); reply.Unapplied > 0 && errors.Is(err, api.CodeNotFound) && errors.As(err, &e) {
		err = transport.Errorf(api.CodeNotFound, "%s (log entries that node %s has not applied yet: %d)",
			e.Message, qs.o.Node, reply.Unapplied)
	}
	return reply, err
}

// onQuery answers a query of another node: from the state if this node leads, or with this
// node's part of an explanation.
func (qs *queries) onQuery(ctx context.Context, body []byte) ([]byte, error) {
	var q transport.Query
	if err := q.Decode(body); err != nil {
		return nil, err
	}
	rep, err := qs.replicas.find(q.Group)
	if err != nil {
		return nil, err
	}
	var reply transport.QueryReply
	switch {
	case q.Kind != transport.QueryExplain:
		reply, err = qs.readVerified(ctx, rep, &q)
	case q.Stale:
		reply, err = qs.explainLocally(rep, &q)
	default:
		reply, err = qs.explainAsLeader(ctx, rep, &q)
	}
	if err != nil {
		return nil, err
	}
	return reply.AppendTo(nil), nil
}

// readVerified answers a query after it has verified that this node still leads.
func (qs *queries) readVerified(ctx context.Context, rep *replica, q *transport.Query) (transport.QueryReply, error) {
	g := rep.group.get() // not its successor, which may be empty
	if err := g.Verify(ctx); err != nil {
		return transport.QueryReply{}, err
	}
	reply, err := qs.read(ctx, g, q)
	reply.Stale = false
	return reply, err
}

// read answers a query from this node's replica.
func (qs *queries) read(ctx context.Context, g Group, q *transport.Query) (transport.QueryReply, error) {
	switch q.Kind {
	case transport.QuerySubscriptions:
		return readSubscriptions(g, q)
	case transport.QueryAccess:
		return readAccess(qs.rules), nil
	case transport.QueryBrowse:
		return readBrowse(ctx, qs.o, g, q)
	case transport.QueryTrace:
		return readTrace(qs.o, g, q)
	}
	return readQueues(g, q)
}
