package clock

import (
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/fsm/command"
)

// Clocks are the three clocks whose times a leader writes into each entry: the lease clock
// for leases, the steady clock for delays, times to live and the deadlines of requests, and
// the wall clock for times that users see or set. All methods may be called from any goroutine.
type Clocks struct {
	newTerm chan struct{} // capacity 1: wakes KeepSaved when the steady clock belongs to another term

	saving chans.Mutex // guards stored; held while the steady clock is saved
	stored Saved       // as in the stable store

	mu     sync.Mutex
	lease  leaseClock
	steady steadyClock
	wall   *wallClock
}

// New returns the clocks of a replica. skew returns an error that is added to the wall clock, for
// simulations. It may be nil. With the zero Uptime, the steady clock ends with the process.
func New(skew func() time.Duration, u Uptime) *Clocks {
	if u.Now == nil {
		u = processUptime()
	}
	c := &Clocks{wall: newWallClock(), steady: newSteadyClock(u), newTerm: make(chan struct{}, 1), saving: chans.NewMutex()}
	if skew != nil {
		c.wall.skew = skew
	}
	return c
}

// Start is called when this node becomes the leader. The clocks continue from the
// clocks of the state.
func (c *Clocks) Start(term uint64, at command.Clock, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lease.start(at.LeaseMillis, now)
	c.steady.start(term, at.SteadyMillis)
	chans.Signal(c.newTerm)
	c.wall.start(at.WallMillis, now)
}

// Stamp returns the clock for an entry that is proposed now.
func (c *Clocks) Stamp(now time.Time) command.Clock {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.wall.stamp(now)
	return c.clock(d, now)
}

// Peek returns the same as Stamp, for a caller that proposes no entry. It does not change the clocks.
func (c *Clocks) Peek(now time.Time) command.Clock {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.wall.decide(now)
	return c.clock(d, now)
}

// clock combines the chosen wall time with the other two clocks. The caller holds mu.
func (c *Clocks) clock(d wallDecision, now time.Time) command.Clock {
	return command.Clock{WallMillis: max(d.Millis, 0), LeaseMillis: c.lease.millis(now), SteadyMillis: c.steady.millis()}
}

// Follow sets the steady clock by the stamp of an entry that was received or
// applied. fresh is set if the entry has just come from the leader that stamped it.
func (c *Clocks) Follow(term uint64, steadyMillis int64, fresh bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if term > c.steady.term {
		chans.Signal(c.newTerm)
	}
	c.steady.follow(term, steadyMillis)
	// kept means that the clock shows the present time. An old entry only says what the time was at least.
	c.steady.kept = c.steady.kept || fresh
}

// Forget resets the steady clock. It is called when a snapshot replaces the state of a running replica.
// The snapshot may be a restored backup, whose steady clock is unrelated to this one. stateWallMillis is its
// wall clock, by which CountGap recognizes that state later.
func (c *Clocks) Forget(stateWallMillis int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.steady.forget(stateWallMillis)
}

// ownWall returns this node's wall clock.
func (c *Clocks) ownWall(now time.Time) int64 { return now.Add(c.wall.skew()).UnixMilli() }

// step advances the lease clock, and checks the wall clock. It is called every leaseStep while this node leads.
func (c *Clocks) step(now time.Time) wallDecision {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lease.step(now)
	return c.wall.decide(now)
}

// Observe stores a sample of another node's wall clock.
func (c *Clocks) Observe(node string, wallMillis int64, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wall.observe(node, wallMillis, now)
}

// transferTargets is for a leader whose wall clock is wrong. It returns the nodes in names that could lead instead,
// because their wall clocks are near median, the median of the nodes' clocks.
// It returns none if leadership was transferred because of a clock within the last minute.
func (c *Clocks) transferTargets(names []string, median int64, now time.Time) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	near := slices.DeleteFunc(names, func(name string) bool { return !c.wall.near(name, median, now) })
	// mayTransfer is asked last, because it notes a transfer when it returns true.
	if len(near) == 0 || !c.wall.mayTransfer(now) {
		return nil
	}
	return near
}
