package modeltest

import (
	"fmt"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func pick(t *rapid.T, low, high int, what string) int { return rapid.IntRange(low, high).Draw(t, what) }

// percent returns a number from 0 to 99, each with the same probability. Rapid's own
// integers and samples prefer small values, which is right for sizes and wrong for
// probabilities, so it uses bits.
func percent(t *rapid.T, what string) int { return bits(t, what, 8) * 100 >> 8 }

func bits(t *rapid.T, what string, n int) int {
	if n == 10 {
		return tenBits.Draw(t, what)
	}
	return eightBits.Draw(t, what)
}

var (
	eightBits = coins(8)
	tenBits   = coins(10)
)

func coins(n int) *rapid.Generator[int] {
	coin := rapid.Bool()
	return rapid.Custom(func(t *rapid.T) int {
		value := 0
		for range n {
			value <<= 1
			if coin.Draw(t, "bit") {
				value++
			}
		}
		return value
	})
}

func choose[T any](t *rapid.T, what string, all ...T) T { return all[percent(t, what)*len(all)/100] }

// generator generates commands. Most of them have an effect in the current state of the
// model, and some have not.
type generator struct {
	jobs   bool // the history is about unique jobs
	m      *Model
	unique uint64
	next   map[api.SessionID]uint64 // next operation number in this entry
	stale  []api.SettleItem         // former deliveries, the newest last

	sent   []Command       // numbered commands, the newest last
	newest command.Version // last version that the group will have

	group     string // if not empty, the group of all messages that are published
	crashes   bool   // most commands are from crashCommand
	ordered   bool   // with crashes: that queue waits for its retries
	outage    bool   // most are from outageCommand
	letters   bool   // many are from letterCommand
	restarts  bool   // many are from restartCommand
	links     bool   // many are from linkCommand
	ranks     bool   // many are from rankCommand
	sns       bool   // many are from snsCommand
	brakes    bool   // many are brakes
	keeps     bool   // many are from keepCommand
	reordered bool   // this entry has changed the order of deliveries of groups
}

// staleMax is the most former deliveries, sentMax the most commands that the generator
// stores.
const (
	staleMax = 64
	sentMax  = 16
)

// weights has the relative frequencies of the kinds.
var weights = []struct {
	weight int
	make   func(*generator, *rapid.T) Command
}{
	{120, (*generator).publish},
	{80, (*generator).route},
	{190, (*generator).settle},
	{70, (*generator).consume},
	{60, (*generator).attach},
	{40, (*generator).create},
	{25, (*generator).open},
	{24, (*generator).credit},
	{30, (*generator).cancel},
	{30, (*generator).setCredit},
	{30, (*generator).update},
	{36, (*generator).changeOptions},
	{90, (*generator).changeExchanges},
	{70, (*generator).changeSchedules},
	{24, (*generator).touch},
	{24, (*generator).remove},
	{23, (*generator).purge},
	{24, (*generator).pause},
	{23, (*generator).detach},
	{23, (*generator).end},
	{23, func(*generator, *rapid.T) Command { return Command{Command: &command.Leader{Node: nodes[0]}} }},
	{23, func(g *generator, t *rapid.T) Command {
		return Command{Command: &command.DetachNode{Node: choose(t, "node", nodes...)}}
	}},
	{23, func(g *generator, t *rapid.T) Command {
		return Command{Command: &command.SetVersion{Version: command.Version(pick(t, 0, int(g.newest), "version"))}}
	}},
	{23, func(*generator, *rapid.T) Command { return Command{Command: &command.Checkpoint{}} }},
	{50, (*generator).commit},
	{60, (*generator).amend},
	{30, (*generator).edit},
	{24, (*generator).breaker},
	{23, (*generator).resume},
	{23, (*generator).weight},
	{23, (*generator).topicCreate},
	{23, (*generator).topicDelete},
	{40, (*generator).subscribe},
	{50, (*generator).request},
	{40, (*generator).reply},
	{24, (*generator).await},
	{23, (*generator).unread},
	{60, (*generator).take},
	{50, (*generator).settleTaken},
}

// command returns a new command, or one that was sent before.
func (g *generator) command(t *rapid.T) Command {
	if len(g.sent) > 0 && percent(t, "sent again") < 4 {
		return g.again(t, choose(t, "which", g.sent...))
	}
	c := g.newCommand(t)
	if x, ok := c.Command.(*command.Attach); ok && g.m.revision > 0 {
		x.Connection, x.Revision, x.Principal = max(1, x.Connection), g.m.revision, "p"
	}
	if headerOf(c.Command) != nil {
		g.sent = append(g.sent[max(0, len(g.sent)-sentMax+1):], c)
	}
	return c
}

// again repeats a command like a client without an answer: with the current connection of
// its session.
func (g *generator) again(t *rapid.T, c Command) Command {
	entry := command.AppendEntryHeader(nil, command.VersionCurrent, command.Clock{}, 1)
	_, copies, err := command.DecodeEntry(command.Append(entry, c.Command))
	if err != nil {
		t.Fatal(err)
	}
	c.Command = copies[0]
	h := headerOf(c.Command)
	if s := g.m.sessions[h.Session]; s != nil {
		h.Epoch, h.Connection, h.AnsweredThrough = s.epoch, s.connection, s.answered
		g.next[h.Session] = max(g.next[h.Session], h.Number+1)
	}
	if h.Connection == 0 { // these fields are sent only with a connection
		switch x := c.Command.(type) {
		case *command.Request:
			x.WithinMillis, x.Polled = 0, false
		case *command.QueueCreate:
			x.IfMissing = false
		case *command.TopicCreate:
			x.IfMissing = false
		case *command.Subscribe:
			x.IfMissing = false
		}
	}
	return c
}

func (g *generator) newCommand(t *rapid.T) Command {
	if g.m.version >= 8 && percent(t, "pace") == 50 {
		return g.pace(t)
	}
	if g.m.version >= 11 && percent(t, "keep") == 50 {
		return g.keep(t)
	}
	if g.brakes && percent(t, "about the brake") < 12 {
		return choose(t, "slowed by", g.brake, g.brake, g.brake, g.pace)(t)
	}
	if g.m.version >= 10 && percent(t, "brake") == 50 {
		return g.brake(t)
	}
	if g.outage && percent(t, "about the outage") < 97 {
		return g.outageCommand(t)
	}
	if g.links && percent(t, "about links") < 40 {
		return g.linkCommand(t)
	}
	if g.crashes && percent(t, "about crashes") < 85 {
		return g.crashCommand(t)
	}
	if c := g.createMissing(t); c.Command != nil {
		return c
	}
	if g.keeps && percent(t, "about histories") < 35 {
		return g.keepCommand(t)
	}
	if g.sns && percent(t, "about SNS") < 60 {
		return g.snsCommand(t)
	}
	if g.ranks && percent(t, "ranked") < 65 {
		return g.rankCommand(t)
	}
	if g.letters && percent(t, "about letters") < 50 {
		return g.letterCommand(t)
	}
	if g.restarts && percent(t, "about restarts") < 40 {
		return g.restartCommand(t)
	}
	if c := g.continueRareCase(t); c.Command != nil {
		return c
	}
	if g.reordered && percent(t, "reorder") < 40 {
		return g.update(t)
	}
	total := 0
	for _, w := range weights {
		total += w.weight
	}
	rest := bits(t, "kind", 10) * total >> 10
	for _, w := range weights {
		if rest -= w.weight; rest < 0 {
			return w.make(g, t)
		}
	}
	return g.publish(t)
}

// createMissing often opens or attaches a session, or creates a queue, if one is missing: most
// commands need them.
func (g *generator) createMissing(t *rapid.T) Command {
	i := pick(t, 0, 3, "mended")
	switch s := g.m.sessions[sessionID(i)]; {
	case s == nil && percent(t, "mend") < 40:
		return g.openOf(t, i)
	case s != nil && !s.attached() && percent(t, "mend") < 25:
		return g.attachOf(t, i)
	case len(g.m.queues) < 2*len(queues) && percent(t, "mend") < 10:
		return g.create(t)
	}
	return Command{}
}

var (
	nodes  = []string{"n1", "n2", "n3"}
	queues = []string{"q0", "q1", "q2"}
	topics = []string{"t0", "t1"}
	names  = []string{"q0", "q1", "q2", "q0", "q1", "q2", "q0.dlq", "q1.dlq", "q2.dlq", "nowhere", "s0", "s1", "s0", "s1.dlq"}
	wrong  = []string{"", "$system", "x.dlq", "a b", "ä", fmt.Sprintf("%0197d", 0)}
)

func sessionID(i int) api.SessionID       { return api.SessionID{0xfe, byte(i)} }
func secret(i int) (h command.SecretHash) { h[0] = byte(i); return h }

// destination returns the name of a queue or topic.
func (g *generator) destination(t *rapid.T) string {
	if percent(t, "topic") < 30 {
		return choose(t, "topic", topics...)
	}
	return g.queue(t)
}

func (g *generator) queue(t *rapid.T) string { return choose(t, "queue", names...) }

// header returns the header of the next operation of a random client.
func (g *generator) header(t *rapid.T) command.OpHeader {
	return g.headerOf(t, sessionID(pick(t, 0, 3, "session")))
}

func (g *generator) headerOf(t *rapid.T, id api.SessionID) command.OpHeader {
	h := command.OpHeader{Session: id, Epoch: 1, Number: 1}
	s := g.m.sessions[id]
	if s == nil {
		return h
	}
	h.Epoch, h.Connection, h.Number = s.epoch, s.connection, max(s.lastNumber+1, g.next[id])
	if s.connection != 0 && percent(t, "connection") < 3 {
		h.Connection = uint32(pick(t, 0, 3, "connection"))
	}
	switch chance := percent(t, "number"); {
	case chance < 2:
		h.Epoch += uint64(choose(t, "epoch", 1, ^0))
	case chance < 10:
		h.Number -= min(h.Number, uint64(pick(t, 1, 6, "back")))
	case chance < 13:
		h.Number += uint64(pick(t, 1, 3, "ahead"))
	case chance < 14:
		h.Number = s.answered + api.WindowOperations + uint64(pick(t, 0, 2, "window"))
	}
	switch chance := percent(t, "answered"); {
	case chance < 30:
		h.AnsweredThrough = s.lastNumber
	case chance < 60:
		h.AnsweredThrough = s.lastNumber - min(s.lastNumber, uint64(pick(t, 0, 8, "unanswered")))
	case chance < 61:
		h.AnsweredThrough = h.Number
	}
	if percent(t, "ordered") < 15 {
		h.Ordered, h.Predecessor = true, s.lastOrdered
		if percent(t, "predecessor") < 25 {
			h.Predecessor++
		}
	}
	g.next[id] = max(g.next[id], h.Number+1)
	return h
}
