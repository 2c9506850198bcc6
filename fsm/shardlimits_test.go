package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/access"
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

func TestLeakedExchangesAndTopicsAreNamedByAnExample(t *testing.T) {
	d := newDriver(t)
	d.s.version, d.s.bounds.Exchanges = command.VersionCurrent, 5
	for _, name := range []string{"audit", "reply-1", "reply-2", "reply-3", "shop"} {
		d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: name, Exchange: api.Exchange{Type: api.ExchangeFanout}})
		d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t-" + name})
	}
	all := limit.Uses{limit.Topics: {Used: 8, Max: 10, Of: d.s.layout.NameOf(d.s.group)}}
	d.s.NoteLimits(&all)
	require.Equal(t, "names such as reply-2", all[limit.Exchanges].By)
	require.Equal(t, "names such as t-reply-2", all[limit.Topics].By)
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

func TestRequestsPrefetchAndLabelsAreReportedAtTheirLimits(t *testing.T) {
	d := newDriver(t)
	d.s.version, d.s.bounds.Labels = command.VersionCurrent, len("a"+"longer")+2*api.LabelOverheadBytes
	for _, name := range []string{"a", "longer"} {
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: name, Options: api.QueueOptions{Labels: []api.Label{{Name: name}}}})
	}
	for i := range uint32(api.MaxSessionCredit / api.MaxCreditMessages) {
		d.ok(&command.Consume{OpHeader: d.op(), Queue: "a", Consumer: i, CreditMessages: api.MaxCreditMessages})
	}
	for range api.MaxRequests {
		d.ok(&command.Request{OpHeader: d.op(), Queue: "a", Records: recordsOfKind(1, 4, record.Message{DeadlineMillis: 60_000})})
	}
	var all limit.Uses
	highest := map[limit.Kind]api.SessionID{}
	d.s.NoteLimits(&all)
	d.s.NoteQueueLimits(&all, 1, 100)
	d.s.NoteSessionLimits(&all, highest, 1, 100)
	for k, most := range map[limit.Kind]int64{limit.Requests: api.MaxRequests, limit.SessionPrefetch: api.MaxSessionCredit} {
		require.Equal(t, limit.Use{Used: most, Max: most, Of: access.AnonymousUser}, all[k], k)
		require.Equal(t, d.id, highest[k], k)
	}
	require.True(t, all[limit.LabelBytes].Reached())
	require.Equal(t, "longer", all[limit.LabelBytes].By)
}

func TestQueuesWithFewTakesShareAReserve(t *testing.T) {
	for version, want := range map[command.Version][]int{7: {40, 0}, 8: {40, 2, 2, 2, 1, 1, 1, 1, 0}} {
		d := newDriver(t)
		d.ok(&command.SetVersion{Version: version})
		d.s.bounds.Takes = 40
		for i, takes := range want {
			name := fmt.Sprint("q", i)
			d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: name})
			d.publish(name, 50)
			for n := range takes + 1 {
				why, _ := d.s.Explain(name, 0)
				explained := slices.ContainsFunc(why.Reasons, func(y ExplainedCause) bool { return y.Reached == limit.Takes })
				code := d.code(&command.Take{OpHeader: d.op(), Consumer: 1, Queue: name, QueueLease: true})
				require.Equal(t, n == takes, code == api.CodeBusy, "version %d, take %d of %s", version, n, name)
				require.Equal(t, n == takes, explained)
			}
		}
	}
}
