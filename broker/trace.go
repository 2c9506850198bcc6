package broker

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/ferrymq/ferrymq/broker/internal/trace"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Each replica keeps the last events of its messages, such as published, delivered and acked (package
// internal/trace). Two queries read them, so that an operator can find out what happened to a message:
//
//   - "trace" returns the events of one message ID.
//   - "timeline" also searches by the ID that the sender gave a message, in all shards, and names the
//     clients.
//
// For a timeline, the node with the events filters them by the user's rights, so that hidden events neither use up
// the reply nor show in its limits.

// searchesSenderID reports whether a query is for a timeline by a sender's ID. That ID is content of a message,
// so such a search needs more rights and is audited.
func searchesSenderID(q *transport.Query) bool {
	var m transport.TimelineQuery
	return q.Kind == transport.QueryTimeline && transport.Unmarshal(q.Body, &m) == nil && m.SenderID != ""
}

// timeline joins the timelines of the shards. It fails if no shard answers, or if the shard in the query's
// message ID does not. Other shards that do not answer are named in the reply.
func (qs *queries) timeline(ctx context.Context, r rights, x routedQuery) (reply transport.QueryReply, _ error) {
	var m transport.TimelineQuery
	if err := cmp.Or(x.unknown, transport.Unmarshal(x.Body, &m)); err != nil {
		return reply, err
	}
	// The nodes with the events filter them for this user, under rules that are at least as new as this node's.
	m.User, m.Users = r.user.Name, r.rules.Revision()
	if m.User == access.AdminUser {
		m.Users = 0 // any revision of the rules will do
	}
	x.Body = transport.Marshal(&m)
	type part struct {
		transport.TraceReply
		unapplied uint64
		err       error
	}
	hasID := func(sh *shard) bool { return m.Index != 0 && m.Group == sh.id } // Index 0: the query has no message ID
	parts := inParallel(x.shards, func(sh *shard) (p part) {
		if p.unapplied, p.err = qs.shardTimeline(ctx, r, x, sh, hasID(sh), &p.TraceReply); p.err == nil {
			qs.nameClients(ctx, r, sh, p.Events)
		}
		return p
	})
	var all transport.TraceReply
	answered := slices.ContainsFunc(parts, func(p part) bool { return p.err == nil })
	for i, p := range parts {
		switch sh := x.shards[i]; {
		case p.err == nil:
			trace.Merge(&all, &p.TraceReply)
			reply.Unapplied += p.unapplied
		case !answered || hasID(sh):
			return reply, p.err
		default:
			all.Missing = append(all.Missing, fmt.Sprintf("shard %s was not searched: %s", x.layout.NameOf(sh.id), transport.AsError(p.err).Message))
		}
	}
	reply.Stale, reply.Body = x.Stale, all.AppendTo(nil)
	return reply, nil
}

// shardTimeline gets the timeline of one shard. hasID says that the message ID of the query is of this shard.
// If so, it falls back to the trace of that ID while the user's rights may be outdated.
func (qs *queries) shardTimeline(ctx context.Context, r rights, x routedQuery, sh *shard, hasID bool, into *transport.TraceReply) (unapplied uint64, _ error) {
	// With several shards, a silent one must not use up the time of the whole query.
	if x.merged {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, replicaTimeout)
		defer cancel()
	}
	x.shards = []*shard{sh}
	// A sender's ID is content of a message. It is not searched under rights that no leader has confirmed lately.
	// notCompared has the error for each shard whose leader could not be asked for newer rules.
	if x.notCompared[sh.id] != nil && qs.mustWithhold(r, &x) {
		if !hasID {
			return 0, x.notCompared[sh.id]
		}
		return qs.singleTrace(ctx, r, x, into, "without a leader, only this one message ID is traced")
	}
	reply, err := qs.ask(ctx, &x, sh)
	if err != nil {
		return 0, err
	}
	return reply.Unapplied, into.Decode(reply.Body)
}

// singleTrace answers a query for a timeline with the trace of its message ID, and says why.
func (qs *queries) singleTrace(ctx context.Context, r rights, x routedQuery, into *transport.TraceReply, why string) (unapplied uint64, _ error) {
	x.Kind, *into = transport.QueryTrace, transport.TraceReply{}
	reply, err := qs.visibleQuery(ctx, r, x)
	if err == nil {
		err = into.Decode(reply.Body)
	}
	into.Missing = []string{why}
	return reply.Unapplied, err
}

// readTrace answers "trace" or "timeline" from this node's replica. A node runs one search at a time, because each
// takes a processor, and memory that no connection has reserved.
func (qs *queries) readTrace(ctx context.Context, g Group, q *transport.Query) (transport.QueryReply, error) {
	reply := transport.QueryReply{Stale: true}
	var m transport.TimelineQuery
	if err := transport.Unmarshal(q.Body, &m); err != nil {
		return reply, err
	}
	t := qs.o.Trace(g.ID())
	if t == nil {
		return reply, transport.Errorf(api.CodeUnsupported, "node %s keeps no trace", qs.o.Node)
	}
	select {
	case qs.search <- struct{}{}: // capacity 1
		defer func() { <-qs.search }()
	case <-ctx.Done():
		return reply, ctx.Err()
	}
	g.View(func(s fsm.View) { reply.Index = s.Index() })
	if q.Kind == transport.QueryTrace {
		reply.Body = t.Find(api.MessageID{Group: g.ID(), Index: m.Index, Position: m.Position}).AppendTo(nil)
		return reply, nil
	}
	rules := qs.rules.refresh().Rules
	// Older rules could show events that the user may no longer see.
	if rules.Revision() < m.Users {
		return reply, transport.Errorf(api.CodeNoLeader, "node %s has not applied the last change of users", qs.o.Node)
	}
	reply.Body = t.Timeline(trace.Search{
		Group: g.ID(), ID: api.MessageID{Group: m.Group, Index: m.Index, Position: m.Position},
		SenderID: m.SenderID, Show: newRights(rules, m.User).showEvent,
	}).AppendTo(nil)
	return reply, nil
}

// showEvent reports whether the user may see an event, and hides the names in it that the user may not see.
// It implements trace.Search.Show. An event needs the right look on its queue, and also consume if it was
// found by a sender's ID, which is content of the message.
func (r rights) showEvent(e *transport.TraceEvent, bySender bool) bool {
	sees := func(queue string) bool {
		if queue == "" { // the answer to a request
			queue = access.All
		}
		return r.lists(access.Look, queue) && (!bySender || r.may(access.Consume, queue))
	}
	// In the event of a move, Queue is the source and Detail the target.
	switch moved := e.Kind == api.TraceMoved; {
	case moved && !sees(e.Queue): // the target has no event of its own, so show the move as a publish there
		*e = transport.TraceEvent{Index: e.Index, WallMs: e.WallMs, Queue: e.Detail, Kind: api.TracePublished, Group: e.Group, Message: e.Message}
	// hideDetail would show a target with any right, but a search by content needs look and consume there too.
	case moved && bySender && !sees(e.Detail):
		e.Detail = hiddenName
	default:
		r.hideDetail(e)
	}
	return sees(e.Queue)
}

// hideDetail hides the target of a move, or the exchange of a publish, if the user has no right on it.
func (r rights) hideDetail(e *transport.TraceEvent) {
	switch e.Kind {
	case api.TraceMoved:
		e.Detail = r.shown(e.Detail)
	case api.TracePublished:
		if r.hides(e.Exchange) || (e.Exchange == "" && e.Detail != "") { // a node of 0.10.0 sends only the sentence
			e.Exchange, e.RoutingKey = hiddenName, ""
			e.Detail = transport.RouteText(e.Exchange, e.RoutingKey)
		}
	}
}

// hideEvents filters the reply to "trace" on the client's node. For "timeline", showEvent does that.
func (r rights) hideEvents(x *transport.TraceReply) {
	x.Events = slices.DeleteFunc(x.Events, func(e transport.TraceEvent) bool { return !r.lists(access.Look, e.Queue) })
	for i := range x.Events {
		r.hideDetail(&x.Events[i])
	}
}

// nameClients adds the names and addresses that the nodes still know. As in the lists of consumers and
// connections, a client that is no consumer of the queue needs the right look on all names.
func (qs *queries) nameClients(ctx context.Context, r rights, sh *shard, events []transport.TraceEvent) {
	ctx, cancel := context.WithTimeout(ctx, clientsTimeout)
	defer cancel()
	byNode := map[string][]*transport.TraceEvent{}
	for i := range events {
		if e := &events[i]; e.Node != "" && (e.Consumer != 0 || r.may(access.Look, access.All)) {
			byNode[e.Node] = append(byNode[e.Node], e)
		}
	}
	var asked sync.WaitGroup
	for node, events := range byNode {
		asked.Go(func() {
			refs := make([]clientRef, len(events))
			for i, e := range events {
				refs[i].Session = e.Session
			}
			if clients, err := qs.clientsAt(ctx, sh, node, refs); err == nil { // otherwise they have only their sessions
				for i, c := range clients {
					events[i].Client, events[i].Addr = c.Name, c.Addr
				}
			}
		})
	}
	asked.Wait()
}

// recentClientsMax is the least number of sessions whose clients a recentClients remembers.
const recentClientsMax = 2048

// recentClients remembers the clients that have left last, by session, in bounded memory. When the map newer has
// recentClientsMax entries, it replaces the map older, whose entries are forgotten.
type recentClients struct {
	mu           sync.Mutex
	newer, older map[api.SessionID]attachedClient
}

// addFormer remembers a client that leaves, so that a timeline can name a consumer that has crashed.
func (f *recentClients) addFormer(h *handle) {
	if h.Attached() { // a refused Attach may name the session of another user
		c := h.conn
		f.put(h.Session, attachedClient{Name: c.identity.name, Addr: c.remote, Service: c.service(), Protocol: string(c.protocol)})
	}
}

func (f *recentClients) put(id api.SessionID, c attachedClient) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.newer == nil || len(f.newer) == recentClientsMax {
		f.newer, f.older = map[api.SessionID]attachedClient{}, f.newer
	}
	f.newer[id] = c
}

func (f *recentClients) get(id api.SessionID) (attachedClient, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if c, ok := f.newer[id]; ok {
		return c, true
	}
	c, ok := f.older[id]
	return c, ok
}
