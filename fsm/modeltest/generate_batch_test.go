package modeltest

import (
	"slices"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// continueRareCase continues a rare sequence of events: a consumer is reserved for the next message
// of a group while it has another one of the group. Each event is frequent, but all of them
// together are rare. So when one has happened, the generator often adds the next: the first
// message of a batch is given back; the session that has started the others is lost, so
// that they are suspected; or a suspected message moves behind the others; a consumer with
// room for both attaches; and it settles the first.
func (g *generator) continueRareCase(t *rapid.T) Command {
	for _, q := range g.m.queueList() {
		if q.dlq == nil || q.settings.GroupBatch < 2 {
			continue
		}
		for _, l := range q.subqueues {
			if l.group == "" {
				continue
			}
			if c := g.carryOnIn(t, q, l); c.Command != nil {
				return c
			}
		}
	}
	return Command{}
}

func (g *generator) carryOnIn(t *rapid.T, q *queue, l *subqueue) Command {
	c, plain, suspect := q.holder(l), q.readyIn(l, false), q.readyIn(l, true)
	if c == nil {
		return g.bringTogether(t, q, plain, suspect)
	}
	leases := slices.DeleteFunc(q.messagesOf(l), func(x *message) bool { return x.status != leased })
	switch s := c.session; {
	case !s.attached():
	case suspect != nil && suspect.reservedFor == c:
		if percent(t, "settle the first") < 50 {
			return g.settleOf(t, c, leases)
		}
	case plain != nil && plain.seq < leases[0].seq && c.started(leases[0]):
		if percent(t, "lose") < 60 {
			return Command{Command: &command.Detach{Session: s.id, Connection: s.connection, Epoch: s.epoch, Node: s.node, Cause: command.DetachConnection}}
		}
	case len(leases) > 1 && percent(t, "give back") < 25:
		return g.giveBack(t, s, leases[0])
	}
	return Command{}
}

// bringTogether moves a suspected message behind another one, or brings a new consumer for
// both.
func (g *generator) bringTogether(t *rapid.T, q *queue, plain, suspect *message) Command {
	switch {
	case plain == nil, suspect == nil, q.paused:
	case suspect.seq < plain.seq:
		if percent(t, "requeue") < 25 {
			it := api.AmendItem{Place: suspect.seq, Index: suspect.id.Index, Position: suspect.id.Position}
			return Command{Command: &command.Amend{OpHeader: g.header(t), Queue: q.name, Action: api.AmendRequeue, Items: []api.AmendItem{it}}}
		}
	case percent(t, "take both") < 15:
		return Command{Command: &command.Consume{OpHeader: g.header(t), Consumer: uint32(pick(t, 1, 4, "consumer")), Queue: q.name}}
	}
	return Command{}
}

// readyIn returns the first ready message of a subqueue that is suspected of a crash, or
// that is not.
func (q *queue) readyIn(l *subqueue, alone bool) *message {
	for _, msg := range q.messagesOf(l) {
		if msg.status == ready && msg.suspect == alone {
			return msg
		}
	}
	return nil
}

func (g *generator) giveBack(t *rapid.T, s *session, msg *message) Command {
	it := api.SettleItem{Incarnation: msg.holder.queue.id, Place: msg.seq, Token: msg.token,
		Action: api.ActionNack, Reason: choose(t, "reason", api.ReasonShutdown, api.ReasonUnstarted)}
	return Command{Command: &command.Settle{OpHeader: g.headerOf(t, s.id), Items: []api.SettleItem{it}}}
}

func (g *generator) settleOf(t *rapid.T, c *consumer, leases []*message) Command {
	it := g.item(t, c.session)
	g.name(t, &it, leases)
	return Command{Command: &command.Settle{OpHeader: g.headerOf(t, c.session.id), Items: []api.SettleItem{it}}}
}
