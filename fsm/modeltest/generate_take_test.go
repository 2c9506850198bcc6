package modeltest

import (
	"slices"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// take returns a take, mostly from a queue with ready messages. Older builds cannot read one, so a
// group that stays below version 3 gets a publish.
func (g *generator) take(t *rapid.T) Command {
	if !g.newest.AllowsTakes() {
		return g.publish(t)
	}
	filled := []string{g.queue(t)}
	for _, q := range g.m.queueList() {
		if q.count(ready) > 0 {
			filled = append(filled, q.name, q.name)
		}
	}
	x := &command.Take{
		OpHeader: g.header(t), Consumer: 100, Queue: choose(t, "filled", filled...), Door: choose(t, "door", "", "sqs"),
		MaxMessages: uint32(choose(t, "messages", 0, 1, 2, 3, 10)), MaxBytes: uint32(choose(t, "bytes", 0, 0, 0, 20, 60)),
		LeaseMillis: uint32(choose(t, "lease", 0, 1, 300, 3000, 20_000)), QueueLease: percent(t, "lease of the queue") < 10,
	}
	if g.newest.RepeatsTakes() {
		x.AttemptID = choose(t, "attempt ID", "", "a", "a", "b")
		takes := slices.DeleteFunc(g.m.takeList(), func(c *consumer) bool { return c.attemptID == "" })
		if len(takes) > 0 && percent(t, "repeat") < 70 {
			c := choose(t, "repeated", takes...)
			x.Queue, x.AttemptID, x.Consumer = c.queue.name, c.attemptID, 101
		}
	}
	switch percent(t, "fault") {
	case 0:
		x.MaxMessages = api.MaxItems + 1
	case 1:
		x.LeaseMillis = api.MaxLeaseMillis + 1
	}
	return Command{Command: x}
}

// settleTaken returns a settle of a taken lease, or of one that has run out, by any session.
func (g *generator) settleTaken(t *rapid.T) Command {
	var all []api.SettleItem
	for _, q := range g.m.queueList() {
		for _, msg := range q.messages {
			if msg.status == leased && msg.holder.isTake() {
				all = append(all, api.SettleItem{Incarnation: q.id, Place: msg.seq, Token: msg.token})
			}
			if msg.takeRanOut {
				all = append(all, api.SettleItem{Incarnation: q.id, Place: msg.seq, Token: msg.lastToken})
			}
		}
	}
	if len(all) == 0 {
		return g.take(t)
	}
	var items []api.SettleItem
	for range pick(t, 1, 2, "settles") {
		it, lease := g.item(t, nil), choose(t, "taken", all...)
		it.Incarnation, it.Place, it.Token = lease.Incarnation, lease.Place, lease.Token
		items = append(items, it)
	}
	if percent(t, "commit") < 25 {
		return Command{Command: &command.Commit{OpHeader: g.header(t), Settles: items}}
	}
	return Command{Command: &command.Settle{OpHeader: g.header(t), Items: items}}
}

// endTakes returns the commands with which a new session gives all taken messages back, and ends.
func (g *generator) endTakes() []Command {
	id := sessionID(9)
	nacks := &command.Settle{OpHeader: command.OpHeader{Session: id, Number: 1}}
	for _, c := range g.m.takeList() {
		for _, msg := range c.leased {
			nacks.Items = append(nacks.Items, api.SettleItem{Incarnation: c.queue.id, Place: msg.seq, Token: msg.token,
				Action: api.ActionNack, Reason: api.ReasonShutdown})
		}
	}
	return []Command{{Command: &command.Open{Session: id}}, {Command: nacks}, {Command: &command.End{Session: id}}}
}
