package flow

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A service has an arrow to each queue that its messages have reached. That arrow replaces the binding,
// and has the exchange as its label. Otherwise an exchange that all services share would have an arrow from
// each of them and to each queue, and nobody could tell which service feeds which.

const (
	twinsMax   = 4 // services with different names and the same queues; more are taken for replicas
	feedersMax = 3 // services of one binding; with more, their arrows show the binding's keys, and join
)

// program is the info of a service's node.
type program struct {
	members    []string        // the services that are folded into it
	unnamed    bool            // they are known only by user and host
	doors      map[string]bool // through which they make requests
	polls      bool
	silent     time.Duration // since its last message
	consuming  int           // the most connections with a consumer on one queue
	publishing int           // connections
	anonymous  string        // the note of a box for clients that are not known
}

func (p *program) note() string {
	switch replicas := cmp.Or(p.consuming, p.publishing); {
	case p.anonymous != "":
		return p.anonymous
	case p.doors["sqs"] && p.doors["http"]:
		return "SQS, HTTP"
	case p.doors["sqs"]:
		return "SQS"
	case p.doors["http"], p.doors["management"]:
		return "HTTP"
	case p.doors["console"]:
		return "console"
	case replicas > 0:
		return words.Plural(replicas, "replica")
	case p.polls:
		return "polling"
	case p.silent < time.Minute: // such as PHP, which has a connection only while it publishes
		return fmt.Sprintf("%.0fs ago", p.silent.Seconds())
	}
	return fmt.Sprintf("%.0fm ago", p.silent.Minutes())
}

// receipt says that a service receives from a queue, or did so recently.
type receipt struct {
	queue      string
	service    client.Service
	connection string // of a consumer that is connected
	takes      bool
	door       string
	last       time.Time
}

func (s *Scene) receipts() (all []receipt) {
	for _, c := range s.Consumers {
		if c.Node != "" && c.Service != (client.Service{}) {
			all = append(all, receipt{queue: c.Queue, service: c.Service, connection: cmp.Or(c.Connection, c.Addr, c.Node)})
		}
	}
	for _, u := range s.Uses {
		if !u.Publishes {
			all = append(all, receipt{queue: u.Queue, service: u.Service, takes: u.Takes, door: u.Door, last: u.Last})
		}
	}
	return all
}

// member is a service in one vhost.
type member struct {
	vhost vhost.Name
	client.Service
}

// activity is what a member does with the queues of the picture.
type activity struct {
	member
	receipts   []receipt
	publishes  []client.Use
	unroutable []client.Use
}

// queueOf returns the node to which the services of a queue have arrows, or nil. A dead-letter queue has none.
func (g *graph) queueOf(name string) *node {
	if strings.HasSuffix(name, api.DeadLetterSuffix) || g.control[name] {
		return nil
	}
	return g.ofQueue[name]
}

// activities returns the activities of all members, ordered by name.
func (g *graph) activities(s *Scene, receipts []receipt) (all []*activity) {
	byMember := map[member]*activity{}
	of := func(queue string, who client.Service) *activity {
		m := member{vhost.Of(queue), who}
		if byMember[m] == nil {
			byMember[m] = &activity{member: m}
			all = append(all, byMember[m])
		}
		return byMember[m]
	}
	for _, r := range receipts {
		if g.queueOf(r.queue) != nil {
			a := of(r.queue, r.service)
			a.receipts = append(a.receipts, r)
		}
	}
	for _, u := range s.Uses {
		if u.Publishes && g.queueOf(u.Queue) != nil {
			a := of(u.Queue, u.Service)
			a.publishes = append(a.publishes, u)
		}
	}
	for _, x := range s.Unroutable {
		for _, u := range x.Senders {
			a := of(x.Name, u.Service)
			a.unroutable = append(a.unroutable, u)
		}
	}
	slices.SortStableFunc(all, func(a, b *activity) int { return cmp.Compare(a.String(), b.String()) })
	return all
}

// role returns a text that is equal for the replicas of a service: their user, and the queues from which they
// receive. For a service that only publishes, it has the queues that it publishes to.
func (g *graph) role(a *activity) string {
	var queues []string
	for _, r := range a.receipts {
		if n := g.queueOf(r.queue); n.kind != folded || len(a.publishes) == 0 {
			queues = append(queues, "from "+n.native)
		}
	}
	if len(queues) == 0 {
		for _, u := range a.publishes {
			queues = append(queues, "to "+g.queueOf(u.Queue).native)
		}
	}
	return fmt.Sprintf("%s %q %q", a.vhost, a.User, sorted(queues))
}

// addServices adds the services with their edges, and removes the bindings that these edges replace.
func (g *graph) addServices(s *Scene, receipts []receipt) {
	var roles []string
	byRole := map[string][]*activity{}
	for _, a := range g.activities(s, receipts) {
		role := g.role(a)
		if byRole[role] == nil {
			roles = append(roles, role)
		}
		byRole[role] = append(byRole[role], a)
	}
	feeders := map[*edge][]*edge{} // by binding
	for _, role := range roles {
		twins, size := byRole[role], 1
		if twins[0].Name == "" || len(twins) > twinsMax {
			size = len(twins)
		}
		for replicas := range slices.Chunk(twins, size) {
			n := g.addService(s, replicas)
			for _, a := range replicas {
				for _, u := range a.publishes {
					g.addPublisher(n, u, feeders)
				}
				for _, u := range a.unroutable {
					g.addUnroutable(n, u)
				}
			}
		}
	}
	g.replaceBindings(feeders)
	g.addUnknownClients(s)
}

// addService adds the node of a service, and the edges from the queues that it receives from.
func (g *graph) addService(s *Scene, replicas []*activity) *node {
	first := replicas[0]
	p := &program{unnamed: first.Name == "", doors: map[string]bool{}, silent: time.Hour}
	n := g.node(service, first.vhost.Prefix()+first.String())
	n.name, n.vhost, n.info = first.String(), first.vhost, p
	switch {
	case len(replicas) > 1 && p.unnamed:
		n.name = first.User + " at " + words.Plural(len(replicas), "host")
	case len(replicas) > 1:
		n.name += " and others"
	}
	connections, active := map[*node]map[string]bool{}, map[*node]bool{}
	for _, a := range replicas {
		p.members, p.publishing = append(p.members, a.String()), p.publishing+s.Publishing[a.Service]
		for _, u := range slices.Concat(a.publishes, a.unroutable) {
			p.doors[u.Door], p.silent = true, min(p.silent, max(0, s.Now.Sub(u.Last)))
		}
		for _, r := range a.receipts {
			q := g.queueOf(r.queue)
			if connections[q] == nil {
				connections[q] = map[string]bool{}
			}
			if r.connection != "" {
				connections[q][r.connection] = true
			}
			polls := r.takes && q.queues[0].Polled
			p.doors[r.door], p.polls, p.consuming = true, p.polls || polls, max(p.consuming, len(connections[q]))
			p.silent = min(p.silent, max(0, s.Now.Sub(r.last)))
			active[q] = active[q] || r.connection != "" || polls || (q.queues[0].Out > 0 && q.queues[0].Connected() == 0)
			g.connect(q, n, route, "", false).idle = !active[q]
		}
	}
	return n
}

// addPublisher adds the edge from a service to a queue, and notes it as a feeder of the binding that it uses.
func (g *graph) addPublisher(from *node, u client.Use, feeders map[*edge][]*edge) {
	to := g.queueOf(u.Queue)
	e := g.connect(from, to, route, "", false)
	if e.since.IsZero() || u.First.Before(e.since) {
		e.since = u.First
	}
	hub := g.nodes[nodeID{exchange, u.Exchange}]
	if u.Exchange == "" {
		hub = g.nodes[nodeID{topic, to.queues[0].Topic}]
	}
	if hub == nil {
		// Celery and others give each queue an exchange of its name, and then publish to the queue itself.
		if own := g.edges[ends{g.nodes[nodeID{exchange, to.native}], to, route}]; own != nil && len(own.from.out) == 1 && feeders[own] == nil {
			feeders[own] = []*edge{}
		}
		return
	}
	binding := g.edges[ends{hub, to, route}]
	e.through = append(e.through, hub.name)
	if hub.isSNSTopic() { // the keys of its messages are those of subscriptions, so show the binding's filter
		u.Keys, u.MoreKeys = nil, true
	}
	switch {
	case binding == nil: // its messages pass further exchanges
		e.keys = append(e.keys, u.Keys...)
		return
	case hub.routesByKey() && !u.MoreKeys && to.kind != folded:
		e.keys = append(e.keys, u.Keys...)
	default:
		e.keys = append(e.keys, binding.keys...)
	}
	if !slices.Contains(feeders[binding], e) {
		feeders[binding] = append(feeders[binding], e)
	}
}

// addUnroutable adds the edge from a service to the exchange or topic that drops its messages.
func (g *graph) addUnroutable(from *node, u client.Use) {
	e := g.connect(from, g.hub(u.Exchange), route, "", false)
	e.since = u.First
	if !e.to.isSNSTopic() { // its keys are those of subscriptions
		e.keys = append(e.keys, u.Keys...)
	}
}

// routesByKey reports whether a node is an exchange that compares the routing key with those of its bindings.
func (n *node) routesByKey() bool {
	x, ok := n.info.(*client.ExchangeInfo)
	return ok && (x.Type == client.ExchangeDirect || x.Type == client.ExchangeTopic)
}

// replaceBindings removes the bindings that have feeders, unless other messages take them too.
func (g *graph) replaceBindings(feeders map[*edge][]*edge) {
	for binding, edges := range feeders {
		for _, e := range edges {
			if len(edges) > feedersMax && len(sorted(slices.Clone(e.through))) == 1 {
				e.keys = slices.Clone(binding.keys)
			}
		}
	}
	for binding := range feeders {
		if !binding.stopped && !slices.ContainsFunc(binding.from.in, binding.mayContinue) {
			g.remove(binding)
		}
	}
}

// mayContinue reports whether messages that arrive at an exchange may go on through the binding e.
func (e *edge) mayContinue(arrival *edge) bool {
	if arrival.from.kind == service { // only its unroutable messages have an edge to an exchange
		return false
	}
	if arrival.kind != dead || !e.from.routesByKey() {
		return true
	}
	key := arrival.from.queues[0].Rules.DeadLetterRoute.Key
	if key == "" { // dead letters keep their keys, which are not known here
		return true
	}
	return slices.ContainsFunc(e.keys, func(k string) bool { return k == key || strings.ContainsAny(k, "*#") })
}

// addUnknownClients adds a box to each queue that has consumers or polling clients, but no service.
func (g *graph) addUnknownClients(s *Scene) {
	for _, q := range s.Queues {
		from := g.queueOf(q.Name)
		if from == nil || slices.ContainsFunc(from.out, func(e *edge) bool { return e.to.kind == service }) {
			continue
		}
		var note string
		switch {
		case q.Connected() > 0:
			note = "consuming"
		case q.Polled:
			note = "polling"
		case q.Out > 0:
			note = "just left"
		default:
			continue
		}
		n := g.node(service, "of "+from.native)
		n.name, n.vhost, n.info = "clients", from.vhost, &program{anonymous: note}
		g.connect(from, n, route, "", false)
	}
}
