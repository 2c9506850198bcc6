package fsm

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// exchangeCommand parses the commands of exchanges and bindings, and returns nil for others.
func (l *scriptLine) exchangeCommand(h command.OpHeader) command.Command {
	switch l.words[0] {
	case "exchange": // exchange s1 x [type=topic] [auto-delete] [internal] [delayed] [alternate=y] [hash-header=h] [hash-property=p] [labels=name:value,...]
		t, err := api.ParseExchangeType(cmp.Or(l.text("type"), "direct"))
		l.r.must(err)
		return &command.ExchangeCreate{OpHeader: h, Name: l.word(2), Exchange: api.Exchange{Type: t, AutoDelete: l.flag("auto-delete"),
			Internal: l.flag("internal"), Delayed: l.flag("delayed"), Alternate: l.text("alternate"), Labels: l.options().Labels,
			HashHeader: l.text("hash-header"), HashProperty: l.text("hash-property")}}
	case "delete-exchange": // delete-exchange s1 x [if-unused]
		return &command.ExchangeDelete{OpHeader: h, Name: l.word(2), IfUnused: l.flag("if-unused")}
	case "bind":
		return &command.Bind{OpHeader: h, Binding: l.binding()}
	case "unbind":
		return &command.Unbind{OpHeader: h, Binding: l.binding()}
	}
	return nil
}

// binding parses: bind s1 source destination [to-exchange] [key=k] [args=name:text,...]
func (l *scriptLine) binding() api.Binding {
	b := api.Binding{Source: l.word(2), Destination: l.word(3), ToExchange: l.flag("to-exchange"), Key: l.text("key")}
	for _, text := range l.list("args") {
		name, value, _ := strings.Cut(text, ":")
		b.Arguments = table.Append(b.Arguments, name, table.Text(value))
	}
	return b
}

// lookExchanges prints the exchanges that were created or have bindings.
func (r *script) lookExchanges() {
	exchanges := r.s.Exchanges()
	all, _ := exchanges.List("", "", 100)
	for _, e := range all {
		if _, standard := api.StandardExchange(e.Name); standard && e.Bindings == 0 {
			continue
		}
		fmt.Fprintf(&r.out, "%s: %v\n", e.Name, e.Exchange.Type)
		bindings, _ := exchanges.From(e.Name, nil, 100)
		for _, b := range bindings {
			kind := map[bool]string{false: "queue", true: "exchange"}[b.Binding.ToExchange]
			fmt.Fprintf(&r.out, "  %s %s key=%q %v\n", kind, b.Binding.Destination, b.Binding.Key, table.Table(b.Binding.Arguments))
		}
	}
	_, stored := exchanges.Count()
	fmt.Fprintf(&r.out, "stored bindings: %d\n", stored)
}
