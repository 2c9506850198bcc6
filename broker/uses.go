package broker

import (
	"context"
	"regexp"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/trace"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The query "uses" says which services publish to a queue, and which receive from it. A service is the name
// that a client gives its connection, or else its user and host.
//
// Nothing of this is replicated. Each replica derives it from its trace, the recent events of its messages.
// The trace knows only sessions and their nodes, so collectUses asks those nodes for the client of each
// session, and remembers the answers.

const collectUsesEvery = time.Second

// springName matches the name that Spring AMQP gives a connection by default. It differs in each process.
var springName = regexp.MustCompile(`^\w+#[0-9a-f]+:\d+`)

// service returns the service to which a connection belongs.
func (c *conn) service() api.Service {
	name := c.identity.name
	if c.protocol != ProtocolTCP { // a protocol server gives each connection some name, so only that of an AMQP client counts
		name = printable(c.amqp.Name)
	}
	// A name that differs in each process would make each process a service of its own.
	if name != "" && !springName.MatchString(name) {
		return api.Service{Name: name}
	}
	return api.Service{User: c.principal.User, Host: hostOf(c.remote)}
}

// collectUses keeps the uses of all replicas up to date, until ctx ends.
func (qs *queries) collectUses(ctx context.Context) {
	var known recentClients
	tick := time.NewTicker(collectUsesEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		silent := map[string]bool{} // nodes that have not answered in this round, and are not asked again in it
		for _, sh := range qs.shards.all() {
			if t := qs.o.Trace(sh.id); t != nil && sh.local.Load() != nil {
				// The trace calls the first function for the clients of its actors (a session with its node), and
				// the second to learn whether a queue still exists.
				clients := func(actors []trace.Actor) map[trace.Actor]trace.Client {
					return qs.clientsOf(ctx, sh, actors, &known, silent)
				}
				t.CollectUses(time.Now(), clients, func(queue string) (exists bool) {
					sh.group.View(func(s fsm.View) { _, exists = s.Queue(queue) })
					return exists
				})
			}
		}
	}
}

// clientsOf returns the clients of sessions. It asks each node about up to pageMax sessions that are not in known,
// and notes in silent the nodes that do not answer. The Door of a client is its protocol.
func (qs *queries) clientsOf(ctx context.Context, sh *shard, actors []trace.Actor, known *recentClients, silent map[string]bool) map[trace.Actor]trace.Client {
	found, unknown := map[trace.Actor]trace.Client{}, map[string][]clientRef{}
	for _, a := range actors {
		if c, ok := known.get(a.Session); ok {
			found[a] = trace.Client{Service: c.Service, Door: c.Protocol}
		} else if !silent[a.Node] && len(unknown[a.Node]) < pageMax {
			unknown[a.Node] = append(unknown[a.Node], clientRef{Session: a.Session})
		}
	}
	for node, refs := range unknown {
		asking, cancel := context.WithTimeout(ctx, clientsTimeout)
		clients, err := qs.clientsAt(asking, sh, node, refs)
		cancel()
		if err != nil {
			silent[node] = true
			continue
		}
		for i, c := range clients { // in the order of refs
			found[trace.Actor{Session: refs[i].Session, Node: node}] = trace.Client{Service: c.Service, Door: c.Protocol}
			known.put(refs[i].Session, c)
		}
	}
	return found
}

// uses joins the uses of the shards. It leaves out a shard that does not answer.
func (qs *queries) uses(ctx context.Context, x routedQuery) (transport.QueryReply, error) {
	x.Stale = true // any replica may answer, so no leader is needed
	parts := inParallel(x.shards, func(sh *shard) (l transport.UseList) {
		ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
		defer cancel()
		if reply, err := qs.ask(ctx, &x, sh); err != nil || transport.Unmarshal(reply.Body, &l) != nil {
			// More says that uses are left out. Tracing is false only if a node is known to keep no trace.
			return transport.UseList{More: true, Tracing: true}
		}
		return l
	})
	all := transport.UseList{Tracing: true}
	for _, p := range parts {
		all.Uses, all.More = cut(append(all.Uses, p.Uses...), all.More || p.More, trace.UsesMax)
		all.Unroutable, all.More = cut(append(all.Unroutable, p.Unroutable...), all.More, trace.UsesMax-len(all.Uses))
		all.Tracing = all.Tracing && p.Tracing
	}
	return transport.QueryReply{Stale: true, Body: transport.Marshal(&all)}, x.unknown
}

// readUses answers "uses" from this node's replica.
func (qs *queries) readUses(g Group) transport.QueryReply {
	var l transport.UseList
	if t := qs.o.Trace(g.ID()); t != nil {
		l = t.Uses(time.Now())
	}
	return transport.QueryReply{Stale: true, Body: transport.Marshal(&l)}
}
