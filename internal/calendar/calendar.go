// Package calendar calculates the due times of a schedule, from a cron expression in a time zone
// or from an interval. It never reads a clock. The state machine must not use it, because the
// time-zone data of two nodes may differ. Expressions are matched in UTC and then moved into their zone, so
// the rules for summer time need no memory of the last run.
//
// Where to start reading:
//
//	calendar.go    Calendar, intervals, and the times that were missed
//	expression.go  reads a cron expression
//	dialects.go    explains the expressions of other schedulers
//	zone.go        finds the moment at which the clocks of a zone show a time
package calendar

import (
	"errors"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// MinInterval and MaxInterval bound the interval of a schedule.
	MinInterval = api.MinScheduleEveryMillis * time.Millisecond
	MaxInterval = api.TenYearsMillis * time.Millisecond

	// MaxCounted is the largest number of missed times that Due counts for a cron expression.
	MaxCounted = 2000
)

// Calendar has the due times of a schedule. It is immutable.
type Calendar struct {
	everyMillis int64       // 0 for a cron expression
	expression  *expression // nil for an interval
	zone        *time.Location
}

// New returns the calendar of either a cron expression with its zone, or an interval. The zone "" is
// UTC. An error is a text for the user.
func New(cron, zone string, every time.Duration) (*Calendar, error) {
	switch {
	case cron == "" && every == 0:
		return nil, errors.New("a schedule needs a cron expression or an interval")
	case cron != "" && every != 0:
		return nil, errors.New("a schedule has a cron expression or an interval, not both")
	case cron == "":
		return newInterval(zone, every)
	}
	e, err := parse(cron)
	if err != nil {
		return nil, fmt.Errorf("cron expression %.80q: %w", cron, withOurSpelling(cron, err))
	}
	location, err := Zone(zone)
	if err != nil {
		return nil, err
	}
	return &Calendar{expression: e, zone: location}, nil
}

func newInterval(zone string, every time.Duration) (*Calendar, error) {
	switch {
	case zone != "":
		return nil, errors.New("an interval has no time zone: for a time of day, use a cron expression")
	case every < MinInterval || every > MaxInterval:
		return nil, fmt.Errorf("interval %v: must be 1s to ten years", every)
	case every%time.Millisecond != 0:
		return nil, fmt.Errorf("interval %v: must be whole milliseconds", every)
	}
	return &Calendar{everyMillis: every.Milliseconds(), zone: time.UTC}, nil
}

// Next returns the first due time after t, in the zone of the calendar.
//
// The times of an interval lie a whole number of intervals before or after anchor, so that they do
// not drift: pass the start of the schedule, or any of its due times. A cron expression ignores anchor.
func (c *Calendar) Next(anchor, t time.Time) time.Time {
	if c.expression != nil {
		return nextInZone(c.expression, t.In(c.zone))
	}
	late := (t.UnixMilli() - anchor.UnixMilli()) % c.everyMillis
	if late < 0 {
		late += c.everyMillis
	}
	return time.UnixMilli(t.UnixMilli() - late + c.everyMillis).UTC()
}

// Upcoming returns the due time first and the ones that follow it, n in all, in the zone of the calendar.
func (c *Calendar) Upcoming(first time.Time, n int) []time.Time {
	times := make([]time.Time, 0, n)
	for t := first.In(c.zone); len(times) < n; t = c.Next(t, t) {
		times = append(times, t)
	}
	return times
}

// Due returns the last due time from first to now, and the number of those before it. first is a due
// time that is not after now. For a cron expression the number is at most MaxCounted.
func (c *Calendar) Due(first, now time.Time) (last time.Time, earlier uint64) {
	if c.expression == nil {
		n := (now.UnixMilli() - first.UnixMilli()) / c.everyMillis
		return time.UnixMilli(first.UnixMilli() + n*c.everyMillis).UTC(), uint64(n)
	}
	for last = first; earlier < MaxCounted; earlier++ {
		next := c.Next(last, last)
		if next.After(now) {
			return last, earlier
		}
		last = next
	}
	return c.lastUntil(last, now), earlier
}

// lastUntil returns the last due time from first to now, by bisection.
func (c *Calendar) lastUntil(first, now time.Time) time.Time {
	last := first
	for end := now.Unix(); last.Unix() < end; { // no time after end is due
		middle := last.Unix() + (end-last.Unix())/2
		if next := c.Next(last, time.Unix(middle, 0)); next.After(now) {
			end = middle
		} else {
			last = next
		}
	}
	return last
}
