package settings

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Line is the title of a line of `ferry queue show`, which describes some settings in words.
type Line string

const (
	LineTarget       Line = "Dead letters move to"
	LineRules        Line = "Options"
	LineLimits       Line = "Limits"
	LineLetterLimits Line = "Limits of the dead-letter queue"
	LineFailures     Line = "Failure limit"
	LineLease        Line = "Lease"
	LineTTL          Line = "Time to live"
	LineRetry        Line = "Retry"
	LinePriorities   Line = "Priorities"
	LineGroups       Line = "Message groups"
	LineConsumers    Line = "Consumers at a time"
	LineTenants      Line = "Tenants"
	LineDedup        Line = "Deduplication window"
	LineRate         Line = "Dispatch rate"

	// These are shown with the state of the queue, and not by Describe.
	LineBreaker    Line = "Breaker"
	LineDurability Line = "Durability"
)

// Describe returns the title and the text of each line: first those that only some queues have, and then
// the others. more has texts to append to some lines.
func Describe(q *client.QueueInfo, more map[Line]string) (special, usual []string) {
	s := Of(q)
	add := func(title Line, text string) {
		if text != "" {
			usual = append(usual, string(title), text+more[title])
		}
	}
	add(LineTarget, targetText(q))
	add(LineRules, rulesText(q))
	special, usual = usual, nil
	add(LineLimits, limitsText(q))
	for _, l := range q.Limits() {
		add(Line("  --"+l.Name), l.String())
	}
	add(LineLetterLimits, sizeText(s.DLQMessages, s.DLQBytes))
	add(LineFailures, s.Text("failure-limit"))
	add(LineLease, s.Lease.String())
	add(LineTTL, s.ttlText())
	add(LineRetry, s.retryText())
	add(LinePriorities, either(s.StarvationGuard > 0, "a lower priority every "+api.Count(s.StarvationGuard, "message"),
		"a lower priority waits while there are higher ones"))
	add(LineGroups, "on failure: "+s.Text("group-failure")+"; at a time: "+s.Text("group-batch"))
	add(LineConsumers, either(s.Exclusive, "1", "any number"))
	add(LineTenants, either(s.Fair, "take turns", "ignored"))
	add(LineDedup, DedupText(s.Dedup, q.DedupIDs, s.DedupCapacity))
	add(LineRate, either(s.DispatchRate > 0, fmt.Sprintf("%s, bursts of %d", s.Rate().Text(), s.DispatchBurst), unlimited))
	for _, one := range All {
		if one.Line == "" {
			add(Line("--"+one.Flag), s.Text(one.Flag))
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
	rules.DispatchQuota = api.Rate{} // LineRate has it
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
