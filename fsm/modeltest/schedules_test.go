package modeltest

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The model of schedules, and their generator. The model has no users, so no schedule has an owner.

type schedule struct {
	api.Schedule
	draft             Draft
	id, revision      uint64
	since, next, last int64
	refused           bool

	sent, missed, skipped uint64
}

func (m *Model) schedule(target, name string) *schedule {
	for _, x := range m.schedules {
		if x.Target == target && x.Name == name {
			return x
		}
	}
	return nil
}

func (m *Model) removeSchedules(target string) {
	m.schedules = slices.DeleteFunc(m.schedules, func(x *schedule) bool { return x.Target == target })
}

func (x *schedule) restart(now int64) {
	x.revision++
	x.since, x.next, x.refused = now, 0, false
}

func (x *schedule) redefine(d api.Schedule, now int64) {
	if d.Timing != x.Timing || d.Paused != x.Paused {
		x.restart(now)
	}
	x.Schedule = d
}

// skipPastTimes drops the past due times of all schedules, as the start of a new cluster does.
func (m *Model) skipPastTimes(now int64) {
	for _, x := range m.schedules {
		if x.Paused || x.next > now {
			continue
		}
		since, due := now, x.next
		if due == 0 {
			due = x.since
		}
		if every := int64(x.Timing.EveryMs); every > 0 && due <= now {
			since = due + (now-due)/every*every
		}
		x.restart(since)
	}
}

func (m *Model) actOnSchedule(c *command.Schedule, drafts []Draft, got fsm.Result) Outcome {
	d := c.Schedule
	x := m.schedule(d.Target, d.Name)
	to, code := m.target(d.Target)
	switch {
	case !goodName(d.Target) || !goodName(d.Name):
		return answer(api.CodeInvalid)
	case code != api.CodeOK:
		return answer(code)
	case c.Action.Defines():
		return m.defineSchedule(c, x, to, drafts[0])
	case x == nil:
		return answer(api.CodeNotFound)
	case c.Action == api.ScheduleRun:
		return m.publishScheduled(x, m.clock.WallMillis, header("ferry-schedule-manual", "true"), got.Position)
	case c.Action == api.ScheduleDelete:
		m.schedules = slices.DeleteFunc(m.schedules, func(y *schedule) bool { return y == x })
	default:
		d = x.Schedule
		d.Paused = c.Action == api.SchedulePause
		x.redefine(d, m.clock.WallMillis)
	}
	return answer(api.CodeOK)
}

func (m *Model) defineSchedule(c *command.Schedule, x *schedule, to target, draft Draft) Outcome {
	d := c.Schedule
	size := len(d.Record)
	for _, other := range m.schedules {
		if other != x {
			size += len(other.Record)
		}
	}
	switch {
	case d.Timing.Cron == "" && d.Timing.EveryMs < 1000, draft.DeliverAt != 0, draft.Deadline != 0, m.fault(to, draft) != api.CodeOK:
		return answer(api.CodeInvalid)
	case m.locked(to.queue, c.Session):
		return to.queue.lock()
	case x != nil && c.Action == api.ScheduleCreate && x.Timing == d.Timing && bytes.Equal(x.Record, d.Record):
		return answer(api.CodeDuplicate)
	case x != nil && c.Action == api.ScheduleCreate:
		return Outcome{Code: api.CodeConflict, Cause: api.CauseSettings}
	case x == nil && len(m.schedules) >= m.bounds.Schedules, size > m.bounds.ScheduleBytes:
		return answer(api.CodeTooLarge)
	case x != nil:
		x.redefine(d, m.clock.WallMillis)
		x.draft = draft
		return Outcome{Code: api.CodeOK, Value: 1}
	}
	m.lastID++
	m.schedules = append(m.schedules, &schedule{Schedule: d, draft: draft, id: m.lastID, since: m.clock.WallMillis})
	return answer(api.CodeOK)
}

func header(key, value string) string {
	return fmt.Sprintf("%c%s%c%s", len(key), key, len(value), value)
}

// withChecksum returns the record of a draft with some headers. The machine reads the whole record of a schedule.
func withChecksum(d Draft, headers string) []byte {
	b := record(1, attributes(d, ""), append([]byte(headers), d.Content...))
	binary.BigEndian.PutUint32(b[12:], uint32(len(headers)))
	binary.BigEndian.PutUint32(b[8:], crc32.Checksum(slices.Concat(b[:8], b[12:]), crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// publishScheduled publishes the message of a schedule like a client, and counts it. The outcome has one item.
func (m *Model) publishScheduled(x *schedule, due int64, lastHeader string, position uint32) Outcome {
	if !affords(&m.work.scheduled, 1024+len(x.Record), m.bounds.Scheduled) {
		return Outcome{Items: []api.Verdict{{Code: api.CodeBusy, Cause: api.CauseEntry}}}
	}
	headers := header("ferry-schedule", x.Name) + header("ferry-schedule-due", time.UnixMilli(due).UTC().Format(time.RFC3339Nano)) + lastHeader
	d := x.draft
	d.Record = withChecksum(d, headers)
	d.Content = append([]byte(headers), d.Content...) // a window compares the headers too
	d.Size, d.headers = uint64(len(d.Content)), uint64(len(headers))
	to, _ := m.target(x.Target)
	o := m.storeEach(to, []Draft{d}, position, api.StopNever)
	switch v := &o.Items[0]; v.Code {
	case api.CodeOK:
		x.sent++
	case api.CodeConflict:
		v.Code = api.CodeDuplicate
		x.skipped++
	case api.CodeDuplicate, api.CodeDropped:
		x.skipped++
	}
	return o
}

func (m *Model) tickSchedules(c *command.ScheduleTick, got fsm.Result) Outcome {
	o := Outcome{Index: m.index}
	for i, t := range c.Ticks {
		v := m.tickSchedule(t, got.Position+uint32(i))
		o.Items = append(o.Items, api.Verdict{Code: v.Code, Cause: v.Cause})
	}
	return o
}

func (m *Model) tickSchedule(t command.Tick, position uint32) (v api.Verdict) {
	i := slices.IndexFunc(m.schedules, func(x *schedule) bool { return x.id == t.ID && x.revision == t.Revision && !x.Paused })
	if i < 0 {
		return api.Verdict{Code: api.CodeConflict}
	}
	x := m.schedules[i]
	if t.DueMs != 0 {
		missed := ""
		if t.Missed > 0 {
			missed = header("ferry-schedule-missed", fmt.Sprint(t.Missed))
		}
		switch v = m.publishScheduled(x, t.DueMs, missed, position).Items[0]; {
		case v.Cause == api.CauseEntry, v.Cause == api.CauseRoom:
			return v
		case !accepted(v.Code):
			x.revision++
			x.refused = true
			return v
		}
		x.last, x.missed = t.DueMs, x.missed+t.Missed
	}
	x.restart(t.SinceMs)
	x.next = t.NextMs
	return v
}

func sameSchedules(m *Model, s fsm.State) error {
	all := s.Schedules()
	if all.Count() != len(m.schedules) {
		return fmt.Errorf("%d schedules, want %d", all.Count(), len(m.schedules))
	}
	for _, want := range m.schedules {
		x := all.Find(want.Target, want.Name)
		if x == nil {
			return fmt.Errorf("schedule %s of %s is missing", want.Name, want.Target)
		}
		got := schedule{Schedule: x.Schedule, draft: want.draft, id: x.ID, revision: x.Revision, since: x.SinceMs, next: x.NextMs, last: x.LastMs,
			refused: x.Refusal.Text != "", sent: x.Sent, missed: x.Missed, skipped: x.Skipped}
		if a, b := fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", *want); a != b {
			return fmt.Errorf("schedule %s, want %s", a, b)
		}
	}
	return nil
}

// changeSchedules pauses a queue before version 3, in which no node proposes these commands.
func (g *generator) changeSchedules(t *rapid.T) Command {
	if g.m.version < 3 {
		return g.pause(t)
	}
	exists := len(g.m.schedules) > 0
	if exists && percent(t, "tick") < 55 {
		return g.ticks(t)
	}
	c := &command.Schedule{OpHeader: g.header(t), Action: api.ScheduleCreate,
		Schedule: api.Schedule{Target: g.destination(t), Name: choose(t, "schedule", "a", "a", "a", "b", "b", "b", "$c")}}
	var draft Draft
	if exists && percent(t, "existing schedule") < 70 {
		x := choose(t, "schedule", g.m.schedules...)
		c.Schedule, draft = x.Schedule, x.draft
		c.Action = choose(t, "action", api.ScheduleCreate, api.ScheduleSet, api.ScheduleSet, api.SchedulePause, api.ScheduleResume,
			api.ScheduleResume, api.ScheduleRun, api.ScheduleRun, api.ScheduleRun, api.ScheduleDelete)
	}
	d := &c.Schedule
	if d.Record == nil || percent(t, "other message") < 40 {
		draft = Draft{Content: make([]byte, pick(t, 0, 20, "body"))}
		g.attribute(t, &draft)
		draft.Trace = ""
		d.Record = withChecksum(draft, "")
	}
	if d.Timing == (api.Timing{}) || percent(t, "other times") < 30 {
		d.Timing = choose(t, "timing", api.Timing{EveryMs: 1000}, api.Timing{EveryMs: 1000}, api.Timing{EveryMs: 5000},
			api.Timing{Cron: "@daily"}, api.Timing{Cron: "@daily", Zone: "Asia/Tokyo"}, api.Timing{EveryMs: 999})
		d.Paused = percent(t, "paused") < 10
	}
	return Command{Command: c, Drafts: []Draft{draft}}
}

// ticks returns ticks of which some are stale, also because another one is for the same schedule.
func (g *generator) ticks(t *rapid.T) Command {
	c, now := &command.ScheduleTick{}, g.m.clock.WallMillis
	for range pick(t, 1, 3, "ticks") {
		x := choose(t, "schedule", g.m.schedules...)
		tick := command.Tick{ID: x.id, Revision: x.revision, SinceMs: now, NextMs: now + 1000}
		if percent(t, "stale") < 10 {
			tick.Revision--
		}
		if percent(t, "due") < 85 {
			tick.DueMs, tick.Missed = cmp.Or(x.next, now+1), uint64(choose(t, "missed", 0, 0, 2))
		}
		c.Ticks = append(c.Ticks, tick)
	}
	return Command{Command: c}
}
