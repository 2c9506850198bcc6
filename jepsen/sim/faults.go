package sim

import (
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/sim/disk"
	"github.com/ferrymq/ferrymq/jepsen/sim/network"
)

// fault is one kind of fault.
type fault struct {
	name  string
	nodes int  // that it needs at least
	whole bool // every replica must be whole before, because a replica loses its data

	// do injects the fault and returns the function that ends it. It blocks while
	// it injects the fault.
	do func(*simulation, *activeFault) (lift func())
}

// activeFault is one fault in progress.
type activeFault struct {
	history.Fault
	lasts time.Duration
}

// hit records the hosts that the fault affects.
func (b *activeFault) hit(hosts ...*Host) {
	for _, h := range hosts {
		b.Nodes = append(b.Nodes, h.Name)
		b.Leader = b.Leader || h.leads()
	}
}

// bite records an observed effect.
func (b *activeFault) bite(what string, count int64) {
	b.Bites = append(b.Bites, history.Bite{What: what, Count: count})
}

// faults has every kind.
var faults = []fault{
	{"kill-one", 3, false, func(p *simulation, b *activeFault) func() { return p.kill(b, false, p.any()) }},
	{"kill-leader", 3, false, func(p *simulation, b *activeFault) func() { return p.kill(b, false, p.leads()) }},
	{"kill-all", 3, false, func(p *simulation, b *activeFault) func() { return p.kill(b, false, p.w.Hosts...) }},
	{"rolling-restart", 3, false, rolling},
	{"crash-again", 3, false, crashAgain},
	{"power-one", 3, false, func(p *simulation, b *activeFault) func() { return p.kill(b, true, p.any()) }},
	{"power-leader", 3, false, func(p *simulation, b *activeFault) func() { return p.kill(b, true, p.leads()) }},
	{"power-all", 3, false, func(p *simulation, b *activeFault) func() { return p.kill(b, true, p.w.Hosts...) }},
	{"power-most", 3, false, func(p *simulation, b *activeFault) func() { return p.kill(b, true, p.some(len(p.w.Hosts)/2+1)...) }},

	{"silence-one", 3, false, func(p *simulation, b *activeFault) func() { return p.silence(b, p.any()) }},
	{"silence-leader", 3, false, func(p *simulation, b *activeFault) func() { return p.silence(b, p.leads()) }},
	{"halves", 3, false, halves},
	{"isolate-leader", 3, false, func(p *simulation, b *activeFault) func() { return p.isolate(b, p.leads(), true, true) }},
	{"leader-deaf", 3, false, func(p *simulation, b *activeFault) func() { return p.isolate(b, p.leads(), true, false) }},
	{"leader-mute", 3, false, func(p *simulation, b *activeFault) func() { return p.isolate(b, p.leads(), false, true) }},
	{"one-deaf", 3, false, func(p *simulation, b *activeFault) func() { return p.isolate(b, p.any(), true, false) }},
	{"one-mute", 3, false, func(p *simulation, b *activeFault) func() { return p.isolate(b, p.any(), false, true) }},
	{"ring", 5, false, ring},
	{"flapping", 3, false, flapping},
	{"client-cut", 3, false, clientCut},
	{"resets", 3, false, resets},
	{"loss", 3, false, func(p *simulation, b *activeFault) func() { return p.applyRule(b, p.lossy()) }},
	{"delay", 3, false, func(p *simulation, b *activeFault) func() { return p.applyRule(b, p.laggy()) }},

	{"eio-write", 3, false, func(p *simulation, b *activeFault) func() { return p.disk(b, brokenWrite) }},
	{"eio-fsync", 3, false, func(p *simulation, b *activeFault) func() { return p.disk(b, brokenSync) }},
	{"disk-full", 3, false, func(p *simulation, b *activeFault) func() { return p.disk(b, full) }},
	{"slow-disk", 3, false, func(p *simulation, b *activeFault) func() { return p.slow(b, p.rand.IntN(2) == 0) }},
	{"disk-hangs", 3, false, func(p *simulation, b *activeFault) func() { return p.disk(b, hanging) }},
	{"rot-log", 3, true, func(p *simulation, b *activeFault) func() { return p.rot(b, "log") }},
	{"rot-snapshots", 3, true, func(p *simulation, b *activeFault) func() { return p.rot(b, "snapshots") }},
	{"rot-vote", 3, true, func(p *simulation, b *activeFault) func() { return p.rot(b, "vote") }},
	{"rot-watermark", 3, true, func(p *simulation, b *activeFault) func() { return p.rot(b, "watermark") }},

	{"wall-clock", 3, false, wallClock},
}

// any returns a random host.
func (p *simulation) any() *Host { return p.w.Hosts[p.rand.IntN(len(p.w.Hosts))] }

// anyGroup returns a random group.
func (p *simulation) anyGroup() uint32 { return p.rand.Uint32N(p.groups) }

// leads returns the leader of a random group, or a random host while it has none.
func (p *simulation) leads() *Host {
	if h := p.w.leader(p.anyGroup()); h != nil {
		return h
	}
	return p.any()
}

// some returns n random hosts.
func (p *simulation) some(n int) []*Host {
	var picked []*Host
	for _, i := range p.rand.Perm(len(p.w.Hosts))[:n] {
		picked = append(picked, p.w.Hosts[i])
	}
	return picked
}

func (p *simulation) others(h *Host) (others []*Host) {
	for _, x := range p.w.Hosts {
		if x != h {
			others = append(others, x)
		}
	}
	return others
}

// injectFault injects one fault, waits, and ends it.
func (p *simulation) injectFault(f fault) {
	b := &activeFault{lasts: between(p.rand, time.Second, 6*time.Second)}
	b.Name, b.From = f.name, p.rec.Now()
	before := p.w.Network.Counts()
	lift := f.do(p, b)
	p.trace.Note("fault", "%s of %v for %.1fs", f.name, b.Nodes, b.lasts.Seconds())
	time.Sleep(b.lasts)
	lift()
	b.To = p.rec.Now()
	if bad := p.w.Network.Counts().Since(before).Bad(); len(b.Bites) == 0 {
		b.bite("segments", bad)
	}
	p.trace.Note("fault", "%s is over, %s", f.name, bites(b.Bites))
	p.faults = append(p.faults, b.Fault)
}

func bites(all []history.Bite) string {
	s := "it bit:"
	for _, b := range all {
		s += fmt.Sprintf(" %s=%d", b.What, b.Count)
	}
	return s
}

var (
	brokenWrite = disk.Faults{Write: syscall.EIO}
	brokenSync  = disk.Faults{Sync: syscall.EIO}
	full        = disk.Faults{Write: syscall.ENOSPC}
	hanging     = disk.Faults{Slow: time.Minute}
)

// disk makes a host's disk fail. Its process must end, and cannot run again before
// the disk works.
func (p *simulation) disk(b *activeFault, f disk.Faults) func() {
	h := p.any()
	if p.rand.IntN(2) == 0 {
		h = p.leads()
	}
	b.hit(h)
	d := h.disks[p.anyGroup()]
	before, exits := d.Counts(), h.exits.Load()
	d.SetFaults(f)
	if f.Slow > 0 {
		b.lasts += storeDeadline
	}
	return func() {
		d.SetFaults(disk.Faults{})
		b.bite("refused", d.Counts().Bad()-before.Bad())
		b.bite("exits", h.exits.Load()-exits)
	}
}

// storeDeadline is the time limit of calls of a store; package store has the same.
const storeDeadline = 10 * time.Second

// slow makes the fsyncs of a group slow, on one host or on all.
func (p *simulation) slow(b *activeFault, all bool) func() {
	hosts := p.some(1)
	if all {
		hosts = p.w.Hosts
	}
	b.hit(hosts...)
	group := p.anyGroup()
	slowed := func() (n int64) {
		for _, h := range hosts {
			n += h.disks[group].Counts().Slowed
		}
		return n
	}
	before := slowed()
	for _, h := range hosts {
		h.disks[group].SetFaults(disk.Faults{Slow: between(p.rand, 20*time.Millisecond, 900*time.Millisecond)})
	}
	return func() {
		for _, h := range hosts {
			h.disks[group].SetFaults(disk.Faults{})
		}
		b.bite("slow fsyncs", slowed()-before)
	}
}

// rot flips bits on one host, mostly after its process was killed, because the
// restart reads everything: a running process may not read a bad bit for a long
// time.
func (p *simulation) rot(b *activeFault, place disk.Place) func() {
	group := p.anyGroup()
	hosts := p.w.hostsOf(group)
	h := hosts[p.rand.IntN(len(hosts))]
	b.hit(h)
	live := p.rand.IntN(3) == 0
	if !live {
		h.do(func() { h.kill(p.rand.IntN(2) == 0) })
	}
	what := h.disks[group].Rot(place)
	if what == "" {
		what = "nothing: there is none"
	} else {
		b.bite("bits", 1)
	}
	p.trace.Note(h.Name, "rots: %s", what)
	return func() {
		if live {
			h.do(func() { h.kill(false) })
		}
		p.revive(h)
	}
}

// silence cuts a host off from all others: like a pause of the machine, except that
// the process goes on.
func (p *simulation) silence(b *activeFault, h *Host) func() {
	b.hit(h)
	h.silence()
	return p.heal
}

func (p *simulation) heal() { p.w.Network.HealAll() }

// isolate cuts a host off from the other nodes, but not from the clients.
func (p *simulation) isolate(b *activeFault, h *Host, in, out bool) func() {
	b.hit(h)
	for _, x := range p.others(h) {
		if in {
			p.w.Network.CutOneWay(x.Name, h.Name)
		}
		if out {
			p.w.Network.CutOneWay(h.Name, x.Name)
		}
	}
	return p.heal
}

// halves separates a minority from a majority.
func halves(p *simulation, b *activeFault) func() {
	few := p.some(1 + p.rand.IntN(len(p.w.Hosts)/2))
	b.hit(few...)
	in := map[*Host]bool{}
	for _, h := range few {
		in[h] = true
	}
	for _, h := range few {
		for _, x := range p.w.Hosts {
			if !in[x] {
				p.w.Network.Cut(h.Name, x.Name)
			}
		}
	}
	return p.heal
}

// ring lets each of five or six nodes reach only its two neighbours, so that each node
// sees another majority.
func ring(p *simulation, b *activeFault) func() {
	b.hit(p.w.Hosts...)
	order := p.some(len(p.w.Hosts))
	for i, h := range order {
		for k, x := range order {
			if d := (i - k + len(order)) % len(order); d != 0 && d != 1 && d != len(order)-1 {
				p.w.Network.Cut(h.Name, x.Name)
			}
		}
	}
	return p.heal
}

// flapping cuts and heals a host again and again.
func flapping(p *simulation, b *activeFault) func() {
	h := p.leads()
	b.hit(h)
	for range 4 {
		for _, x := range p.others(h) {
			p.w.Network.Cut(h.Name, x.Name)
		}
		time.Sleep(between(p.rand, 100*time.Millisecond, 1200*time.Millisecond))
		p.heal()
		time.Sleep(between(p.rand, 50*time.Millisecond, 800*time.Millisecond))
	}
	return p.heal
}

// clientCut cuts a node off from the clients only.
func clientCut(p *simulation, b *activeFault) func() {
	h := p.leads()
	b.hit(h)
	p.w.Network.Cut(h.Name, clients)
	return p.heal
}

// resets breaks every connection of a host, again and again.
func resets(p *simulation, b *activeFault) func() {
	h := p.leads()
	b.hit(h)
	for range 5 {
		for _, x := range p.others(h) {
			p.w.Network.Reset(h.Name, x.Name)
		}
		p.w.Network.Reset(h.Name, clients)
		time.Sleep(between(p.rand, 50*time.Millisecond, 500*time.Millisecond))
	}
	b.bite("resets", 5)
	return func() {}
}

// lossy returns a rule with loss, reordering and duplicates.
func (p *simulation) lossy() network.Rule {
	r := p.calm
	r.Loss, r.Reorder, r.Duplicate = 0.2*p.rand.Float64(), 0.3*p.rand.Float64(), 0.2*p.rand.Float64()
	return r
}

// laggy returns a rule with long and varying delays.
func (p *simulation) laggy() network.Rule {
	r := p.calm
	r.Delay = between(p.rand, 10*time.Millisecond, 120*time.Millisecond)
	r.Jitter = between(p.rand, 10*time.Millisecond, 300*time.Millisecond)
	return r
}

// applyRule sets a rule on some links, or on all.
func (p *simulation) applyRule(b *activeFault, r network.Rule) func() {
	before := p.w.Network.Counts()
	few := p.some(1 + p.rand.IntN(len(p.w.Hosts)))
	b.hit(few...)
	for _, h := range few {
		for _, x := range p.others(h) {
			p.w.Network.SetRule(h.Name, x.Name, r)
		}
		p.w.Network.SetRule(h.Name, clients, r)
	}
	return func() {
		p.heal()
		c := p.w.Network.Counts().Since(before)
		b.bite("lost", c.Lost)
		b.bite("reordered", c.Reordered)
		b.bite("duplicated", c.Duplicated)
		b.bite("writes", c.Writes)
	}
}

// kill ends processes; lifting starts them again.
func (p *simulation) kill(b *activeFault, power bool, hosts ...*Host) func() {
	b.hit(hosts...)
	ran := int64(0)
	each(hosts, func(h *Host) {
		if h.life.Load() != nil {
			p.mu.Lock()
			ran++
			p.mu.Unlock()
		}
		h.do(func() { h.kill(power) })
	})
	b.bite("processes", ran)
	return func() { each(hosts, p.revive) }
}

// revive starts a host whose process ended, also after a power loss. A failed start
// is repeated, as for all hosts.
func (p *simulation) revive(h *Host) { h.do(func() { h.boot(); h.wanted = true }) }

// each calls f for every host at once, and waits.
func each(hosts []*Host, f func(*Host)) {
	var all sync.WaitGroup
	for _, h := range hosts {
		all.Go(func() { f(h) })
	}
	all.Wait()
}

// rolling kills the hosts in turn, each when the one before runs again.
func rolling(p *simulation, b *activeFault) func() {
	b.hit(p.w.Hosts...)
	for _, h := range p.w.Hosts {
		h.do(func() { h.kill(false) })
		time.Sleep(time.Second)
		p.revive(h)
	}
	b.bite("processes", int64(len(p.w.Hosts)))
	return func() {}
}

// crashAgain crashes one or two hosts of the last shard several times, each time while it recovers
// from the time before. One of the others may be silent meanwhile.
func crashAgain(p *simulation, b *activeFault) func() {
	hosts := p.w.hostsOf(p.groups - 1)
	for range 6 {
		p.rand.Shuffle(len(hosts), func(i, k int) { hosts[i], hosts[k] = hosts[k], hosts[i] })
		if p.rand.IntN(4) == 0 {
			hosts[2].silence()
		}
		revive := p.kill(b, p.rand.IntN(2) == 0, hosts[:1+p.rand.IntN(2)]...)
		time.Sleep(between(p.rand, 0, 500*time.Millisecond))
		revive()
		time.Sleep(between(p.rand, 0, 100*time.Millisecond<<p.rand.IntN(5)))
	}
	p.heal()
	return func() {}
}

// wallClock sets a clock wrong.
func wallClock(p *simulation, b *activeFault) func() {
	h := p.any()
	b.hit(h)
	off := between(p.rand, 3*time.Second, 2*time.Hour)
	if p.rand.IntN(2) == 0 {
		off = -off
	}
	h.skew.Store(int64(off))
	p.trace.Note(h.Name, "its wall clock is off by %v", off.Round(time.Second))
	b.bite("seconds", int64(off.Abs().Seconds()))
	return func() { h.skew.Store(0) }
}
