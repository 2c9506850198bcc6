package modeltest

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// The order of version 11: priorities above 31, priorities of consumers, and delays in FIFO queues of SQS.

const (
	rankedQueue = "ranked.fifo"
	hundred     = `{"x-max-priority":100}`
)

// highestPriority returns the priority as which all higher ones count.
func (q *queue) highestPriority() uint8 {
	highest := q.options.rules.MaxPriority
	if *q.version >= 11 && highest == api.LimitOf(31) && q.options.labels[vhost.DeclarationLabel] == hundred {
		return 100
	}
	return uint8(highest.Max)
}

// byPriority returns the available consumers by falling priority, and then in turn.
func (q *queue) byPriority() []*consumer {
	return slices.SortedStableFunc(slices.Values(q.available), func(a, b *consumer) int { return cmp.Compare(b.options.Priority, a.options.Priority) })
}

// liftPriorities gives the messages that have waited with 31 the highest priority of their queue.
func (m *Model) liftPriorities() {
	for _, q := range m.queues {
		for _, l := range q.subqueues {
			if l.priority == 31 {
				l.priority = max(31, q.highestPriority())
			}
		}
	}
}

// groupDelay returns the time that the last delayed message of a group has left, in a FIFO queue of SQS.
func (m *Model) groupDelay(q *queue, d Draft) (millis int64, forWall bool) {
	if _, ofSQS := q.options.labels["sqs.a"]; m.version < 11 || d.Group == "" || !ofSQS || !strings.HasSuffix(q.name, ".fifo") {
		return 0, false
	}
	waiting := slices.DeleteFunc(slices.Clone(q.messages), func(x *message) bool {
		return x.subqueue.group != d.Group || (x.status != scheduled && x.status != retrying && !x.waitsForConsumer())
	})
	for _, x := range slices.Backward(waiting[max(0, len(waiting)-16):]) {
		left := x.at - m.clock.WallMillis
		if x.delayed {
			left = x.at - m.now()
		}
		if x.status == scheduled && !x.successor && left <= 900_000 {
			return max(1, left), !x.delayed
		}
	}
	return 0, false
}

// rank mostly adds the priorities to a move, as the leader does.
func (g *generator) rank(t *rapid.T, x *command.Amend) {
	q := g.m.queues[x.Queue]
	if q == nil || !g.ranks || g.m.version < 11 || x.Action != api.AmendMove || percent(t, "without priorities") < 5 {
		return
	}
	x.Priorities = make([]byte, len(x.Items))
	for i, it := range x.Items {
		for _, msg := range q.messages {
			if msg.id.Index == it.Index && msg.id.Position == it.Position {
				x.Priorities[i] = msg.draft.High
			}
		}
	}
}

// rankCommand returns a command for a queue that has all these rules.
func (g *generator) rankCommand(t *rapid.T) Command {
	q := g.m.queues[rankedQueue]
	switch chance := percent(t, "about ranks"); {
	case q == nil:
		return Command{Command: &command.QueueCreate{OpHeader: g.header(t), Queue: rankedQueue, Settings: api.QueueSettings{Breaker: percent(t, "breaker") < 50}, Options: api.QueueOptions{
			Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: hundred}, {Name: "sqs.a", Value: "1"}},
			Rules:  api.QueueRules{MaxPriority: api.LimitOf(31)}}}}
	case chance < 2:
		return Command{Command: &command.SetVersion{Version: 11}}
	case chance < 20:
		c := g.consume(t)
		c.Command.(*command.Consume).Queue = rankedQueue
		return c
	case chance < 35 && len(q.dlq.messages) > 0:
		msg := choose(t, "letter", q.dlq.messages...)
		x := &command.Amend{OpHeader: g.header(t), Queue: q.dlq.name, Action: api.AmendMove,
			Items: []api.AmendItem{{Place: msg.seq, Index: msg.id.Index, Position: msg.id.Position}}}
		g.rank(t, x)
		return Command{Command: x}
	case chance < 60:
		return g.settle(t)
	}
	d := Draft{Priority: new(uint8(31)), High: choose[uint8](t, "priority", 31, 40, 100, 200), Group: choose(t, "group", "", "g0", "g1"),
		Delay: choose[uint64](t, "delay", 0, 0, 0, 500, 5000, 86_400_000)}
	envelope := []byte{0, 1, 0, 1 << 3, 0, d.High} // no exchange, one empty key, and the property priority
	d.Record = record(2, attributes(d, ""), envelope)
	d.Size, d.headers = uint64(len(envelope)), uint64(len(envelope))
	binary.BigEndian.PutUint32(d.Record[12:], uint32(len(envelope)))
	return Command{Command: &command.Publish{OpHeader: g.header(t), Queue: rankedQueue, Count: 1, Records: wire.AppendBytes(nil, d.Record)},
		Drafts: []Draft{d}}
}

func TestRanksAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := newHistory(t, newCoverage())
		h.generate.ranks, h.generate.newest = true, command.VersionCurrent
		h.apply(t, []Command{{Command: &command.SetVersion{Version: 10}}})
		for range entries / 2 {
			h.step(t)
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
}
