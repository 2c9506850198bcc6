package modeltest

import (
	"math"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (g *generator) consume(t *rapid.T) Command {
	h := g.header(t)
	if s := g.m.sessions[h.Session]; s != nil && len(s.consumers) > 0 && percent(t, "again") < 15 {
		again := choose(t, "consumer", s.consumerList()...).options
		again.OpHeader = h
		return Command{Command: &again}
	}
	var priority int64
	if g.m.version >= 11 || g.ranks {
		priority = choose[int64](t, "priority", 0, 0, 0, 7, 7, -1, math.MaxInt64, math.MinInt64)
	}
	return Command{Command: &command.Consume{
		Priority: priority,
		OpHeader: h, Consumer: uint32(pick(t, 1, 4, "consumer")), Queue: g.queue(t),
		CreditMessages: choose(t, "credit", 0, 1, 2, 3, 5, 8, 5000, g.oddCredit(t)),
		CreditBytes:    uint32(choose(t, "bytes", 0, 0, 20, 60, 100)),
		Concurrency:    uint32(choose(t, "concurrency", 0, 1, 2, 3)),
		Sole:           percent(t, "sole") >= 92,
		Grows:          g.m.version >= 11 && percent(t, "grows") < 40,
		NoAck:          percent(t, "noack") < 25,
		LeaseMillis:    uint32(choose(t, "lease", 0, 0, 1000, 5000, 60000, 999)),
	}}
}

// oddCredit returns too much credit, or none.
func (g *generator) oddCredit(t *rapid.T) uint32 { return choose(t, "odd credit", 65536, api.NoCredit) }

func (g *generator) setCredit(t *rapid.T) Command {
	x := &command.SetCredit{
		OpHeader: g.header(t), Consumer: uint32(pick(t, 1, 4, "consumer")),
		CreditMessages: choose(t, "credit", 0, 1, 1, 2, 3, 8, 65535, g.oddCredit(t)),
		CreditBytes:    uint32(choose(t, "bytes", 0, 0, 20, 60, 100)),
	}
	if s := g.m.sessions[x.Session]; s != nil && len(s.consumers) > 0 && percent(t, "running") < 90 {
		x.Consumer = choose(t, "consumer", s.consumerList()...).number
	}
	return Command{Command: x}
}

func (g *generator) cancel(t *rapid.T) Command {
	return Command{Command: &command.Cancel{OpHeader: g.header(t), Consumer: uint32(pick(t, 1, 4, "consumer")), Return: percent(t, "return") < 50}}
}

func (g *generator) credit(t *rapid.T) Command {
	h := g.header(t)
	x := &command.Credit{Session: h.Session, Connection: h.Connection, Epoch: h.Epoch, Consumer: uint32(pick(t, 1, 4, "consumer"))}
	if s := g.m.sessions[h.Session]; s != nil {
		for _, c := range s.consumerList() {
			if c.options.NoAck {
				x.Consumer, x.Through = c.number, uint64(pick(t, int(c.taken), int(c.assigned), "through"))
			}
		}
	}
	if percent(t, "too far") < 5 {
		x.Through += 1000
	}
	return Command{Command: x}
}
