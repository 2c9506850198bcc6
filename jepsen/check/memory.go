package check

import (
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// Memory checks a memory queue whose consumers ack every message. It needs the part of a run for
// the queue's shard (history.Run.Part).
//
// After the crash of a majority the shard begins a new generation, and may undo the end of its
// log. Nothing else may be lost. The checker needs no log for that. Clients know the position of
// each publish and ack, and indexes and tokens jump at a new generation. So it finds the first
// position of each generation that was undone, and checks that all later ones were undone too,
// that it is recent, and that a majority has crashed.
type Memory struct {
	Workload string
	LossMax  time.Duration // how long before the crashes an operation may be undone; 0: 10 s

	Floors MemoryFloors
}

// MemoryFloors is how much the run must have.
type MemoryFloors struct {
	Confirmed  int64
	Recoveries int64
	Survived   int64 // messages that were delivered in a later generation than their own
}

// generationGap is less than the jump of indexes and tokens at a new generation, and more than a
// run uses.
const generationGap = 1 << 30

func (Memory) Name() string { return "memory" }

// Check takes time linear in the operations, except for sorting.
func (m Memory) Check(run *history.Run) Verdict {
	if m.LossMax == 0 {
		m.LossMax = 10 * time.Second
	}
	l := newLedger(run, m.Workload, nil)
	c := &memoryCheck{Memory: m, v: NewVerdict(m.Name(), m.Workload), generations: generationsOf(l.ops)}
	for _, s := range run.Shards {
		c.crashes = append(c.crashes, s.Crashes...)
	}
	for _, o := range l.ops {
		if o.Outcome == history.Pending {
			c.v.Add(KindUnanswered, o.Call, "%s", o)
		}
		c.place(o)
	}
	for _, x := range l.messages {
		c.deliveries(x)
	}
	if run.Drained == 0 {
		c.v.Add(KindUndrained, run.Stopped, "the run ended before the queues were empty")
	} else {
		c.losses(l.messages)
	}
	c.recoveries()
	c.v.Saw("confirmed", c.confirmed, m.Floors.Confirmed)
	c.v.Saw("recoveries", int64(max(0, len(c.generations)-1)), m.Floors.Recoveries)
	c.v.Saw("survived", c.survived, m.Floors.Survived)
	return c.v.Done()
}

// generation is what clients saw of one generation of a shard.
type generation struct {
	first       uint64      // its lowest index or token
	began, last *history.Op // the operation that returned first, and the one that was called last
	undone      *history.Op // the first one in its log that was undone; nil: none
}

// generationsOf finds the generations by the gaps between their indexes and tokens.
func generationsOf(ops []*history.Op) (all []generation) {
	var numbers []uint64
	for _, o := range ops {
		numbers = append(numbers, o.At.Index, o.ID.Index, o.Token)
	}
	slices.Sort(numbers)
	for i, n := range numbers {
		if n != 0 && (len(all) == 0 || n-numbers[i-1] > generationGap) {
			all = append(all, generation{first: n})
		}
	}
	return all
}

// memoryCheck is a check in progress.
type memoryCheck struct {
	Memory
	v           *Verdict
	crashes     []history.Crash
	generations []generation

	confirmed, survived int64
}

// of returns the generation of an index or token.
func (c *memoryCheck) of(number uint64) int {
	i := len(c.generations) - 1
	for i > 0 && c.generations[i].first > number {
		i--
	}
	return i
}

// place adds an operation that a generation has confirmed to the time of that generation.
func (c *memoryCheck) place(o *history.Op) {
	if o.Outcome != history.OK || o.At.Index == 0 {
		return
	}
	g := &c.generations[c.of(o.At.Index)]
	if g.began == nil || o.Return < g.began.Return {
		g.began = o
	}
	if g.last == nil || o.Call > g.last.Call {
		g.last = o
	}
}

// undo notes that a confirmed operation was undone.
func (c *memoryCheck) undo(o *history.Op, note string) {
	c.v.Notes[note]++
	if g := &c.generations[c.of(o.At.Index)]; g.undone == nil || o.At.Before(g.undone.At) {
		g.undone = o
	}
}

// kept reports whether nothing before an operation in its generation is known to be undone.
func (c *memoryCheck) kept(o *history.Op) bool {
	undone := c.generations[c.of(o.At.Index)].undone
	return undone == nil || o.At.Before(undone.At)
}

// deliveries checks that a message was published, has one ID, and does not return after its
// ack, unless that was undone.
func (c *memoryCheck) deliveries(m *message) {
	p := m.publish
	if p != nil && p.Outcome == history.OK {
		c.confirmed++
	}
	if !m.delivered() {
		return
	}
	d, last := m.source.deliveries[0], m.source.deliveries[len(m.source.deliveries)-1]
	switch {
	case p == nil:
		c.v.Add(KindUnexpected, d.Call, "never published: %s", d)
	case p.Outcome == history.Fail:
		c.v.Add(KindGhost, d.Call, "%s was refused (%s), and then: %s", m.key, p.Code, d)
	case len(idsOf(m.source.deliveries)) > 1, p.Outcome == history.OK && p.At != d.ID:
		c.v.Add(KindDoubled, d.Call, "%s, and delivered with the IDs %v", p, idsOf(m.source.deliveries))
	}
	if c.of(last.Token) > c.of(last.ID.Index) {
		c.survived++
	}
	for _, s := range m.source.settles {
		if s.Kind != history.Ack || s.Outcome != history.OK || s.Token >= last.Token {
			continue
		}
		next := m.source.deliveries[slices.IndexFunc(m.source.deliveries, func(d *history.Op) bool { return d.Token > s.Token })]
		if c.of(next.Token) == c.of(s.Token) {
			c.v.Add(KindAfterAck, next.Call, "%s, and in the same generation: %s", s, next)
		} else if s.At.Index != 0 {
			c.undo(s, "acks undone")
		}
	}
}

// losses checks that only the end of each generation was undone.
func (c *memoryCheck) losses(messages []*message) {
	messages = slices.DeleteFunc(slices.Clone(messages), func(m *message) bool { return m.publish == nil || m.publish.Outcome != history.OK })
	// From the newest back: a message whose ack was undone, and that never returned, was undone as a whole.
	slices.SortFunc(messages, func(a, b *message) int {
		return comparePositions(b.publish.At, a.publish.At)
	})
	for _, m := range messages {
		switch p := m.publish; {
		case slices.ContainsFunc(m.source.settles, c.mayLast):
		case c.outlived(m), c.of(p.At.Index) == len(c.generations)-1:
			c.v.Add(KindLost, p.Return, "%s is gone, but has no ack that was not undone", p)
		default:
			c.undo(p, "publishes undone")
		}
	}
	for _, m := range messages {
		if p := m.publish; c.outlived(m) && !c.kept(p) {
			undone := c.generations[c.of(p.At.Index)].undone
			c.v.Add(KindLost, undone.Return, "%s was undone, but this later one was not: %s", undone, p)
		}
	}
}

// outlived reports whether a message was delivered in a later generation than its own.
func (c *memoryCheck) outlived(m *message) bool {
	n := len(m.source.deliveries)
	return n > 0 && c.of(m.source.deliveries[n-1].Token) > c.of(m.publish.At.Index)
}

// mayLast reports whether a settle may have ended its message for good.
func (c *memoryCheck) mayLast(s *history.Op) bool {
	return ends(s) && maybe(s) && (s.At.Index == 0 || c.kept(s))
}

// recoveries checks the end of each generation but the last.
func (c *memoryCheck) recoveries() {
	for i := 1; i < len(c.generations); i++ {
		old, next := c.generations[i-1], c.generations[i]
		if old.last == nil || next.began == nil {
			continue // it has confirmed nothing
		}
		if old.last.Call > next.began.Return {
			c.v.Add(KindSplit, old.last.Call, "%s was confirmed by an old generation, after %s", old.last, next.began)
		}
		at := slices.IndexFunc(c.crashes, func(s history.Crash) bool { return s.From <= next.began.Return && old.last.Call <= s.To })
		switch {
		case at < 0:
			c.v.Add(KindRecovered, next.began.Return, "no majority has crashed, but a new generation has confirmed %s", next.began)
		case old.undone != nil && old.undone.Return < c.crashes[at].From-int64(c.LossMax):
			c.v.Add(KindLost, old.undone.Return, "%s was undone by crashes after %.3fs", old.undone, seconds(c.crashes[at].From))
		}
	}
}
