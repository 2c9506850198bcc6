package modeltest

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Histories of one queue whose consumers crash often reach the rules for suspects, which other histories
// seldom do. Some begin at version 2, and are raised while suspects wait.
func TestCrashesAgainstModel(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	c := newCoverage()
	floors := map[string]int{
		"messages after one crash": 1, "messages leased alone": 1, "suspects that are set aside": 1,
		"reservations with an end": seenMin, "reservations that lapsed": seenMin,
	}
	reached := func() bool {
		for what, least := range floors {
			if c.seen[what] < least {
				return false
			}
		}
		return true
	}
	checkUntil(t, reached, func(t *rapid.T) {
		h := newHistory(t, c)
		h.generate.newest, h.generate.crashes = 2, true
		h.apply(t, []Command{{Command: &command.SetVersion{Version: 2}}})
		raisedAt := choose(t, "raised at", 0, 0, entries/4, entries/2)
		for i := range entries {
			if i == raisedAt {
				h.generate.newest = sinceVersion3(t)
				h.apply(t, []Command{{Command: &command.SetVersion{Version: h.generate.newest}}})
			}
			h.step(t)
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	for what, least := range floors {
		t.Logf("%s: %d", what, c.seen[what])
		if c.seen[what] < least && !t.Failed() {
			t.Errorf("the run did not reach %s", what)
		}
	}
}

// crashCommand returns a command that keeps the consumers of one queue busy, or loses their session.
func (g *generator) crashCommand(t *rapid.T) Command {
	name := names[0]
	i := pick(t, 0, 2, "worker")
	s, q := g.m.sessions[sessionID(i)], g.m.queues[name]
	switch {
	case s == nil:
		return Command{Command: &command.Open{Session: sessionID(i), Secret: secret(i), Principal: "p"}}
	case !s.attached():
		if s.graceEnd != 0 && len(g.leased(s)) > 0 {
			return Command{Command: &command.Checkpoint{}} // it stays away until its leases end
		}
		return g.attachOf(t, i)
	case q == nil, q.settings.FailureLimit == 1, q.settings.MaxBytes > 0, q.settings.MaxMessages == 3:
		set := g.settings(t)
		set.MaxMessages, set.MaxBytes, set.LeaseMs, set.FailureLimit = 20, 0, 0, int32(choose(t, "failures", 2, 2, 3, 5))
		if percent(t, "plain") < 60 {
			set.TTLMs, set.Exclusive, set.Breaker = 0, false, false
		}
		if q == nil {
			return Command{Command: &command.QueueCreate{OpHeader: g.headerOf(t, s.id), Queue: name, Settings: set}}
		}
		return Command{Command: &command.QueueUpdate{OpHeader: g.headerOf(t, s.id), Queue: name, Settings: set}}
	case g.ordered && (!q.keepsOrder() || percent(t, "switch off") < 2):
		c := api.QueueChange{Named: api.SettingExclusive, Settings: api.QueueSettings{Exclusive: true}}
		c.Options.RemoveRules, c.Options.Set.Rules.WaitForRetry = api.RuleWaitForRetry, !q.keepsOrder()
		return Command{Command: &command.QueueChange{OpHeader: g.headerOf(t, s.id), Queue: name, Change: c}}
	case q.paused:
		return Command{Command: &command.QueuePause{OpHeader: g.headerOf(t, s.id), Queue: name}}
	case !slices.ContainsFunc(s.consumerList(), func(c *consumer) bool { return c.queue == q }):
		return Command{Command: &command.Consume{OpHeader: g.headerOf(t, s.id), Consumer: uint32(pick(t, 1, 8, "consumer")), Queue: name,
			CreditMessages: uint32(choose(t, "credit", 3, 8, 20)), Concurrency: 2}}
	case len(g.leased(s)) > 0 && percent(t, "crash") < 12 && (!g.outage || percent(t, "in an outage") < 5):
		return Command{Command: &command.Detach{Session: s.id, Connection: s.connection, Epoch: s.epoch, Node: s.node, Cause: command.DetachConnection}}
	case len(g.leased(s)) > 0 && !g.outage && percent(t, "settle") < 25:
		return g.settleOf(t, g.leased(s)[0].holder, g.leased(s))
	case g.m.version >= 3 && percent(t, "take") < 10:
		return g.settleTaken(t)
	}
	c := g.publish(t)
	if p, ok := c.Command.(*command.Publish); ok {
		p.Queue = name
	}
	return c
}
