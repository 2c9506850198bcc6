package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

func ageDriver(t *testing.T, version command.Version) *driver {
	d := newDriver(t)
	d.lease = 1000
	d.do(&command.SetVersion{Version: version})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Retry: api.RetryImmediate}})
	return d
}

func (d *driver) publishKind(count int, kind record.Message) {
	d.t.Helper()
	d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: uint32(count), Records: recordsOfKind(count, 4, kind)})
}

func TestAgeBeginsWhenTheDelayEnds(t *testing.T) {
	for name, kind := range map[string]record.Message{
		"delayed": {DelayMillis: 60_000}, "scheduled": {DeliverAtMillis: 61_000}, "in a group": {DelayMillis: 60_000, GroupKey: "g"},
	} {
		d := ageDriver(t, command.VersionCurrent)
		d.publishKind(2*ageLooks, kind)
		require.Zero(t, d.queue("q").OldestReadyMs, name)
		d.lease = 61_000
		d.do()
		require.EqualValues(t, 61_000, d.queue("q").OldestReadyMs, name)

		// The time survives a failed attempt and a snapshot.
		d.lease = 70_000
		d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 1})
		d.ok(&command.QueuePause{OpHeader: d.op(), Queue: "q", Paused: true})
		counts, _ := d.s.QueueCounts(1)
		d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{
			{Incarnation: 1, Place: 1, Token: counts.OldestToken, Action: api.ActionNack, Reason: api.ReasonMessage}}})
		d.s = copyOf(t, d.s)
		require.EqualValues(t, 2*ageLooks, d.queue("q").Ready, name)
		require.EqualValues(t, 61_000, d.queue("q").OldestReadyMs, name)
	}
}

func TestDelayedMessageDoesNotHideAnOlderOne(t *testing.T) {
	d := ageDriver(t, command.VersionCurrent)
	d.publishKind(3, record.Message{DelayMillis: 60_000})
	d.lease = 2000
	d.publish("q", 1)
	d.lease = 61_000
	d.do()
	require.EqualValues(t, 4, d.queue("q").Ready)
	require.EqualValues(t, 2000, d.queue("q").OldestReadyMs)
}

func TestSecondVersionDoesNotKeepTheEndOfADelay(t *testing.T) {
	d := ageDriver(t, 2)
	d.publishKind(1, record.Message{DelayMillis: 60_000})
	d.lease = 61_000
	d.do()
	require.EqualValues(t, 1000, d.queue("q").OldestReadyMs)
}

func TestMinimumAgeHoldsInACopy(t *testing.T) {
	const made, day = 1_800_000_000_000, 24 * 3600_000
	d := newDriver(t)
	d.lease = made
	d.do(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{TTLMs: day}})
	for range 5 { // more than one entry can keep
		d.publish("q", 1000)
	}
	d.ok(&command.QueueOptions{OpHeader: d.op(), Queue: "q", Change: api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{MinAgeMs: 3 * day}}}})
	require.NoError(t, d.s.StartNewCluster(0, made+2*day))
	require.NoError(t, d.s.CountAge(made+2*day))
	require.EqualValues(t, 5000, d.queue("q").Ready)
	require.NoError(t, d.s.CountAge(made+4*day))
	require.EqualValues(t, 5000, d.queue("q").Expired)
}
