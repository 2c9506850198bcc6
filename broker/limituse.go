package broker

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// The broker reports how much of each limit is in use, so that an operator sees a limit coming before clients
// are refused. The query "explain" names the limits that a queue or its consumers have reached.

// userLimitMin is the lowest limit of a user's connections whose use is reported. A lower one is meant to
// be used up, for example by a service that must run only once.
const userLimitMin = 10

// NoteLimits notes the use of the broker's limits, and of those of the shards that this node leads.
func (b *Broker) NoteLimits(ctx context.Context, all *limit.Uses) {
	limit.Note(all, limit.Connections, b.conns.count(), b.o.ConnectionsMax, "")
	rules, _ := b.rules.usable(false) // outdated rules will do for a report
	b.limits.note(all, rules)
	b.noteClients(all)
	ctx, cancel := context.WithTimeout(ctx, explainPeers) // for the names of clients at other nodes
	defer cancel()
	b.noteQueueMemory(all)
	for _, rep := range b.replicas.all() {
		if !rep.leads() {
			continue
		}
		b.noteShard(ctx, all, rep)
		if rep.id == route.Main {
			noteCluster(all, layoutOf(&b.o), rules)
		}
	}
}

// noteShard notes the limits of a shard that this node leads.
func (b *Broker) noteShard(ctx context.Context, all *limit.Uses, rep *replica) {
	shard := layoutOf(&b.o).NameOf(rep.id)
	limit.Note(all, limit.ShardWatches, rep.watches.Waiting(), api.MaxShardWatches, shard)
	if all[limit.ShardWatches].High() {
		rep.watches.WaitingByQueue(func(queue string, n int) { all.NoteShare(limit.ShardWatches, shard, queue, n) })
	}
	rep.group.View(func(s fsm.View) { s.NoteLimits(all) })
	// No entry is applied during a View, so read only a page in each. next is an ID, and 0 at the end.
	inPages := func(note func(s fsm.View, first uint64) (next uint64)) {
		for next := uint64(1); next != 0; {
			rep.group.View(func(s fsm.View) { next = note(s, next) })
		}
	}
	highest := map[limit.Kind]api.SessionID{}
	inPages(func(s fsm.View, first uint64) uint64 { return s.NoteQueueLimits(all, first, queuesAtOnce) })
	inPages(func(s fsm.View, first uint64) uint64 { return s.NoteTopicLimits(all, first, queuesAtOnce) })
	inPages(func(s fsm.View, first uint64) uint64 { return s.NoteSessionLimits(all, highest, first, queuesAtOnce) })
	disk, memory := rep.dispatcher.Rooms()
	inPages(func(s fsm.View, first uint64) uint64 { return noteBacklogs(all, s, rep.shard, first, disk, memory) })
	rep.group.View(func(s fsm.View) { noteTopicIDs(all, s, rep.shard, memory) })
	for k, id := range highest {
		if !all[k].High() {
			continue
		}
		var x fsm.SessionInfo
		rep.group.View(func(s fsm.View) { x, _ = s.Session(id) })
		// If the client's node does not answer, the name of its user has to do.
		if c, err := b.queries.clientsAt(ctx, rep.shard, x.Node, []clientRef{{Session: id}}); err == nil && c[0].Connection != 0 {
			all[k].Of = clientText(c[0].Name, c[0].Addr, x.Node, c[0].Connection)
		}
	}
}

// noteCluster notes the limits of the layout and of the access rules.
func noteCluster(all *limit.Uses, l *layout.Layout, rules *access.Rules) {
	x := rules.Extras()
	limit.Note(all, limit.Assignments, len(l.Names), api.MaxAssignments, "")
	limit.Note(all, limit.MemoryNames, l.ImplicitNames(), api.MaxImplicitAssignments, "")
	limit.Note(all, limit.UserBytes, len(rules.Text()), access.MaxDocumentBytes, "")
	limit.Note(all, limit.Passwords, len(x.Passwords), access.MaxPasswords, "")
	limit.Note(all, limit.Vhosts, len(x.Vhosts), access.MaxVhosts, "")
	limit.Note(all, limit.Policies, len(x.Policies), access.MaxPolicies, "")
	limit.Note(all, limit.PolicyBytes, len(x.Encode()), access.MaxExtrasBytes, "")
	noteAssignmentShares(all, l)
	noteAccessShares(all, rules)
}

// noteAssignmentShares notes an example of the assigned names, which have no owner. If most names begin alike,
// the name in the middle is one of them.
func noteAssignmentShares(all *limit.Uses, l *layout.Layout) {
	example := func(k limit.Kind, names []route.Assignment) {
		all.NoteShare(k, "", "names such as "+names[len(names)/2].Pattern, len(names))
	}
	if all[limit.Assignments].High() {
		example(limit.Assignments, l.Names)
	}
	if all[limit.MemoryNames].High() {
		example(limit.MemoryNames, slices.DeleteFunc(slices.Clone(l.Names), func(a route.Assignment) bool { return !a.Implicit }))
	}
}

// noteAccessShares notes the largest user, and the vhosts with the most and the largest policies.
// Passwords and vhosts have no owner: administrators create them.
func noteAccessShares(all *limit.Uses, rules *access.Rules) {
	if all[limit.UserBytes].High() {
		for _, u := range rules.Document().Users {
			all.NoteShare(limit.UserBytes, "", u.Name, len(access.Document{Users: []access.User{u}}.Encode()))
		}
	}
	counts, sizes, sum := map[string]int{}, map[string]int{}, 0
	policies := rules.Extras().Policies
	for i := range policies {
		p := &policies[i]
		size := len(p.Name) + len(p.Pattern) + len(p.Definition)
		counts[p.Vhost]++
		sizes[p.Vhost] += size
		sum += size
	}
	all.NoteShares(limit.Policies, "", counts)
	if int64(sum) >= all[limit.PolicyBytes].Used/2 { // otherwise passwords and vhosts fill it
		all.NoteShares(limit.PolicyBytes, "", sizes)
	}
}

// noteClients notes the limits of single connections, and the services that use most of the node's connections.
func (b *Broker) noteClients(all *limit.Uses) {
	conns := b.conns.all()
	var c *conn
	note := func(k limit.Kind, used, most int, _ string) {
		if limit.Note(all, k, used, most, "") {
			all[k].Of = c.text()
		}
	}
	for _, c = range conns {
		note(limit.Watches, c.watches.Len(), api.MaxWatches, "")
		if c.amqp.Limits != nil {
			c.amqp.Limits(note)
		}
	}
	for _, k := range []limit.Kind{limit.Connections, limit.AMQPConnections, limit.ConnectionMemory, limit.OpenFiles} {
		if !all[k].High() {
			continue
		}
		used := map[string]int{}
		for _, c := range conns {
			switch service := c.service().String(); {
			case k == limit.ConnectionMemory && c.amqp.Channels != nil: // leaked channels fill it too
				used[service] += 1 + c.amqp.Channels()
			case k != limit.AMQPConnections || c.protocol == ProtocolAMQP:
				used[service]++
			}
		}
		all.NoteShares(k, "", used)
	}
	if files := &all[limit.OpenFiles]; all[limit.Connections].Used+all[limit.APIConnections].Used < files.Used/2 {
		files.By = "" // most files are not the sockets of clients
	}
}

func (c *conn) text() string {
	return clientText(c.identity.name, c.remote, c.b.o.Node, c.identity.number)
}

// clientText names a client, with the ID that `ferry connection close` takes.
func clientText(name, addr, node string, number uint32) string {
	return fmt.Sprintf("%s at %s (connection %s/%d)", cmp.Or(name, "the client"), addr, node, number)
}

// limitText puts a cause of the kind ExplainLimit into words.
func limitText(y *fsm.ExplainedCause) string {
	refused := "messages with new ones"
	if y.Reached == limit.Consumers || y.Reached == limit.Takes {
		refused = "more"
	}
	text := fmt.Sprintf("%s are in use, so %s are refused", y.Reached.Text(limit.Use{Used: int64(y.Count), Max: int64(y.Of)}), refused)
	if y.Name != "" {
		text += " by topic " + y.Name
	}
	return text + ": " + y.Reached.Remedy()
}

// unackedReasons returns a reason that counts the queue's AMQP consumers at this node that may hold no more, and
// names one of them. It returns nil if there are none.
func unackedReasons(sh *shard, queue string) []transport.ExplainReason {
	r := transport.ExplainReason{Kind: api.ExplainUnackedLimit, Name: sh.o.Node}
	for _, h := range sh.handles() {
		if h.conn.amqp.Limits == nil {
			continue
		}
		h.conn.amqp.Limits(func(k limit.Kind, used, most int, of string) {
			if u := (limit.Use{Used: int64(used), Max: int64(most)}); of == queue && u.Reached() {
				r.Count++
				r.Text = fmt.Sprintf("%s gets no more messages, because it has %s: %s", h.conn.text(), k.Text(u), k.Remedy())
			}
		})
	}
	if r.Count == 0 {
		return nil
	}
	return []transport.ExplainReason{r}
}

// withClientReasons adds the reasons that a node knows of its clients. The state takes a node's limit of unacked
// messages for the consumer's prefetch, so the true cause goes before that one.
func withClientReasons(all, ofClients []transport.ExplainReason) []transport.ExplainReason {
	for _, r := range ofClients {
		at := slices.IndexFunc(all, func(x transport.ExplainReason) bool { return x.Kind == api.ExplainNoCredit })
		if at < 0 || r.Kind != api.ExplainUnackedLimit {
			at = len(all)
		}
		all = slices.Insert(all, at, r)
	}
	return all
}

// ConnectionsLimit returns how many connections the node could have now, if all new ones were native.
// That is ConnectionsMax, or fewer if the memory for idle connections would run out first.
func (b *Broker) ConnectionsLimit() int {
	return min(b.o.ConnectionsMax, b.conns.count()+b.o.Budget.Connections.Admits(plainConnBytes))
}

// note notes the connections of each user whose limit is at least userLimitMin.
func (l *userLimits) note(all *limit.Uses, rules *access.Rules) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, u := range l.users {
		if user := rules.User(name); user != nil && user.Connections >= userLimitMin {
			limit.Note(all, limit.UserConnections, u.connections, user.Connections, name)
		}
	}
}

// FreeConnections returns how many more connections Options.ConnectionsMax allows.
func (b *Broker) FreeConnections() int { return max(0, b.o.ConnectionsMax-b.conns.count()) }
