package fsm

import (
	"strings"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// route parses: route s1 address ... [stop=busy|brief] [follows=N], with one message for each address.
func (l *scriptLine) route(h command.OpHeader) command.Command {
	c := &command.Route{OpHeader: h, Stop: pick(l, "stop", map[string]api.Stop{"brief": api.StopBrief, "busy": api.StopBusy})}
	c.Predecessor = l.num("follows", h.Predecessor)
	for _, word := range l.rest(2) {
		if strings.Contains(word, "/") {
			c.Count, c.Records = c.Count+1, append(c.Records, l.routed(word)...)
		}
	}
	return c
}

// routed returns a message for the address [mark@]exchange/key,key. The line may have its attributes, and
// [headers=name:text,...] [if-delayed] [dead-letter] [except=queue,...].
func (l *scriptLine) routed(address string) []byte {
	exchange, keys, _ := strings.Cut(address, "/")
	a := routed.Address{Exchange: exchange, Keys: strings.Split(keys, ","), Except: l.list("except"),
		DelayIfDelayed: l.flag("if-delayed"), DeadLetter: l.flag("dead-letter")}
	if mark, rest, marked := strings.Cut(exchange, "@"); marked {
		a.Exchange, a.Mark = rest, map[string]routed.Mark{"first": routed.First, "further": routed.Further, "filtered": routed.Filtered}[mark]
	}
	m := l.message()
	m.Body = []byte(strings.Repeat("x", int(l.num("size", 10))))
	for _, text := range l.list("headers") {
		name, value, _ := strings.Cut(text, ":")
		m.Headers = append(m.Headers, record.Header{Key: name, Value: value})
	}
	message, err := record.Append(a.AppendTo(nil), &m)
	l.r.must(err)
	return wire.AppendBytes(nil, message)
}
