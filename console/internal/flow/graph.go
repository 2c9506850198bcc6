// Package flow draws the ways of messages from left to right: services, queues, exchanges, topics,
// schedules and dead letters. It knows nothing of requests, and leaves the markup to a template.
//
// Start reading at Draw. graph.go connects what a user sees and chooses a part of it, services.go adds
// the programs, layout.go and rows.go give each node its place, and picture.go makes the boxes, arrows
// and texts.
package flow

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	nodesMax      = 100 // in a picture
	edgesMax      = 300
	neighboursMax = 10 // on one side of a node, in the picture around a queue
)

// Wiring is what leads to and from the queues.
type Wiring struct {
	Exchanges []client.ExchangeInfo
	Bindings  []client.BindingInfo
	Topics    []client.TopicInfo
	Schedules []client.ScheduleInfo
	Consumers []client.ConsumerInfo

	Uses       []client.Use
	Publishing map[client.Service]int // the open connections that have published
}

// The kinds of nodes and edges are also their classes in the style sheet.
const (
	service    = "service"
	schedule   = "schedule"
	exchange   = "exchange"
	topic      = "topic"
	queue      = "queue"
	folded     = "temporary"  // all temporary queues with the same sources and consumers
	unroutable = "unroutable" // an exchange or topic that is known only by its unroutable messages

	route = "route"
	dead  = "dead"
	back  = "back" // only a class: a route that leads to the left
)

type nodeID struct{ kind, native string }

type node struct {
	nodeID
	name    string // as its user knows it
	vhost   vhost.Name
	info    any            // a *program, or a pointer into the Scene; nil for a queue, and if only the name is known
	queues  []status.Queue // one, or those that are folded
	dropped *status.Unroutable
	in, out []*edge
	width   int // of its box; the cell of a queue is wider
	omitted int // edges that are not in the picture
	cell
}

// edge stands for all bindings between two nodes, or for another way of messages.
type edge struct {
	ends
	through  []string // the exchanges or the topic between a service and a queue
	keys     []string
	since    time.Time // when its service began to publish
	idle     bool      // its service has stopped to consume
	stopped  bool
	via      []*cell // its passages through columns, from left to right
	port     int     // where it arrives, below the top of its target
	labelled bool    // it is the first edge of its port
}

type ends struct {
	from, to *node
	kind     string
}

type graph struct {
	nodes   map[nodeID]*node
	edges   map[ends]*edge
	ofQueue map[string]*node
	control map[string]bool // the queues that have no arrows to services: those of Celery would connect each worker with all others
}

func byName(a, b *node) int {
	return cmp.Or(cmp.Compare(a.vhost, b.vhost), cmp.Compare(a.native, b.native), cmp.Compare(a.kind, b.kind))
}

// node returns a node, and adds it if it is new.
func (g *graph) node(kind, native string) *node {
	id := nodeID{kind, native}
	if g.nodes[id] == nil {
		g.nodes[id] = &node{nodeID: id, name: vhost.Original(native, nil), vhost: vhost.Of(native)}
	}
	return g.nodes[id]
}

// connect adds a key to an edge, and returns the edge. It ignores a nil target, because queues and wiring are read
// at different times.
func (g *graph) connect(from, to *node, kind, key string, stopped bool) *edge {
	if to == nil {
		return nil
	}
	e := g.edges[ends{from, to, kind}]
	if e == nil {
		e = &edge{ends: ends{from, to, kind}}
		g.edges[e.ends], from.out, to.in = e, append(from.out, e), append(to.in, e)
	}
	e.stopped = e.stopped || stopped
	if key != "" {
		e.keys = append(e.keys, key)
	}
	return e
}

// remove removes an edge, and its source if that has nothing left to show.
func (g *graph) remove(e *edge) {
	delete(g.edges, e.ends)
	is := func(x *edge) bool { return x == e }
	e.from.out, e.to.in = slices.DeleteFunc(e.from.out, is), slices.DeleteFunc(e.to.in, is)
	if e.from.unused() {
		delete(g.nodes, e.from.nodeID)
	}
}

func (n *node) unused() bool { return len(n.in)+len(n.out) == 0 && n.dropped == nil }

// newGraph connects all that a user sees. It does not fold the queue with the native name focus.
func newGraph(s *Scene, focus string) *graph {
	g := &graph{map[nodeID]*node{}, map[ends]*edge{}, map[string]*node{}, map[string]bool{}}
	receipts := s.receipts()
	g.addQueues(s, focus, receipts)
	for i, t := range s.Topics {
		g.node(topic, t.Name).info = &s.Topics[i]
	}
	for i, e := range s.Exchanges {
		n := g.node(exchange, e.Name)
		n.name, n.info = vhost.Original(e.Name, e.Labels), &s.Exchanges[i]
		if e.Alternate != "" {
			g.connect(n, g.node(exchange, e.Alternate), route, "(no match)", e.Stopped)
		}
	}
	g.addBindings(s.Bindings)
	for i, x := range s.Schedules {
		n, to := g.node(schedule, x.Target+" "+x.Name), g.ofQueue[x.Target]
		n.name, n.info = x.Name, &s.Schedules[i]
		if x.ToTopic {
			to = g.node(topic, x.Target)
		}
		g.connect(n, to, route, "", false)
	}
	for _, q := range s.Queues {
		if q.Topic != "" {
			g.connect(g.node(topic, q.Topic), g.ofQueue[q.Name], route, q.Filter, q.Stopped)
		}
		if !q.IsDeadLetters() && !q.KeepsLetters() {
			g.connect(g.ofQueue[q.Name], g.letterTarget(q), dead, "", false)
		}
	}
	for i, u := range s.Unroutable {
		g.hub(u.Name).dropped = &s.Unroutable[i]
	}
	g.addServices(s, receipts)
	maps.DeleteFunc(g.nodes, func(_ nodeID, n *node) bool {
		e, ok := n.info.(*client.ExchangeInfo)
		return ok && e.Standard && n.unused()
	})
	return g
}

// addBindings adds the edges of bindings. That of an SNS subscription has its filter in place of a key.
func (g *graph) addBindings(bindings []client.BindingInfo) {
	subscriptions := status.SNSSubscriptions(bindings)
	for i, b := range bindings {
		from, to := g.node(exchange, b.Source), g.ofQueue[b.Destination]
		if b.ToExchange {
			to = g.node(exchange, b.Destination)
		}
		if sub := subscriptions[i]; sub == nil {
			g.connect(from, to, route, keyOf(from, b.Binding), b.Stopped)
		} else if !sub.Replaced {
			g.connect(from, to, route, sub.Filter, b.Stopped)
		}
	}
}

// isSNSTopic reports whether a node is a topic of SNS.
func (n *node) isSNSTopic() bool {
	e, ok := n.info.(*client.ExchangeInfo)
	return ok && status.IsSNSTopic(e)
}

func (g *graph) addQueues(s *Scene, focus string, receipts []receipt) {
	sources := map[string][]string{}
	for _, b := range s.Bindings {
		if !b.ToExchange {
			sources[b.Destination] = append(sources[b.Destination], b.Source)
		}
	}
	for queue, exchanges := range sources {
		g.control[queue] = slices.ContainsFunc(exchanges, status.ControlsCelery)
	}
	for _, r := range receipts {
		if !g.control[r.queue] { // the replicas of a service without a name have the same user
			sources[r.queue] = append(sources[r.queue], "to "+cmp.Or(r.service.Name, r.service.User))
		}
	}
	for _, q := range s.Queues {
		n := g.ofQueue[strings.TrimSuffix(q.Name, api.DeadLetterSuffix)]
		if n == nil { // else q has the dead letters of n
			if q.Name != focus && isTemporary(q) {
				n = g.node(folded, vhost.Of(q.Name).Prefix()+q.Topic+" "+strings.Join(sorted(sources[q.Name]), " "))
			} else {
				n = g.node(queue, q.Name)
			}
			n.name, n.queues = q.Label(), append(n.queues, q)
		}
		g.ofQueue[q.Name] = n
	}
}

// hub returns the node of an exchange or topic with unroutable messages, and adds one if it has none.
func (g *graph) hub(native string) *node {
	if n := cmp.Or(g.nodes[nodeID{exchange, native}], g.nodes[nodeID{topic, native}]); n != nil {
		return n
	}
	return g.node(unroutable, native)
}

// sorted sorts a list in place, and removes repetitions.
func sorted(list []string) []string {
	slices.Sort(list)
	return slices.Compact(list)
}

func isTemporary(q status.Queue) bool {
	var o client.QueueOptions
	if q.Rules.AutoDelete || q.Rules.ExpiresAfterMs > 0 { // only then is it worth parsing the declaration
		o = client.QueueOptions{AutoDelete: true, Labels: map[string]string{vhost.DeclarationLabel: q.AMQPDeclaration}}
	}
	return q.Session || q.Rules.Owned || declaration.IsTemporary(q.Name, o)
}

// keyOf returns the part of a binding that its exchange compares with a message.
func keyOf(from *node, b client.Binding) string {
	if from.isSNSTopic() { // a binding of another protocol gets all messages
		return ""
	}
	if e, ok := from.info.(*client.ExchangeInfo); ok {
		switch e.Type {
		case client.ExchangeFanout:
			return ""
		case client.ExchangeHeaders:
			return b.Arguments.String()
		case client.ExchangeConsistentHash:
			return "weight " + b.Key
		}
	}
	return b.Key
}

// letterTarget returns the node to which a queue forwards its dead letters.
func (g *graph) letterTarget(q status.Queue) *node {
	target, r, v := q.DeadLetterTarget, q.Rules.DeadLetterRoute, vhost.Of(q.Name)
	if target == "" && r.Exchange == "" {
		if target = r.Key; target != api.HiddenName {
			target = v.Map(target)
		}
	}
	switch {
	case target == "":
		return g.node(exchange, cmp.Or(r.Exchange, v.Prefix()))
	case g.ofQueue[target] == nil:
		return g.node(queue, target)
	}
	return g.ofQueue[target]
}

// around returns a queue, the ways to and from it, and the other targets of its sources with their consumers,
// the nearest first.
func around(focus *node) []*node {
	all := []*node{focus}
	step := func(from []*node, forward bool) (next []*node) {
		for _, n := range from {
			edges := n.in
			if forward {
				edges = n.out
			}
			for _, e := range edges[:min(len(edges), neighboursMax)] {
				if m := e.other(n); len(all) < nodesMax && !slices.Contains(all, m) {
					all, next = append(all, m), append(next, m)
				}
			}
		}
		return next
	}
	sources := step(all[:1], false)
	for up, down := sources, all[:1]; len(up)+len(down) > 0; {
		down, up = step(down, true), step(up, false)
	}
	step(step(sources, true), true)
	return all
}

func (e *edge) other(n *node) *node {
	if e.from == n {
		return e.to
	}
	return e.from
}

// detach removes the edges that lead out of a set of nodes, and those beyond edgesMax. It returns the
// number of the latter.
func detach(nodes []*node) (excess int) {
	kept := map[*edge]bool{}
	for _, n := range nodes {
		for _, e := range n.out {
			switch {
			case !slices.Contains(nodes, e.to):
			case len(kept) == edgesMax:
				excess++
			default:
				kept[e], e.through, e.keys = true, sorted(e.through), sorted(e.keys)
			}
		}
	}
	omit := func(e *edge) bool { return !kept[e] }
	for _, n := range nodes {
		had := len(n.in) + len(n.out)
		n.in, n.out = slices.DeleteFunc(n.in, omit), slices.DeleteFunc(n.out, omit)
		n.omitted = had - len(n.in) - len(n.out)
	}
	return excess
}
