package modeltest

import (
	"fmt"
	"strings"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (g *generator) settle(t *rapid.T) Command {
	x := &command.Settle{OpHeader: g.header(t)}
	n := pick(t, 1, 4, "settles")
	switch chance := bits(t, "many", 10); {
	case chance < 8:
		n = api.MaxItems
	case chance < 10:
		n = api.MaxItems + 1
	case chance < 20:
		n = 0
	}
	if n >= api.MaxItems {
		x.Items = make([]api.SettleItem, n) // all of them invalid
		return Command{Command: x}
	}
	for range n {
		x.Items = append(x.Items, g.item(t, g.m.sessions[x.Session]))
	}
	return Command{Command: x}
}

func (g *generator) unread(t *rapid.T) Command {
	it := g.item(t, nil)
	node := strings.Repeat("n", choose(t, "node", 1, 1, 1, api.MaxNodeBytes, api.MaxNodeBytes+1))
	return Command{Command: &command.Unread{Incarnation: it.Incarnation, Place: it.Place, Token: it.Token, Node: node}}
}

// item returns a settle, mostly for a message that the session has.
func (g *generator) item(t *rapid.T, s *session) api.SettleItem {
	it := api.SettleItem{
		Action: choose(t, "action", api.ActionAck, api.ActionAck, api.ActionNack, api.ActionReject, api.ActionExtend),
		Reason: choose(t, "reason", api.ReasonMessage, api.ReasonMessage, api.ReasonDownstream, api.ReasonShutdown, api.ReasonUnstarted),
		Error:  choose(t, "error", "", "no", fmt.Sprintf("%01100d", 0)),
	}
	if it.Reason == api.ReasonShutdown && g.m.version >= 8 {
		it.Reason = choose(t, "close", api.ReasonShutdown, api.ReasonAbandoned)
	}
	if it.Reason == api.ReasonUnstarted && g.m.version >= 9 {
		it.Reason = choose(t, "close", api.ReasonUnstarted, api.ReasonLeft)
	}
	if it.Action == api.ActionNack && g.m.version >= 11 && percent(t, "released") < 20 {
		it.Reason = api.ReasonReleased
	}
	switch chance := percent(t, "delivery"); {
	case chance < 80:
		g.name(t, &it, g.leased(s))
	case chance < 90:
		g.name(t, &it, g.leased(nil))
	case chance < 96 && len(g.stale) > 0:
		old := choose(t, "stale", g.stale...)
		it.Incarnation, it.Place, it.Token = old.Incarnation, old.Place, old.Token
	default:
		it.Incarnation, it.Place, it.Token = uint64(pick(t, 0, 9, "queue ID")), uint64(pick(t, 0, 9, "sequence")), uint64(pick(t, 0, 9, "token"))
	}
	if percent(t, "delayed") < 20 {
		it.DelayMs = uint32(choose(t, "delay", 1, 100, 3000, 60_000))
	}
	switch percent(t, "fault") {
	case 0:
		it.Action = choose(t, "action", 0, api.ActionHold+1)
	case 1:
		it.Reason = choose(t, "reason", 0, api.ReasonAbandoned, api.ReasonLeft, api.ReasonReleased, api.LastReason+1)
	case 2:
		it.DelayMs = api.MaxRetryMillis + 1
	}
	return it
}

// name sets the fields that identify one of the messages.
func (g *generator) name(t *rapid.T, it *api.SettleItem, all []*message) {
	if len(all) == 0 {
		return
	}
	msg := choose(t, "leased", all...)
	it.Incarnation, it.Place, it.Token = msg.holder.queue.id, msg.seq, msg.token
	switch b := msg.holder.queue.breaker; { // otherwise it would rarely open, and rarely close again
	case msg.probe != 0 && percent(t, "good") < 70:
		it.Action = api.ActionAck
	case b != nil && b.state == api.BreakerClosed && percent(t, "bad") < 40:
		it.Action, it.Reason = api.ActionNack, api.ReasonDownstream
	}
	g.stale = append(g.stale, *it)
	g.stale = g.stale[max(0, len(g.stale)-staleMax):]
}

// leased returns the messages of a session; nil: of all sessions.
func (g *generator) leased(s *session) (all []*message) {
	sessions := []*session{s}
	if s == nil {
		sessions = g.m.sessionList()
		for _, c := range g.m.takeList() {
			all = append(all, c.leased...)
		}
	}
	for _, s := range sessions {
		for _, c := range s.consumerList() {
			all = append(all, c.leased...)
		}
	}
	return all
}
