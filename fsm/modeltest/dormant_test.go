package modeltest

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Histories in which the workers of an auto-delete queue come and go.
func TestDormantQueuesAgainstModel(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	c := newCoverage()
	var woken, ended int
	reached := func() bool { return woken >= seenMin && ended >= seenMin }
	checkUntil(t, reached, func(t *rapid.T) {
		h := newHistory(t, c)
		h.generate.newest, h.generate.restarts = command.VersionCurrent, true
		h.apply(t, []Command{{Command: &command.SetVersion{Version: choose(t, "first version", 10, command.VersionCurrent)}}})
		for range entries {
			q := h.model.queues[names[0]]
			dormant := q != nil && q.lifetime.dormant
			h.step(t)
			woken, ended = woken+onlyIf(dormant && !q.lifetime.dormant, 1), ended+onlyIf(dormant && q.gone, 1)
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	if !t.Failed() && !reached() {
		t.Errorf("%d dormant queues were woken, and %d have ended", woken, ended)
	}
}

// restartCommand returns the next step of an auto-delete queue towards dormancy.
func (g *generator) restartCommand(t *rapid.T) Command {
	name := names[0]
	switch q := g.m.queues[name]; {
	case q == nil:
		return Command{Command: &command.QueueCreate{OpHeader: g.header(t), Queue: name, Settings: g.settings(t)}}
	case !q.options.rules.AutoDelete:
		var c api.OptionsChange
		c.Set.Rules.AutoDelete = true
		return Command{Command: &command.QueueOptions{OpHeader: g.header(t), Queue: name, Change: c}}
	case q.hasDelayed() && q.running() > 0:
		c := choose(t, "consumer", q.consumers...)
		return Command{Command: &command.Cancel{OpHeader: g.headerOf(t, c.session.id), Consumer: c.number, Return: percent(t, "return") < 50}}
	case q.hasDelayed():
		return Command{Command: &command.Consume{OpHeader: g.header(t), Consumer: uint32(pick(t, 1, 4, "consumer")), Queue: name}}
	}
	c := g.publish(t)
	c.Command.(*command.Publish).Queue = name
	return c
}
