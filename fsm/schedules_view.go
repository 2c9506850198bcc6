package fsm

import (
	"iter"

	"github.com/ferrymq/ferrymq/fsm/schedule"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Schedules reads the schedules of a state. It and its sequences are valid as long as the View is. The
// caller may keep each schedule, but must not change it.
type Schedules struct{ s *View }

// SchedulesOf returns the reader for a state.
func SchedulesOf(s *View) Schedules { return Schedules{s} }

// Count returns the number of schedules.
func (v Schedules) Count() int { return v.s.schedules.Len() }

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
