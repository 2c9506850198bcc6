package design

import (
	"container/heap"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// Message is a message of a simulated or real load.
type Message struct {
	At       time.Duration // of the publish, since the beginning
	Group    int           // 0: none
	Attempts []Attempt     // all but the last fail
}

// Attempt is one call of a handler.
type Attempt struct {
	Work  time.Duration // for which the handler runs
	Retry time.Duration // delay until the next attempt, if this one fails
}

// Load returns the messages that are published within d, at most a number of them, at random
// times. The same seed returns the same messages.
func (s *Setup) Load(d time.Duration, most int, seed uint64) []Message {
	n, random := s.Needs.complete(), rand.New(rand.NewPCG(seed, 0))
	work := distribution(n.Handler, n.HandlerP99)
	limit := failureLimit(s.Settings)
	var all []Message
	var tries []Attempt // one array for most messages
	at := 0.0
	for len(all) < most {
		at += random.ExpFloat64() / n.Rate
		if at > d.Seconds() {
			break
		}
		m := Message{At: seconds(at), Group: n.group(random)}
		first := len(tries)
		for failures := 1; ; failures++ {
			a := Attempt{Work: work.sample(random.NormFloat64())}
			failed := random.Float64() < n.Failures && failures != limit
			if failed {
				longest := retryDelay(s.Settings.Retry, failures)
				a.Retry = longest - time.Duration(random.Int64N(int64(longest-shortestDelay(s.Settings.Retry, failures))+1))
			}
			tries = append(tries, a)
			if !failed {
				break
			}
		}
		m.Attempts = slices.Clip(tries[first:])
		all = append(all, m)
	}
	return all
}

// group returns the group of a random message. Group 1 is the largest.
func (n *Needs) group(random *rand.Rand) int {
	switch {
	case n.Groups == 0:
		return 0
	case n.Groups == 1 || random.Float64() < n.Hottest:
		return 1
	}
	return 2 + random.IntN(n.Groups-1)
}

// Latency returns how long the cluster needs for a publish or an ack at a time since the
// beginning. A message is delivered, and the next one to the same process, when that is done.
type Latency func(at time.Duration) time.Duration

// Steady returns a latency that is always the same.
func Steady(d time.Duration) Latency { return func(time.Duration) time.Duration { return d } }

// Simulate returns how long each message waits from its publish to its first attempt, if the
// processes of the setup consume the queue. It follows the state machine: the oldest ready
// message goes to the processes in turn, as far as their prefetch and the dispatch rate allow, and the
// messages of a group go one after the other. The messages must be sorted by the time of their publish.
func (s *Setup) Simulate(messages []Message, latency Latency) []time.Duration {
	r := simulation{
		messages: messages, latency: latency, waits: make([]time.Duration, len(messages)),
		tried: make([]int, len(messages)), groups: map[int]*simulatedGroup{}, processes: make([]process, s.consumers()),
		batch: max(1, s.Settings.GroupBatch), skip: s.Settings.GroupFailure == client.GroupSkip, bucket: s.fullBucket(),
	}
	for i := range r.processes {
		r.processes[i] = process{free: s.Concurrency, credit: max(s.Prefetch, s.Concurrency)}
		r.turns = append(r.turns, i)
	}
	for next := 0; next < len(messages) || len(r.events) > 0; {
		// A message enters the heap only when its time has come, which keeps the heap small.
		if next < len(messages) && (len(r.events) == 0 || messages[next].At <= r.events[0].at) {
			at := messages[next].At
			heap.Push(&r.events, event{at: at + latency(at), kind: published, message: next})
			next++
			continue
		}
		e := heap.Pop(&r.events).(event)
		r.now = e.at
		r.happen(e)
		r.deliver()
	}
	return r.waits
}

// consumers returns how many processes get messages at the same time.
func (s *Setup) consumers() int {
	if s.Settings.Exclusive {
		return 1
	}
	return s.Processes
}

// simulation is a queue with its consumers at one point in time.
type simulation struct {
	messages []Message
	latency  Latency
	batch    int
	skip     bool // a group continues while a message waits for its retry

	now       time.Duration
	bucket    bucket
	waking    bool // the event refilled is on its way
	queue     sequences
	events    events
	groups    map[int]*simulatedGroup
	processes []process
	turns     []int // processes that may get a message, in turn
	tried     []int // attempts of each message
	waits     []time.Duration
}

// process is a consumer of the queue.
type process struct {
	free   int   // handlers
	credit int   // messages that it may still get
	leased []int // messages that wait for a handler
}

// simulatedGroup is a message group. At most one of its messages is in the queue.
type simulatedGroup struct {
	waiting  sequences
	queued   bool
	given    int // messages of the current batch
	leased   int // of these, those that are not settled
	retrying int
}

type eventKind uint8

const (
	published eventKind = iota
	retried             // the delay after a failure is over
	handled             // a handler has returned
	settled             // the cluster has the ack or nack
	refilled            // the bucket has a token again
)

type event struct {
	at      time.Duration
	kind    eventKind
	message int
	process int
}

func (r *simulation) happen(e event) {
	m := &r.messages[e.message]
	g := r.groups[m.Group]
	switch e.kind {
	case retried:
		if g != nil {
			g.retrying--
		}
		r.ready(e.message)
	case refilled:
		r.waking = false
	case published:
		r.ready(e.message)
	case handled:
		p := &r.processes[e.process]
		p.free++
		r.start(e.process)
		e.kind, e.at = settled, r.now+r.latency(r.now)
		heap.Push(&r.events, e)
	case settled:
		r.settle(e, m, g)
	}
}

func (r *simulation) ready(m int) {
	n := r.messages[m].Group
	if n == 0 {
		heap.Push(&r.queue, m)
		return
	}
	g := r.groups[n]
	if g == nil {
		g = &simulatedGroup{}
		r.groups[n] = g
	}
	heap.Push(&g.waiting, m)
	r.offer(g)
}

// offer puts the first message of a group into the queue, if the group is not busy.
func (r *simulation) offer(g *simulatedGroup) {
	if g.queued || len(g.waiting) == 0 || g.given >= r.batch || (g.retrying > 0 && !r.skip) {
		return
	}
	g.queued = true
	heap.Push(&r.queue, heap.Pop(&g.waiting))
}

// deliver gives messages to the processes in turn.
func (r *simulation) deliver() {
	for len(r.turns) > 0 && len(r.queue) > 0 {
		if r.bucket.empty(r.now) {
			if !r.waking {
				r.waking = true
				heap.Push(&r.events, event{at: r.bucket.next, kind: refilled})
			}
			return
		}
		m := heap.Pop(&r.queue).(int)
		if g := r.groups[r.messages[m].Group]; g != nil {
			g.queued = false
			if g.retrying > 0 && !r.skip {
				heap.Push(&g.waiting, m)
				continue
			}
			g.given++
			g.leased++
			r.offer(g)
		}
		r.bucket.take(r.now)
		at := r.turns[0]
		r.turns = r.turns[1:]
		p := &r.processes[at]
		if p.credit--; p.credit > 0 {
			r.turns = append(r.turns, at)
		}
		p.leased = append(p.leased, m)
		r.start(at)
	}
}

// start starts the free handlers of a process.
func (r *simulation) start(at int) {
	p := &r.processes[at]
	for p.free > 0 && len(p.leased) > 0 {
		m := p.leased[0]
		p.leased = p.leased[1:]
		p.free--
		if r.tried[m] == 0 {
			r.waits[m] = r.now - r.messages[m].At
		}
		work := r.messages[m].Attempts[r.tried[m]].Work
		r.tried[m]++
		heap.Push(&r.events, event{at: r.now + work, kind: handled, message: m, process: at})
	}
}

func (r *simulation) settle(e event, m *Message, g *simulatedGroup) {
	p := &r.processes[e.process]
	if p.credit++; p.credit == 1 {
		r.turns = append(r.turns, e.process)
	}
	failed := r.tried[e.message] < len(m.Attempts)
	if failed {
		delay := m.Attempts[r.tried[e.message]-1].Retry
		heap.Push(&r.events, event{at: r.now + delay, kind: retried, message: e.message})
	}
	if g == nil {
		return
	}
	if failed {
		g.retrying++
	}
	if g.leased--; g.leased == 0 {
		g.given = 0
	}
	r.offer(g)
}

// sequences are messages in the order of their publishes.
type sequences []int

func (p sequences) Len() int           { return len(p) }
func (p sequences) Less(i, j int) bool { return p[i] < p[j] }
func (p sequences) Swap(i, j int)      { p[i], p[j] = p[j], p[i] }
func (p *sequences) Push(x any)        { *p = append(*p, x.(int)) }
func (p *sequences) Pop() any {
	last := len(*p) - 1
	x := (*p)[last]
	*p = (*p)[:last]
	return x
}

type events []event

func (e events) Len() int           { return len(e) }
func (e events) Less(i, j int) bool { return e[i].at < e[j].at }
func (e events) Swap(i, j int)      { e[i], e[j] = e[j], e[i] }
func (e *events) Push(x any)        { *e = append(*e, x.(event)) }
func (e *events) Pop() any {
	last := len(*e) - 1
	x := (*e)[last]
	*e = (*e)[:last]
	return x
}

// Summary returns the mean and the percentiles of waiting times.
func Summary(waits []time.Duration) (w Wait) {
	if len(waits) == 0 {
		return w
	}
	sorted, sum := slices.Sorted(slices.Values(waits)), 0.0
	for _, d := range sorted {
		sum += d.Seconds()
	}
	at := func(share float64) time.Duration { return sorted[int(share*float64(len(sorted)-1))] }
	return Wait{Mean: seconds(sum / float64(len(sorted))), P50: at(0.5), P99: at(0.99)}
}
