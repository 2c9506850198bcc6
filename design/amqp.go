package design

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/message"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/table"
)

// Step is an instruction in plain text.
type Step struct {
	Text    string
	Command string // that carries it out; "" if a program does
}

// AMQPSteps returns the way to the setup for AMQP programs, which declare the queue themselves.
func (s *Setup) AMQPSteps() []Step {
	steps := []Step{{"A policy cannot make a memory queue. Create it first, and let your programs declare it as durable and without arguments.",
		withOptions(remedy.Ferry("queue create", s.Queue), s.Options())}}
	if s.Settings.Durability != client.DurabilityMemory {
		steps = s.policySteps()
	}
	if h := s.History(); h != nil && s.Topic() != "" {
		steps = append(steps, Step{"When the exchange is declared, keep its history.", h.command("EXCHANGE")})
	} else if h != nil {
		steps = append(steps, Step{"When the queue is declared, keep its history.", h.command(s.Queue)})
	}
	for _, text := range s.programSteps() {
		steps = append(steps, Step{Text: text})
	}
	return steps
}

func (s *Setup) policySteps() []Step {
	keys, rest := s.policyKeys()
	name := cmp.Or(s.AMQPName, vhost.Original(s.Queue, nil))
	steps := []Step{{"Set this policy before your programs declare the queue. Only one policy counts for a queue, so if another one matches it, add the keys to that one.",
		policyIn(vhost.Of(s.Queue), name, keys.String())}}
	if len(rest) > 0 {
		steps = append(steps, Step{"When the queue is declared, add the settings that no policy has.", withOptions(remedy.Ferry("queue update", s.Queue), rest)})
	}
	if s.Needs.Acks() {
		limit := settings.ByFlag("failure-limit")
		steps = append(steps, Step{"An operator policy such as protect can lower the failure limit, so that messages are dead-lettered sooner than planned. In that case, set the limit on the declared queue.",
			remedy.Ferry("queue update", s.Queue).Flag("--failure-limit", limit.Format(limit.Get(s.queue(s.Settings)))).String()})
	}
	return steps
}

// policyKeys returns the definition of the policy, and the settings that have no key. It names the native defaults
// that an AMQP queue lacks, because the forecast assumes them.
func (s *Setup) policyKeys() (keys table.Table, rest []Option) {
	set, q := &s.Settings, s.queue(s.Settings)
	q.KeepRejected = true
	for _, key := range policy.SettingKeys {
		one := settings.ByFlag(key)
		if !one.In(q).IsZero() || key == "retry" || key == "failure-limit" {
			keys = keys.With(key, keyValue(one, q))
		}
	}
	limit := func(key string, n uint64) {
		if n > 0 {
			keys = keys.With(key, table.Int(int64(min(n, math.MaxInt64))))
		}
	}
	limit(policy.MaxLength, set.MaxMessages)
	limit(policy.MaxBytes, set.MaxBytes)
	limit(policy.TTL, uint64(set.TTL.Milliseconds()))
	// A subscription that is not required drops its oldest messages, as an AMQP queue does by default.
	if set.Overflow != client.OverflowDropOldest && (s.Topic() == "" || s.required()) {
		keys = keys.With(policy.Overflow, table.Text("reject-publish"))
	}
	covered := slices.Concat(policy.SettingKeys, []string{"max-messages", "max-bytes", "ttl", "overflow", "lease"}) // AMQP has no leases
	return keys, slices.DeleteFunc(Options(*set), func(o Option) bool { return slices.Contains(covered, o.Flag) })
}

// keyValue returns the value of a setting in a policy.
func keyValue(s *settings.Setting, q *settings.Queue) table.Value {
	v := s.Get(q)
	if on, isSwitch := v.(bool); isSwitch {
		return table.Bool(on)
	}
	text := s.Format(v)
	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		return table.Int(n)
	}
	return table.Text(text)
}

// policyCommand returns the command that sets a policy for one queue of the default vhost.
func policyCommand(queue, definition string) string {
	return policyIn(vhost.Default, queue, definition)
}

func policyIn(v vhost.Name, queue, definition string) string {
	c := remedy.Ferry("policy set", queue, "^"+regexp.QuoteMeta(queue)+"$", definition).Flag("--apply-to", "queues")
	if v != vhost.Default {
		c = c.Flag("--vhost", string(v))
	}
	return c.String()
}

// programSteps returns what publishers and consumers do.
func (s *Setup) programSteps() (steps []string) {
	n := s.Needs.complete()
	add := func(needed bool, format string, args ...any) {
		if needed {
			steps = append(steps, fmt.Sprintf(format, args...))
		}
	}
	add(s.Topic() != "", "Publish to an exchange, to which each service binds a queue like this one.")
	add(n.Order == OrderGroup, "Give each message the header %s, with its customer, order or device.", message.GroupHeader)
	add(n.Order == OrderAll, "Give all messages the header %s, with the same value.", message.GroupHeader)
	add(s.Settings.Fair, "Give each message the header %s, with its customer.", message.TenantHeader)
	add(n.Order == OrderUrgent, "Give urgent messages the property priority.")
	add(n.Order == OrderUrgent && s.Settings.Durability != client.DurabilityMemory, "Declare a quorum queue, which has priorities.")
	add(s.Settings.Dedup > 0, "Give each message the header %s, with an ID that stays the same when it is published again.", message.DedupHeader)
	add(n.Answer == Yes, "Give each request the properties reply_to and correlation_id.")
	add(s.required(), "Switch on publisher confirms.")
	when := "after"
	if !n.Acks() {
		when = "before"
	}
	add(true, "Set a prefetch of %d in each process (basic.qos), and ack each message %s its work.", s.Prefetch, when)
	return steps
}
