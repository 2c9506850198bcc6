// Package network is the network of the simulation: package internal/testkit/memnet with
// rules for each direction between two hosts, drawn from a seeded source, and
// counts of their effects on the traffic.
//
// It simulates the effects of a bad network on a stream, not on packets: a lost
// segment is sent again after a retransmission time-out that doubles, a segment
// that was overtaken holds up the ones behind it, a duplicate costs the line its
// time, and a healed link continues at the sender's next retransmission. Bandwidth,
// windows and congestion are not simulated.
//
// It does not depend on nodes or on the content of the traffic.
package network

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/testkit/memnet"
	"github.com/ferrymq/ferrymq/transport"
)

// Network connects hosts. Its methods may be called from anywhere.
type Network struct {
	memory  *memnet.Network
	weather *linkRules
}

// New makes a network. A seed decides all random events; calm is the rule of links
// without another one.
func New(seed uint64, calm Rule) *Network {
	n := &Network{memory: memnet.NewNetwork(), weather: newLinkRules(seed, calm)}
	n.memory.SetWeather(n.weather)
	return n
}

// Host returns the network of the named host.
func (n *Network) Host(name string) transport.Network { return n.memory.Host(name) }

// SetRule sets the rule for both directions between two hosts.
func (n *Network) SetRule(a, b string, r Rule) {
	n.weather.mu.Lock()
	defer n.weather.mu.Unlock()
	n.weather.rules[link{a, b}], n.weather.rules[link{b, a}] = r, r
}

// Cut stops everything between two hosts. Connections stay.
func (n *Network) Cut(a, b string) {
	n.CutOneWay(a, b)
	n.CutOneWay(b, a)
}

// CutOneWay stops everything from one host to another.
func (n *Network) CutOneWay(from, to string) {
	n.weather.mu.Lock()
	n.weather.cut[link{from, to}] = true
	n.weather.mu.Unlock()
	n.memory.CutOneWay(from, to)
}

// Heal undoes the cuts between two hosts.
func (n *Network) Heal(a, b string) {
	n.weather.mu.Lock()
	delete(n.weather.cut, link{a, b})
	delete(n.weather.cut, link{b, a})
	n.weather.mu.Unlock()
	n.memory.Heal(a, b)
}

// HealAll undoes every cut and removes every rule.
func (n *Network) HealAll() {
	n.weather.mu.Lock()
	clear(n.weather.cut)
	clear(n.weather.rules)
	n.weather.mu.Unlock()
	n.memory.HealAll()
}

// Reset breaks all connections between two hosts.
func (n *Network) Reset(a, b string) { n.memory.Reset(a, b) }

// Crash breaks all connections of a host and frees its ports.
func (n *Network) Crash(host string) { n.memory.Crash(host) }

// Conns returns the number of open connections, each counted at both ends.
func (n *Network) Conns() int { return n.memory.Conns() }

// Counts returns the effects of the rules so far.
func (n *Network) Counts() Counts {
	n.weather.mu.Lock()
	defer n.weather.mu.Unlock()
	return n.weather.counts
}

const (
	rtoFirst = 200 * time.Millisecond // Linux's shortest retransmission time-out
	rtoMax   = 6400 * time.Millisecond
	lossMax  = 6 // times that one segment is lost
)

// Rule has the properties of one direction between two hosts.
type Rule struct {
	Delay     time.Duration // of every write
	Jitter    time.Duration // up to this much more, evenly
	Loss      float64       // of segments
	Reorder   float64       // of segments, which arrive after the next but one
	Duplicate float64       // of segments
}

// Counts are the effects of rules on the traffic.
type Counts struct {
	Writes     int64
	Lost       int64
	Reordered  int64
	Duplicated int64
	Blocked    int64 // writes into a cut link
	Thawed     int64 // directions that continued with waiting data after a cut
}

// Bad returns the number of segments that were affected.
func (c Counts) Bad() int64 { return c.Lost + c.Reordered + c.Duplicated + c.Blocked }

// Since returns the difference to earlier counts.
func (c Counts) Since(before Counts) Counts {
	return Counts{
		Writes: c.Writes - before.Writes, Lost: c.Lost - before.Lost, Reordered: c.Reordered - before.Reordered,
		Duplicated: c.Duplicated - before.Duplicated, Blocked: c.Blocked - before.Blocked, Thawed: c.Thawed - before.Thawed,
	}
}

type link struct{ from, to string }

// linkRules implements memnet.Weather.
type linkRules struct {
	mu     sync.Mutex // guards what follows
	rand   *rand.Rand
	calm   Rule // without another rule
	rules  map[link]Rule
	cut    map[link]bool
	counts Counts
}

func newLinkRules(seed uint64, calm Rule) *linkRules {
	return &linkRules{
		rand: rand.New(rand.NewPCG(seed, 0x6e6574)), calm: calm,
		rules: make(map[link]Rule), cut: make(map[link]bool),
	}
}

// Travel implements memnet.Weather.
func (w *linkRules) Travel(from, to string, _ int) time.Duration {
	if from == to {
		return 0
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	l := link{from, to}
	r, some := w.rules[l]
	if !some {
		r = w.calm
	}
	w.counts.Writes++
	if w.cut[l] {
		w.counts.Blocked++
	}
	d := r.Delay + w.upTo(r.Jitter)
	if w.happens(r.Reorder) {
		w.counts.Reordered++
		d += 2*(r.Delay+r.Jitter) + time.Millisecond
	}
	if w.happens(r.Duplicate) {
		w.counts.Duplicated++
		d += r.Delay / 8
	}
	rto := rtoFirst
	for range lossMax {
		if !w.happens(r.Loss) {
			break
		}
		w.counts.Lost++
		d += rto
		rto = min(2*rto, rtoMax)
	}
	return d
}

// Thaw implements memnet.Weather: the sender has repeated the segment at growing
// intervals, and the next time is at random within the current one.
func (w *linkRules) Thaw(_, _ string, cut time.Duration) time.Duration {
	rto := rtoFirst
	for sum := rto; sum < cut && rto < rtoMax; sum += rto {
		rto *= 2
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts.Thawed++
	return w.upTo(rto)
}

func (w *linkRules) happens(p float64) bool { return p > 0 && w.rand.Float64() < p }

func (w *linkRules) upTo(d time.Duration) time.Duration {
	if d <= 0 {
		return 0
	}
	return time.Duration(w.rand.Int64N(int64(d)))
}
