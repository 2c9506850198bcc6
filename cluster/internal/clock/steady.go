package clock

import (
	"math"
	"time"
)

const (
	// steadyDrift bounds how much faster one machine's clock is than another's: by less
	// than 1 ms in steadyDrift ms.
	steadyDrift = 1000

	steadySaveEvery = time.Second            // at most, within a term
	steadySaveStep  = 100 * time.Millisecond // smaller changes are not saved
)

// unknownTime is so far in the past that the steady clock shows 0. It is halved so that sums cannot overflow.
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

	kept   bool  // the clock was set by a running leader, and not only by old entries
	copied int64 // the state's wall clock at its last recovery or restore, see Saved.Copied
	origin int64 // see Saved.Origin
}

func newSteadyClock(u Uptime) steadyClock { return steadyClock{uptime: u, ahead: unknownTime} }

// start is called when this node becomes the leader. The clock continues from the state's
// clock if that is later. stateMillis is 0 if the state has no steady clock yet.
func (c *steadyClock) start(term uint64, stateMillis int64) {
	if stateMillis != 0 {
		c.ahead = max(c.ahead, millisToTime(stateMillis)-c.uptime.Now())
	}
	c.leads, c.kept, c.term = true, true, term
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
	case term > c.term: // a new leader, whose clock replaces the known one
		c.leads, c.kept, c.term, c.ahead = false, false, term, ahead
	// The stamp is this node's own, or not newer than one that it has seen. It can only show a shorter delay.
	case c.leads || stamp <= c.stamp:
		c.ahead = max(c.ahead, ahead)
		return
	default:
		// This machine's clock may be faster than the leader's, but must not get ahead of it. So the offset
		// loses the largest possible drift since the last stamp, unless the new stamp proves a higher one.
		passed := min(now-c.stamped, stamp-c.stamp)
		c.ahead = max(c.ahead-passed/steadyDrift, ahead)
	}
	c.stamp, c.stamped = stamp, now
}

// forget resets the clock. It is called when a snapshot of an unknown term replaces the state.
func (c *steadyClock) forget(stateWallMillis int64) {
	*c = newSteadyClock(c.uptime)
	c.copied = stateWallMillis
}

func millisToTime(millis int64) time.Duration { return time.Duration(millis) * time.Millisecond }
