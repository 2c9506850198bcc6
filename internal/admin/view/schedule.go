package view

import (
	"cmp"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/calendar"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Schedule is the JSON of a schedule.
type Schedule struct {
	Name    string `json:"name"`
	Target  string `json:"target"`
	ToTopic bool   `json:"to_topic"`
	Cron    string `json:"cron,omitempty"`
	Zone    string `json:"zone,omitempty"` // of cron
	EveryMs int64  `json:"every_ms,omitempty"`
	Paused  bool   `json:"paused"`

	State   string   `json:"state"`             // running, paused, stopped or refused
	Problem string   `json:"problem,omitempty"` // why it is stopped or refused
	Owner   string   `json:"owner,omitempty"`
	Next    []string `json:"next"`           // RFC 3339, as last
	Last    string   `json:"last,omitempty"` // the due time of the last message
	Sent    uint64   `json:"sent"`
	Missed  uint64   `json:"missed"`  // due times for which a later message stood
	Skipped uint64   `json:"skipped"` // messages that were dropped, or were duplicates

	Message   *ScheduledMessage `json:"message,omitempty"`           // absent if the user may not see it
	Unapplied uint64            `json:"unapplied_entries,omitempty"` // with --stale: log entries that are missing here
}

// ScheduledMessage is the JSON of the message of a schedule.
type ScheduledMessage struct {
	Priority *uint8 `json:"priority,omitempty"`
	Group    string `json:"group,omitempty"`
	Tenant   string `json:"tenant,omitempty"`
	TTLMs    int64  `json:"ttl_ms,omitempty"`
	DelayMs  int64  `json:"delay_ms,omitempty"`
	Content
}

// ScheduleOf converts a schedule.
func ScheduleOf(s client.ScheduleInfo) Schedule {
	v := Schedule{Name: s.Name, Target: s.Target, ToTopic: s.ToTopic, Cron: s.Cron, EveryMs: s.Every.Milliseconds(), Paused: s.Paused,
		State: "running", Owner: s.Owner, Next: []string{}, Last: Time(s.Last), Sent: s.Sent, Missed: s.Missed, Skipped: s.Skipped}
	if s.Cron != "" {
		v.Zone = cmp.Or(s.Zone, "UTC")
	}
	switch {
	case s.Paused:
		v.State = "paused"
	case s.Stopped:
		v.State, v.Problem = "stopped", api.ScheduleStoppedText(s.Owner)
	case s.Refused != "":
		v.State, v.Problem = "refused", s.Refused
	}
	for _, t := range s.Next {
		v.Next = append(v.Next, Time(t))
	}
	if m := &s.Message; !s.Hidden {
		v.Message = &ScheduledMessage{Priority: m.Priority, Group: m.GroupKey, Tenant: m.Tenant,
			TTLMs: m.TTL.Milliseconds(), DelayMs: m.Delay.Milliseconds(), Content: contentOf(m)}
	}
	return v
}

// When returns the cron expression, or the interval as in "every 5m".
func (s Schedule) When() string {
	return cmp.Or(s.Cron, "every "+duration.Format(time.Duration(s.EveryMs)*time.Millisecond))
}

// InZone returns one of the schedule's times for people, in its zone: "Mon 2027-01-04 03:00:00 CET". It
// uses UTC for an interval and for a zone that this program does not know, and returns "" for "".
func (s Schedule) InZone(rfc3339 string) string {
	t, err := time.Parse(time.RFC3339, rfc3339)
	if err != nil {
		return rfc3339
	}
	if zone, err := calendar.Zone(s.Zone); err == nil {
		t = t.In(zone)
	}
	return t.Format("Mon 2006-01-02 15:04:05 MST")
}
