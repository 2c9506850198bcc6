package api

import "fmt"

// Limits of schedules. They belong to the machine version.
const (
	MaxSchedules            = 65536    // of a shard
	MaxShardScheduleBytes   = 64 << 20 // records of all schedules of a shard
	MaxScheduleMessageBytes = 64 << 10 // headers and body
	MaxCronBytes            = 256
	MaxTimeZoneBytes        = 64
	MinScheduleEveryMillis  = 1_000 // the longest interval is TenYearsMillis
	MaxScheduleTicks        = 1000  // in one command
)

// Limits of a reply about schedules.
const (
	MaxScheduleListPageItems = 256
	MaxScheduleListPageBytes = 512 << 10 // of the records
	ScheduleUpcoming         = 5         // times in ScheduleInfo.Upcoming
)

// ScheduleNever is the next time of a schedule whose expression has no further time.
const ScheduleNever = 1 << 46

// The headers that a schedule adds to each of its messages.
const (
	HeaderSchedule       = "ferry-schedule"        // its name
	HeaderScheduleDue    = "ferry-schedule-due"    // the due time, or the time of a run by hand: RFC 3339, UTC
	HeaderScheduleMissed = "ferry-schedule-missed" // the number of earlier due times that the message also stands for, if any
	HeaderScheduleManual = "ferry-schedule-manual" // "true" for a run by hand
)

// ScheduleAction is the action of an operation on a schedule.
type ScheduleAction uint8

const (
	ScheduleCreate ScheduleAction = iota + 1 // it never changes a schedule that exists, except for the owner
	ScheduleSet                              // create or replace
	SchedulePause
	ScheduleResume
	ScheduleRun // publish the message now; the next time stays
	ScheduleDelete
)

func (a ScheduleAction) String() string {
	return NameOf(a, "none", "create", "set", "pause", "resume", "run", "delete")
}

// Defines reports whether the action needs a whole Schedule. The others need only its target and name.
func (a ScheduleAction) Defines() bool { return a == ScheduleCreate || a == ScheduleSet }

// Owns reports whether the action makes its user the owner of the schedule.
func (a ScheduleAction) Owns() bool { return a != SchedulePause && a != ScheduleDelete }

// Timing has the due times of a schedule: those of a cron expression, or an interval.
type Timing struct {
	Cron    string
	Zone    string // of the expression, such as "Europe/Berlin"; "": UTC
	EveryMs uint64 `body:"required"`
}

// Schedule publishes a message to a queue or topic at recurring times. Target and Name identify it.
type Schedule struct {
	Target string
	Name   string
	Timing Timing
	Record []byte // the message, as a record of package record
	Paused bool   `body:"required"`
}

// Fault returns why no shard could have the timing, or "". It does not read the expression or the zone.
// The texts are in results, so they change only with the machine version.
func (t *Timing) Fault() string {
	switch {
	case (t.Cron == "") == (t.EveryMs == 0):
		return "a schedule needs either a cron expression or an interval"
	case len(t.Cron) > MaxCronBytes:
		return fmt.Sprintf("the cron expression is longer than %d bytes", MaxCronBytes)
	case len(t.Zone) > MaxTimeZoneBytes:
		return fmt.Sprintf("the name of the time zone is longer than %d bytes", MaxTimeZoneBytes)
	case t.Cron != "":
		return ""
	case t.Zone != "":
		return "a time zone needs a cron expression: an interval has none"
	case t.EveryMs < MinScheduleEveryMillis || t.EveryMs > TenYearsMillis:
		return "the interval must be between one second and ten years"
	}
	return ""
}

// ScheduleInfo describes a schedule. Times are Unix milliseconds.
type ScheduleInfo struct {
	Schedule Schedule
	ToTopic  bool   // the target is a topic
	Hidden   bool   // Schedule.Record is left out, because the user may neither consume nor manage the target
	Owner    string // the user whose rights it needs; "": the cluster had no users then
	Stopped  bool   // it publishes nothing, because the owner lacks a right
	Refused  string // why the target has refused the message for NextMs, such as "queue jobs is full"; "": it has not

	SinceMs  int64   // NextMs is the first due time after it
	NextMs   int64   // 0: it is paused or stopped, or the leader has not calculated it yet; or ScheduleNever
	LastMs   int64   // the due time of the last message, runs by hand aside; 0: none
	Upcoming []int64 // the next due times by the node that answers, none if it is paused or stopped

	Sent    uint64 // messages that the target took, runs by hand included
	Missed  uint64 // due times for which a later message stood
	Skipped uint64 `body:"required"` // messages that the target dropped, or took for duplicates
}

// ScheduleStoppedText returns why a schedule with this owner is stopped, and the way out.
func ScheduleStoppedText(owner string) string {
	return "its owner " + owner + " lacks manage or publish on the target. Give the right back, or resume the schedule as a user who has both"
}
