package settings

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Describe returns the title and the text of each line: first those that only some queues have, and then
// the others. more has texts to append to some lines.
func Describe(q *client.QueueInfo, more map[settingtable.Line]string) (special, usual []string) {
	s := Of(q)
	add := func(title settingtable.Line, text string) {
		if text != "" {
			usual = append(usual, string(title), text+more[title])
		}
	}
	add(settingtable.LineTarget, targetText(q))
	add(settingtable.LineRules, rulesText(q))
	special, usual = usual, nil
	add(settingtable.LineLimits, limitsText(q))
	for _, l := range q.Limits() {
		add(settingtable.Line("  --"+l.Name), l.String())
	}
	add(settingtable.LineLetterLimits, sizeText(s.DLQMessages, s.DLQBytes))
	add(settingtable.LineFailures, s.Text("failure-limit"))
	add(settingtable.LineLease, s.Lease.String())
	add(settingtable.LineTTL, s.ttlText())
	add(settingtable.LineRetry, s.retryText())
	add(settingtable.LinePriorities, either(s.StarvationGuard > 0, "a lower priority every "+api.Count(s.StarvationGuard, "message"),
		"a lower priority waits while there are higher ones"))
	add(settingtable.LineGroups, "on failure: "+s.Text("group-failure")+"; at a time: "+s.Text("group-batch"))
	add(settingtable.LineConsumers, either(s.Exclusive, "1", "any number"))
	add(settingtable.LineTenants, either(s.Fair, "take turns", "ignored"))
	add(settingtable.LineDedup, DedupText(s.Dedup, q.DedupIDs, s.DedupCapacity))
	add(settingtable.LineRate, either(s.DispatchRate > 0, fmt.Sprintf("%s, bursts of %d", s.Rate().Text(), s.DispatchBurst), settingtable.Unlimited))
	for _, one := range All {
		if one.Line == "" {
			add(settingtable.Line("--"+one.Flag), s.Text(one.Flag))
		}
	}
	return special, usual
}

// Text returns the value of the setting with a flag, as people write it.
func (q *Queue) Text(flag string) string {
	s := ByFlag(flag)
	return s.Format(s.Get(q))
}

func either(first bool, a, b string) string {
	if first {
		return a
	}
	return b
}

func targetText(q *client.QueueInfo) string {
	if !forwards(q) {
		return ""
	}
	text := either(q.Rules.DeadLetterRoute.Set, q.Rules.DeadLetterRoute.Text(), q.DeadLetterTarget)
	if q.DeadLetterOwner != "" {
		text += ", with the rights of " + q.DeadLetterOwner
	}
	if q.Rules.DeadLetterTTLMs > 0 {
		text += "; they do not expire while they wait for that"
	}
	return text
}

func rulesText(q *client.QueueInfo) string {
	rules := q.Rules
	rules.DispatchQuota = api.Rate{}                           // LineRate has it
	if rules.MaxPriority == api.LimitOf(api.HighestPriority) { // it leaves the queue the levels that AMQP has declared
		rules.MaxPriority.Max = uint64(max(api.HighestPriority, vhost.MaxPriority(q.AMQPDeclaration)))
	}
	if forwards(q) {
		rules.DeadLetterRoute, rules.DropDeadLetters = api.DeadLetterRoute{}, false // it has no effect then
	}
	return strings.Join(rules.Texts(), "; ")
}

func limitsText(q *client.QueueInfo) string {
	var bounds, overflows []string
	for _, l := range q.Limits() {
		bounds, overflows = append(bounds, l.MaxText()), append(overflows, l.Overflow.String())
	}
	if bounds == nil {
		return sizeText(0, 0) + "; when full: " + q.Settings.Overflow.String()
	}
	return strings.Join(bounds, ", ") + "; when full: " + strings.Join(slices.Compact(overflows), " or ")
}

func sizeText(messages, bytes uint64) string {
	return either(messages > 0, api.Count(messages, "message"), "any number of messages") + ", " +
		either(bytes > 0, bytesize.Bytes(bytes).Rounded(), "any number of bytes")
}

func (q *Queue) ttlText() string {
	if q.TTL == 0 {
		return either(q.ExpiredDead, "none; expired messages are dead-lettered", "none")
	}
	return q.TTL.String() + either(q.ExpiredDead, ", then dead-lettered", ", then dropped")
}

func (q *Queue) retryText() string {
	switch r := q.Retry; {
	case r.Kind == client.RetryImmediate:
		return r.Kind.String()
	case r.Base > r.Max:
		return fmt.Sprintf("%v: %v each time, because retry-max limits the retry-base of %v", r.Kind, r.Max, r.Base)
	case r.Kind == client.RetryFixed:
		return fmt.Sprintf("%v: %v", r.Kind, r.Base)
	case r.Kind == client.RetryExponential:
		return fmt.Sprintf("%v: %v, each %d times the one before, at most %v", r.Kind, r.Base, r.Factor, r.Max)
	default:
		return fmt.Sprintf("%v: %v, at most %v", r.Kind, r.Base, r.Max)
	}
}

// DedupText describes the deduplication window of a queue or topic.
func DedupText(window time.Duration, ids uint64, capacity int) string {
	return either(window > 0, fmt.Sprintf("%v, %d of %d ids", window, ids, capacity), "none")
}
