package view

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Options is the JSON of the options that a queue has, without its labels and its target.
type Options struct {
	Owned              bool    `json:"owned,omitempty"`
	OwnerDetached      bool    `json:"owner_detached,omitempty"`
	AutoDelete         bool    `json:"auto_delete,omitempty"`
	ExpiresAfterMillis uint64  `json:"expires_after_ms,omitempty"`
	MaxReady           *uint64 `json:"max_ready,omitempty"`
	MaxReadyBytes      *uint64 `json:"max_ready_bytes,omitempty"`
	RefuseWhenFull     bool    `json:"refuse_when_full,omitempty"`
	MaxPriority        *uint64 `json:"max_priority,omitempty"`
	DropDeadLetters    bool    `json:"drop_dead_letters,omitempty"`
	DeadLetterExchange *string `json:"dead_letter_exchange,omitempty"` // "": the default exchange
	DeadLetterKey      *string `json:"dead_letter_key,omitempty"`
	DLQTTLMillis       uint64  `json:"dlq_ttl_ms,omitempty"`
	Unique             bool    `json:"unique,omitempty"`
	UniqueReplace      bool    `json:"unique_replace,omitempty"`
	MinAgeMillis       uint64  `json:"min_age_ms,omitempty"`
}

func optionsOf(q *client.QueueInfo) Options {
	r, route := &q.Rules, &q.Rules.DeadLetterRoute
	return Options{
		Owned: r.Owned, OwnerDetached: q.OwnerDetached, AutoDelete: r.AutoDelete, ExpiresAfterMillis: r.ExpiresAfterMs,
		MaxReady: optional(r.MaxReady.Set, r.MaxReady.Max), MaxReadyBytes: optional(r.MaxReadyBytes.Set, r.MaxReadyBytes.Max),
		RefuseWhenFull: r.RefuseWhenFull, MaxPriority: optional(r.MaxPriority.Set, r.MaxPriority.Max), DropDeadLetters: r.DropDeadLetters,
		DeadLetterExchange: optional(route.Set, route.Exchange), DeadLetterKey: optional(route.HasKey, route.Key),
		DLQTTLMillis: r.DeadLetterTTLMs, Unique: r.Unique, UniqueReplace: r.UniqueReplace, MinAgeMillis: r.MinAgeMs,
	}
}

func optional[T any](set bool, v T) *T {
	if !set {
		return nil
	}
	return &v
}

// OptionKind says how the value of an option is written, and what it is as a number.
type OptionKind uint8

const (
	SwitchOption OptionKind = iota // 1: on; 0: off
	MillisOption                   // 0: none
	CountOption                    // -1: none
	BytesOption                    // -1: none
)

// None returns the value that removes an option.
func (k OptionKind) None() int64 {
	if k == CountOption || k == BytesOption {
		return -1
	}
	return 0
}

// Option is an option of queues that a user can give.
type Option struct {
	Field, Flag   string
	Kind          OptionKind
	Max           int64
	Help          string
	Subscriptions bool // they can have it too

	rule api.RuleSet
	get  func(r *rules) int64
	set  func(o *options, v int64)
}

type (
	rules   = client.QueueRules
	options = client.QueueOptions
)

// AllOptions lacks the owner, whose session would end with the command or request, and the dead-letter
// exchange.
var AllOptions = []*Option{
	switchOption("auto_delete", "auto-delete", api.RuleAutoDelete, "delete the queue after its last consumer",
		func(r *rules) bool { return r.AutoDelete }, func(o *options) { o.AutoDelete = true }),
	millisOption("expires_after_ms", "expires-after", api.RuleExpiresAfter,
		"delete the queue permanently after this long without a consumer or take; 0: never",
		func(r *rules) uint64 { return r.ExpiresAfterMs }, func(o *options, d time.Duration) { o.ExpiresAfter = d }),
	limitOption("max_ready", "max-ready", CountOption, math.MaxInt64, api.RuleMaxReady, "limit of ready messages, which may be 0; or off",
		func(r *rules) api.Limit { return r.MaxReady }, func(o *options, v int64) { o.MaxReady = new(uint64(v)) }),
	limitOption("max_ready_bytes", "max-ready-bytes", BytesOption, math.MaxInt64, api.RuleMaxReadyBytes,
		"limit of bytes in ready messages, which may be 0; or off",
		func(r *rules) api.Limit { return r.MaxReadyBytes }, func(o *options, v int64) { o.MaxReadyBytes = new(uint64(v)) }),
	switchOption("refuse_when_full", "refuse-when-full", api.RuleRefuseWhenFull,
		"refuse new messages at these two limits, instead of dead-lettering the oldest",
		func(r *rules) bool { return r.RefuseWhenFull }, func(o *options) { o.RefuseWhenFull = true }),
	limitOption("max_priority", "max-priority", CountOption, api.HighestPriority, api.RuleMaxPriority,
		"highest priority, 0 to 31; messages without one have 0; or off",
		func(r *rules) api.Limit { return r.MaxPriority }, func(o *options, v int64) { o.MaxPriority = new(uint8(v)) }),
	switchOption("drop_dead_letters", "drop-dead-letters", api.RuleDropDeadLetters,
		"delete rejected, expired and overflowed messages if they have no target",
		func(r *rules) bool { return r.DropDeadLetters }, func(o *options) { o.DropDeadLetters = true }),
	millisOption("dlq_ttl_ms", "dlq-ttl", api.RuleDeadLetterTTL,
		"delete dead letters permanently this long after they became one, also those that are there now; 0: never",
		func(r *rules) uint64 { return r.DeadLetterTTLMs }, func(o *options, d time.Duration) { o.DeadLetterTTL = d }),
	switchOption("unique", "unique", api.RuleUnique, "keep a deduplication ID taken for as long as its message is in the queue",
		func(r *rules) bool { return r.Unique }, func(o *options) { o.Unique = true }),
	switchOption("unique_replace", "unique-replace", api.RuleUniqueReplace, "be unique, and let a new message replace the waiting one with its ID",
		func(r *rules) bool { return r.UniqueReplace }, func(o *options) { o.UniqueReplace = true }),
	millisOption("min_age_ms", "min-age", api.RuleMinAge,
		"let no message expire before it has waited this long, also those that are there now; 0: only the TTL counts",
		func(r *rules) uint64 { return r.MinAgeMs }, func(o *options, d time.Duration) { o.MinAge = d }),
}

func option(o Option) *Option {
	var sample options
	o.set(&sample, 1)
	o.Subscriptions = sample.Rules().FitSubscription()
	return &o
}

func switchOption(field, flag string, rule api.RuleSet, help string, get func(*rules) bool, set func(*options)) *Option {
	return option(Option{Field: field, Flag: flag, Kind: SwitchOption, Max: 1, Help: help, rule: rule,
		get: func(r *rules) int64 { return switchValue(get(r)) },
		set: func(o *options, _ int64) { set(o) }})
}

func millisOption(field, flag string, rule api.RuleSet, help string, get func(*rules) uint64, set func(*options, time.Duration)) *Option {
	return option(Option{Field: field, Flag: flag, Kind: MillisOption, Max: api.TenYearsMillis, Help: help, rule: rule,
		get: func(r *rules) int64 { return int64(get(r)) },
		set: func(o *options, v int64) { set(o, time.Duration(v)*time.Millisecond) }})
}

func limitOption(field, flag string, kind OptionKind, most int64, rule api.RuleSet, help string, get func(*rules) api.Limit, set func(*options, int64)) *Option {
	return option(Option{Field: field, Flag: flag, Kind: kind, Max: most, Help: help, rule: rule, set: set,
		get: func(r *rules) int64 {
			if l := get(r); l.Set {
				return int64(min(l.Max, math.MaxInt64))
			}
			return kind.None()
		}})
}

func switchValue(on bool) int64 {
	if on {
		return 1
	}
	return 0
}

// Get returns the value of the option in r, which is Kind.None if it is not set.
func (o *Option) Get(r client.QueueRules) int64 { return o.get(&r) }

// Parse reads a value as people write it, and checks it.
func (o *Option) Parse(text string) (int64, error) {
	switch {
	case text == Off:
		return o.Kind.None(), nil
	case o.Kind == SwitchOption:
		on, err := parseSwitch(text)
		return switchValue(on), err
	case o.Kind == BytesOption:
		n, err := bytesize.Parse(text)
		return int64(min(uint64(n), uint64(o.Max))), err
	case o.Kind == MillisOption:
		d, err := duration.Parse(text)
		if err == nil && d != 0 && (d < time.Millisecond || d.Milliseconds() > o.Max) {
			err = fmt.Errorf("%s is neither 0 nor within 1ms and ten years", text)
		}
		return d.Milliseconds(), err
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < 0 || n > o.Max {
		return 0, fmt.Errorf("%q is neither off nor a whole number within 0 and %d", text, o.Max)
	}
	return n, nil
}

// Format returns the text that Parse reads as v.
func (o *Option) Format(v int64) string {
	switch {
	case o.Kind == SwitchOption:
		return strconv.FormatBool(v != 0)
	case o.Kind == MillisOption:
		return duration.Format(time.Duration(v) * time.Millisecond)
	case v == o.Kind.None():
		return Off
	case o.Kind == BytesOption:
		return bytesize.Bytes(v).String()
	}
	return strconv.FormatInt(v, 10)
}

// GivenOptions are the options that a command or request names. The zero value has none.
type GivenOptions struct {
	Set client.QueueOptions // for a new queue

	removed api.RuleSet
	target  *string
}

// Add adds an option with a value from its Kind.None to its Max.
func (g *GivenOptions) Add(o *Option, v int64) {
	if v == o.Kind.None() {
		g.removed |= o.rule
	} else {
		o.set(&g.Set, v)
	}
}

// Check returns an error if the given options contradict each other.
func (g *GivenOptions) Check() error {
	if g.Set.UniqueReplace && g.removed&api.RuleUnique != 0 {
		return errors.New("unique is switched off, but replacing waiting messages needs it")
	}
	return nil
}

// AddTarget adds a dead-letter target. It replaces a dead-letter exchange, and "" removes both.
func (g *GivenOptions) AddTarget(queue string) {
	g.Set.DeadLetterTarget, g.target = queue, &queue
	g.removed |= api.RuleDeadLetterRoute
}

// Change returns the change of an existing queue, and whether any option is given.
func (g *GivenOptions) Change() (c client.OptionsChange, given bool) {
	c = client.OptionsChange{DeadLetterTarget: g.target, SetRules: g.Set.Rules(), RemoveRules: g.removed}
	return c, c.RemoveRules != 0 || c.SetRules != client.QueueRules{}
}
