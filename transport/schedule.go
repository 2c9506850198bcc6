package transport

import (
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// The operation and the queries of schedules.

// Values of Query.Kind. Each is answered with a ScheduleList. For a further page, Query.After is the
// ScheduleCursor of the last schedule.
const (
	QuerySchedules      = "schedules"       // those of the queue or topic Name, or all if it is ""
	QuerySchedulesNamed = "schedules-named" // those that are called Name, whatever their target
	QuerySchedulesLate  = "schedules-late"  // those that are stopped or refused, or whose next time has come
	QuerySchedule       = "schedule"        // the one of the target Name that is called After, or CodeNotFound
)

// Schedule carries out an action on a schedule.
//
// If the schedule exists, ScheduleCreate results in CodeDuplicate, or in CodeConflict if it has another
// timing or message. The value of ScheduleSet is 1 if it has replaced one. The result of ScheduleRun is
// that of a Publish with one message.
type Schedule struct {
	OpHeader
	Action   api.ScheduleAction
	Schedule api.Schedule `body:"required"` // only Target and Name count, unless the action defines it
}

// ScheduleList is a page of schedules, ordered by target and name.
type ScheduleList struct {
	Schedules []api.ScheduleInfo
	More      bool `body:"required"`
}

func (s Schedule) AppendTo(dst []byte) []byte       { return appendBody(dst, &s) }
func (s *Schedule) Decode(payload []byte) error     { return Unmarshal(payload, s) }
func (l ScheduleList) AppendTo(dst []byte) []byte   { return appendBody(dst, &l) }
func (l *ScheduleList) Decode(payload []byte) error { return Unmarshal(payload, l) }

// ScheduleCursor returns the Query.After that continues a list behind a schedule. A space sorts before
// every byte of a name, so cursors have the order of the list.
func ScheduleCursor(s *api.Schedule) string { return s.Target + " " + s.Name }

// ParseScheduleCursor returns the target and the name in a ScheduleCursor.
func ParseScheduleCursor(after string) (target, name string) {
	target, name, _ = strings.Cut(after, " ")
	return target, name
}
