package fsm

import (
	"iter"

	"github.com/ferrymq/ferrymq/fsm/schedule"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// Schedules reads the schedules of a state. It and its sequences are valid as long as the View is. The
// caller may keep each schedule, but must not change it.
type Schedules struct{ s *View }

// SchedulesOf returns the reader for a state.
func SchedulesOf(s *View) Schedules { return Schedules{s} }

// Count returns the number of schedules.
func (v Schedules) Count() int { return v.s.schedules.Len() }

// HasTarget reports whether a queue or topic exists, and can have schedules.
func (v Schedules) HasTarget(name string) bool { return isScheduleTarget(v.s, name) }

// Find returns a schedule, or nil.
func (v Schedules) Find(target, name string) *schedule.Schedule {
	return v.s.schedules.Find(target, name)
}

// Of returns the schedules of a target in the order of their names.
func (v Schedules) Of(target string) iter.Seq[*schedule.Schedule] { return v.s.schedules.Of(target) }

// ByWake returns the running schedules in the order in which they need a tick, see Schedule.WakeMs. Those
// without a next time come first.
func (v Schedules) ByWake() iter.Seq[*schedule.Schedule] { return v.s.schedules.ByWake() }

// BySeen returns the running schedules, first those that a clock which was set back would leave stuck. See
// Schedule.SeenMs.
func (v Schedules) BySeen() iter.Seq[*schedule.Schedule] { return v.s.schedules.BySeen() }

// From returns the schedules in the order of targets and names, from a target and a name on.
func (v Schedules) From(target, name string) iter.Seq[*schedule.Schedule] {
	return v.s.schedules.From(target, name)
}

// Info describes a schedule, without its upcoming times.
func (v Schedules) Info(x *schedule.Schedule) api.ScheduleInfo {
	return api.ScheduleInfo{
		Schedule: x.Schedule, ToTopic: v.s.isTopic(x.Target), Owner: x.Owner, Stopped: x.Stopped, Refused: x.Refusal.Text,
		SinceMs: x.SinceMs, NextMs: x.NextMs, LastMs: x.LastMs, Sent: x.Sent, Missed: x.Missed, Skipped: x.Skipped,
	}
}

// schedules writes the schedules. Their items follow those of the exchanges, and begin with nil twice.
func (f *frameWriter) schedules(store *schedule.Store) {
	for x := range store.All() {
		if !f.item(tagTopic) {
			return
		}
		f.b = x.AppendItem(wire.AppendNil(wire.AppendNil(f.b)))
	}
}

func (s *checker) checkSchedules() error {
	return s.schedules.Check(s.access.Rules, func(x *schedule.Schedule) string {
		switch {
		case !s.version.KeepsSchedules():
			return "it is there before machine version 3"
		case x.ID == 0 || x.ID > s.lastID:
			return "its ID was never given"
		}
		return checkSchedule(s.View, &x.Schedule).Detail
	})
}
