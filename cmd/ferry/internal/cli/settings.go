package cli

import (
	"cmp"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/bytesize"
	"github.com/ferrymq/ferrymq/internal/view"
)

const (
	unlimited = "unlimited"
	off       = "off"

	defaultRetryBase = time.Second
	defaultRetryMax  = 5 * time.Minute
)

// settings are the flags of the settings of a queue.
type settings struct {
	flags *pflag.FlagSet
	all   []setting
}

type setting struct {
	name string
	set  func(*client.QueueSettings) error
}

func addSettings(c *cobra.Command) *settings {
	f := c.Flags()
	s := &settings{flags: f}
	type q = client.QueueSettings

	plain(s, "max-messages", f.Uint64("max-messages", 0, "limit of messages in the queue; 0: no limit"), func(q *q) *uint64 { return &q.MaxMessages })
	parsed(s, "max-bytes", f.String("max-bytes", "0", "limit of bytes in the queue (like 64MiB); 0: no limit"), parseSize, func(q *q) *uint64 { return &q.MaxBytes })
	parsed(s, "overflow", f.String("overflow", "reject", "what a full queue does with a new message: reject, drop-oldest or drop-new"), oneOf[client.Overflow](view.OverflowWords), func(q *q) *client.Overflow { return &q.Overflow })
	parsed(s, "failure-limit", f.String("failure-limit", "10", "failures after which a message is dead-lettered, or unlimited"), parseFailureLimit, func(q *q) *int { return &q.FailureLimit })
	parsed(s, "lease", f.Duration("lease", time.Minute, "time until an unsettled message goes to another consumer"), between(client.MinLease, client.MaxLease), func(q *q) *time.Duration { return &q.Lease })
	plain(s, "dlq-max-messages", f.Uint64("dlq-max-messages", 0, "limit of the dead-letter queue; 0: none"), func(q *q) *uint64 { return &q.DLQMessages })
	parsed(s, "dlq-max-bytes", f.String("dlq-max-bytes", "0", "limit of the dead-letter queue; 0: none"), parseSize, func(q *q) *uint64 { return &q.DLQBytes })

	parsed(s, "ttl", f.Duration("ttl", 0, "time until a message expires; 0: never"), betweenOrZero(time.Millisecond, client.MaxTTL), func(q *q) *time.Duration { return &q.TTL })
	plain(s, "expired-to-dlq", f.Bool("expired-to-dlq", false, "dead-letter expired messages instead of dropping them"), func(q *q) *bool { return &q.ExpiredDead })
	parsed(s, "retry", f.String("retry", "exponential", "how the delays between attempts grow: exponential, linear, fixed or immediate"), oneOf[client.RetryKind](view.RetryWords), func(q *q) *client.RetryKind { return &q.Retry.Kind })
	parsed(s, "retry-base", f.Duration("retry-base", defaultRetryBase, "delay after the first failure"), between(time.Millisecond, client.MaxRetryDelay), func(q *q) *time.Duration { return &q.Retry.Base })
	parsed(s, "retry-max", f.Duration("retry-max", defaultRetryMax, "longest delay"), between(time.Millisecond, client.MaxRetryDelay), func(q *q) *time.Duration { return &q.Retry.Max })
	parsed(s, "retry-factor", f.Int("retry-factor", 2, "growth of the delay with --retry exponential"), between(1, math.MaxUint32), func(q *q) *int { return &q.Retry.Factor })

	parsed(s, "starvation-guard", f.String("starvation-guard", "20", "after this number of messages, deliver one of a lower priority; or off"), parseGuard, func(q *q) *int { return &q.StarvationGuard })
	parsed(s, "group-failure", f.String("group-failure", "block", "what a message group does when its first message fails: block, park, dlq-group or skip"), oneOf[client.GroupFailure](view.GroupFailureWords), func(q *q) *client.GroupFailure { return &q.GroupFailure })
	parsed(s, "group-batch", f.Int("group-batch", 1, "messages of a group that a consumer may hold at the same time"), between(1, client.MaxGroupBatch), func(q *q) *int { return &q.GroupBatch })
	plain(s, "exclusive", f.Bool("exclusive", false, "deliver to one consumer; the others are on standby"), func(q *q) *bool { return &q.Exclusive })
	plain(s, "fair", f.Bool("fair", false, "tenants take turns"), func(q *q) *bool { return &q.Fair })

	plain(s, "breaker", f.Bool("breaker", false, "stop deliveries while most attempts fail (circuit breaker)"), func(q *q) *bool { return &q.Breaker })
	parsed(s, "dispatch-rate", f.Int("dispatch-rate", 0, "limit of deliveries per second; 0: no limit"), between(0, math.MaxUint32), func(q *q) *int { return &q.DispatchRate })
	parsed(s, "dispatch-burst", f.Int("dispatch-burst", 0, "limit of deliveries at once; 0: a tenth of the rate"), between(0, math.MaxUint32), func(q *q) *int { return &q.DispatchBurst })

	s.addDurability(c)
	words(c, "overflow", view.OverflowWords)
	words(c, "retry", view.RetryWords)
	words(c, "group-failure", view.GroupFailureWords)
	return s
}

// addDurability adds the durability of a queue, subscription or topic.
func (s *settings) addDurability(c *cobra.Command) *settings {
	given := s.flags.String("durability", "disk", "where a majority has a message when it is confirmed: disk, or memory, which is faster and loses the last seconds if a majority crashes")
	parsed(s, "durability", given, parseDurability, func(q *client.QueueSettings) *client.Durability { return &q.Durability })
	words(c, "durability", view.DurabilityWords)
	return s
}

var parseDurability = oneOf[client.Durability](view.DurabilityWords)

// addDedup adds the deduplication window of a queue or topic. A subscription has none: it
// uses that of its topic.
func (s *settings) addDedup() *settings {
	f := s.flags
	type q = client.QueueSettings

	parsed(s, "dedup-window", f.Duration("dedup-window", 0, "how long a --dedup-id is remembered, 1s to 168h; 0: no deduplication"), betweenOrZero(client.MinDedup, client.MaxDedup), func(q *q) *time.Duration { return &q.Dedup })
	parsed(s, "dedup-capacity", f.Int("dedup-capacity", 0, "limit of remembered IDs; required with a window"), between(0, client.MaxDedupCapacity), func(q *q) *int { return &q.DedupCapacity })
	return s
}

// plain adds a setting that is the value of its flag.
func plain[T any](s *settings, name string, given *T, at func(*client.QueueSettings) *T) {
	parsed(s, name, given, func(v T) (T, error) { return v, nil }, at)
}

// parsed adds a setting that parse makes from the value of its flag.
func parsed[F, T any](s *settings, name string, given *F, parse func(F) (T, error), at func(*client.QueueSettings) *T) {
	s.all = append(s.all, setting{name, func(q *client.QueueSettings) error {
		v, err := parse(*given)
		if err == nil {
			*at(q) = v
		}
		return err
	}})
}

// any reports whether a setting was given.
func (s *settings) any() bool {
	for _, one := range s.all {
		if s.flags.Changed(one.name) {
			return true
		}
	}
	return false
}

// apply changes the settings whose flags are given.
func (s *settings) apply(q client.QueueSettings) (client.QueueSettings, error) {
	before := q
	if err := s.set(&q); err != nil {
		return q, err
	}
	s.follow(&q, before)
	return q, s.together(&q)
}

// check checks the value of each given flag.
func (s *settings) check() error { return s.set(new(client.QueueSettings)) }

func (s *settings) set(q *client.QueueSettings) error {
	var wrong []error
	for _, one := range s.all {
		if !s.flags.Changed(one.name) {
			continue
		}
		if err := one.set(q); err != nil {
			wrong = append(wrong, usagef("--%s: %w", one.name, err))
		}
	}
	return mistakes(wrong...)
}

// together checks given settings that depend on each other.
func (s *settings) together(q *client.QueueSettings) error {
	given := s.flags.Changed
	var wrong []error
	base, most := cmp.Or(q.Retry.Base, defaultRetryBase), cmp.Or(q.Retry.Max, defaultRetryMax)
	if (given("retry-base") || given("retry-max")) && base > most {
		wrong = append(wrong, usagef("--retry-base: %v is above --retry-max, %v", base, most))
	}
	if given("dispatch-burst") && q.DispatchBurst > 0 && q.DispatchRate == 0 {
		wrong = append(wrong, usagef("--dispatch-burst: it needs --dispatch-rate"))
	}
	if given("dedup-window") || given("dedup-capacity") {
		wrong = append(wrong, dedupMistake(q.Dedup, q.DedupCapacity))
	}
	return mistakes(wrong...)
}

// dedupMistake checks that a deduplication window has both of its settings or none.
func dedupMistake(window time.Duration, capacity int) error {
	switch {
	case window > 0 && capacity == 0:
		return usagef("--dedup-window: it needs --dedup-capacity")
	case window == 0 && capacity > 0:
		return usagef("--dedup-capacity: it needs --dedup-window")
	}
	return nil
}

// follow resets settings that depend on a changed one: the capacity of a window
// that is removed, and a burst that was derived from the old rate.
func (s *settings) follow(q *client.QueueSettings, before client.QueueSettings) {
	if q.Dedup == 0 && !s.flags.Changed("dedup-capacity") {
		q.DedupCapacity = 0
	}
	derived := before.DispatchBurst == max(1, before.DispatchRate/10)
	if (q.DispatchRate == 0 || derived) && !s.flags.Changed("dispatch-burst") && q.DispatchRate != before.DispatchRate {
		q.DispatchBurst = 0
	}
}

func parseSize(text string) (uint64, error) {
	n, err := bytesize.Parse(text)
	return uint64(n), err
}

// oneOf parses a word. Its value is its index.
func oneOf[T ~uint8](all []string) func(string) (T, error) {
	return func(text string) (T, error) {
		for i, word := range all {
			if word == text {
				return T(i), nil
			}
		}
		return 0, usagef("%q is none of %s", text, strings.Join(all, ", "))
	}
}

func parseFailureLimit(text string) (int, error) {
	if text == unlimited {
		return client.FailureLimitUnlimited, nil
	}
	return parseCount(text, unlimited)
}

func parseGuard(text string) (int, error) {
	if text == off {
		return client.StarvationGuardOff, nil
	}
	return parseCount(text, off)
}

// parseCount parses a positive number. none is the word that stands for no limit.
func parseCount(text, none string) (int, error) {
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil || n < 1 {
		return 0, usagef("%q is neither %q nor a number within 1 and %d", text, none, math.MaxInt32)
	}
	return int(n), nil
}
