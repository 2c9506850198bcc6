package scheduler

import "time"

// settleTime is how long a large step of the clock must last before schedules follow it. The cluster takes
// the clock of its majority, from samples of up to this age. So it can follow two wrong clocks for a moment.
const settleTime = 10 * time.Second

// settling watches the wall clock for steps, by comparing it with the monotonic clock. The zero value trusts
// the first time that it is given.
type settling struct {
	wallMs int64     // the last trusted time
	at     time.Time // when it was read
}

// trusts reports whether schedules may follow a time of the wall clock. It does not trust a large step until
// that has lasted for settleTime. If the clock returns before, the schedules go on as if nothing had happened.
func (c *settling) trusts(wallMs int64) bool {
	now := time.Now()
	passed := now.Sub(c.at)
	if step := wallMs - c.wallMs - passed.Milliseconds(); passed < settleTime && max(step, -step) > smallStep.Milliseconds() {
		return false
	}
	c.wallMs, c.at = wallMs, now
	return true
}

// begin gives a new leader a time to compare with: the latest that a schedule has seen, if the clock is far
// behind it. A clock that is far ahead looks like an outage.
func (c *settling) begin(seenMs, wallMs int64) {
	if c.at.IsZero() && isAhead(seenMs, wallMs) {
		c.wallMs, c.at = seenMs, time.Now()
	}
}
