package check

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	testLater = "later"
	testIdle  = "idle"
)

// clocked is a history of messages that have to wait, of others that may wait
// for half a second, and of some that waited too long. Those of the idle queue expire
// after 300 ms, and its counts are read in each round.
func clocked() *history.Run {
	b := newBook()
	for i := range 40 {
		b.queue = testIdle
		b.publish(1, history.OK, true)
		b.run.Ops[len(b.run.Ops)-1].Value = 300
		b.op(history.Op{Client: 6, Kind: history.Read, Counts: &history.Queue{Expired: uint64(i)}})

		b.queue = testLater
		k, id := b.publish(1, history.OK, true)
		b.run.Ops[len(b.run.Ops)-1].Value = 800
		b.tick(800 * time.Millisecond)
		b.settle(history.Ack, b.deliver(3, k, id, 1), history.OK)
		b.tick(2 * steadyLost)
		k, id = b.publish(1, history.OK, true)
		b.settle(history.Ack, b.deliver(3, k, id, 1), history.OK)

		b.queue = testQueue
		k, id = b.publish(2, history.OK, true)
		b.run.Ops[len(b.run.Ops)-1].Value = 500
		if i%2 == 0 {
			b.settle(history.Ack, b.deliver(4, k, id, 1), history.OK)
			continue
		}
		b.tick(500 * time.Millisecond)
		b.count(testQueue).Dead++
		b.die(history.Op{Key: k, ID: id}, "expired")
	}
	return b.close()
}

func TestTimed(t *testing.T) {
	c := Timed{
		Workload: "w", Later: []string{testLater}, Expiring: []string{testQueue}, Idle: testIdle,
		Floors: TimedFloors{Later: 40, Plain: 40, InTime: 20, Expired: 20, Reads: 40},
	}
	read := kind(history.Read, history.OK)
	overtake := func(t *testing.T, run *history.Run) {
		delayed, plain := find(t, run, 2, on(testLater, attempts(1))), find(t, run, 3, on(testLater, attempts(1)))
		delayed.Token, plain.Token = plain.Token, delayed.Token
	}
	mustFind(t, c, clocked, []planted{
		{"before it was due", KindTooSoon, func(t *testing.T, run *history.Run) {
			find(t, run, 2, on(testLater, attempts(1))).Call -= int64(200 * time.Millisecond)
		}},
		{"dead before its time was over", KindTooSoon, func(t *testing.T, run *history.Run) {
			find(t, run, 3, deadLetter).Call -= int64(200 * time.Millisecond)
		}},
		{"granted after its time was over", KindTooLate, func(t *testing.T, run *history.Run) {
			d := find(t, run, 3, on(testQueue, attempts(1)))
			d.Token = 10_000
			d.Call = run.Ended
		}},
		{"not ready when it was due", KindOverdue, overtake},
		{"not ready when it was due, after a kill", KindOverdue, func(t *testing.T, run *history.Run) {
			overtake(t, run)
			run.Faults = []history.Fault{{Name: killFault}}
		}},
		{"dropped before its time was over", KindTooSoon, func(t *testing.T, run *history.Run) { find(t, run, 3, read).Counts.Expired++ }},
		{"kept after its time was over", KindOverdue, func(t *testing.T, run *history.Run) { find(t, run, 3, read).Counts.Expired-- }},
		{"expired without a time to live", KindLost, func(t *testing.T, run *history.Run) {
			find(t, run, 1, on(testQueue, kind(history.Publish, history.OK))).Value = 0
		}},
	})

	paused := clocked()
	overtake(t, paused)
	paused.Faults = []history.Fault{{Name: "pause leader"}}
	require.Equal(t, Valid, c.Check(paused).Result, "the steady clock may have lost any time")

	skewed := clocked()
	find(t, skewed, 2, on(testLater, attempts(1))).Call -= int64(700 * time.Millisecond)
	skewed.Faults = []history.Fault{{Name: "clock skew"}}
	require.Equal(t, Valid, c.Check(skewed).Result, "a clock was set wrong")
	late := clocked()
	d := find(t, late, 3, on(testQueue, attempts(1)))
	d.Call = late.Ended
	require.Equal(t, Valid, c.Check(late).Result, "granted in time, and seen late")
}

func TestExpiryMayBeLateByWhatTheSteadyClockLosesInAFault(t *testing.T) {
	kill := []history.Fault{{Name: "kill all"}}
	for _, c := range []struct {
		late   time.Duration
		faults []history.Fault
		valid  bool
	}{
		{2 * wallSlack, nil, false},
		{2 * wallSlack, kill, true},
		{2*wallSlack + steadyLost, kill, false},
	} {
		b := newBook()
		k, id := b.publish(1, history.OK, true)
		b.run.Ops[len(b.run.Ops)-1].Value = 500
		b.tick(500*time.Millisecond + c.late)
		newer, newerID := b.publish(2, history.OK, true)
		b.settle(history.Ack, b.deliver(3, newer, newerID, 1), history.OK)
		b.settle(history.Ack, b.deliver(3, k, id, 1), history.OK)
		run := b.close()
		run.Faults = c.faults
		require.Equal(t, c.valid, Timed{Workload: "w", Expiring: []string{testQueue}}.Check(run).Result == Valid, "%+v", c)
	}
}
