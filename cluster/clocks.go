package cluster

import (
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/fsm/command"
)

// clocks are the three clocks whose times a leader writes into each entry: the lease clock
// for leases, the steady clock for delays, times to live and the deadlines of requests, and
// the wall clock for times that users see or set.
type clocks struct {
	newTerm chan struct{} // capacity 1: the steady clock belongs to another term now

	mu     sync.Mutex
	lease  leaseClock
	steady steadyClock
	wall   *wallClock
}

func newClocks(skew func() time.Duration, u Uptime) *clocks {
	c := &clocks{wall: newWallClock(), steady: newSteadyClock(u), newTerm: make(chan struct{}, 1)}
	c.wall.skew = skew
	return c
}

// start is called when this node becomes the leader. The clocks continue from the
// clocks of the state.
func (c *clocks) start(term uint64, at command.Clock, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lease.start(at.LeaseMillis, now)
	c.steady.start(term, at.SteadyMillis)
	chans.Signal(c.newTerm)
	c.wall.start(at.WallMillis)
}

// stamp returns the clock for an entry that is proposed now.
func (c *clocks) stamp(now time.Time) command.Clock {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.wall.stamp(now, c.lease.elapsedAt(now))
	return c.clock(d, now)
}

// peek returns the same as stamp, for a reader. It does not change the clocks.
func (c *clocks) peek(now time.Time) command.Clock {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.wall.decide(now, c.lease.elapsedAt(now))
	return c.clock(d, now)
}

func (c *clocks) clock(d wallDecision, now time.Time) command.Clock {
	return command.Clock{WallMillis: max(d.Millis, 0), LeaseMillis: c.lease.millis(now), SteadyMillis: c.steady.millis()}
}

// followSteady sets the steady clock by the stamp of an entry that was received or
// applied.
func (c *clocks) followSteady(term uint64, steadyMillis int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if term > c.steady.term {
		chans.Signal(c.newTerm)
	}
	c.steady.follow(term, steadyMillis)
}

// forgetSteady is called when a snapshot replaces the state of a running replica.
func (c *clocks) forgetSteady() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.steady.forget()
}

func (c *clocks) savedSteady(last savedClock) (savedClock, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.steady.saved(last)
}

// ownWall returns this node's wall clock.
func (c *clocks) ownWall(now time.Time) int64 { return now.Add(c.wall.skew()).UnixMilli() }

// step is called every leaseStep while this node leads.
func (c *clocks) step(now time.Time) wallDecision {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lease.step(now)
	return c.wall.decide(now, c.lease.elapsedAt(now))
}

func (c *clocks) observe(node string, wallMillis int64, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wall.observe(node, wallMillis, now)
}

// transferTargets returns the nodes in names whose clocks are near the median. It
// returns none if leadership was transferred because of a clock within the last minute.
func (c *clocks) transferTargets(names []string, median int64, now time.Time) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	near := slices.DeleteFunc(names, func(name string) bool { return !c.wall.near(name, median, now) })
	if len(near) == 0 || !c.wall.mayTransfer(now) {
		return nil
	}
	return near
}

// clockLoop advances the clocks while this node leads, and handles a wrong wall clock.
func (g *Group) clockLoop() {
	tick := time.NewTicker(leaseStep)
	defer tick.Stop()
	alarm := false
	var steps wallSteps
	for {
		select {
		case <-g.ctx.Done():
			return
		case <-tick.C:
		}
		if g.leading() == nil {
			alarm, steps = false, wallSteps{}
			g.opts.Metrics.wallClock(g.opts.ID, 0, 0)
			continue
		}
		now := time.Now()
		d := g.clock.step(now)
		skew := time.Duration(d.SkewMillis) * time.Millisecond
		ahead := g.watchWall(&steps, now, d.Millis, skew)
		d.Alarm = d.Alarm || ahead > 0
		if d.Alarm != alarm {
			alarm = d.Alarm
			g.clockAlarm(d, skew, ahead)
		}
		if d.Transfer {
			g.transferForClock(d, now)
		}
	}
}

func (g *Group) clockAlarm(d wallDecision, skew, ahead time.Duration) {
	if ahead > 0 {
		g.log.Error("the group's wall clock is ahead, and goes back in machine version 2 only: delays and times to live are late, requests expire at once",
			"ahead", ahead)
	} else if d.Alarm {
		g.log.Error("this leader's wall clock differs from the others", "skew", skew, "stamps_own", d.Good)
	} else {
		g.log.Info("this leader's wall clock agrees with the group's and the others again")
	}
	g.opts.OnClockAlarm(d.Alarm, skew)
}

// transferForClock transfers leadership to a member with a correct clock.
func (g *Group) transferForClock(d wallDecision, now time.Time) {
	voters := g.otherVoters()
	names := make([]string, 0, len(voters))
	for _, s := range voters {
		names = append(names, nodeOf(s.ID))
	}
	near := g.clock.transferTargets(names, d.MedianMillis, now)
	if len(near) == 0 {
		return
	}
	g.log.Warn("transferring leadership because of the wall clock", "to_one_of", near)
	g.loops.Go(func() {
		if err := g.transferLeadership(g.ctx, near); err != nil {
			g.log.Warn("leadership transfer failed", "error", err)
		}
	})
}

const (
	leaseStep    = 100 * time.Millisecond // interval of step
	leaseStepMax = 200 * time.Millisecond // the most that one step can add
)

// leaseClock is the clock for leases. It advances only while a leader stamps entries.
// One step adds at most leaseStepMax, so leases do not expire while the machine is
// paused or suspended.
//
// The zero value shows 0 and does not advance. It is not safe for concurrent use.
type leaseClock struct {
	base    int64 // lease clock of the state when this leader's first entry was applied, in milliseconds
	elapsed time.Duration
	stepped time.Time
}

// start is called when this node becomes the leader.
func (c *leaseClock) start(base int64, now time.Time) {
	*c = leaseClock{base: base, stepped: now}
}

// step is called every leaseStep.
func (c *leaseClock) step(now time.Time) {
	c.elapsed = c.elapsedAt(now)
	c.stepped = now
}

// elapsedAt returns the counted time since start.
func (c *leaseClock) elapsedAt(now time.Time) time.Duration {
	if c.stepped.IsZero() {
		return 0
	}
	since := now.Sub(c.stepped) // monotonic: both values come from time.Now
	return c.elapsed + min(max(since, 0), leaseStepMax)
}

// millis returns the stamp for an entry that is proposed now.
func (c *leaseClock) millis(now time.Time) int64 {
	return c.base + c.elapsedAt(now).Milliseconds()
}
