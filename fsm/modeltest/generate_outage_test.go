package modeltest

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Histories of one queue whose consumers mostly fail reach the rules of breakers, which other histories seldom do.
// Some begin at version 5, and are raised on the way.
func TestBreakersAgainstModel(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	states := map[string]func(b *breaker, ofConsumer bool) bool{
		"open breakers of consumers": func(b *breaker, ofConsumer bool) bool { return ofConsumer && b.tripped() },
		"probes of the newest":       func(b *breaker, _ bool) bool { return b.probing() && b.newest },
		"late acks":                  func(b *breaker, _ bool) bool { return b.passed >= 3 && b.doubt < 0 },
		"late acks while open":       func(b *breaker, _ bool) bool { return b.passed >= 3 && b.tripped() },
	}
	c := newCoverage()
	missing := func() (all []string) {
		for what := range states {
			if c.seen[what] == 0 {
				all = append(all, what)
			}
		}
		return all
	}
	checkUntil(t, func() bool { return missing() == nil }, func(t *rapid.T) {
		h := newHistory(t, c)
		h.generate.newest, h.generate.outage = 5, true
		h.apply(t, []Command{{Command: &command.SetVersion{Version: 5}}})
		raisedAt := choose(t, "raised at", 0, 0, entries/4)
		for i := range entries {
			if i == raisedAt {
				h.generate.newest = command.VersionCurrent
				h.apply(t, []Command{{Command: &command.SetVersion{Version: command.VersionCurrent}}})
			}
			h.step(t)
			if q := h.generate.m.queues[names[0]]; q != nil && q.breaker != nil {
				for what, has := range states {
					c.see(has(q.breaker, false) || slices.ContainsFunc(q.consumers, func(x *consumer) bool { return x.breaker != nil && has(x.breaker, true) }), what)
				}
			}
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	if all := missing(); all != nil && !t.Failed() {
		t.Errorf("the run did not reach %v", all)
	}
}

// outageCommand returns a command for a queue with a breaker. Of its three workers, only the last often acks.
func (g *generator) outageCommand(t *rapid.T) Command {
	i := pick(t, 0, 2, "worker")
	s, q := g.m.sessions[sessionID(i)], g.m.queues[names[0]]
	switch {
	case s == nil || !s.attached() || q == nil:
		return g.crashCommand(t)
	case q.breaker == nil || q.settings.MaxMessages != 60:
		set := api.QueueSettings{Breaker: true, MaxMessages: 60, LeaseMs: api.MaxLeaseMillis, Fair: q.settings.Fair,
			FailureLimit: int32(choose(t, "failures", 6, 10, -1)), Retry: choose(t, "retry", api.RetryImmediate, api.RetryFixed), RetryBaseMs: 50}
		return Command{Command: &command.QueueUpdate{OpHeader: g.headerOf(t, s.id), Queue: q.name, Settings: set}}
	case q.breaker.byHand:
		return Command{Command: &command.Breaker{OpHeader: g.headerOf(t, s.id), Queue: q.name, Action: api.BreakerClose}}
	}
	leases := slices.DeleteFunc(g.leased(s), func(msg *message) bool { return msg.holder.queue != q })
	if len(leases) == 0 || percent(t, "settle") >= 60 {
		return g.crashCommand(t)
	}
	msg := choose(t, "which", leases[0], leases[0], leases[len(leases)-1])
	it := api.SettleItem{Incarnation: q.id, Place: msg.seq, Token: msg.token, Action: api.ActionNack,
		Reason: choose(t, "reason", api.ReasonMessage, api.ReasonMessage, api.ReasonDownstream)}
	switch chance := percent(t, "outcome"); {
	case chance < 1+i*i*5:
		it.Action = api.ActionAck
	case chance > 90:
		it.Action = api.ActionReject
	}
	return Command{Command: &command.Settle{OpHeader: g.headerOf(t, s.id), Items: []api.SettleItem{it}}}
}
