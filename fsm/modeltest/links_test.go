package modeltest

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// What the links of AMQP 1.0 need in version 11: consumers without credit, and released messages.

// linkCommand returns a command that pauses or resumes a consumer of the queue of crashCommand, or releases its message.
func (g *generator) linkCommand(t *rapid.T) Command {
	q := g.m.queues[names[0]]
	if q == nil || len(q.consumers) == 0 {
		return g.crashCommand(t)
	}
	c, credit := choose(t, "consumer", q.consumers...), choose(t, "credit", 1, 3, 8, api.NoCredit)
	if reserved := q.reservation.consumer; reserved != nil {
		c, credit = reserved, api.NoCredit
	} else if len(c.leased) > 0 && percent(t, "release") < 80 {
		it := api.SettleItem{Action: api.ActionNack, Reason: api.ReasonReleased, DelayMs: choose[uint32](t, "delay", 0, 0, 0, 100)}
		g.name(t, &it, c.leased[:1])
		return Command{Command: &command.Settle{OpHeader: g.headerOf(t, c.session.id), Items: []api.SettleItem{it}}}
	}
	return Command{Command: &command.SetCredit{OpHeader: g.headerOf(t, c.session.id), Consumer: c.number, CreditMessages: credit}}
}

func TestPausesAndReleasesAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := newHistory(t, newCoverage())
		h.generate.links, h.generate.crashes, h.generate.ordered = true, true, percent(t, "ordered") < 20
		for _, v := range []command.Version{10, command.VersionCurrent, command.VersionCurrent, command.VersionCurrent} {
			h.generate.newest = v
			h.apply(t, []Command{{Command: &command.SetVersion{Version: v}}})
			for range entries / 8 {
				h.step(t)
			}
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
}
