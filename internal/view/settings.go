package view

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/duration"
)

// The delays of a retry policy that names none.
const (
	DefaultRetryBase = time.Second
	DefaultRetryMax  = 5 * time.Minute
)

// Setting is a setting of a queue as a user gives it: as a flag, or as a field of JSON.
type Setting struct {
	Flag  string // without dashes
	Field string
	// Zero has the type of its values: uint64, int, bool, time.Duration, or string for a word.
	Zero    any
	Words   []string // all values of a word
	OwnForm bool     // people write it otherwise than its type: as a size, or with a word for no limit
	Default string   // as Format writes it
	Help    string

	Subscriptions, Topics bool // they have it too. A subscription uses the deduplication window of its topic

	form form
	get  func(*client.QueueSettings) any
	set  func(*client.QueueSettings, any) error
}

type settings = client.QueueSettings

// AllSettings has every field of client.QueueSettings.
var AllSettings = []*Setting{
	setting("max-messages", "max_messages", plain, func(q *settings) *uint64 { return &q.MaxMessages }).
		described("0", "limit of messages in the queue; 0: no limit"),
	setting("max-bytes", "max_bytes", plain, func(q *settings) *uint64 { return &q.MaxBytes }).
		described("0", "limit of bytes in the queue (like 64MiB); 0: no limit").written(sizeForm),
	word("overflow", "overflow", OverflowWords, func(q *settings) *client.Overflow { return &q.Overflow }).
		described("reject", "what a full queue does with a new message: reject, drop-oldest or drop-new"),
	setting("failure-limit", "failure_limit", betweenOr(client.FailureLimitUnlimited, 1, math.MaxInt32), func(q *settings) *int { return &q.FailureLimit }).
		described("10", "failures after which a message is dead-lettered, or unlimited").written(countOr(Unlimited, client.FailureLimitUnlimited)),
	setting("lease", "lease_ms", between(client.MinLease, client.MaxLease), func(q *settings) *time.Duration { return &q.Lease }).
		described("1m", "time until an unsettled message goes to another consumer"),
	setting("dlq-max-messages", "dlq_max_messages", plain, func(q *settings) *uint64 { return &q.DLQMessages }).
		described("0", "limit of the dead-letter queue; 0: none"),
	setting("dlq-max-bytes", "dlq_max_bytes", plain, func(q *settings) *uint64 { return &q.DLQBytes }).
		described("0", "limit of the dead-letter queue; 0: none").written(sizeForm),

	setting("ttl", "ttl_ms", betweenOr(0, time.Millisecond, client.MaxTTL), func(q *settings) *time.Duration { return &q.TTL }).
		described("0s", "time until a message expires; 0: never"),
	setting("expired-to-dlq", "expired_to_dlq", plain, func(q *settings) *bool { return &q.ExpiredDead }).
		described("false", "dead-letter expired messages instead of dropping them"),
	word("retry", "retry", RetryWords, func(q *settings) *client.RetryKind { return &q.Retry.Kind }).
		described("exponential", "how the delays between attempts grow: exponential, linear, fixed or immediate"),
	setting("retry-base", "retry_base_ms", between(time.Millisecond, client.MaxRetryDelay), func(q *settings) *time.Duration { return &q.Retry.Base }).
		described(duration.Format(DefaultRetryBase), "delay after the first failure"),
	setting("retry-max", "retry_max_ms", between(time.Millisecond, client.MaxRetryDelay), func(q *settings) *time.Duration { return &q.Retry.Max }).
		described(duration.Format(DefaultRetryMax), "longest delay"),
	setting("retry-factor", "retry_factor", between(1, math.MaxUint32), func(q *settings) *int { return &q.Retry.Factor }).
		described("2", "growth of the delay with --retry exponential"),

	setting("starvation-guard", "starvation_guard", betweenOr(client.StarvationGuardOff, 1, math.MaxInt32), func(q *settings) *int { return &q.StarvationGuard }).
		described("20", "after this number of messages, deliver one of a lower priority; or off").written(countOr(Off, client.StarvationGuardOff)),
	word("group-failure", "group_failure", GroupFailureWords, func(q *settings) *client.GroupFailure { return &q.GroupFailure }).
		described("block", "what a message group does when its first message fails: block, park, dlq-group or skip"),
	setting("group-batch", "group_batch", between(1, client.MaxGroupBatch), func(q *settings) *int { return &q.GroupBatch }).
		described("1", "messages of a group that a consumer may hold at the same time"),
	setting("exclusive", "exclusive", plain, func(q *settings) *bool { return &q.Exclusive }).
		described("false", "deliver to one consumer; the others are on standby"),
	setting("fair", "fair", plain, func(q *settings) *bool { return &q.Fair }).
		described("false", "tenants take turns"),

	setting("breaker", "breaker", plain, func(q *settings) *bool { return &q.Breaker }).
		described("false", "stop deliveries while most attempts fail (circuit breaker)"),
	setting("dispatch-rate", "dispatch_rate", between(0, math.MaxUint32), func(q *settings) *int { return &q.DispatchRate }).
		described("0", "limit of deliveries per second; 0: no limit"),
	setting("dispatch-burst", "dispatch_burst", between(0, math.MaxUint32), func(q *settings) *int { return &q.DispatchBurst }).
		described("0", "limit of deliveries at once; 0: a tenth of the rate"),

	word("durability", "durability", DurabilityWords, func(q *settings) *client.Durability { return &q.Durability }).
		described("disk", "where a majority has a message when it is confirmed: disk, or memory, which is faster and loses the last seconds if a majority crashes").ofAll(),
	setting("dedup-window", "dedup_window_ms", betweenOr(0, client.MinDedup, client.MaxDedup), func(q *settings) *time.Duration { return &q.Dedup }).
		described("0s", "how long a --dedup-id is remembered, 1s to 168h; 0: no deduplication").ofTopicsAndQueues(),
	setting("dedup-capacity", "dedup_capacity", between(0, client.MaxDedupCapacity), func(q *settings) *int { return &q.DedupCapacity }).
		described("0", "limit of remembered IDs; required with a window").ofTopicsAndQueues(),
}

func setting[V any](flag, field string, check func(V) (V, error), at func(*settings) *V) *Setting {
	var zero V
	return &Setting{Flag: flag, Field: field, Zero: zero, Subscriptions: true, form: usualForm(zero),
		get: func(q *settings) any { return *at(q) },
		set: func(q *settings, v any) (err error) {
			*at(q), err = check(v.(V))
			return err
		}}
}

// word returns a setting whose values are words. The value of a word is its index.
func word[T ~uint8](flag, field string, words []string, at func(*settings) *T) *Setting {
	return &Setting{Flag: flag, Field: field, Zero: "", Words: words, Subscriptions: true, form: usualForm(""),
		get: func(q *settings) any {
			if i := int(*at(q)); i < len(words) {
				return words[i]
			}
			return fmt.Sprint(*at(q)) // a newer cluster knows it
		},
		set: func(q *settings, v any) (err error) {
			*at(q), err = OneOf[T](words)(v.(string))
			return err
		}}
}

func (s *Setting) described(byDefault, help string) *Setting {
	s.Default, s.Help = byDefault, help
	return s
}

func (s *Setting) written(f form) *Setting {
	s.form, s.OwnForm = f, true
	return s
}

func (s *Setting) ofAll() *Setting {
	s.Topics = true
	return s
}

func (s *Setting) ofTopicsAndQueues() *Setting {
	s.Topics, s.Subscriptions = true, false
	return s
}

// Check returns why the setting cannot have a value, which has the type of Zero.
func (s *Setting) Check(v any) error { return s.set(new(settings), v) }

// Set gives the setting a value in q, or returns the error of Check. Other settings stay as they are.
func (s *Setting) Set(q *client.QueueSettings, v any) error { return s.set(q, v) }

// Parse reads a value as people write it, and checks it.
func (s *Setting) Parse(text string) (any, error) {
	v, err := s.form.parse(text)
	if err != nil {
		return nil, err
	}
	return v, s.Check(v)
}

// Format returns the text that Parse reads as v.
func (s *Setting) Format(v any) string { return s.form.format(v) }

// Get returns the value of the setting in q. A zero that stands for the default is returned as the default.
func (s *Setting) Get(q client.QueueSettings) any {
	v := s.get(&q)
	if v == s.Zero {
		v, _ = s.Parse(s.Default)
	}
	return v
}

func plain[T any](v T) (T, error) { return v, nil }

func between[T cmp.Ordered](least, most T) func(T) (T, error) {
	return func(v T) (T, error) {
		if v < least || v > most {
			return v, fmt.Errorf("%v is not within %v and %v", v, least, most)
		}
		return v, nil
	}
}

// betweenOr is like between, and also accepts the value that turns the setting off.
func betweenOr[T ~int | ~int64](off, least, most T) func(T) (T, error) {
	return func(v T) (T, error) {
		if v != off && (v < least || v > most) {
			return v, fmt.Errorf("%v is neither %d nor within %v and %v", v, off, least, most)
		}
		return v, nil
	}
}

// OneOf returns a parser of words. The value of a word is its index.
func OneOf[T ~uint8](all []string) func(string) (T, error) {
	return func(text string) (T, error) {
		i := slices.Index(all, text)
		if i < 0 {
			return 0, fmt.Errorf("%q is none of %s", text, strings.Join(all, ", "))
		}
		return T(i), nil
	}
}

// Change has the settings that a user has given.
type Change struct {
	Values map[*Setting]any // each has passed Check
	Flags  bool             // errors name flags instead of fields
}

// Apply returns q with the given settings. The error has all that do not fit together.
func (c Change) Apply(q client.QueueSettings) (client.QueueSettings, error) {
	before := q
	for s, v := range c.Values {
		if err := s.set(&q, v); err != nil {
			return before, fmt.Errorf("%s: %w", c.name(s.Flag), err)
		}
	}
	c.follow(&q, before)
	return q, c.together(&q)
}

func byFlag(flag string) *Setting {
	return AllSettings[slices.IndexFunc(AllSettings, func(s *Setting) bool { return s.Flag == flag })]
}

func (c Change) has(flag string) bool { return c.Values[byFlag(flag)] != nil }

// name returns the name under which the user knows a setting.
func (c Change) name(flag string) string {
	if c.Flags {
		return "--" + flag
	}
	return byFlag(flag).Field
}

// follow resets settings that depend on a changed one: the capacity of a window
// that is removed, and a burst that was derived from the old rate.
func (c Change) follow(q *settings, before settings) {
	if q.Dedup == 0 && !c.has("dedup-capacity") {
		q.DedupCapacity = 0
	}
	derived := before.DispatchBurst == max(1, before.DispatchRate/10)
	if (q.DispatchRate == 0 || derived) && !c.has("dispatch-burst") && q.DispatchRate != before.DispatchRate {
		q.DispatchBurst = 0
	}
}

// together checks given settings that depend on each other.
func (c Change) together(q *settings) error {
	var wrong []error
	needs := func(flag, other string) {
		wrong = append(wrong, fmt.Errorf("%s: it needs %s", c.name(flag), c.name(other)))
	}
	base, most := cmp.Or(q.Retry.Base, DefaultRetryBase), cmp.Or(q.Retry.Max, DefaultRetryMax)
	if (c.has("retry-base") || c.has("retry-max")) && base > most {
		wrong = append(wrong, fmt.Errorf("%s: %v is above %s, %v", c.name("retry-base"), base, c.name("retry-max"), most))
	}
	if c.has("dispatch-burst") && q.DispatchBurst > 0 && q.DispatchRate == 0 {
		needs("dispatch-burst", "dispatch-rate")
	}
	switch {
	case !c.has("dedup-window") && !c.has("dedup-capacity"):
	case q.Dedup > 0 && q.DedupCapacity == 0:
		needs("dedup-window", "dedup-capacity")
	case q.Dedup == 0 && q.DedupCapacity > 0:
		needs("dedup-capacity", "dedup-window")
	}
	return errors.Join(wrong...)
}

// ApplyToSubscription is like Apply, and also checks a given overflow: only a required
// subscription refuses messages, and only another one drops new ones.
func (c Change) ApplyToSubscription(q client.QueueSettings, required bool) (client.QueueSettings, error) {
	q, err := c.Apply(q)
	switch {
	case err != nil || !c.has("overflow"):
	case q.Overflow == client.OverflowReject && !required:
		word := "required"
		if c.Flags {
			word = "--required"
		}
		err = fmt.Errorf("%s reject: a subscription that refuses messages needs %s", c.name("overflow"), word)
	case q.Overflow == client.OverflowDropNew && required:
		err = fmt.Errorf("%s drop-new: a required subscription would miss messages; it takes reject or drop-oldest", c.name("overflow"))
	}
	return q, err
}

// Update returns the settings of an existing queue or subscription with the given ones.
func (c Change) Update(q client.QueueInfo) (client.QueueSettings, error) {
	if q.Topic != "" {
		return c.ApplyToSubscription(q.Settings, q.Required)
	}
	return c.Apply(q.Settings)
}

// Topic returns the settings of a new topic.
func (c Change) Topic() (client.TopicSettings, error) {
	q, err := c.Apply(settings{})
	return client.TopicSettings{Dedup: q.Dedup, DedupCapacity: q.DedupCapacity, Durability: q.Durability}, err
}
