package fsm

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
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
	case "relabel": // relabel s1 x [labels=name:value,...] [remove=name,...]
		return &command.ExchangeRelabel{OpHeader: h, Name: l.word(2), Set: l.options().Labels, Remove: l.list("remove")}
	case "bind":
		return &command.Bind{OpHeader: h, Binding: l.binding(), If: l.condition()}
	case "unbind":
		return &command.Unbind{OpHeader: h, Binding: l.binding(), If: l.condition()}
	}
	return nil
}

// binding parses: bind s1 source destination [to-exchange] [key=k] [args=name:text,...]
// With revision=N [redrive=queue] it is a subscription of SNS.
func (l *scriptLine) binding() api.Binding {
	b := api.Binding{Source: l.word(2), Destination: l.word(3), ToExchange: l.flag("to-exchange"), Key: l.text("key")}
	for _, text := range l.list("args") {
		name, value, _ := strings.Cut(text, ":")
		b.Arguments = table.Append(b.Arguments, name, table.Text(value))
	}
	if revision := l.num("revision", 0); revision > 0 {
		b.Key, b.Arguments = snstopic.Key(b.Source, b.Destination), l.subscriptionArguments(revision)
	}
	return b
}

func (l *scriptLine) subscriptionArguments(revision uint64) table.Table {
	arguments := table.Append(nil, snstopic.Revision, table.Int(int64(revision)))
	if queue := l.text("redrive"); queue != "" {
		arguments = table.Append(arguments, snstopic.RedrivePolicy, table.Text(`{"deadLetterTargetArn":"arn:aws:sqs:r:1:`+queue+`"}`))
	}
	return arguments.Sorted()
}

// condition parses: [if=none], or [if=N] for the same subscription with revision N.
func (l *scriptLine) condition() string {
	if text := l.text("if"); text == "" || text == snstopic.Absent {
		return text
	}
	return snstopic.Condition(l.subscriptionArguments(l.num("if", 0)))
}

// lookTraffic prints the counters of an exchange, the number of all deduplication IDs, and all drops.
func (r *script) lookTraffic(name string) {
	e, _ := r.s.Exchanges().Get(name)
	fmt.Fprintf(&r.out, "%s: in=%d out=%d ids=%d", name, e.PublishedIn, e.PublishedOut, r.s.IDMemory()/IDBytes)
	for _, d := range r.s.DropTotals() {
		r.some(d.Reason.String(), d.Messages)
	}
	fmt.Fprintln(&r.out)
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
			fmt.Fprintf(&r.out, "  %s %s key=%q %v%s%s\n", kind, b.Binding.Destination, b.Binding.Key, table.Table(b.Binding.Arguments),
				map[bool]string{true: " no-queue"}[b.NoQueue], map[bool]string{true: " outlived"}[b.Outlived])
		}
	}
	_, stored := exchanges.Count()
	fmt.Fprintf(&r.out, "stored bindings: %d\n", stored)
}
