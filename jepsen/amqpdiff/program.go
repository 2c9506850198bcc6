package amqpdiff

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// Program is a list of steps. Any of them can be left out.
type Program []Step

// Step is one action of a client. Each client has one connection with one channel.
type Step struct {
	Client int
	Op     string // see run.call

	Queue, Exchange, To, Key, Type string
	Label                          string     // of messages, or of a consumer
	Table                          amqp.Table // arguments or headers
	Count                          int        // of messages or repetitions, or a prefetch
	Pick                           int        // selects an unacked message or a consumer
	Priority                       uint8

	AutoDelete, Exclusive, Mandatory, NoAck, Multiple, Requeue, IfUnused, IfEmpty bool

	// Unmixed skips the step if the client holds messages of one queue from two consumers, or a consumer and a get.
	Unmixed bool
	// Uncounted ignores the counts in the answer to a declaration, unless the channel has confirms or transactions.
	Uncounted bool

	Fault Fault
	Body  Program // of the step "repeat"
}

// Fault is a change of the leader, some time after its step has begun.
type Fault struct {
	Kill, Transfer bool
	After          time.Duration
}

// String returns a line for each step, with the fields that are set.
func (p Program) String() string {
	var b strings.Builder
	for _, s := range p {
		fmt.Fprintf(&b, "%d %s", s.Client, s.Op)
		for field, v := range reflect.ValueOf(s).Fields() {
			if field.Index[0] > 1 && field.Name != "Body" && !v.IsZero() {
				fmt.Fprintf(&b, " %s=%+v", field.Name, v)
			}
		}
		b.WriteByte('\n')
		for line := range strings.Lines(s.Body.String()) {
			b.WriteString("    " + line)
		}
	}
	return b.String()
}

const (
	programSteps = 40
	worker       = 3 // the client that crashes on the queue jobs
	single       = "x-single-active-consumer"
)

var (
	keys     = []string{"a", "b", "a.b", "a.b.c", "", "a..b"}
	patterns = append([]string{"#", "*", "a.*", "a.#", "#.b", "*.#", "a.#.c"}, keys...)
)

type generator struct {
	*rand.Rand
	avoided  []string
	long     bool // see GenerateLong
	features map[string]bool

	program, queues, exchanges, bindings Program
}

// Generate returns the program of a seed. It avoids the given differences, which are some of Listed.
func Generate(seed uint64, avoided []string) Program { return generate(seed, avoided, false) }

func generate(seed uint64, avoided []string, long bool) Program {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0)), avoided: avoided, long: long, features: map[string]bool{}}
	g.declare()
	clients := 1 + g.IntN(worker)
	if !g.mayWith("length", requeuedWhenFull) {
		clients = 1 // so a close leaves no consumer
	}
	for c := range clients {
		g.setUp(c)
	}
	first := len(g.program)
	for len(g.program) < programSteps {
		g.act(g.IntN(clients))
		if long && g.chance(7) {
			loop := func() { g.loop(g.IntN(clients)) }
			pick(g, loop, loop, g.producer, g.producer, g.steadyWorker)()
		}
	}
	for i := first; i < len(g.program) && !long; i++ {
		if s := &g.program[i]; g.chance(10) || ((s.Count > 2 || s.Requeue) && g.chance(30)) {
			kill := g.chance(40)
			s.Fault = Fault{kill, !kill, pick(g, 0, 0, time.Millisecond, 2*time.Millisecond)}
		}
	}
	for c := range clients {
		g.add(Step{Client: c, Op: "close"})
	}
	var drained []string
	for _, s := range g.program {
		if s.Op == "queue" && !slices.Contains(drained, s.Queue) {
			drained = append(drained, s.Queue)
			g.add(Step{Op: "consume", Queue: s.Queue, Label: "rest of " + s.Queue, NoAck: true})
		}
	}
	if long {
		g.restartedWorker() // last, because it often opens a breaker
	}
	return g.program
}

func pick[T any](g *generator, from ...T) T { return from[g.IntN(len(from))] }

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }
func (g *generator) add(steps ...Step)       { g.program = append(g.program, steps...) }
func (g *generator) may(listed string) bool  { return !slices.Contains(g.avoided, listed) }
func (g *generator) label() string           { return fmt.Sprint("s", len(g.program)) }

// has reports whether the program has a feature. Each has only some, which makes rare combinations likely.
func (g *generator) has(feature string) bool {
	if _, decided := g.features[feature]; !decided {
		g.features[feature] = g.chance(40)
	}
	return g.features[feature]
}

// mayWith is like may for a difference that only programs with a feature can meet.
func (g *generator) mayWith(feature, listed string) bool { return !g.has(feature) || g.may(listed) }

func (g *generator) uses(feature string) bool { return g.has(feature) && g.chance(60) }

func (g *generator) declare() {
	for i := range 1 + g.IntN(2) {
		g.queues = append(g.queues, g.queue(g.protect(fmt.Sprint("q", i), SlowRetries)))
	}
	g.add(g.queues...)
	if g.has("poison") {
		g.add(Step{Op: "queue", Queue: "jobs", Table: amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": g.IntN(2)}},
			Step{Op: "publish", Key: "jobs", Label: "job", Count: 3})
	}
	if !g.has("exchanges") {
		return
	}
	for _, name := range []string{"x0", "x1"} {
		g.exchanges = append(g.exchanges, Step{Op: "exchange", Exchange: name, Type: pick(g, "direct", "fanout", "topic", "headers")})
	}
	if g.has("alternate") {
		g.exchanges[0].Table = amqp.Table{"alternate-exchange": "x1"}
	}
	g.add(g.exchanges...)
	g.add(g.bind(), g.bind(), g.bind())
}

func (g *generator) queue(name string) Step {
	a, quorum, limited := amqp.Table{}, g.uses("quorum"), g.uses("length") && g.mayWith("tx", atomicCommit)
	if quorum { // with a limit, RabbitMQ 3 requeues to the front too
		a["x-queue-type"], a["x-delivery-limit"] = "quorum", 100
	}
	if g.uses("limit") && g.may(countedFailures) {
		a["x-delivery-limit"] = g.IntN(3)
	}
	if limited {
		a["x-max-length"] = pick(g, 1, 2, 5)
		if g.uses("refuse") && (!quorum || g.may(exactLimit)) {
			a["x-overflow"] = "reject-publish"
		}
	}
	if g.uses("dead letters") && g.mayWith("tx", deadLetterOrder) && g.mayWith("priority", deadLetterOrder) {
		// Dead letters of two queues have no order, so each has its own destination.
		a["x-dead-letter-exchange"], a["x-dead-letter-routing-key"] = "", name+"-dead"
		g.add(Step{Op: "queue", Queue: name + "-dead"})
	}
	if g.uses("priority") && !quorum && (!limited || g.may(droppedPriority)) {
		a["x-max-priority"] = 3
	}
	if g.uses("single") && (!limited || g.may(limitWaits)) { // a single active consumer often waits, and the limit with it
		a[single] = true
	}
	return Step{Op: "queue", Queue: name, Table: a, AutoDelete: !quorum && g.chance(30) && g.mayDelete()}
}

func (g *generator) mayDelete() bool { return g.has("delete") && g.mayWith("tx", failedCommit) }

func (g *generator) headers() amqp.Table {
	return amqp.Table{pick(g, "h", "i"): pick[any](g, "v", "1", 1)}
}

func (g *generator) bind() Step {
	x := pick(g, g.exchanges...)
	s := Step{Op: "bind", Exchange: x.Exchange, Queue: pick(g, g.queues...).Queue, Key: pick(g, keys...)}
	switch x.Type {
	case "topic":
		s.Key = pick(g, patterns...)
	case "headers":
		s.Table = g.headers()
		s.Table["x-match"] = pick(g, "all", "any")
	}
	if g.chance(20) {
		s.Op, s.Queue, s.To = "bind-exchange", "", pick(g, g.exchanges...).Exchange
	}
	g.bindings = append(g.bindings, s)
	return s
}

func (g *generator) setUp(client int) {
	if g.uses("tx") {
		g.add(Step{Client: client, Op: "tx"})
	} else if g.chance(60) {
		g.add(Step{Client: client, Op: "confirm"})
	}
	if g.uses("prefetch") {
		g.add(Step{Client: client, Op: "qos", Count: 1 + g.IntN(3)})
	}
}

// act adds a random action of a client, unless the program lacks its feature.
func (g *generator) act(client int) {
	q := pick(g, g.queues...)
	classic, shared := q.Table["x-queue-type"] == nil, q.Table[single] == nil
	holdsOne := !classic && !g.may(requeuedPosition) // then requeued messages have only one order
	add := func(s Step) {
		s.Client = client
		g.add(s)
	}
	switch op := pick(g, "publish", "publish", "publish", "settle", "settle", "settle", "consume", "consume", "get", "commit",
		pick(g, "cancel", "close", "poison"), pick(g, "recover", "purge", "delete", "bind", "unbind", "mistake")); {
	case op == "publish":
		add(g.publish(q.Queue))
	case op == "settle":
		how := pick(g, "ack", "nack", "reject")
		requeue := how != "ack" && g.chance(50) && g.mayWith("length", requeuedWhenFull) && g.mayWith("tx", atomicCommit)
		unmixed := how != "ack" && !g.may(requeuedPosition)
		add(Step{Op: how, Pick: g.IntN(6), Multiple: how != "reject" && g.chance(50), Requeue: requeue, Unmixed: unmixed})
	case op == "consume":
		noAck := g.uses("no ack")
		if noAck && !classic && !g.may(automaticPrefetch) {
			add(Step{Op: "qos"})
		} else if holdsOne {
			add(Step{Op: "qos", Count: 1})
		}
		add(Step{Op: op, Queue: q.Queue, Label: g.label(), NoAck: noAck, Exclusive: classic && shared && g.chance(10)})
	case op == "get" && (shared || g.may(singleGet)):
		add(Step{Op: op, Queue: q.Queue, NoAck: holdsOne || g.uses("no ack")})
	case op == "commit" && g.has("tx"):
		add(Step{Op: pick(g, "commit", "commit", "commit", "rollback")})
	case op == "cancel" && g.mayWith("single", singleCancel) && g.mayWith("quorum", requeuedPosition):
		add(Step{Op: op, Pick: g.IntN(2)})
	case op == "close":
		add(Step{Client: client, Op: pick(g, "close", "disconnect", "crash")})
		g.setUp(client)
	case op == "poison" && g.has(op):
		g.crashWorker()
	case op == "recover" && g.mayWith("length", requeuedWhenFull):
		add(Step{Op: op, Unmixed: !g.may(requeuedPosition)})
	case op == "purge":
		add(Step{Op: op, Queue: q.Queue})
	case op == "delete" && g.mayDelete():
		add(Step{Op: op, Queue: q.Queue, IfUnused: classic && g.chance(30), IfEmpty: classic && g.chance(30)})
		for c := 0; c < worker && !g.may(ackAfterDelete); c++ {
			g.add(Step{Client: c, Op: "close"})
		}
		add(q)
	case op == "bind" && g.mayRebind():
		add(g.bind())
	case op == "unbind" && g.mayRebind():
		s := pick(g, g.bindings...)
		s.Op = "un" + s.Op
		add(s)
	case op == "mistake" && g.has(op):
		add(pick(g, Step{Op: "get", Queue: "missing"}, Step{Op: "bind", Queue: q.Queue, Exchange: "missing"},
			Step{Op: "queue", Queue: q.Queue, Table: amqp.Table{"x-max-length": 1000}}))
	}
}

func (g *generator) mayRebind() bool {
	return g.has("exchanges") && g.mayWith("tx", routedAtCommit)
}

func (g *generator) publish(queue string) Step {
	s := Step{Op: "publish", Key: queue, Label: g.label(), Count: pick(g, 1, 1, 2, 3, 7), Mandatory: g.chance(50)}
	if g.uses("exchanges") {
		s.Exchange, s.Key, s.Table = pick(g, g.exchanges...).Exchange, pick(g, keys...), g.headers()
		if g.uses("cc") {
			s.Table["CC"] = []any{pick(g, keys...)}
		}
	}
	if g.uses("priority") && g.mayWith("quorum", quorumPriority) && g.mayWith("tx", atomicCommit) {
		s.Priority = pick[uint8](g, 1, 2, 200)
	}
	return s
}

// crashWorker adds a worker that ends at its first job. Every broker must count that as a failure.
func (g *generator) crashWorker() {
	if g.chance(30) {
		g.add(Step{Client: worker, Op: "get", Queue: "jobs"}, Step{Client: worker, Op: "crash"})
		return
	}
	g.add(Step{Client: worker, Op: "qos", Count: 1}, Step{Client: worker, Op: "consume", Queue: "jobs", Label: g.label()},
		Step{Client: worker, Op: pick(g, "close", "disconnect", "crash")})
}
