package cluster

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/fsm/command"
)

const (
	// steadyDrift bounds how much faster one machine's clock is than another's: by less
	// than 1 ms in steadyDrift ms.
	steadyDrift = 1000

	steadySaveEvery = time.Second            // at most, within a term
	steadySaveStep  = 100 * time.Millisecond // smaller changes are not saved
)

// unknownTime is so far in the past that the steady clock shows 0.
const unknownTime = time.Duration(math.MinInt64 / 2)

// steadyClock is the clock for delays, times to live and the deadlines of requests. It keeps
// counting while the group has no leader: the leader stamps each entry with its steady clock,
// and every node notes by how much that stamp is ahead of its own uptime. A new leader
// continues from there.
//
// The clock may lose time: delayed messages are then late. It must never gain time, because
// they would be ready too early. A node can have counted more time than a new leader, if the
// new leader's machine was off. Messages published under the new leader use the new leader's
// clock. So the first entry of a new term replaces the clock that a node knows from earlier
// terms.
//
// Not safe for concurrent use.
type steadyClock struct {
	uptime  Uptime
	leads   bool          // this node stamps the entries of the term
	term    uint64        // the term whose leader's clock this is
	ahead   time.Duration // how far the steady clock is ahead of uptime
	stamp   time.Duration // the highest stamp of the term
	stamped time.Duration // uptime when that stamp was received
}

func newSteadyClock(u Uptime) steadyClock { return steadyClock{uptime: u, ahead: unknownTime} }

// start is called when this node becomes the leader. The clock continues from the state's
// clock if that is later. stateMillis is 0 if the state has no steady clock yet.
func (c *steadyClock) start(term uint64, stateMillis int64) {
	if stateMillis != 0 {
		c.ahead = max(c.ahead, millisToTime(stateMillis)-c.uptime.Now())
	}
	c.leads, c.term = true, term
}

// millis returns the stamp for an entry that is proposed now.
func (c *steadyClock) millis() int64 { return max(0, c.ahead+c.uptime.Now()).Milliseconds() }

// follow sets the clock by the stamp of an entry. It is called when this node receives the
// entry, and again when it applies the entry; entries from before a restart are only applied.
// Both can be long after the leader stamped the entry. So in each term, the entry that
// arrived with the least delay sets the clock.
func (c *steadyClock) follow(term uint64, millis int64) {
	now, stamp := c.uptime.Now(), millisToTime(millis)
	ahead := stamp - now
	switch {
	case term > c.term:
		c.leads, c.term, c.ahead = false, term, ahead
	case c.leads || stamp <= c.stamp:
		c.ahead = max(c.ahead, ahead)
		return
	default: // this machine's clock may be faster than the leader's, but must not get ahead of it
		passed := min(now-c.stamped, stamp-c.stamp)
		c.ahead = max(c.ahead-passed/steadyDrift, ahead)
	}
	c.stamp, c.stamped = stamp, now
}

// forget resets the clock. It is called when a snapshot of an unknown term replaces the state.
func (c *steadyClock) forget() { *c = newSteadyClock(c.uptime) }

func millisToTime(millis int64) time.Duration { return time.Duration(millis) * time.Millisecond }

// clockLog sets the steady clock by each entry that it stores.
type clockLog struct {
	*raftio.Log
	clock *clocks
}

func (f clockLog) StoreLog(l *raft.Log) error { return f.StoreLogs([]*raft.Log{l}) }

func (f clockLog) StoreLogs(logs []*raft.Log) error {
	for _, l := range slices.Backward(logs) {
		if l.Type != raft.LogCommand || raftio.Skipped(l) {
			continue
		}
		if h, err := command.DecodeEntryHeader(l.Data); err == nil && h.Clock.SteadyMillis != 0 {
			f.clock.followSteady(l.Term, h.Clock.SteadyMillis)
			break
		}
	}
	return f.Log.StoreLogs(logs)
}

// steadyKey is the key of the savedClock, as JSON, in a group's stable store. If it is lost
// or damaged, delayed messages may be late, but nothing else happens.
var steadyKey = []byte("FerrySteadyClock")

// savedClock is the part of a steadyClock that the next process needs to continue it. It is
// valid until the machine is restarted.
type savedClock struct {
	Boot  string        `json:"boot"`
	Term  uint64        `json:"term"`
	Ahead time.Duration `json:"ahead_ns"`
}

// saved returns the clock to save, and whether it must be saved: not if it is unknown, or
// has hardly changed since last was saved.
func (c *steadyClock) saved(last savedClock) (savedClock, bool) {
	x := savedClock{Boot: c.uptime.Boot, Term: c.term, Ahead: c.ahead}
	known := x.Boot != "" && x.Ahead != unknownTime
	return x, known && (x.Boot != last.Boot || x.Term != last.Term || (x.Ahead-last.Ahead).Abs() >= steadySaveStep)
}

// restore continues the clock that an earlier process saved. It ignores the saved clock if
// the machine has been restarted since, or if the state begins with a snapshot of a later term.
func (c *steadyClock) restore(x savedClock, snapshotTerm uint64) {
	if x.Boot == "" || x.Boot != c.uptime.Boot || x.Term < snapshotTerm {
		return
	}
	c.term, c.ahead = x.Term, x.Ahead-steadySaveStep
	c.stamped = c.uptime.Now()
	c.stamp = c.ahead + c.stamped
}

// loadSteadyClock returns the saved clock of a group, or the zero value if there is none.
func loadSteadyClock(stable raft.StableStore) (x savedClock, err error) {
	raw, err := raftio.GetStable(stable, steadyKey)
	if err != nil {
		return x, fmt.Errorf("read the steady clock: %w", err)
	}
	if len(raw) > 0 && json.Unmarshal(raw, &x) != nil {
		return savedClock{}, nil
	}
	return x, nil
}

// steadyLoop saves the steady clock when it has changed.
func (g *Group) steadyLoop(last savedClock) {
	every := time.NewTicker(steadySaveEvery)
	defer every.Stop()
	for open := true; open; {
		select {
		case <-g.ctx.Done():
			open = false
		case <-every.C:
		case <-g.clock.newTerm: // a restart cannot use the clock of an earlier term
		}
		x, changed := g.clock.savedSteady(last)
		if !changed {
			continue
		}
		raw, err := json.Marshal(x)
		if err == nil {
			err = g.opts.Stores.Stable.Set(steadyKey, raw)
		}
		if err != nil {
			g.log.Warn("the steady clock could not be saved: delays may be late after a restart", "error", err)
			continue
		}
		last = x
	}
}

// Uptime is a monotonic clock of this machine: it never goes back, and changes of the
// system time do not affect it.
type Uptime struct {
	// Boot identifies the moment from which Now counts. Two processes with the same Boot
	// read the same clock. Boot is "" if the clock ends with the process.
	Boot string
	Now  func() time.Duration
}

// processUptime returns a clock that begins now and ends with the process.
func processUptime() Uptime {
	began := time.Now()
	return Uptime{Now: func() time.Duration { return time.Since(began) }}
}
