package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/admin/limit"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

func TestSharedLimitsNameTheirLargestUser(t *testing.T) {
	d := newDriver(t)
	d.s.version = command.VersionCurrent
	d.s.bounds.Takes, d.s.bounds.Bindings, d.s.bounds.Schedules = 3, 3, 3
	for i, name := range []string{"direct", "topic", "topic"} {
		d.do(&command.QueueCreate{OpHeader: d.op(), Queue: name})
		d.publish(name, 1)
		d.ok(&command.Take{OpHeader: d.op(), Consumer: uint32(1 + i), Queue: name, MaxMessages: 1, QueueLease: true})
		d.ok(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "amq." + name, Destination: name, Key: fmt.Sprint(i)}})
		d.ok(&command.Schedule{OpHeader: d.op(), Action: api.ScheduleCreate, Schedule: scheduleOf(t, name, fmt.Sprint("s", i), record.Message{})})
	}
	var all limit.Uses
	d.s.NoteLimits(&all)
	d.s.NoteQueueLimits(&all, 1, 100)
	require.Equal(t, []string{"topic", "amq.topic", "topic"}, []string{all[limit.Takes].By, all[limit.Bindings].By, all[limit.Schedules].By})
}

func TestEveryTopicReportsItsDeduplicationWindow(t *testing.T) {
	d := newDriver(t)
	for _, name := range []string{"first", "second"} {
		d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: name, Settings: api.TopicSettings{DedupMs: 60_000, DedupCapacity: 1}})
	}
	d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "second", Queue: "q", Filter: ">"})
	d.ok(&command.Publish{OpHeader: d.op(), Queue: "second", Count: 1, Records: recordsOfKind(1, 4, record.Message{DedupID: "a"})})
	var all limit.Uses
	require.Zero(t, d.s.NoteTopicLimits(&all, d.s.NoteTopicLimits(&all, 1, 1), 1))
	require.Equal(t, limit.Use{Used: 1, Max: 1, Of: "second"}, all[limit.Dedup])
}
