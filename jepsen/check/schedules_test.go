package check

import (
	"slices"
	"testing"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// scheduleStory writes the history of one schedule that is due each second. Times are milliseconds. Each is
// also the index of the log entry of that moment, and the token of a lease.
type scheduleStory struct {
	history.Run
	queue string
}

const storyMilli = int64(time.Millisecond)

func entryAt(ms int64) history.LogPosition { return history.LogPosition{Index: uint64(ms)} }

// resumedAt1s begins a story with 20 s of pulses, whose first due time is at 2 s.
func resumedAt1s(queue string) *scheduleStory {
	s := &scheduleStory{Run: history.Run{Drained: 1}, queue: queue}
	for ms := int64(50); ms < 20_000; ms += 50 {
		s.Ops = append(s.Ops, history.Op{Kind: history.Deliver, Queue: "pulses", Key: history.Key{Producer: 2, Seq: uint64(ms)}, Stored: ms * storyMilli})
	}
	return s.act(1000, ResumeSchedule, history.OK)
}

func (s *scheduleStory) add(ms int64, o history.Op) *scheduleStory {
	o.Queue, o.Key, o.Call, o.Return = s.queue, history.Key{Producer: 1, Seq: 1}, ms*storyMilli, (ms+1)*storyMilli
	s.Ops = append(s.Ops, o)
	return s
}

func (s *scheduleStory) act(ms int64, kind history.Kind, outcome history.Outcome) *scheduleStory {
	o := history.Op{Kind: kind, Outcome: outcome}
	if outcome == history.OK {
		o.At = entryAt(ms)
	}
	return s.add(ms, o)
}

func (s *scheduleStory) pause(ms int64) *scheduleStory { return s.act(ms, PauseSchedule, history.OK) }

// leased adds a message that is stored and delivered at one time, and acked at another.
func (s *scheduleStory) leased(ms, acked int64, t history.Tick) *scheduleStory {
	t.Due *= storyMilli
	o := history.Op{Kind: history.Deliver, Outcome: history.OK, ID: entryAt(ms), Token: uint64(ms), Attempt: 1, Tick: &t, Stored: ms * storyMilli}
	s.add(ms, o)
	o.Kind = history.Ack
	return s.add(acked, o)
}

// on adds punctual messages for due times.
func (s *scheduleStory) on(times ...int64) *scheduleStory {
	for _, ms := range times {
		s.late(ms+5, ms, 0)
	}
	return s
}

func (s *scheduleStory) late(ms, due int64, missed uint64) *scheduleStory {
	return s.leased(ms, ms+5, history.Tick{Due: due, Missed: missed})
}

func (s *scheduleStory) manual(ms int64) *scheduleStory {
	return s.leased(ms, ms+5, history.Tick{Due: ms, Manual: true})
}

func (s *scheduleStory) outage(from, to int64) *scheduleStory {
	s.Ops = slices.DeleteFunc(s.Ops, func(o history.Op) bool {
		return o.Queue == "pulses" && o.Stored > from*storyMilli && o.Stored < to*storyMilli
	})
	return s
}

func (s *scheduleStory) fault(name string) *scheduleStory {
	s.Faults = append(s.Faults, history.Fault{Name: name, To: 20_000 * storyMilli})
	return s
}

// ahead makes the cluster's clock that much faster than the clients', from the second message on.
func (s *scheduleStory) ahead(ms int64) *scheduleStory {
	for i := range s.Ops {
		if o := &s.Ops[i]; o.Tick != nil && o.Tick.Due > 2000*storyMilli {
			o.Call -= ms * storyMilli
		}
	}
	return s
}

func TestSchedulesFindsEachBrokenPromise(t *testing.T) {
	plain := func() *scheduleStory { return resumedAt1s("jobs") }
	full := func() *scheduleStory { return resumedAt1s("small").leased(2005, 4500, history.Tick{Due: 2000}) }
	resumed := func() *scheduleStory { return plain().on(2000).pause(2500).act(6300, ResumeSchedule, history.OK) }
	checker := Schedules{Every: time.Second, Pulses: "pulses", Small: "small"}
	for name, c := range map[string]struct {
		story *scheduleStory
		kinds []string
	}{
		"punctual":                {story: plain().on(2000, 3000, 4000).pause(4500)},
		"outage":                  {story: plain().on(2000).outage(2900, 5200).late(5300, 5000, 2).on(6000).pause(6500)},
		"outage until the pause":  {story: plain().on(2000).outage(2900, 7000).pause(7000)},
		"refused":                 {story: full().late(6100, 6000, 3).pause(6500)},
		"refused until the pause": {story: full().pause(6000)},
		"paused and resumed":      {story: resumed().on(7300, 8300).pause(9000)},
		"pause repeated":          {story: plain().on(2000).act(2500, PauseSchedule, history.Unknown).pause(9000)},
		"resume repeated": {story: plain().pause(1500).act(3000, ResumeSchedule, history.Unknown).on(4000, 5000).
			act(5500, ResumeSchedule, history.OK).on(6000).pause(6500)},
		"run by hand":                 {story: plain().on(2000).act(2400, RunSchedule, history.OK).manual(2400).on(3000).pause(3500)},
		"perhaps run by hand":         {story: plain().pause(1500).act(2400, RunSchedule, history.Unknown).manual(2500)},
		"a clock that is a bit ahead": {story: plain().fault("clock skew").on(2000, 3000).ahead(900).pause(3500)},

		"doubled":                   {plain().on(2000, 3000).late(3400, 3000, 0).pause(3500), []string{KindDueTwice}},
		"doubled in a missed count": {plain().on(2000, 3000).outage(3100, 5000).late(5100, 5000, 2).pause(5500), []string{KindDueTwice}},
		"skipped in an outage":      {plain().on(2000).outage(2900, 5200).late(5300, 5000, 1).pause(5500), []string{KindDueSkipped}},
		"the first one skipped":     {plain().on(3000).pause(3500), []string{KindDueSkipped}},
		"moved by a run":            {plain().on(2000).act(2400, RunSchedule, history.OK).manual(2400).on(3400).pause(3500), []string{KindDueSkipped}},
		"folded without a cause":    {plain().on(2000).late(4005, 4000, 1).pause(4500), []string{KindFolded}},
		"folded in a harmless kill": {plain().fault("kill").on(2000).late(4005, 4000, 1).pause(4500), []string{KindFolded}},
		"folded with a wrong clock": {plain().fault("clock skew").on(2000).late(4005, 4000, 1).pause(4500), []string{KindFolded}},
		"asleep after an outage":    {plain().on(2000).outage(2900, 3900).late(5005, 5000, 2).pause(5500), []string{KindFolded}},
		"asleep after a refusal":    {full().late(9005, 9000, 6).pause(9500), []string{KindFolded}},
		"folded with room":          {resumedAt1s("small").on(2000).late(4005, 4000, 1).pause(4500), []string{KindFolded}},
		"stuck":                     {plain().on(2000).pause(6000), []string{KindFolded}},
		"never began":               {plain().pause(6000), []string{KindFolded}},
		"early":                     {plain().on(2000, 3000).ahead(900).pause(3500), []string{KindTooSoon}},
		"early with a wrong clock":  {plain().fault("clock skew").on(2000).late(2500, 3000, 0).pause(3500), []string{KindTooSoon}},
		"while paused":              {plain().on(2000).pause(2500).on(3000), []string{KindPaused}},
		"the pause made up for":     {resumed().late(7305, 7300, 4).pause(7500), []string{KindPaused}},
		"run by hand, and lost":     {plain().act(1400, RunSchedule, history.OK).pause(1500), []string{KindLost}},
		"run twice by one hand":     {plain().act(1200, RunSchedule, history.Unknown).manual(1300).manual(1400).pause(1500), []string{KindUnexpected}},
	} {
		t.Run(name, func(t *testing.T) { requireKinds(t, checker.Check(&c.story.Run), c.kinds...) })
	}
	checker.Floors.Served = 1
	requireKinds(t, checker.Check(&plain().outage(0, 20_000).late(9000, 9000, 7).Run), KindVacuous)
}

func TestEachMessageOfAScheduleIsAccountedFor(t *testing.T) {
	accounting, conservation := Accounting{Queues: []string{"jobs"}}, Conservation{Queues: []string{"jobs"}}
	run := &resumedAt1s("jobs").on(2000, 3000).Run
	run.Replicas = []history.Replica{{Queues: []history.Queue{{Name: "jobs", Published: 2, Acked: 2}}}}
	requireKinds(t, accounting.Check(run))
	requireKinds(t, conservation.Check(run))

	run.Ops = run.Ops[:len(run.Ops)-1]
	requireKinds(t, accounting.Check(run), KindUnsettled)
	run.Ops = run.Ops[:len(run.Ops)-1] // no consumer got the second message
	requireKinds(t, conservation.Check(run), KindTotals)
}
