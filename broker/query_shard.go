package broker

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file gets the reply of one shard to a query (step 4 in query.go), from this node or from another one.
// It also answers the nodes that ask this one.

const (
	// replicaTimeout limits how long a stale query waits for one other node. It is above clientsTimeout.
	replicaTimeout = 2500 * time.Millisecond

	// requestQuery is the kind of PeerRequest with a Query for a leader.
	requestQuery = "query"
	// requestStaleQuery is the kind of PeerRequest with a staleRequest for any node with a replica.
	requestStaleQuery = "stale-query"
)

// staleRequest is the body of requestStaleQuery.
type staleRequest struct {
	Query []byte
	Users uint64 `body:"required"` // the revision of the access rules that has allowed the query
}

// anyUsers is the revision for a query of the built-in administrator, whose rights never change.
const anyUsers = math.MaxUint64

func (r *staleRequest) AppendTo(dst []byte) []byte { return append(dst, transport.Marshal(r)...) }

// ask answers a query for one shard.
func (qs *queries) ask(ctx context.Context, x *routedQuery, sh *shard) (reply transport.QueryReply, err error) {
	q := x.Query
	q.Group = sh.id
	switch {
	case q.Kind == transport.QueryExplain:
		reply, err = qs.explain(ctx, sh, &q, x.users)
	// Consumers are always listed from a replica. That may be behind, so unless the query is stale, only the leader
	// may say that the queue does not exist.
	case q.Stale, q.Kind == transport.QueryConsumers:
		if reply, err = qs.askReplica(ctx, sh, &q, x.users); !q.Stale && errors.Is(err, api.CodeNotFound) {
			err = qs.confirmNotFound(ctx, sh, q.Name)
		}
	default:
		reply, err = qs.askLeader(ctx, sh, &q)
	}
	reply.Group = sh.id
	// If the comparison with this leader has failed but it has answered now, it may have newer rules than those
	// that allowed the query. The query then fails with the comparison's error.
	if err == nil && !reply.Stale {
		err = x.notCompared[sh.id] // nil if the rules were compared
	}
	return reply, err
}

// confirmNotFound returns the error for a queue that a replica lacks. It has CodeNotFound only if
// the leader lacks the queue too.
func (qs *queries) confirmNotFound(ctx context.Context, sh *shard, queue string) error {
	if _, err := qs.askLeader(ctx, sh, &transport.Query{Kind: transport.QueryQueue, Group: sh.id, Name: queue}); err != nil {
		return err
	}
	return transport.Errorf(api.CodeNoLeader, "node %s is catching up, and does not know queue %q yet", qs.o.Node, queue)
}

// askLeader answers a query from the state of the shard's leader.
func (qs *queries) askLeader(ctx context.Context, sh *shard, q *transport.Query) (reply transport.QueryReply, err error) {
	leader, err := sh.leader()
	switch {
	case err != nil:
		return reply, err
	case leader == qs.o.Node:
		return qs.readVerified(ctx, sh, q)
	}
	err = askNode(ctx, qs.o.Peers, leader, requestQuery, q, &reply)
	return reply, err
}

// askReplica answers a query from the replica of this node. If that is missing or not readable, it tries the
// other nodes one after another. If none answers, it falls back to a local replica that has any entries.
// users is the revision of the access rules that has allowed the query.
func (qs *queries) askReplica(ctx context.Context, sh *shard, q *transport.Query, users uint64) (transport.QueryReply, error) {
	if rep := sh.readable(); rep != nil {
		return qs.readStale(ctx, rep, q)
	}
	l := qs.shards.layout()
	for _, node := range qs.holders(l, sh) {
		var reply transport.QueryReply
		asking, cancel := context.WithTimeout(ctx, replicaTimeout)
		err := askNode(asking, qs.o.Peers, node, requestStaleQuery, &staleRequest{q.AppendTo(nil), users}, &reply)
		// The other node has found this node's rules outdated (onStaleQuery). The client may try again.
		if errors.Is(err, api.CodeDenied) {
			cancel()
			return reply, transport.Errorf(api.CodeNoLeader, "node %s has not applied the last change of users", qs.o.Node)
		}
		// After a timeout or a temporary error the next node is asked. Any other error is the answer.
		silent := err != nil && (asking.Err() != nil || transport.AsError(err).Code.Retryable())
		cancel()
		if !silent {
			return reply, err
		}
	}
	// No other node has answered, so a paused or incomplete replica of this node has to do. It must have some
	// entries, whether they wait to be applied (Lag) or are applied already (indexOf).
	if rep := sh.local.Load(); rep != nil && (rep.group.Lag() > 0 || indexOf(rep.group) > 0) {
		return qs.readStale(ctx, rep, q)
	}
	return transport.QueryReply{}, transport.Errorf(api.CodeNoLeader, "node %s reaches no replica of shard %s", qs.o.Node, l.NameOf(sh.id))
}

// holders returns the other connected nodes that may have a replica of a shard, its leader first.
func (qs *queries) holders(l *layout.Layout, sh *shard) (nodes []string) {
	if leader, err := sh.leader(); err == nil && leader != qs.o.Node {
		nodes = append(nodes, leader)
	}
	s, linked := l.Shard(sh.id), qs.linked()
	slices.Sort(linked)
	for _, node := range linked {
		if s != nil && s.Lists(node) && !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// addUnapplied adds to a stale reply how many entries of the log this node has not applied.
// After a restart without a majority, these can be all entries since the last snapshot.
func (qs *queries) addUnapplied(sh *shard, reply transport.QueryReply, err error) (transport.QueryReply, error) {
	reply.Unapplied = sh.group.Lag()
	if e := (*transport.Error)(nil); reply.Unapplied > 0 && errors.Is(err, api.CodeNotFound) && errors.As(err, &e) {
		err = transport.Errorf(api.CodeNotFound, "%s (log entries that node %s has not applied yet: %d)",
			e.Message, qs.o.Node, reply.Unapplied)
	}
	return reply, err
}

// onQuery answers requestQuery: from the state if this node leads, or with this node's part of an
// explanation.
func (qs *queries) onQuery(ctx context.Context, body []byte) ([]byte, error) {
	return qs.answerPeer(ctx, body, func(sh *shard, q *transport.Query) (transport.QueryReply, error) {
		switch {
		case q.Kind != transport.QueryExplain:
			return qs.readVerified(ctx, sh, q)
		case q.Stale:
			// A stale explain asks only for this node's part: its own consumers that read too slowly or hold too much.
			x := transport.ExplainReply{Queue: q.Name, Reasons: clientReasons(ctx, sh, q.Name)}
			return transport.QueryReply{Stale: true, Body: x.AppendTo(nil)}, nil
		}
		return qs.explainAsLeader(ctx, sh, q)
	})
}

// onStaleQuery answers requestStaleQuery. The sending node has not compared its access rules with a leader,
// and this replica may have current data. So the request is denied if the sender's rules have missed a
// revocation, or the creation of the first users.
func (qs *queries) onStaleQuery(ctx context.Context, body []byte) ([]byte, error) {
	var m staleRequest
	if err := transport.Unmarshal(body, &m); err != nil {
		return nil, err
	}
	// Revoked is the last revision that took a right away. Revision 0 is that of a cluster without users.
	if a := qs.rules.followCatalog(); m.Users < a.Revoked || (m.Users == 0 && a.HasUsers()) {
		return nil, transport.Errorf(api.CodeDenied, "revision %d of the users is outdated", m.Users)
	}
	return qs.answerPeer(ctx, m.Query, func(sh *shard, q *transport.Query) (transport.QueryReply, error) {
		if rep := sh.readable(); rep != nil {
			return qs.readStale(ctx, rep, q)
		}
		return transport.QueryReply{}, errNoReplica(api.CodeNoLeader, qs.o.Node, sh.id)
	})
}

// answerPeer decodes the query of another node, finds its shard, and encodes the reply of answer.
func (qs *queries) answerPeer(ctx context.Context, body []byte, answer func(*shard, *transport.Query) (transport.QueryReply, error)) ([]byte, error) {
	var q transport.Query
	if err := q.Decode(body); err != nil {
		return nil, err
	}
	// The reply may hold a message above 1 MiB. Its memory stays reserved until the request's ctx ends.
	if browsesLarge(&q) {
		release, err := frames.ReserveRead(ctx, &qs.o.Budget.LargeReads, api.MaxMessageBytesV4, 3) // 3 copies: one loaded, two encoded
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, release)
	}
	sh, err := qs.shards.find(q.Group)
	if err != nil && hasLayout(qs.o) {
		err = errNoReplica(api.CodeNoLeader, qs.o.Node, q.Group) // one of the two nodes has an older layout
	}
	if err != nil {
		return nil, err
	}
	reply, err := answer(sh, &q)
	if err != nil {
		return nil, err
	}
	return reply.AppendTo(nil), nil
}

// readVerified answers a query after it has verified that this node still leads.
func (qs *queries) readVerified(ctx context.Context, sh *shard, q *transport.Query) (transport.QueryReply, error) {
	g := sh.group.get() // verify and read the same replica: one that replaces it may be empty
	if err := g.Verify(ctx); err != nil {
		return transport.QueryReply{}, err
	}
	reply, err := qs.read(ctx, sh, g, q)
	reply.Stale = false
	return reply, err
}

// readStale answers a query from this node's replica, and says how far that is behind.
func (qs *queries) readStale(ctx context.Context, rep *replica, q *transport.Query) (reply transport.QueryReply, err error) {
	switch q.Kind {
	case transport.QueryConsumers:
		reply, err = qs.consumerList(ctx, rep, q)
	case transport.QueryExplain:
		reply, err = qs.explainLocally(ctx, rep.shard, q)
	default:
		reply, err = qs.read(ctx, rep.shard, rep.group, q)
	}
	return qs.addUnapplied(rep.shard, reply, err)
}

// read answers a query from this node's replica.
func (qs *queries) read(ctx context.Context, sh *shard, g Group, q *transport.Query) (transport.QueryReply, error) {
	switch q.Kind {
	case transport.QuerySubscriptions:
		return readSubscriptions(g, q, sh.watches.Polled(ctx))
	case transport.QueryAccess:
		return readAccess(qs.rules), nil
	case transport.QueryBrowse:
		return readBrowse(ctx, qs.o, sh, g, q)
	case transport.QueryTrace, transport.QueryTimeline:
		return qs.readTrace(ctx, g, q)
	case transport.QueryUses:
		return qs.readUses(g), nil
	case transport.QueryHistoryRoom:
		room, _ := qs.historyRoom(sh)
		return transport.QueryReply{Stale: true, Body: transport.Marshal(&room)}, nil
	case transport.QueryDrops:
		return readDrops(g, q)
	}
	if isExchangeQuery(q.Kind) {
		return readExchanges(g, q)
	}
	if isScheduleQuery(q.Kind) {
		return readSchedules(g, sh.scheduler, q)
	}
	return readQueues(g, q, sh.watches.Polled(ctx))
}
