package fsm

import (
	"fmt"
	"strings"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (l *scriptLine) list(key string) []string {
	return strings.FieldsFunc(l.text(key), func(c rune) bool { return c == ',' })
}

// options parses: [labels=name:value,...] [declaration=JSON] [fill=name:length] [target=queue], and rules.
func (l *scriptLine) options() api.QueueOptions {
	o := api.QueueOptions{DeadLetterTarget: l.text("target"), Rules: l.rules()}
	for _, text := range l.list("labels") {
		name, value, _ := strings.Cut(text, ":")
		o.Labels = append(o.Labels, api.Label{Name: name, Value: value})
	}
	if text := l.text("declaration"); text != "" { // unlike other labels, it may have commas
		o.Labels = append(o.Labels, api.Label{Name: "amqp.declaration", Value: text})
	}
	if name, length, ok := strings.Cut(l.text("fill"), ":"); ok {
		o.Labels = append(o.Labels, api.Label{Name: name, Value: strings.Repeat("x", int(l.parse(length)))})
	}
	return o
}

// rules parses: [owned] [auto-delete] [unused=ms] [ready=N] [ready-bytes=N] [refuse] [highest=N] [drop-dead] [dlx=exchange[:key]]
// [unique] [unique-replace] [dlq-ttl=ms] [min-age=ms] [wait-for-retry] [keep-rejected] [quota=12/m]
func (l *scriptLine) rules() api.QueueRules {
	limit := func(key string) api.Limit {
		_, set := l.get(key)
		return api.Limit{Set: set, Max: l.num(key, 0)}
	}
	r := api.QueueRules{Owned: l.flag("owned"), AutoDelete: l.flag("auto-delete"), ExpiresAfterMs: l.num("unused", 0), MaxReady: limit("ready"),
		MaxReadyBytes: limit("ready-bytes"), RefuseWhenFull: l.flag("refuse"), MaxPriority: limit("highest"), DropDeadLetters: l.flag("drop-dead"),
		Unique: l.flag("unique"), UniqueReplace: l.flag("unique-replace"), DeadLetterTTLMs: l.num("dlq-ttl", 0), MinAgeMs: l.num("min-age", 0),
		WaitForRetry: l.flag("wait-for-retry"), KeepRejected: l.flag("keep-rejected")}
	r.DispatchQuota, _ = api.ParseRate(l.text("quota"))
	route := &r.DeadLetterRoute
	_, route.Set = l.get("dlx")
	route.Exchange, route.Key, route.HasKey = strings.Cut(l.text("dlx"), ":")
	return r
}

// changeOptions parses: options s1 q [remove=name,...] [no-target] [no-unique] [no-replace] [no-wait] [no-auto-delete], and options.
func (l *scriptLine) changeOptions(h command.OpHeader) command.Command {
	var rules api.RuleSet
	if l.flag("no-unique") {
		rules |= api.RuleUnique
	}
	if l.flag("no-replace") {
		rules |= api.RuleUniqueReplace
	}
	if l.flag("no-auto-delete") {
		rules |= api.RuleAutoDelete
	}
	if l.flag("no-wait") {
		rules |= api.RuleWaitForRetry
	}
	return &command.QueueOptions{OpHeader: h, Queue: l.word(2),
		Change: api.OptionsChange{Set: l.options(), RemoveLabels: l.list("remove"), RemoveTarget: l.flag("no-target"), RemoveRules: rules}}
}

func (r *script) lookOptions(queue string) {
	o, _ := r.s.QueueOptions(queue)
	fmt.Fprintf(&r.out, "%s: target=%q", queue, o.DeadLetterTarget)
	for _, l := range o.Labels {
		fmt.Fprintf(&r.out, " %s=%.8q", l.Name, l.Value)
	}
	for _, text := range o.Rules.Texts() {
		fmt.Fprintf(&r.out, "; %s", text)
	}
	fmt.Fprintln(&r.out)
}
