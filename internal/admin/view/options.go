package view

import (
	"github.com/ferrymq/ferrymq/client"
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
	WaitForRetry       bool    `json:"wait_for_retry,omitempty"`
	KeepRejected       bool    `json:"keep_rejected,omitempty"`
	TenantMaxLeased    uint64  `json:"tenant_max_leased,omitempty"`
	DispatchQuota      *string `json:"dispatch_quota,omitempty"` // such as "12/m"; dispatch_rate has it rounded up
}

func optionsOf(q *client.QueueInfo) Options {
	r, route := &q.Rules, &q.Rules.DeadLetterRoute
	return Options{
		Owned: r.Owned, OwnerDetached: q.OwnerDetached, AutoDelete: r.AutoDelete, ExpiresAfterMillis: r.ExpiresAfterMs,
		MaxReady: optional(r.MaxReady.Set, r.MaxReady.Max), MaxReadyBytes: optional(r.MaxReadyBytes.Set, r.MaxReadyBytes.Max),
		RefuseWhenFull: r.RefuseWhenFull, MaxPriority: optional(r.MaxPriority.Set, r.MaxPriority.Max), DropDeadLetters: r.DropDeadLetters,
		DeadLetterExchange: optional(route.Set, route.Exchange), DeadLetterKey: optional(route.HasKey, route.Key),
		DLQTTLMillis: r.DeadLetterTTLMs, Unique: r.Unique, UniqueReplace: r.UniqueReplace, MinAgeMillis: r.MinAgeMs,
		WaitForRetry: r.WaitForRetry, KeepRejected: r.KeepRejected, TenantMaxLeased: r.TenantMaxLeased,
		DispatchQuota: optional(r.DispatchQuota.IsQuota(), r.DispatchQuota.String()),
	}
}

func optional[T any](set bool, v T) *T {
	if !set {
		return nil
	}
	return &v
}
