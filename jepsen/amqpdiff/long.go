package amqpdiff

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// The broker gives the policy protect to the queues whose names have these endings. The usual backoff has jitter,
// which would change the order of messages in each run.
const (
	SlowRetries  = "-protect-slow"  // the backoff outlasts the program
	QuickRetries = "-protect-quick" // the backoff is so short that a step waits for it
)

const (
	unique       = "x-message-deduplication"
	repetitions  = 50
	failureLimit = 10         // of the policy protect
	service      = worker + 1 // the client that has a new connection for each of its loops
)

// GenerateLong is like Generate without faults, and adds what programs do for long: loops, workers that are
// restarted, and the policy protect. It avoids some of Changed. The program needs Broker.Inspect.
func GenerateLong(seed uint64, avoided []string) Program { return generate(seed, avoided, true) }

func (g *generator) protect(queue, ending string) string {
	if g.long && (g.has("protect") || g.chance(20)) {
		return queue + ending
	}
	return queue
}

func (g *generator) repeat(client, times int, body ...Step) {
	for i := range body {
		body[i].Client = client
	}
	g.add(Step{Client: client, Op: "repeat", Count: times, Body: body})
}

// loop repeats a publish and a few other steps, in any order.
func (g *generator) loop(client int) {
	q := pick(g, g.queues...)
	publish := g.publish(q.Queue)
	publish.Count = pick(g, 1, 1, 2)
	others := Program{redeclaration(q, publish), {Op: "passive", Queue: q.Queue}, g.work(q.Queue)}
	if g.has("tx") {
		others = append(others, Step{Op: "commit"})
	}
	if g.has("exchanges") {
		others = append(others, pick(g, g.bindings...))
	}
	g.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	n := 1 + g.IntN(3)
	g.repeat(client, repetitions, slices.Insert(others[:n], g.IntN(n+1), publish)...)
}

// producer adds a connection that declares a queue before each publish.
func (g *generator) producer() {
	q := pick(g, g.queues...)
	publish := g.publish(q.Queue)
	if g.chance(50) {
		q = g.jobQueue(SlowRetries)
		publish = g.jobs(q, 1)
	}
	publish.Count = pick(g, 1, 1, 2)
	if g.chance(40) { // most libraries have no confirms by default
		g.setUp(service)
	}
	g.repeat(service, repetitions, redeclaration(q, publish), publish)
	g.add(Step{Client: service, Op: "commit"}, Step{Client: service, Op: "disconnect"})
}

// redeclaration returns the declaration for a loop with a publish. Its count is ignored where timing may decide it.
func redeclaration(q, publish Step) Step {
	exact := publish.Count != 1 || (publish.Exchange == "" && q.Table["x-max-length"] == nil && q.Table[unique] == nil)
	q.Op, q.Uncounted = "declare", !exact
	return q
}

func (g *generator) work(queue string) Step {
	how := pick(g, "ack", "ack", "nack", "reject")
	return Step{Op: "work", Queue: queue, Type: how, Requeue: how != "ack" && g.chance(50)}
}

// jobQueue adds a new queue for a worker.
func (g *generator) jobQueue(ending string) Step {
	q := Step{Client: service, Op: "queue", Queue: g.protect(g.label(), ending), Table: pick(g, nil, nil, nil,
		amqp.Table{"x-queue-type": "quorum"}, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 2},
		amqp.Table{"x-delivery-limit": 2}, amqp.Table{single: true}, amqp.Table{unique: true})}
	g.add(q)
	return q
}

// jobs returns a publish whose messages may be Celery's tasks, or resemble them.
func (g *generator) jobs(q Step, count int) Step {
	s := Step{Client: service, Op: "publish", Key: q.Queue, Label: g.label(), Count: count}
	if g.uses("tasks") {
		s.Table = amqp.Table{"lang": "py", "task": "send", "id": "1", "retries": g.IntN(2), "x-deduplication-header": "same"}
		delete(s.Table, pick(g, "", "lang", "id"))
	}
	return s
}

// steadyWorker adds a consumer that publishes a job for each one that it finishes.
func (g *generator) steadyWorker() {
	q := g.jobQueue(SlowRetries)
	work := g.work(q.Queue)
	work.Label, work.Requeue = g.label(), false // a requeued job would race with the next one
	g.add(Step{Client: service, Op: "qos", Count: g.IntN(3)}, Step{Client: service, Op: "consume", Queue: q.Queue, Label: work.Label})
	g.repeat(service, repetitions, g.jobs(q, 1), work)
	g.add(Step{Client: service, Op: "disconnect"})
}

// restartedWorker adds a worker of one or two queues that leaves with unacked messages, and returns.
func (g *generator) restartedWorker() {
	how, finishes := pick(g, "close", "disconnect", "disconnect", "crash"), g.chance(40)
	life := Program{{Op: "qos", Count: g.IntN(4)}}
	for range pick(g, 1, 1, 2) {
		q := g.jobQueue(QuickRetries)
		g.add(g.jobs(q, pick(g, 1, 3, 20)))
		read := Step{Op: pick(g, "consume", "consume", "consume", "get"), Queue: q.Queue, Label: g.label()}
		life = append(life, read, Step{Op: "pause"})
	}
	if finishes {
		life = append(life, Step{Op: pick(g, "ack", "ack", "reject"), Pick: g.IntN(2)}, Step{Op: "pause"})
	}
	g.repeat(service, failureLimit+2, append(life, Step{Client: service, Op: how}, Step{Op: "pause"})...)
	g.add(Step{Client: service, Op: "disconnect"})
}

// repeat runs the body of a step without a pause, until one of its steps fails.
func (r *run) repeat(loop Step) error {
	for i := range loop.Count {
		for _, s := range loop.Body {
			if s.Op == "publish" {
				s.Label += fmt.Sprint(".", i)
			}
			c := r.client(s.Client)
			if c == nil || r.stopped {
				return nil
			}
			if err := r.call(c, r.named(s)); err != nil {
				return err
			}
		}
	}
	return nil
}

// redeclare declares a queue in a loop, and notes its count unless a consumer is changing it.
func (r *run) redeclare(c *client, s Step) error {
	declare := c.QueueDeclare
	if s.Op == "passive" {
		declare = c.QueueDeclarePassive
	}
	q, err := declare(s.Queue, true, s.AutoDelete, false, false, s.Table)
	if err == nil && s.Op == "declare" {
		r.queues[s.Queue] = s.Table
	}
	if err == nil && q.Consumers == 0 && (!s.Uncounted || c.confirms || c.inTx) {
		r.note("counts of "+c.name, "%d", q.Messages)
	}
	return err
}

// work settles one message in a loop, with the method in Type. It waits for a delivery if the step names a consumer.
// Otherwise it polls, unless that would compete with a consumer.
func (r *run) work(c *client, s Step) error {
	s.Op = s.Type
	if r.useOf(s.Queue).consumers == 0 {
		d, found, err := c.Get(s.Queue, false)
		if !found {
			return err
		}
		r.receive(c, &d, s)
		r.locked(func() { c.remove(func(m message) bool { return m.tag == d.DeliveryTag }) })
		return c.settle(d.DeliveryTag, s)
	}
	if s.Label == "" {
		return nil
	}
	for began := time.Now(); r.useOf(s.Queue).leased == 0; time.Sleep(200 * time.Microsecond) {
		if time.Since(began) > r.Patience {
			return errors.New("no delivery")
		}
	}
	return r.settle(c, s)
}

// mustCrash reports whether an orderly close would count a failure that cannot be compared:
// chance decides which message is the oldest if two consumers have got theirs in the same step.
func (r *run) mustCrash(c *client) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	leased := slices.Concat(c.unacked, c.uncommitted)
	return r.Inspect != nil && slices.ContainsFunc(leased, func(a message) bool {
		tied := slices.ContainsFunc(leased, func(b message) bool { return b.at == a.at && b.consumer != a.consumer })
		return a.consumer != "" && r.showsFailures(a.queue) && tied
	})
}

func (r *run) showsFailures(queue string) bool {
	protected := strings.HasSuffix(queue, SlowRetries) || strings.HasSuffix(queue, QuickRetries)
	return protected || r.queues[queue]["x-queue-type"] != nil || r.queues[queue]["x-delivery-limit"] != nil
}
