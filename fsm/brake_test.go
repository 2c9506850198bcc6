package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// brakeDriver applies each entry to a copy of the state too, which is restored from a snapshot.
type brakeDriver struct{ *driver }

// newBrakeDriver returns a driver whose queues have 100 messages each.
func newBrakeDriver(t *testing.T, v command.Version, queues ...string) brakeDriver {
	d := brakeDriver{newDriver(t)}
	d.lease = 100_000
	d.ok(&command.SetVersion{Version: v})
	for _, queue := range queues {
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: queue, Settings: api.QueueSettings{Retry: api.RetryImmediate, LeaseMs: 3_600_000}})
		d.publish(queue, 100)
	}
	return d
}

// step lets time pass, and applies an entry whose commands must succeed.
func (d brakeDriver) step(millis int64, commands ...command.Command) Applied {
	d.t.Helper()
	d.lease += millis
	restored := &driver{t: d.t, s: copyOf(d.t, d.s), lease: d.lease}
	a := d.do(commands...)
	require.ElementsMatch(d.t, a.Activity.Changed, restored.do(commands...).Activity.Changed, "an entry enforces the rules of these queues")
	require.Equal(d.t, d.s.Hash(), restored.s.Hash())
	for _, r := range a.Results {
		require.Equal(d.t, api.CodeOK, r.Code, r.Detail)
	}
	return a
}

// slowBrake has a window of 10, and gives no turn during a test.
var slowBrake = &command.Brake{Window: 10, AckedMillis: 60_000, EveryMillis: 4_000_000_000}

func (d brakeDriver) take(queue string) Applied {
	d.t.Helper()
	return d.step(0, &command.Take{OpHeader: d.op(), Queue: queue, MaxMessages: 30, QueueLease: true})
}

func (d brakeDriver) consume(queue string, number uint32) *command.Consume {
	return &command.Consume{OpHeader: d.op(), Queue: queue, Consumer: number, CreditMessages: 50}
}

// settleFirst settles the first delivery of an entry.
func (d brakeDriver) settleFirst(a Applied, action api.Action) Applied {
	d.t.Helper()
	e := a.Effects[0]
	item := api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: action, Reason: api.ReasonMessage}
	return d.step(0, &command.Settle{OpHeader: d.op(), Items: []api.SettleItem{item}})
}

func (d brakeDriver) setRules(queue string, rules api.QueueRules) Applied {
	d.t.Helper()
	return d.step(0, &command.QueueOptions{OpHeader: d.op(), Queue: queue, Change: api.OptionsChange{Set: api.QueueOptions{Rules: rules}}})
}

func (d brakeDriver) slowed(queue string) Slowed { return d.s.Slowed(d.queue(queue).Incarnation) }

func TestABrakeNeedsVersion10AndItsFigures(t *testing.T) {
	d := newBrakeDriver(t, 9, "q")
	require.Equal(t, api.CodeUnsupported, d.code(slowBrake))
	d.step(0, &command.SetVersion{Version: 10})
	require.Equal(t, api.CodeInvalid, d.code(&command.Brake{Window: 1}))
	require.Equal(t, api.CodeInvalid, d.code(&command.Brake{EveryMillis: 1}))
	d.take("q")
	require.EqualValues(t, 30, d.queue("q").Leased)
}

// A snapshot of version 9 lacks the times of acks, and so does a replica that has run an older build.
func TestAcksBeforeVersion10CountOnNoReplica(t *testing.T) {
	d := newBrakeDriver(t, 9, "q")
	d.settleFirst(d.take("q"), api.ActionAck)
	d.step(0, &command.SetVersion{Version: 10})
	d.step(0, slowBrake)
	require.Empty(t, d.take("q").Effects)
}

func TestABrakeGivesTakesAWindow(t *testing.T) {
	d := newBrakeDriver(t, 10, "q")
	d.step(0, slowBrake)
	first := d.take("q")
	require.EqualValues(t, 10, d.queue("q").Leased)
	require.Equal(t, api.TookAll.Value(90), first.Results[0].Value, "a poller need not come back at once")
	offer, _ := d.s.Offer(d.queue("q").Incarnation, d.lease, 30)
	require.Zero(t, offer.Messages)
	d.step(1000, slowBrake)
	require.Empty(t, d.take("q").Effects)

	d.settleFirst(first, api.ActionReject)
	require.Contains(t, d.step(1000, slowBrake).Activity.Changed, d.queue("q").Incarnation, "its watches are looked at")
	d.take("q")
	require.EqualValues(t, 10, d.queue("q").Leased, "the window is filled again")
}

func TestABrakeGivesConsumersAWindowUntilTheyAck(t *testing.T) {
	d := newBrakeDriver(t, 10, "q")
	first := d.step(0, slowBrake, d.consume("q", 1))
	require.Len(t, first.Effects, 10)
	retry := d.settleFirst(first, api.ActionNack)
	require.Len(t, retry.Effects, 1, "a retry does not wait")
	require.Empty(t, d.step(1000, slowBrake).Effects)

	require.Len(t, d.settleFirst(retry, api.ActionAck).Effects, 1)
	require.Len(t, d.step(1000, slowBrake).Effects, 40)
	require.Zero(t, d.slowed("q"))
}

func TestAWidenedQueueDoublesItsLeasesOnce(t *testing.T) {
	d := newBrakeDriver(t, 10, "q", "other")
	d.step(0, slowBrake, d.consume("q", 1), d.consume("other", 2))
	wider := *slowBrake
	wider.Widened = []uint64{d.queue("q").Incarnation, 99}
	require.Len(t, d.step(0, &wider, &wider).Effects, 10)
	require.Empty(t, d.step(1000, slowBrake).Effects)
	require.Len(t, d.step(0, &wider).Effects, 20)
	require.EqualValues(t, 10, d.queue("other").Leased)

	wider.Widened = make([]uint64, api.MaxItems+1)
	require.Equal(t, api.CodeInvalid, d.code(&wider))
}

func TestOnlyARecentAckLiftsTheWindow(t *testing.T) {
	d := newBrakeDriver(t, 10, "old", "recent")
	d.settleFirst(d.take("old"), api.ActionAck)
	d.step(1)
	d.settleFirst(d.take("recent"), api.ActionAck)
	d.step(int64(slowBrake.AckedMillis)-1, slowBrake)
	require.Empty(t, d.take("old").Effects)
	d.take("recent")
	require.EqualValues(t, 59, d.queue("recent").Leased)
}

func TestABrakePacesNoQueueThatCannotDeliver(t *testing.T) {
	d := newBrakeDriver(t, 10, "q")
	d.take("q")
	small := d.consume("q", 1)
	small.CreditBytes = 1
	d.step(0, small)
	d.step(0, slowBrake)
	d.publish("q", 1)
	require.Zero(t, d.slowed("q"))
}

func TestPacedQueuesGetTheirTokensInTurn(t *testing.T) {
	for _, step := range []int64{1000, 1250} { // entries may come late
		queues := []string{"a", "b", "c", "d", "e", "f", "g", "h"}
		d := newBrakeDriver(t, 10, queues...)
		brake := &command.Brake{Window: 1, EveryMillis: 5000}
		for i, queue := range queues {
			d.step(0, brake, d.consume(queue, uint32(i+1)))
		}
		for range 10_000 / step {
			require.LessOrEqual(t, len(d.step(step, brake).Effects), 4)
		}
		for _, queue := range queues {
			require.EqualValues(t, 3, d.queue(queue).Leased, "%s has its window and two turns, with entries every %d ms", queue, step)
		}
	}
}

func TestABrakeEndsUnlessItIsRepeated(t *testing.T) {
	d := newBrakeDriver(t, 10, "q")
	d.step(0, slowBrake, d.consume("q", 1))
	require.Empty(t, d.step(4000, slowBrake).Effects)
	require.Empty(t, d.step(4000).Effects)
	require.Len(t, d.step(1000).Effects, 40)
}

func TestALoweredLimitWaitsForTheEndOfTheBrake(t *testing.T) {
	d := newBrakeDriver(t, 10, "q")
	d.step(0, slowBrake)
	d.setRules("q", api.QueueRules{MaxReady: api.LimitOf(20)})
	require.Equal(t, Slowed{WaitsToTrim: true}, d.slowed("q"))
	d.step(0, &command.Publish{OpHeader: d.op(), Queue: "q", Count: 3, Records: testRecords(3, 4)})
	require.Zero(t, d.queue("q.dlq").Ready)

	for range brakeMillis / brakeLookMillis {
		require.EqualValues(t, 103, d.queue("q").Ready)
		at, _ := d.s.NextDeadline()
		require.Equal(t, d.lease+brakeLookMillis, at.LeaseMillis)
		d.step(brakeLookMillis)
	}
	require.EqualValues(t, 20, d.queue("q").Ready)
	_, due := d.s.NextDeadline()
	require.False(t, due)
}

func TestABrakeStopsATrimThatHasBegun(t *testing.T) {
	for version, letters := range map[command.Version]int{10: evictionsMax, 11: 2048} {
		d := newBrakeDriver(t, version, "q")
		d.publish("q", 2*letters)
		d.setRules("q", api.QueueRules{MaxReady: api.LimitOf(20)})
		d.step(0, slowBrake)
		require.EqualValues(t, letters, d.queue("q.dlq").Ready)
		require.False(t, d.due())
		d.step(brakeMillis)
		d.step(0)
		require.EqualValues(t, 20, d.queue("q").Ready)
	}
}

func TestRoutineTrimsAndDeletingLimitsNeverWait(t *testing.T) {
	d := newBrakeDriver(t, 10, "full", "deleting")
	d.step(0, slowBrake)
	d.setRules("deleting", api.QueueRules{MaxReady: api.LimitOf(20), DropDeadLetters: true})
	require.EqualValues(t, 20, d.queue("deleting").Ready)

	d.setRules("full", api.QueueRules{MaxReady: api.LimitOf(100)})
	d.step(0, &command.Publish{OpHeader: d.op(), Queue: "full", Count: 500, Records: testRecords(500, 4)})
	require.EqualValues(t, 100, d.queue("full").Ready)
	require.Empty(t, d.s.SlowedQueues())

	d.setRules("full", api.QueueRules{MaxReady: api.LimitOf(60)})
	d.step(0, &command.Publish{OpHeader: d.op(), Queue: "full", Count: 500, Records: testRecords(500, 4)})
	require.EqualValues(t, 100, d.queue("full").Ready, "a queue near its limit does not grow")
}

func TestAnUnusedQueueThatWaitsToTrimEndsAfterTheBrake(t *testing.T) {
	d := newBrakeDriver(t, 10, "q", "target")
	d.step(0, slowBrake)
	options := api.QueueOptions{DeadLetterTarget: "target", Rules: api.QueueRules{MaxReady: api.LimitOf(20), ExpiresAfterMs: 1000}}
	d.step(0, &command.QueueOptions{OpHeader: d.op(), Queue: "q", Change: api.OptionsChange{Set: options}})
	d.step(2000)
	require.False(t, d.due())
	d.step(brakeMillis)
	require.EqualValues(t, 80, d.queue("q.dlq").Ready)
	d.step(0, &command.QueuePurge{OpHeader: d.op(), Queue: "q.dlq"})
	require.False(t, d.s.HasName("q"))
}

func TestFewPacingsEndInOneEntryFromVersion10On(t *testing.T) {
	for i, want := range []int{0, 20 - dueMax/paceEndWork} {
		d := newBrakeDriver(t, command.Version(9+i))
		for i := range 20 {
			queue := fmt.Sprint("q", i)
			d.do(&command.QueueCreate{OpHeader: d.op(), Queue: queue}, &command.Pace{Queue: queue, EveryMillis: 1000})
		}
		d.step(lastsFor(1000))
		require.Len(t, d.s.SlowedQueues(), want)
		require.Equal(t, want > 0, d.due())
		d.step(0)
		require.Empty(t, d.s.SlowedQueues())
	}
}

func TestABrakeEndsInANewCluster(t *testing.T) {
	d := newBrakeDriver(t, 10, "q")
	d.step(0, slowBrake, d.consume("q", 1))
	d.setRules("q", api.QueueRules{MaxReady: api.LimitOf(20)})
	require.NoError(t, d.s.StartNewCluster(0, d.lease))
	require.NoError(t, d.s.CountAge(d.lease+3_600_000))
	d.step(brakeMillis)
	require.Empty(t, d.s.SlowedQueues())
	require.EqualValues(t, 20, d.queue("q").Ready)
}

func TestOnlyTheTrimsOfANewLimitCountForTheBrake(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionCurrent})
	trimmed := func() bool { return d.s.Unfinished(nil)[0].TrimmedAt != 0 }
	d.lease = 1000
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Retry: api.RetryImmediate},
		Options: api.QueueOptions{Rules: api.QueueRules{MaxReady: api.LimitOf(10)}}})
	d.publish("q", 20)
	taken := d.ok(&command.Take{OpHeader: d.op(), Queue: "q", MaxMessages: 5, QueueLease: true})
	d.publish("q", 5)
	d.settleDelivered(taken, 5, api.ActionNack)
	require.EqualValues(t, 15, d.queue("q.dlq").Ready)
	require.False(t, trimmed())

	d.ok(&command.QueueOptions{OpHeader: d.op(), Queue: "q", Change: api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{MaxReady: api.LimitOf(5)}}}})
	require.True(t, trimmed())
}

func TestWhileAShardBrakesOnlyQueuesWithARecentAckKeepDetails(t *testing.T) {
	d := newBrakeDriver(t, 10, "q")
	d.step(0, slowBrake)
	require.False(t, d.s.keepsDetails(d.s.queueNamed("q")))
	d.settleDelivered(d.step(0, &command.Take{OpHeader: d.op(), Queue: "q", MaxMessages: 1, QueueLease: true}), 1, api.ActionAck)
	require.True(t, d.s.keepsDetails(d.s.queueNamed("q")))
}
