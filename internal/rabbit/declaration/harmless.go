package declaration

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// This file decides which keys of a policy the leader may give a queue in place of a client. The client may have
// been stopped on purpose, or may still be making the bindings that the policy needs.
//
// The rules compare the settings of the queue, and not two policies: a removed key can uncover a lower default,
// and a raised one can replace a still higher value from an update. They ignore how many messages the queue has,
// because more can arrive at any time.

// keyRule has keys that change only together, and reports whether a change of their settings needs a command.
type keyRule struct {
	keys  []string
	harms func(was, next *settings.Queue) bool
}

// keyRules has each key for queues once. A key comes after those that can make its change harmless.
var keyRules = withOtherSettings([]keyRule{
	{[]string{policy.TTL}, func(was, next *settings.Queue) bool { return lowers(was.TTL, next.TTL) || next.MinAge < was.MinAge }},
	{[]string{policy.Expires}, func(was, next *settings.Queue) bool { return lowers(was.ExpiresAfter, next.ExpiresAfter) }},
	{[]string{"dlq-ttl"}, func(was, next *settings.Queue) bool { return lowers(was.DeadLetterTTL, next.DeadLetterTTL) }},
	{[]string{policy.MaxLength}, func(was, next *settings.Queue) bool { return lowersLength(was.MaxReady, next.MaxReady) }},
	{[]string{policy.MaxBytes}, func(was, next *settings.Queue) bool { return lowersLength(was.MaxReadyBytes, next.MaxReadyBytes) }},
	{[]string{policy.Overflow}, func(was, next *settings.Queue) bool {
		return was.RefuseWhenFull && !next.RefuseWhenFull && (next.MaxReady != nil || next.MaxReadyBytes != nil)
	}},
	{[]string{policy.DeadExchange, policy.DeadKey}, func(was, next *settings.Queue) bool {
		return !reflect.DeepEqual(was.DeadLetterRoute, next.DeadLetterRoute) || was.ExpiredDead != next.ExpiredDead
	}},
	{[]string{"dead-letter-strategy"}, ends(func(q *settings.Queue) bool {
		d, _ := inLabels(q.Labels)
		return d.is(argDeadStrategy, atLeastOnce) && (q.DeadLetterRoute != nil || q.DeadLetterTarget != "")
	})},
	{[]string{policy.KeepRejected}, ends(func(q *settings.Queue) bool { return q.KeepRejected })},
	{[]string{policy.DropDead}, ends(func(q *settings.Queue) bool { return !q.DropDeadLetters }, keepsByKey)},
	{[]string{policy.DeliveryLimit, "failure-limit"}, func(was, next *settings.Queue) bool {
		limit := func(q *settings.Queue) int { return cmp.Or(q.FailureLimit, api.DefaultFailureLimit) }
		return lowers(limit(was), limit(next)) || (keepsFailed(was) && !keepsFailed(next))
	}},
	{[]string{policy.ConsumerTimeout}, func(was, next *settings.Queue) bool { return lowers(TimeoutOf(was.Labels), TimeoutOf(next.Labels)) }},

	// A queue that delivers more slowly can reach its TTL or its length limit.
	{[]string{"dispatch-rate", "dispatch-burst"}, func(was, next *settings.Queue) bool {
		burst := cmp.Or(next.DispatchBurst, max(1, next.DispatchRate/10))
		return next.Rate().Below(was.Rate()) || (next.DispatchRate > 0 && burst < was.DispatchBurst)
	}},

	// A duplicate is confirmed and dropped.
	{windowKeys, func(was, next *settings.Queue) bool {
		return next.Dedup > 0 && (next.Dedup != was.Dedup || next.DedupCapacity < was.DedupCapacity)
	}},
	{[]string{policy.Unique, policy.UniqueReplace}, func(was, next *settings.Queue) bool {
		return next.Unique && (!was.Unique || next.UniqueReplace != was.UniqueReplace)
	}},

	{slices.Concat(policy.RetryKeys, []string{"retry", "retry-base", "retry-max", "retry-factor", "breaker", policy.Fair}),
		func(_, _ *settings.Queue) bool { return false }},
})

// withOtherSettings adds a rule for each setting of policies that has none. Any change of it needs a command, except
// that a limit is raised or removed.
func withOtherSettings(rules []keyRule) []keyRule {
	for _, s := range settings.All {
		if !s.InPolicies() || slices.ContainsFunc(rules, func(r keyRule) bool { return slices.Contains(r.keys, s.Flag) }) {
			continue
		}
		rules = append(rules, keyRule{[]string{s.Flag}, func(was, next *settings.Queue) bool {
			if s.Policy.Limit && s.Kind == settingtable.Count {
				return lowers(s.Get(was).(uint64), s.Get(next).(uint64))
			}
			return s.Get(was) != s.Get(next)
		}})
	}
	return rules
}

// lowers reports whether a limit is added or lowered. Only a positive value is a limit.
func lowers[T cmp.Ordered](was, next T) bool {
	var none T
	return next > none && (was <= none || next < was)
}

func lowersLength(was, next *uint64) bool { return next != nil && (was == nil || *next < *was) }

// ends returns the rule that a queue must not lose any of some ways to keep messages.
func ends(ways ...func(*settings.Queue) bool) func(was, next *settings.Queue) bool {
	return func(was, next *settings.Queue) bool {
		return slices.ContainsFunc(ways, func(keeps func(*settings.Queue) bool) bool { return keeps(was) && !keeps(next) })
	}
}

// keepsByKey reports whether the key "drop-dead-letters" makes rejected messages wait for a route.
func keepsByKey(q *settings.Queue) bool {
	_, hasKey := PolicyOf(q.Labels).Settings.Get(policy.DropDead)
	return hasKey && !q.DropDeadLetters && q.DeadLetterRoute != nil
}

func harms(was, next *settings.Queue) bool {
	return slices.ContainsFunc(keyRules, func(r keyRule) bool { return r.harms(was, next) })
}

// harmlessPart returns the policies that a queue has, with those keys of c that need no command. It has the former
// names and no owner. So the queue's label still differs from c, and any client's next update makes the rest.
func harmlessPart(native string, q settings.Queue, c policy.Choice, version int) policy.Choice {
	part := PolicyOf(q.Labels)
	for _, r := range keyRules {
		tried := part
		tried.Definition = withValues(part.Definition, c.Definition, r.keys)
		tried.Settings = withValues(part.Settings, c.Settings, r.keys)
		if tried.SameKeys(part) {
			continue
		}
		if next, _ := ChangePolicy(native, q, tried, version); !harms(&q, &next) {
			part = tried
		}
	}
	return part
}

// withValues returns a definition in which some keys are as in another one. It keeps the order of policy.Choose.
func withValues(definition, other table.Table, keys []string) (mixed table.Table) {
	for _, key := range slices.Concat(policy.Keys, policy.SettingKeys) {
		from := definition
		if slices.Contains(keys, key) {
			from = other
		}
		if v, ok := from.Get(key); ok {
			mixed = mixed.With(key, v)
		}
	}
	return mixed
}
