package fsm

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// schedule parses: cron s1 action target name [every=N] [cron=text] [zone=text] [paused] [body=text] [header=key] [attributes]
func (l *scriptLine) schedule(h command.OpHeader) command.Command {
	c := &command.Schedule{OpHeader: h, Schedule: api.Schedule{Target: l.word(3), Name: l.word(4)}}
	for c.Action <= api.ScheduleDelete && c.Action.String() != l.word(2) {
		c.Action++
	}
	if !c.Action.Defines() {
		return c
	}
	m := l.message()
	m.Body = []byte(cmp.Or(l.text("body"), "job"))
	if key := l.text("header"); key != "" {
		m.Headers = append(m.Headers, record.Header{Key: key})
	}
	d := &c.Schedule
	d.Timing, d.Paused = api.Timing{Cron: l.text("cron"), Zone: l.text("zone"), EveryMs: l.num("every", 0)}, l.flag("paused")
	var err error
	d.Record, err = record.Append(nil, &m)
	l.r.must(err)
	return c
}

// ticks parses: tick id-revision ... [due=N] [missed=N] next=N. The leader's time is the wall clock of the script.
func (l *scriptLine) ticks() command.Command {
	c := &command.ScheduleTick{}
	for _, word := range l.rest(1) {
		id, revision, _ := strings.Cut(word, "-")
		c.Ticks = append(c.Ticks, command.Tick{ID: l.parse(id), Revision: l.parse(revision), DueMs: int64(l.num("due", 0)),
			Missed: l.num("missed", 0), SinceMs: l.r.wall(), NextMs: int64(l.num("next", 0))})
	}
	return c
}

// lookSchedules prints all schedules, each with its ID and revision.
func (r *script) lookSchedules() {
	for x := range r.s.Schedules().From("", "") {
		fmt.Fprintf(&r.out, "%s/%s: %d-%d since=%d", x.Target, x.Name, x.ID, x.Revision, x.SinceMs)
		showIf(&r.out, "next", x.NextMs)
		showIf(&r.out, "last", x.LastMs)
		r.some("sent", x.Sent)
		r.some("missed", x.Missed)
		r.some("skipped", x.Skipped)
		if x.Paused {
			r.out.WriteString(" paused")
		}
		if x.Refusal.Text != "" {
			fmt.Fprintf(&r.out, " wake=%d %q", x.WakeMs(), x.Refusal.Text)
		}
		fmt.Fprintln(&r.out)
	}
}
