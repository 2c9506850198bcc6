package scheduler

import (
	"time"

	"github.com/ferrymq/ferrymq/internal/calendar"
	"github.com/ferrymq/ferrymq/transport/api"
)

// timetable is the calendar of a timing, with the counts of missed times so far. To count those of an
// expression takes up to a millisecond, and a schedule that is refused needs the count for each attempt.
type timetable struct {
	*calendar.Calendar
	timing api.Timing
	counts counts
}

// counts has the last result of timetable.due for each row of missed times.
type counts map[row]count

// row is the due times of a timing from one of them on.
type row struct {
	timing  api.Timing
	firstMs int64
}

type count struct {
	last    time.Time
	earlier uint64
}

// due is like Calendar.Due, but goes on where an earlier call has ended.
func (t timetable) due(first, now time.Time) (last time.Time, earlier uint64) {
	if t.timing.Cron == "" {
		return t.Due(first, now)
	}
	key := row{t.timing, first.UnixMilli()}
	known, ok := t.counts[key]
	if !ok || known.last.After(now) {
		known = count{last: first}
	}
	last, earlier = t.Due(known.last, now)
	if earlier = min(known.earlier+earlier, calendar.MaxCounted); earlier > 0 {
		if !ok && len(t.counts) >= api.MaxSchedules { // the others are outdated
			clear(t.counts)
		}
		t.counts[key] = count{last, earlier}
	}
	return last, earlier
}
