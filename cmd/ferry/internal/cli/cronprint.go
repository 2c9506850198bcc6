package cli

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/duration"
)

// printSchedules prints a table, and below it why schedules are stopped or refused.
func printSchedules(w io.Writer, all []view.Schedule) error {
	var rows [][]string
	var problems strings.Builder
	for _, s := range all {
		next := ""
		if len(s.Next) > 0 {
			next = s.InZone(s.Next[0])
		}
		rows = append(rows, []string{s.Name, s.Target, s.When(), s.Zone, s.State, next, count(s.Sent), count(s.Missed)})
		if s.Problem != "" {
			fmt.Fprintf(&problems, "\n%s to %s is %s: %s", s.Name, s.Target, s.State, plainText(s.Problem))
		}
	}
	err := table(w, []string{"NAME", "TO", "WHEN", "ZONE", "STATE", "NEXT", "SENT", "MISSED"}, rows)
	if err == nil && problems.Len() > 0 {
		_, err = fmt.Fprintln(w, problems.String())
	}
	return err
}

// printSchedule prints the fields of a schedule that are not empty.
func printSchedule(w io.Writer, s view.Schedule) error {
	kind := "queue "
	if s.ToTopic {
		kind = "topic "
	}
	all := [][2]string{{"Name", s.Name}, {"To", kind + s.Target}, {"When", s.When()}, {"Zone", s.Zone},
		{"State", s.State}, {"Problem", s.Problem}, {"Owner", s.Owner}, {"Last", s.InZone(s.Last)}}
	label := "Next"
	for _, t := range s.Next {
		all, label = append(all, [2]string{label, s.InZone(t)}), "Then"
	}
	all = append(all, [][2]string{{"Sent", count(s.Sent)}, {"Missed", count(s.Missed)}, {"Skipped", count(s.Skipped)}}...)
	var pairs []string
	for _, pair := range append(all, scheduledMessageFields(s.Message)...) {
		if pair[1] != "" {
			pairs = append(pairs, pair[0], plainText(pair[1]))
		}
	}
	return fields(w, pairs...)
}

func scheduledMessageFields(m *view.ScheduledMessage) [][2]string {
	if m == nil {
		return [][2]string{{"Message", "hidden: it needs consume or manage on the target"}}
	}
	span := func(ms int64) string {
		if ms == 0 {
			return ""
		}
		return duration.Format(time.Duration(ms) * time.Millisecond)
	}
	all := [][2]string{{"Subject", m.Subject}, {"Group", m.Group}, {"Tenant", m.Tenant}, {"TTL", span(m.TTLMs)}, {"Delay", span(m.DelayMs)},
		{"Deduplication ID", m.DedupID}, {"Correlation ID", m.CorrelationID}, {"Content type", m.ContentType}}
	if m.Priority != nil {
		all = append(all, [2]string{"Priority", fmt.Sprint(*m.Priority)})
	}
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		for _, value := range m.Header[name] {
			all = append(all, [2]string{"Header", name + "=" + value})
		}
	}
	if m.Body == nil {
		return append(all, [2]string{"Body", bytesText(uint64(len(m.BodyBase64))) + " that are not UTF-8; -o json has them"})
	}
	return append(all, [2]string{"Body", *m.Body})
}
