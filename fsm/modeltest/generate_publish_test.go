package modeltest

import (
	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

func (g *generator) publish(t *rapid.T) Command {
	x := &command.Publish{OpHeader: g.header(t), Queue: g.destination(t)}
	if s := g.m.sessions[x.Session]; s != nil && g.m.version >= 3 && !x.Ordered && percent(t, "chained") < 40 {
		x.Stop = choose(t, "stop", api.StopBrief, api.StopBusy)
		x.Predecessor = choose(t, "follows", 0, 0, s.lastNumber, s.lastNumber, s.lastNumber, x.Number-1, s.answered)
		x.AnsweredThrough = min(x.AnsweredThrough, s.answered)
	}
	c := Command{Command: x, Drafts: g.drafts(t)}
	x.Count, x.Records = records(c.Drafts)
	if c.Broken = percent(t, "broken") < 1; c.Broken {
		x.Count++
	}
	return c
}

// records returns the records of a command, one after the other.
func records(drafts []Draft) (count uint32, b []byte) {
	for _, d := range drafts {
		b = append(wire.AppendBytesLen(b, len(d.Record)), d.Record...)
	}
	return uint32(len(drafts)), b
}
