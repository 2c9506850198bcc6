package modeltest

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The model of dead letters that their target has refused, and their generator.

const atLeastOnce = `{"x-dead-letter-strategy":"at-least-once"}`

// checkHold returns the letter that a settle marks as refused.
func (m *Model) checkHold(it api.SettleItem) (*message, api.Verdict) {
	q := m.queuesByID[it.Incarnation]
	if q == nil || q.gone || q.dlq != nil {
		return nil, api.Verdict{Code: api.CodeInvalid}
	}
	if msg := q.find(it.Place); msg != nil && msg.status != leased && msg.id.Index == it.Token {
		return msg, api.Verdict{}
	}
	return nil, api.Verdict{Code: api.CodeLeaseLost, Cause: api.CauseSettled}
}

func (msg *message) countsAsRefused() bool { return msg.refused && msg.isLimited() }

// withRefused adds the refused letters of a queue to an amount.
func (q *queue) withRefused(a amount) amount {
	if q.options.forwards() {
		for _, msg := range q.dlq.messages {
			if msg.countsAsRefused() {
				a = amount{a.messages + 1, a.bytes + q.limitedBytes(msg.draft)}
			}
		}
	}
	return a
}

func (q *queue) refusesForLetters() bool {
	return q.withRefused(amount{}).messages > 0 && (q.options.rules.RefuseWhenFull || q.options.labels[vhost.DeclarationLabel] == atLeastOnce)
}

// refusesPublish is like refusesReady, for a new message.
func (m *Model) refusesPublish(q *queue, size uint64) api.Cause {
	if !q.refusesForLetters() {
		return m.refusesReady(q, size)
	}
	use := q.withRefused(m.readyUse(q))
	return q.readyLimitAt(amount{use.messages + 1, use.bytes + size})
}

func (m *Model) trimRefused(q *queue, deliver func(*queue)) {
	if !q.options.dropsRefused || !q.options.forwards() || q.refusesForLetters() {
		return
	}
	due := false // also if the entry may drop no more
	for ; q.readyLimitAt(q.withRefused(q.beyondAwaited(q.readyUse()))) != api.CauseNone; m.work.trimmed++ {
		i := slices.IndexFunc(q.dlq.messages, func(msg *message) bool { return msg.countsAsRefused() && msg.death.Reason == api.DeathOverflow })
		due = due || i >= 0
		if i < 0 || m.work.trimmed >= m.bounds.Evictions+m.arrived {
			break
		}
		m.drop(q.dlq, api.DropOverflow, 1)
		m.takeAway(q.dlq, q.dlq.messages[i])
	}
	if due {
		deliver(q.dlq)
	}
}

// letterCommand returns a command that gives one queue limits and dead letters, or marks these.
func (g *generator) letterCommand(t *rapid.T) Command {
	name := names[0]
	o := api.QueueOptions{
		Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: choose(t, "declaration", "", "{}", "{}", atLeastOnce)}},
		Rules: api.QueueRules{MaxReady: api.LimitOf(uint64(pick(t, 1, 4, "max ready"))), RefuseWhenFull: percent(t, "refuse") < 10,
			DeadLetterRoute: api.DeadLetterRoute{Set: true}},
	}
	switch q := g.m.queues[name]; {
	case q == nil:
		return Command{Command: &command.QueueCreate{OpHeader: g.header(t), Queue: name, Options: o}}
	case !q.options.forwards() || percent(t, "other limits") < 15:
		return Command{Command: &command.QueueOptions{OpHeader: g.header(t), Queue: name, Change: api.OptionsChange{Set: o, RemoveRules: api.RuleRefuseWhenFull}}}
	case len(q.dlq.messages) > 0 && percent(t, "hold") < 50:
		x := &command.Commit{OpHeader: g.header(t)}
		for range pick(t, 1, 3, "letters") {
			msg := choose(t, "letter", q.dlq.messages...)
			x.Settles = append(x.Settles, api.SettleItem{Incarnation: q.dlq.id, Place: msg.seq, Token: msg.id.Index, Action: api.ActionHold})
		}
		return Command{Command: x}
	}
	c := g.publish(t)
	if p, ok := c.Command.(*command.Publish); ok {
		p.Queue = name
	}
	return c
}

func TestRefusedLettersAgainstModel(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	c := newCoverage()
	var refuses, drops bool
	checkUntil(t, func() bool { return refuses && drops }, func(t *rapid.T) {
		h := newHistory(t, c)
		h.generate.newest, h.generate.letters = command.VersionCurrent, true
		h.apply(t, []Command{{Command: &command.SetVersion{Version: choose(t, "first version", 3, 4, command.VersionCurrent)}}})
		for range entries {
			h.step(t)
			m := h.generate.m
			if q := m.queues[names[0]]; q != nil {
				refuses, drops = refuses || m.refusesPublish(q, 1) != m.refusesReady(q, 1), drops || q.dlq.drops[api.DropOverflow] > 0
			}
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	if !t.Failed() && !(refuses && drops) {
		t.Errorf("the run reached a refusal: %v, a drop: %v", refuses, drops)
	}
}
