package view

import (
	"math"
	"time"

	"github.com/ferrymq/ferrymq/client"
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
}

func optionsOf(q *client.QueueInfo) Options {
	r, route := &q.Rules, &q.Rules.DeadLetterRoute
	return Options{
		Owned: r.Owned, OwnerDetached: q.OwnerDetached, AutoDelete: r.AutoDelete, ExpiresAfterMillis: r.ExpiresAfterMs,
		MaxReady: optional(r.MaxReady.Set, r.MaxReady.Max), MaxReadyBytes: optional(r.MaxReadyBytes.Set, r.MaxReadyBytes.Max),
		RefuseWhenFull: r.RefuseWhenFull, MaxPriority: optional(r.MaxPriority.Set, r.MaxPriority.Max), DropDeadLetters: r.DropDeadLetters,
		DeadLetterExchange: optional(route.Set, route.Exchange), DeadLetterKey: optional(route.HasKey, route.Key),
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

// Option is an option of queues that the command line and the HTTP API can set.
type Option struct {
	Field, Flag string
	Kind        OptionKind
	Max         int64

	rule api.RuleSet
	set  func(o *client.QueueOptions, v int64)
}

// AllOptions lacks the owner, whose session would end with the command or request, and the dead-letter
// exchange.
var AllOptions = []*Option{
	{"auto_delete", "auto-delete", SwitchOption, 1, api.RuleAutoDelete, func(o *client.QueueOptions, _ int64) { o.AutoDelete = true }},
	{"expires_after_ms", "expires-after", MillisOption, api.TenYearsMillis, api.RuleExpiresAfter,
		func(o *client.QueueOptions, v int64) { o.ExpiresAfter = time.Duration(v) * time.Millisecond }},
	{"max_ready", "max-ready", CountOption, math.MaxInt64, api.RuleMaxReady, func(o *client.QueueOptions, v int64) { o.MaxReady = new(uint64(v)) }},
	{"max_ready_bytes", "max-ready-bytes", BytesOption, math.MaxInt64, api.RuleMaxReadyBytes,
		func(o *client.QueueOptions, v int64) { o.MaxReadyBytes = new(uint64(v)) }},
	{"refuse_when_full", "refuse-when-full", SwitchOption, 1, api.RuleRefuseWhenFull, func(o *client.QueueOptions, _ int64) { o.RefuseWhenFull = true }},
	{"max_priority", "max-priority", CountOption, api.HighestPriority, api.RuleMaxPriority,
		func(o *client.QueueOptions, v int64) { o.MaxPriority = new(uint8(v)) }},
	{"drop_dead_letters", "drop-dead-letters", SwitchOption, 1, api.RuleDropDeadLetters, func(o *client.QueueOptions, _ int64) { o.DropDeadLetters = true }},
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
