//go:build !race && !invariants

package fsm

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/tidwall/btree"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// This file runs faulty workers against the state machine on a fake clock. workers_test.go has the situations.
// They do one step at a time, so the race detector would only slow them down.

const (
	faultsBegin = 30 * time.Second // of an outage, a backlog, or a worker's fault
	failTime    = 5 * time.Millisecond
	restartTime = time.Second
	roundTrip   = 4 * time.Millisecond
)

// situation is a load with faults. By default four workers with prefetch 1 get five messages a second for nine
// minutes, from a queue with exponential backoff and a failure limit of 10.
type situation struct {
	every    time.Duration // mean time between publishes; negative: there are none
	duration time.Duration // of publishing
	tail     time.Duration // simulated after that, and after the outage
	backlog  int           // messages that are published at faultsBegin
	poisoned int           // the first ones of the backlog always fail
	poison   float64       // share of all messages that always fail
	kept     float64       // share that a worker keeps for an hour, like Celery tasks with an ETA
	groups   int
	tenants  int  // of a fair queue, that share the poison; one more has the healthy messages
	urgent   bool // poison messages have a higher priority
	ttl      bool // all messages have a long TTL, so that none is packed

	outage  time.Duration
	failing float64       // share of the attempts that fail in the outage; 0: all
	flap    time.Duration // the outage comes and goes for this long

	singleActive bool
	noBackoff    bool
	keepRejected bool

	workers    int
	prefetch   uint32
	batch      int           // a worker handles and settles so many messages together
	threads    bool          // a worker handles all its messages at once, and a failure takes up to two seconds
	ackEvery   int           // a worker nacks at once, and acks when so many messages have succeeded
	work       time.Duration // mean time of a job
	broken     int           // workers that fail every job from faultsBegin on
	hung       int           // workers that settle nothing from faultsBegin on
	lease      time.Duration // 0: leases do not run out, as in AMQP
	crashes    float64       // share of the failures that end the worker's session
	raises     bool          // a failure ends an AMQP worker, which closes in order
	dies       bool          // the same, but its connection is lost
	reconnects bool          // a worker starts a new consumer after each failure
	rejects    bool          // without requeue
	downstream bool
}

// cost is what the faults of a situation have cost.
type cost struct {
	delay  int // p99 of the healthy messages that were not dead-lettered, in seconds
	wasted int // failed deliveries
	dead   int // healthy dead letters
}

func (c cost) String() string { return fmt.Sprintf("%d/%d/%d", c.delay, c.wasted, c.dead) }

func (c cost) within(bound cost) bool {
	return c.delay <= bound.delay && c.wasted <= bound.wasted && c.dead <= bound.dead
}

type job struct {
	published, acked time.Duration
	poison, kept     bool
}

type worker struct {
	*driver
	number   int
	consumer uint32
	busy     bool
	hasAcked bool // with this consumer
	buffer   []Effect
	done     []Effect // and not acked yet
	handled  int      // acked messages
}

type workerEvent struct {
	at     time.Duration
	serial int
	action func()
}

type workerSim struct {
	situation
	publisher *driver
	random    *rand.Rand
	now       time.Duration
	events    *btree.BTreeG[workerEvent]
	serial    int
	jobs      []*job // by sequence number, from 1
	team      []*worker
	bySession map[api.SessionID]*worker
	wasted    int
	checkEach uint64 // entries between two checks of the state and of its snapshot; 0: none
}

func newWorkerSim(t testing.TB, x situation, v command.Version, breaker bool, seed uint64) *workerSim {
	x.every, x.duration = cmp.Or(x.every, 200*time.Millisecond), cmp.Or(x.duration, 9*time.Minute)
	x.tail, x.work = cmp.Or(x.tail, 15*time.Minute), cmp.Or(x.work, 50*time.Millisecond)
	x.workers, x.batch, x.prefetch = cmp.Or(x.workers, 4), cmp.Or(x.batch, 1), cmp.Or(x.prefetch, 1)
	x.failing, x.lease = cmp.Or(x.failing, 1), cmp.Or(x.lease, api.MaxLeaseMillis*time.Millisecond)
	less := func(a, b workerEvent) bool {
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.serial, b.serial)) < 0
	}
	w := &workerSim{situation: x, publisher: newDriver(t), random: rand.New(rand.NewPCG(seed, 0)),
		events: btree.NewBTreeGOptions(less, noLocks), jobs: []*job{nil}, bySession: map[api.SessionID]*worker{}}
	create := &command.QueueCreate{OpHeader: w.publisher.op(), Queue: "q",
		Settings: api.QueueSettings{Breaker: breaker, Exclusive: x.singleActive, Fair: x.tenants > 0, LeaseMs: uint32(x.lease.Milliseconds())}}
	if x.noBackoff {
		create.Settings.Retry = api.RetryImmediate
	}
	if x.ttl {
		create.Settings.TTLMs = api.TenYearsMillis
	}
	if x.urgent {
		create.Settings.StarvationGuard = api.StarvationGuardOff
	}
	create.Options.Rules.WaitForRetry = x.singleActive && v.Knows(api.RuleWaitForRetry)
	create.Options.Rules.KeepRejected = x.keepRejected && v.Knows(api.RuleKeepRejected)
	w.publisher.do(&command.SetVersion{Version: v})
	w.publisher.ok(create)
	for n := range x.workers {
		w.team = append(w.team, &worker{number: n})
		w.connect(w.team[n])
	}
	w.plan()
	return w
}

// plan schedules all publishes.
func (w *workerSim) plan() {
	n := 0
	add := func(at time.Duration, poison bool) {
		j := &job{published: at, poison: poison || w.random.Float64() < w.poison, kept: w.random.Float64() < w.kept}
		var kind record.Message
		if w.groups > 0 {
			kind.GroupKey = fmt.Sprint(n % w.groups)
		}
		if w.tenants > 0 && j.poison {
			kind.Tenant = fmt.Sprint(n % w.tenants)
		}
		if w.urgent && j.poison {
			kind.Priority = new(uint8(9))
		}
		n++
		w.after(at, func() {
			w.jobs = append(w.jobs, j)
			w.apply(&command.Publish{OpHeader: w.publisher.op(), Queue: "q", Count: 1, Records: recordsOfKind(1, 4, kind)})
		})
	}
	for i := range w.backlog {
		add(faultsBegin, i < w.poisoned)
	}
	for at := time.Duration(0); w.every > 0; {
		at += time.Duration(w.random.ExpFloat64() * float64(w.every))
		if at >= w.duration {
			return
		}
		add(at, false)
	}
}

func (w *workerSim) after(delay time.Duration, action func()) {
	w.serial++
	w.events.Set(workerEvent{w.now + delay, w.serial, action})
}

// apply applies an entry, and passes its deliveries to the workers.
func (w *workerSim) apply(commands ...command.Command) []Result {
	d, now := w.publisher, w.now.Milliseconds()+1
	a, err := d.s.Apply(d.s.Index()+1, entryOf(command.Clock{WallMillis: now, LeaseMillis: now, SteadyMillis: now}, commands...))
	if err == nil && w.checkEach > 0 && a.Index%w.checkEach == 0 {
		err = d.s.Check()
		d.s = copyOf(d.t, d.s)
	}
	if err != nil {
		d.t.Fatal(err)
	}
	for i, r := range a.Results {
		if r.Code != api.CodeOK {
			d.t.Fatalf("%T: %+v", commands[i], r)
		}
	}
	for _, e := range a.Effects {
		if e.Kind == EffectDeliver {
			w.receive(w.bySession[e.Session], e)
		}
	}
	return a.Results
}

// run returns when nothing is left to do, or the time is over.
func (w *workerSim) run() {
	end := max(w.duration, faultsBegin+w.outage) + w.tail
	for {
		next, ok := w.events.Min()
		deadline, _ := w.publisher.s.NextDeadline()
		tick := max(w.now, time.Duration(deadline.LeaseMillis-1)*time.Millisecond)
		if deadline.LeaseMillis != 0 && (!ok || tick < next.at) {
			next, ok = workerEvent{at: tick, action: func() { w.apply() }}, true
		}
		if !ok || next.at >= end {
			w.now = end
			return
		}
		w.events.Delete(next)
		w.now = next.at
		next.action()
	}
}

// cost returns the cost so far. A message that is still in the queue has the delay until now.
func (w *workerSim) cost() cost {
	queued := map[uint64]bool{}
	w.publisher.s.Messages("q", func(m MessageInfo) bool {
		queued[m.Place] = true
		return true
	})
	c := cost{wasted: w.wasted}
	var delays []time.Duration
	for sequence, j := range w.jobs {
		switch {
		case j == nil || j.poison || j.kept:
		case j.acked == 0 && !queued[uint64(sequence)]:
			c.dead++
		default:
			delays = append(delays, cmp.Or(j.acked, w.now)-j.published)
		}
	}
	if len(delays) > 0 {
		slices.Sort(delays)
		c.delay = int((delays[len(delays)*99/100] + time.Second - 1) / time.Second)
	}
	return c
}

// connect gives a worker a new session with a consumer.
func (w *workerSim) connect(k *worker) {
	k.driver, k.buffer = &driver{id: sessionID(fmt.Sprint("w", len(w.bySession)))}, nil
	w.bySession[k.id] = k
	w.apply(&command.Open{Session: k.id}, &command.Attach{Session: k.id, Epoch: 1, Node: fmt.Sprint("n", k.number)}, w.consume(k))
}

func (w *workerSim) consume(k *worker) command.Command {
	k.consumer++
	k.hasAcked = false
	return &command.Consume{OpHeader: k.op(), Queue: "q", Consumer: k.consumer, CreditMessages: w.prefetch, Concurrency: 1}
}

func (w *workerSim) receive(k *worker, e Effect) {
	switch session := k.driver; {
	case w.jobs[e.Place].kept:
		w.after(time.Hour, func() {
			if k.driver == session {
				w.settle(k, []Effect{e}, true)
			}
		})
	case k.number < w.workers-w.hung || w.now < faultsBegin:
		k.buffer = append(k.buffer, e)
		w.start(k)
	}
}

func (w *workerSim) isDown(k *worker) bool {
	since := w.now - faultsBegin
	if since < 0 || k.number < w.broken {
		return since >= 0
	}
	return since < w.outage && (w.flap == 0 || since/w.flap%2 == 0) && w.random.Float64() < w.failing
}

// start lets an idle worker begin its next batch.
func (w *workerSim) start(k *worker) {
	if k.busy || len(k.buffer) < w.batch {
		return
	}
	batch := k.buffer[:w.batch]
	k.buffer, k.busy = k.buffer[w.batch:], !w.threads
	ok := !w.isDown(k) && !slices.ContainsFunc(batch, func(e Effect) bool { return w.jobs[e.Place].poison })
	takes := failTime
	if ok {
		takes = time.Duration(float64(w.work) * (0.5 + w.random.Float64()))
	} else if w.threads {
		takes = time.Duration(w.random.Int64N(int64(2 * time.Second)))
	}
	w.after(takes+roundTrip, func() {
		switch {
		case ok:
			k.done = append(k.done, batch...)
		case w.raises || w.dies:
			w.restart(k, batch)
		case w.random.Float64() < w.crashes:
			w.apply(&command.DetachNode{Node: fmt.Sprint("n", k.number)})
			w.connect(k)
		default:
			w.settle(k, batch, false)
		}
		if done := k.done; len(done) >= max(1, w.ackEvery) {
			k.done = nil
			w.settle(k, done, true)
		}
		k.busy = false
		w.start(k)
	})
}

// restart ends the consumer of a worker that has failed, as the end of an AMQP channel does, and starts another.
func (w *workerSim) restart(k *worker, batch []Effect) {
	var items []api.SettleItem
	for _, e := range slices.Concat(k.done, batch, k.buffer) {
		items = append(items, api.SettleItem{Action: api.ActionNack, Reason: api.ReasonShutdown, Incarnation: e.Incarnation, Place: e.Place, Token: e.Token})
	}
	if w.dies || !k.hasAcked {
		items[0].Reason = api.ReasonMessage
	}
	k.done, k.buffer = nil, nil
	w.wasted += len(batch)
	w.apply(&command.Cancel{OpHeader: k.op(), Consumer: k.consumer}, &command.Settle{OpHeader: k.op(), Items: items})
	w.after(restartTime, func() { w.apply(w.consume(k)) })
}

func (w *workerSim) settle(k *worker, batch []Effect, ok bool) {
	how := api.SettleItem{Action: api.ActionNack, Reason: api.ReasonMessage}
	switch {
	case ok:
		how = api.SettleItem{Action: api.ActionAck}
	case w.rejects:
		how = api.SettleItem{Action: api.ActionReject}
	case w.downstream:
		how.Reason = api.ReasonDownstream
	}
	var items []api.SettleItem
	for _, e := range batch {
		how.Incarnation, how.Place, how.Token = e.Incarnation, e.Place, e.Token
		items = append(items, how)
	}
	commands := []command.Command{&command.Settle{OpHeader: k.op(), Items: items}}
	if !ok && w.reconnects {
		cancel := &command.Cancel{OpHeader: k.op(), Consumer: k.consumer, Return: true}
		k.buffer, commands = nil, append(commands, cancel, w.consume(k))
	}
	verdicts := w.apply(commands...)[0].Items
	for i, e := range batch {
		switch {
		case !ok:
			w.wasted++
		case verdicts == nil || verdicts[i].Code == api.CodeOK:
			w.jobs[e.Place].acked = w.now
			k.handled++
			k.hasAcked = true
		}
	}
}
