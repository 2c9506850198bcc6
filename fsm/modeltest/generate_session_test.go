package modeltest

import (
	"slices"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
)

func (g *generator) open(t *rapid.T) Command {
	return g.openOf(t, pick(t, 0, 3, "session"))
}

func (g *generator) openOf(t *rapid.T, i int) Command {
	x := &command.Open{Session: sessionID(i), Secret: secret(i), Principal: "p",
		IdleExpiryMillis: uint32(choose(t, "idle", 0, 0, 0, 40_000, 10_000, 999))}
	if percent(t, "stranger") < 5 {
		x.Secret[1] = 1
	}
	return Command{Command: x}
}

func (g *generator) attach(t *rapid.T) Command {
	return g.attachOf(t, pick(t, 0, 3, "session"))
}

func (g *generator) attachOf(t *rapid.T, i int) Command {
	if c, ok := g.endProcess(t, g.m.sessions[sessionID(i)]); ok {
		return c
	}
	x := &command.Attach{Session: sessionID(i), Secret: secret(i), Epoch: 1, Node: choose(t, "node", nodes...)}
	if s := g.m.sessions[x.Session]; s != nil {
		x.Epoch = max(1, s.epoch)
		for _, msg := range g.leased(s) {
			if percent(t, "knows") < 60 {
				x.Tokens = append(x.Tokens, msg.token)
			}
		}
		slices.Sort(x.Tokens)
	}
	if g.m.version >= 2 {
		x.Connection = uint32(choose(t, "connection", 0, 1, 1, 1, 2, 3))
		x.Again = x.Connection != 0 && percent(t, "again") < 50
	}
	if g.m.version >= 4 && x.Connection != 0 {
		x.Boot = uint64(pick(t, 0, 2, "boot"))
	}
	switch chance := percent(t, "epoch"); {
	case chance < 25:
		x.Epoch++
	case chance < 28:
		x.Epoch--
	case chance < 30:
		x.Secret[1] = 1
	case chance < 31:
		x.Node = ""
	case chance < 32:
		x.Tokens = []uint64{2, 1}
	}
	return Command{Command: x}
}

func (g *generator) detach(t *rapid.T) Command {
	h := g.header(t)
	x := &command.Detach{Session: h.Session, Connection: h.Connection, Epoch: h.Epoch, Node: choose(t, "node", nodes...),
		Cause: choose(t, "cause", command.DetachConnection, command.DetachNodeLost)}
	if s := g.m.sessions[h.Session]; s != nil && s.attached() && percent(t, "right") < 70 {
		x.Node = s.node
	}
	return Command{Command: x}
}

func (g *generator) end(t *rapid.T) Command {
	h := g.header(t)
	return Command{Command: &command.End{Session: h.Session, Connection: h.Connection, Epoch: h.Epoch}}
}

// endProcess sometimes ends the process of a detached session, in place of the session's next Attach.
func (g *generator) endProcess(t *rapid.T, s *session) (Command, bool) {
	if s == nil || s.process.Boot == 0 || s.attached() || percent(t, "process ended") >= 15 {
		return Command{}, false
	}
	return Command{Command: &command.ProcessEnded{Process: s.process}}, true
}
