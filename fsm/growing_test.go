package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestALimitWaitsForTheCreditOfAGrowingConsumer(t *testing.T) {
	const wait = api.AwaitConsumerMillis
	// burst returns a queue with a limit of 2, whose consumer has taken 4 of 20 messages.
	burst := func(t *testing.T, v command.Version, grows bool) (d brakeDriver, first Applied) {
		d = newBrakeDriver(t, v)
		d.step(0, createWith(d.op(), "q", api.QueueRules{MaxReady: api.LimitOf(2), DropDeadLetters: true}))
		d.step(0, &command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 4, Grows: grows})
		return d, d.step(0, &command.Publish{OpHeader: d.op(), Queue: "q", Count: 20, Records: testRecords(20, 4)})
	}
	credit := func(d brakeDriver, messages, bytes uint32) command.Command {
		return &command.SetCredit{OpHeader: d.op(), Consumer: 1, CreditMessages: messages, CreditBytes: bytes}
	}
	ready := func(d brakeDriver, want uint64) {
		d.t.Helper()
		require.Equal(d.t, want, d.queue("q").Ready)
	}
	t.Run("for each step", func(t *testing.T) {
		d, _ := burst(t, command.VersionCurrent, true)
		for _, messages := range []uint32{8, 16, 32} {
			d.step(wait-1, credit(d, messages, 0))
		}
		d.step(wait)
		require.EqualValues(t, 20, d.queue("q").Leased)
	})
	t.Run("but only once for a stuck one", func(t *testing.T) {
		d, _ := burst(t, command.VersionCurrent, true)
		d.step(wait-1, credit(d, 4, 1<<20))
		ready(d, 16)
		d.lease++
		require.True(t, d.due())
		d.step(0)
		ready(d, 2)
		d.publish("q", 10)
		ready(d, 2)
	})
	t.Run("and again when it has caught up", func(t *testing.T) {
		d, first := burst(t, command.VersionCurrent, true)
		d.step(wait)
		d.step(0, &command.QueuePurge{OpHeader: d.op(), Queue: "q"})
		d.settleDelivered(first, 4, api.ActionAck)
		d.publish("q", 1)
		d.publish("q", 20)
		ready(d, 17)
	})
	t.Run("not after its cancel, nor in a paused queue", func(t *testing.T) {
		d, _ := burst(t, command.VersionCurrent, true)
		d.step(0, &command.Cancel{OpHeader: d.op(), Consumer: 1})
		ready(d, 2)
		d, _ = burst(t, command.VersionCurrent, true)
		d.step(0, &command.QueuePause{OpHeader: d.op(), Queue: "q", Paused: true})
		ready(d, 2)
	})
	t.Run("not for a fixed credit, nor in version 10", func(t *testing.T) {
		d, _ := burst(t, command.VersionCurrent, false)
		ready(d, 2)
		d, _ = burst(t, 10, true)
		ready(d, 2)
	})
	t.Run("a repeat may come through a node that knows a newer version", func(t *testing.T) {
		d := newBrakeDriver(t, command.VersionCurrent, "q")
		c := &command.Consume{OpHeader: d.as(""), Queue: "q", Consumer: 1}
		d.ok(c)
		c.Grows = true
		d.ok(c)
	})
	t.Run("the timer ends with its queue", func(t *testing.T) {
		d, _ := burst(t, command.VersionCurrent, true)
		d.step(0, &command.QueueDelete{OpHeader: d.op(), Queue: "q"})
		require.Zero(t, d.s.timers.count[timerCredit])
	})
}
