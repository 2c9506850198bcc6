package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// pacedDriver returns a driver whose queue q has 100 messages, and gets a token each second.
func pacedDriver(t *testing.T, settings api.QueueSettings) *driver {
	d := newDriver(t)
	d.ok(&command.SetVersion{Version: 7})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: settings})
	d.publish("q", 100)
	pace := &command.Pace{Queue: "q", EveryMillis: 1000}
	require.Equal(t, api.CodeUnsupported, d.code(pace))
	d.ok(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(pace)
	return d
}

// settleDelivered settles the deliveries of an entry, which must be n, in a copy of the state.
func (d *driver) settleDelivered(a Applied, n int, action api.Action) Applied {
	d.t.Helper()
	var items []api.SettleItem
	for _, e := range a.Effects {
		if e.Kind == EffectDeliver {
			items = append(items, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: action, Reason: api.ReasonMessage})
		}
	}
	require.Len(d.t, items, n)
	d.s = copyOf(d.t, d.s)
	return d.ok(&command.Settle{OpHeader: d.op(), Items: items})
}

func TestAPacedQueueDeliversForEachIntervalAndAck(t *testing.T) {
	d := pacedDriver(t, api.QueueSettings{Retry: api.RetryImmediate})
	require.Empty(t, d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 50}).Effects)
	d.lease = 5000 // tokens do not add up over time
	retry := d.settleDelivered(d.do(), 1, api.ActionNack)
	next := d.settleDelivered(retry, 1, api.ActionAck)
	require.Empty(t, d.settleDelivered(next, 1, api.ActionReject).Effects)

	d.ok(&command.Pace{Queue: "q", EveryMillis: 1000})
	d.lease = 16_000
	require.Empty(t, d.settleDelivered(d.do(), 1, api.ActionReject).Effects)
	d.lease = 17_000
	require.Len(t, d.do().Effects, 50, "the pacing has run out")
}

func TestTakesAndWatchesOfAPacedQueueNeedTokens(t *testing.T) {
	d := pacedDriver(t, api.QueueSettings{})
	id, _ := d.s.QueueID("q")
	take := func(want int) Applied {
		t.Helper()
		offer, _ := d.s.Offer(id, d.lease, 10)
		require.Equal(t, want, offer.Messages)
		a := d.ok(&command.Take{OpHeader: d.op(), Queue: "q", MaxMessages: 10, QueueLease: true})
		require.EqualValues(t, want, d.queue("q").Leased)
		return a
	}
	take(0)
	d.lease = 1000
	d.do()
	d.settleDelivered(take(1), 1, api.ActionAck)
	d.s = copyOf(t, d.s)
	d.settleDelivered(take(1), 1, api.ActionReject)
	take(0)
	d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: "q"}) // Check finds a timer that stays
}

func TestRetriesGrowByWhatWasKeptFreeForTheirDeaths(t *testing.T) {
	w := newBrokenWorker(t, command.VersionCurrent, 0)
	w.text = func(int) string { return "no" }
	planned := func() uint64 { return w.s.MessageMemory() + w.s.HistoryMemory() + w.s.DeathsAhead() }
	w.create("q", 10, api.QueueOptions{})
	w.nack("q", 1)
	before := planned()
	w.s = copyOf(t, w.s)
	require.Equal(t, before, planned())
	w.s.bounds.History = 0
	w.nack("q", 9)
	require.Equal(t, before, planned())

	w.create("gone", 10, api.QueueOptions{})
	w.nack("gone", 1)
	w.ok(&command.QueueDelete{OpHeader: w.op(), Queue: "gone"})
	require.Zero(t, w.s.DeathsAhead())
}

func TestRetriesOfAPacedQueueDoNotEnlargeIt(t *testing.T) {
	w := newBrokenWorker(t, command.VersionCurrent, historyMax)
	w.create("q", 10, api.QueueOptions{})
	w.nack("q", 1)
	before := w.s.HistoryMemory()
	w.ok(&command.Pace{Queue: "q", EveryMillis: 100})
	w.nack("q", 5)
	require.Less(t, w.s.HistoryMemory(), before)
	require.EqualValues(t, 6, w.last("q").failedAttempts())
}

func TestAGroupThatFollowsItsHeadHasItsRoomInAdvance(t *testing.T) {
	w := newBrokenWorker(t, command.VersionCurrent, historyMax)
	w.ok(&command.QueueCreate{OpHeader: w.op(), Queue: "q", Settings: api.QueueSettings{GroupFailure: api.GroupDead}})
	w.ok(&command.Publish{OpHeader: w.op(), Queue: "q", Count: 100, Records: recordsOfKind(100, 4, record.Message{GroupKey: "g"})})
	planned, held := w.s.MessageMemory()+w.s.DeathsAhead(), w.s.Backlog(w.queue("q").Incarnation).Memory
	w.settleDelivered(w.ok(&command.Consume{OpHeader: w.op(), Queue: "q", Consumer: 1, CreditMessages: 1}), 1, api.ActionReject)
	require.EqualValues(t, 100, w.queue("q.dlq").Ready)
	require.Less(t, w.s.MessageMemory(), min(planned, held))
	require.Zero(t, w.s.DeathsAhead())
}
