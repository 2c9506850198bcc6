package transport

import "github.com/ferrymq/ferrymq/transport/api"

// scheduleSamples are the frames of schedules.
func scheduleSamples(record []byte) []sample {
	head := OpHeader{Handle: 1, Number: 90, AnsweredThrough: 89}
	nightly := api.Schedule{Target: "reports", Name: "nightly", Timing: api.Timing{Cron: "0 3 * * *", Zone: "Europe/Berlin"}, Record: record, Paused: true}
	const day, next = 86_400_000, 1_800_000_000_000
	list := ScheduleList{More: true, Schedules: []api.ScheduleInfo{{
		Schedule: api.Schedule{Target: "reports", Name: "sync", Timing: api.Timing{EveryMs: day}, Record: record},
		ToTopic:  true, Hidden: true, Owner: "shop", Stopped: true, Refused: "subscription audit is full",
		SinceMs: next - day + 3, NextMs: next, LastMs: next - day, Upcoming: []int64{next, next + day}, Sent: 7, Missed: 2, Skipped: 1,
	}}}
	return []sample{
		of("schedule", OpSchedule, 80, Schedule{OpHeader: head, Action: api.ScheduleSet, Schedule: nightly}),
		of("query-schedules", OpQuery, 81, Query{Kind: QuerySchedules, Name: "reports", After: ScheduleCursor(&nightly), Limit: 100}),
		of("queryreply-schedules", OpQueryReply, 81, QueryReply{Index: 1003, Body: list.AppendTo(nil)}),
	}
}
