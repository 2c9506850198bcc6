package modeltest

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// brake is the last command Brake, and when it came. It is zero if the shard does not brake.
type brake struct {
	command.Brake
	at int64
}

func (b brake) on() bool { return b.Window != 0 }

func (m *Model) setBrake(x *command.Brake) Outcome {
	switch {
	case m.version < 10:
		return answer(api.CodeUnsupported)
	case x.Window == 0, x.EveryMillis == 0:
		return answer(api.CodeInvalid)
	}
	m.brake = brake{*x, m.clock.LeaseMillis}
	for _, id := range x.Widened {
		if q := m.queuesByID[id]; q != nil && !q.gone && q.pace.due != 0 {
			q.pace.spent = q.acked - max(q.acked-q.pace.spent, uint64(q.leaseCount()))
		}
	}
	return answer(api.CodeOK)
}

func (m *Model) expireBrake() {
	if m.clock.LeaseMillis >= m.brake.at+5000 {
		m.brake = brake{}
	}
}

func (m *Model) noteAck(q *queue) {
	q.acked++
	q.ackedAt = onlyIf(m.version >= 10, m.clock.LeaseMillis)
}

func (m *Model) hasWindow(q *queue) bool {
	recent := q.ackedAt != 0 && m.brake.at-q.ackedAt < int64(m.brake.AckedMillis)
	return m.brake.on() && !recent
}

func (m *Model) atWindow(q *queue) bool {
	return m.hasWindow(q) && q.leaseCount() >= int(m.brake.Window)
}

// stopsAtWindow paces a queue that is about to deliver a message, if it must. It reports whether the message waits.
func (m *Model) stopsAtWindow(q *queue, msg *message) bool {
	if q.pace.due == 0 && msg.attempts == 0 && m.atWindow(q) {
		q.pace = pace{every: 1000, due: m.clock.LeaseMillis + 1000, spent: q.acked}
	}
	return q.awaitsPace(msg)
}

// hasTurn reports whether a turn of a paced queue has come since its interval began.
func (m *Model) hasTurn(q *queue) bool {
	every := int64(m.brake.EveryMillis)
	turns := func(at int64) int64 { return (at + int64(q.id)*2654435761) / every }
	return !m.brake.on() || turns(m.clock.LeaseMillis) > turns(q.pace.due-q.pace.every)
}

// limitsTrims reports whether a queue may drop only one message for each new one.
func (m *Model) limitsTrims(q *queue) bool { return m.brake.on() && !q.dropsDead(api.DeathOverflow) }

func (g *generator) brake(t *rapid.T) Command {
	widened := choose(t, "widened", nil, nil, nil, []uint64{1, 3}, []uint64{2, 3, 4, 5, 6, 99})
	return Command{Command: &command.Brake{Window: choose[uint32](t, "window", 0, 1, 1, 1, 1, 2, 2, 3), Widened: widened,
		AckedMillis: choose[uint32](t, "acked", 0, 1000, 300_000), EveryMillis: choose[uint32](t, "turns", 0, 100, 1500, 5000, 5000, 60_000, 60_000)}}
}

// lookAtBrake counts the states that a brake has led to.
func (c *coverage) lookAtBrake(m *Model) {
	for _, q := range m.queues {
		c.see(q.pace.due != 0 && m.atWindow(q), "queues paced at their window")
		c.see(q.pace.due != 0 && m.brake.on() && !m.hasTurn(q), "queues without a turn")
		c.see(m.brake.on() && q.leaseCount() > int(m.brake.Window) && !m.atWindow(q), "windows lifted by an ack")
		c.see(q.overfull() && m.limitsTrims(q), "trims that wait")
	}
}

// Histories with a brake most of the time: of any commands, of busy consumers, or of a queue at its limit.
func TestBrakeAgainstModel(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	c := newCoverage()
	missed := func() (all []string) {
		for _, what := range []string{"queues paced at their window", "queues without a turn", "windows lifted by an ack", "trims that wait"} {
			if c.seen[what] <= seenMin {
				all = append(all, what)
			}
		}
		return all
	}
	checkUntil(t, func() bool { return missed() == nil }, func(t *rapid.T) {
		h := newHistory(t, c)
		g, kind := h.generate, choose(t, "kind", "any", "crashes", "letters")
		g.newest, g.brakes, g.crashes, g.letters = command.VersionCurrent, true, kind == "crashes", kind == "letters"
		h.apply(t, []Command{{Command: &command.SetVersion{Version: 9}}})
		raisedAt := choose(t, "raised at", 0, 0, entries/4)
		for i := range entries {
			if i == raisedAt {
				h.apply(t, []Command{{Command: &command.SetVersion{Version: g.newest}}})
			}
			h.step(t)
			c.lookAtBrake(h.model)
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	if all := missed(); all != nil && !t.Failed() {
		t.Errorf("the run did not reach %q", all)
	}
}
