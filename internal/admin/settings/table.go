// Package settings has the one table of the settings of a queue, and the one way to change them. Flags,
// HTTP, SQS, the console's forms, definitions, `ferry queue show` and the designer read the table. Users
// see one set, although Go and the protocol have two structs, QueueSettings and QueueOptions.
//
// The package enforces no rule of queues: the state machine does. Start reading at All, then change.go.
package settings

import (
	"math"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Group is the purpose of some settings, as the title of their part in a help text or form.
type Group string

const (
	Common      Group = "Common settings"
	Limits      Group = "Limits"
	Retries     Group = "Retries"
	Expiry      Group = "Expiry"
	DeadLetters Group = "Dead letters"
	Order       Group = "Order and pace"
	Duplicates  Group = "Duplicates"
	Lifetime    Group = "Lifetime of the queue"
)

// Groups has the groups in the order in which they are shown.
var Groups = []Group{Common, Limits, Retries, Expiry, DeadLetters, Order, Duplicates, Lifetime}

// Scope says what has a setting besides a queue.
type Scope uint8

const (
	Queues Scope = 0 // they have all settings

	Topics Scope = 1 << iota
	NewSubscriptions
	Subscriptions // that exist

	anySubscription = NewSubscriptions | Subscriptions
)

// The settings that code outside of the table names.
var (
	Durability   = ByFlag("durability")
	Overflow     = ByFlag("overflow")
	DispatchRate = ByFlag("dispatch-rate")
	Target       = ByFlag("dead-letter-to")
	Exchange     = ByFlag("dead-letter-exchange")
	Key          = ByFlag("dead-letter-key")
)

// All has every field of client.QueueSettings and client.QueueOptions, except for the labels and the owner.
// Exported files have their keys in this order.
var All = complete([]*Setting{
	{Flag: "max-messages", Field: "max_messages", Go: "MaxMessages", bit: api.SettingMaxMessages, scope: anySubscription,
		Kind: Count, Group: Common, Line: LineLimits,
		Help: "limit of messages in the queue; 0: no limit"},
	{Flag: "max-bytes", Field: "max_bytes", Go: "MaxBytes", bit: api.SettingMaxBytes, scope: anySubscription,
		Kind: Size, Group: Limits, Line: LineLimits,
		Help: "limit of bytes in the queue (like 64MiB); 0: no limit"},
	{Flag: "overflow", Field: "overflow", Go: "Overflow", bit: api.SettingOverflow, scope: anySubscription,
		Kind: Word, Words: []string{"reject", "drop-oldest", "drop-new"}, Group: Common, Line: LineLimits,
		Help: "what a full queue does: reject, drop-oldest or drop-new; if given, also at --max-ready"},
	{Flag: "failure-limit", Field: "failure_limit", Go: "FailureLimit", bit: api.SettingFailureLimit, scope: anySubscription,
		Kind: Number, Min: 1, Max: math.MaxInt32, None: unlimited, Default: "10", Group: Common, Line: LineFailures,
		Help: "failures after which a message is dead-lettered, or unlimited"},
	{Flag: "lease", Field: "lease_ms", Go: "Lease", bit: api.SettingLease, scope: anySubscription,
		Kind: Duration, Min: client.MinLease.Milliseconds(), Max: client.MaxLease.Milliseconds(), Default: "1m", Group: Common, Line: LineLease,
		Help: "time until an unsettled message goes to another consumer"},
	{Flag: "dlq-max-messages", Field: "dlq_max_messages", Go: "DLQMessages", bit: api.SettingDLQMessages, scope: anySubscription,
		Kind: Count, Group: DeadLetters, Line: LineLetterLimits,
		Help: "limit of messages in the dead-letter queue; 0: none"},
	{Flag: "dlq-max-bytes", Field: "dlq_max_bytes", Go: "DLQBytes", bit: api.SettingDLQBytes, scope: anySubscription,
		Kind: Size, Group: DeadLetters, Line: LineLetterLimits,
		Help: "limit of bytes in the dead-letter queue; 0: none"},
	{Flag: "ttl", Field: "ttl_ms", Go: "TTL", bit: api.SettingTTL, scope: anySubscription,
		Kind: Duration, Min: 1, Max: api.TenYearsMillis, Group: Common, Line: LineTTL,
		Help: "time until a message expires; 0: never"},
	{Flag: "expired-to-dlq", Field: "expired_to_dlq", Go: "ExpiredDead", bit: api.SettingExpiredDead, scope: anySubscription,
		Kind: Switch, Group: Expiry, Line: LineTTL,
		Help: "dead-letter expired messages instead of dropping them"},
	{Flag: "retry", Field: "retry", Go: "Retry.Kind", bit: api.SettingRetry, scope: anySubscription,
		Kind: Word, Words: []string{"exponential", "fixed", "linear", "immediate"}, Group: Common, Line: LineRetry,
		Help: "how the delays between attempts grow: exponential, linear, fixed or immediate"},
	{Flag: "retry-base", Field: "retry_base_ms", Go: "Retry.Base", bit: api.SettingRetryBase, scope: anySubscription,
		Kind: Duration, Min: 1, Max: api.MaxRetryMillis, Default: "1s", Group: Retries, Line: LineRetry,
		Help: "delay after the first failure"},
	{Flag: "retry-max", Field: "retry_max_ms", Go: "Retry.Max", bit: api.SettingRetryMax, scope: anySubscription,
		Kind: Duration, Min: 1, Max: api.MaxRetryMillis, Default: "5m", Group: Retries, Line: LineRetry,
		Help: "longest delay"},
	{Flag: "retry-factor", Field: "retry_factor", Go: "Retry.Factor", bit: api.SettingRetryFactor, scope: anySubscription,
		Kind: Number, Min: 1, Max: math.MaxUint32, Default: "2", Group: Retries, Line: LineRetry,
		Help: "growth of the delay with --retry exponential"},
	{Flag: "starvation-guard", Field: "starvation_guard", Go: "StarvationGuard", bit: api.SettingStarvationGuard, scope: anySubscription,
		Kind: Number, Min: 1, Max: math.MaxInt32, None: off, Default: "20", Group: Order, Line: LinePriorities,
		Help: "after this number of messages, deliver one of a lower priority; or off"},
	{Flag: "group-failure", Field: "group_failure", Go: "GroupFailure", bit: api.SettingGroupFailure, scope: anySubscription,
		Kind: Word, Words: []string{"block", "park", "dlq-group", "skip"}, Group: Order, Line: LineGroups,
		Help: "what a message group does when its first message fails: block, park, dlq-group or skip"},
	{Flag: "group-batch", Field: "group_batch", Go: "GroupBatch", bit: api.SettingGroupBatch, scope: anySubscription,
		Kind: Number, Min: 1, Max: client.MaxGroupBatch, Default: "1", Group: Order, Line: LineGroups,
		Help: "messages of a group that a consumer may hold at the same time"},
	{Flag: "exclusive", Field: "exclusive", Go: "Exclusive", bit: api.SettingExclusive, scope: anySubscription,
		Kind: Switch, Group: Order, Line: LineConsumers,
		Help: "deliver to one consumer; the others are on standby"},
	{Flag: "fair", Field: "fair", Go: "Fair", bit: api.SettingFair, scope: anySubscription,
		Kind: Switch, Group: Order, Line: LineTenants,
		Help: "tenants take turns"},
	{Flag: "breaker", Field: "breaker", Go: "Breaker", bit: api.SettingBreaker, scope: anySubscription,
		Kind: Switch, Group: Retries, Line: LineBreaker,
		Help: "send only probes to consumers that keep failing (circuit breaker)"},
	{Flag: "dispatch-rate", Field: "dispatch_rate", Go: "DispatchRate", bit: api.SettingDispatchRate, scope: anySubscription,
		Kind: Number, Max: math.MaxUint32, Group: Order, Line: LineRate,
		Help: "highest rate of deliveries: a number per second, or a text like 12/m or 1000/h; 0: no limit"},
	{Flag: "dispatch-burst", Field: "dispatch_burst", Go: "DispatchBurst", bit: api.SettingDispatchBurst, scope: anySubscription,
		Kind: Number, Max: math.MaxUint32, Group: Order, Line: LineRate,
		Help: "limit of deliveries at once; 0: a tenth of the rate per second, at least 1"},
	{Flag: "durability", Field: "durability", Go: "Durability", scope: Topics | NewSubscriptions,
		Kind: Word, Words: []string{"disk", "memory"}, Group: Common, Line: LineDurability,
		Help: "where a majority has a message when it is confirmed: disk, or memory, which is faster and loses the last seconds if a majority crashes"},
	{Flag: "dedup-window", Field: "dedup_window_ms", Go: "Dedup", bit: api.SettingDedup, scope: Topics,
		Kind: Duration, Min: client.MinDedup.Milliseconds(), Max: client.MaxDedup.Milliseconds(), Group: Duplicates, Line: LineDedup,
		Help: "how long a --dedup-id is remembered, 1s to 168h; 0: no deduplication"},
	{Flag: "dedup-capacity", Field: "dedup_capacity", Go: "DedupCapacity", bit: api.SettingDedupCapacity, scope: Topics,
		Kind: Number, Max: client.MaxDedupCapacity, Group: Duplicates, Line: LineDedup,
		Help: "limit of remembered IDs; required with a window"},
	{Flag: "auto-delete", Field: "auto_delete", Go: "AutoDelete", rule: api.RuleAutoDelete,
		Kind: Switch, Group: Lifetime, Line: LineRules,
		Help: "delete the queue after its last consumer"},
	{Flag: "expires-after", Field: "expires_after_ms", Go: "ExpiresAfter", rule: api.RuleExpiresAfter,
		Kind: Duration, Min: 1, Max: api.TenYearsMillis, Group: Lifetime, Line: LineRules,
		Help: "delete the queue permanently after this long without a consumer or take; 0: never"},
	{Flag: "max-ready", Field: "max_ready", Go: "MaxReady", rule: api.RuleMaxReady,
		Kind: Count, Max: math.MaxInt64, None: off, Group: Limits, Line: LineLimits,
		Help: "limit of ready messages, above which the oldest are dropped; 0 keeps none; or off"},
	{Flag: "max-ready-bytes", Field: "max_ready_bytes", Go: "MaxReadyBytes", rule: api.RuleMaxReadyBytes,
		Kind: Size, Max: math.MaxInt64, None: off, Group: Limits, Line: LineLimits,
		Help: "limit of bytes in ready messages; 0 keeps none; or off"},
	{Flag: "refuse-when-full", Field: "refuse_when_full", Go: "RefuseWhenFull", rule: api.RuleRefuseWhenFull,
		Kind: Switch, Group: Limits, Line: LineLimits,
		Help: "refuse new messages at the limits of ready messages, whatever --overflow says"},
	{Flag: "max-priority", Field: "max_priority", Go: "MaxPriority", rule: api.RuleMaxPriority,
		Kind: Count, Max: api.HighestPriority, None: off, Group: Order, Line: LineRules,
		Help: "highest priority, 0 to 31; messages without one have 0; or off"},
	{Flag: "drop-dead-letters", Field: "drop_dead_letters", Go: "DropDeadLetters", rule: api.RuleDropDeadLetters,
		Kind: Switch, Group: DeadLetters, Line: LineRules,
		Help: "delete rejected, expired and overflowed messages if they have no target"},
	{Flag: "keep-rejected", Field: "keep_rejected", Go: "KeepRejected", rule: api.RuleKeepRejected,
		Kind: Switch, Group: DeadLetters, Line: LineRules,
		Help: "keep rejected and failed messages, also while they have no route; --drop-dead-letters then deletes only overflow"},
	{Flag: "dlq-ttl", Field: "dlq_ttl_ms", Go: "DeadLetterTTL", rule: api.RuleDeadLetterTTL, scope: anySubscription,
		Kind: Duration, Min: 1, Max: api.TenYearsMillis, Group: DeadLetters, Line: LineRules,
		Help: "delete dead letters permanently this long after they became one, also those that are there now; 0: never"},
	{Flag: "unique", Field: "unique", Go: "Unique", rule: api.RuleUnique, scope: anySubscription,
		Kind: Switch, Group: Duplicates, Line: LineRules,
		Help: "keep a deduplication ID taken for as long as its message is in the queue"},
	{Flag: "unique-replace", Field: "unique_replace", Go: "UniqueReplace", rule: api.RuleUniqueReplace, scope: anySubscription,
		Kind: Switch, Group: Duplicates, Line: LineRules,
		Help: "be unique, and let a new message replace the waiting one with its ID"},
	{Flag: "min-age", Field: "min_age_ms", Go: "MinAge", rule: api.RuleMinAge, scope: anySubscription,
		Kind: Duration, Min: 1, Max: api.TenYearsMillis, Group: Expiry, Line: LineRules,
		Help: "let no message expire before it has waited this long, also those that are there now; 0: only the TTL counts"},
	{Flag: "wait-for-retry", Field: "wait_for_retry", Go: "WaitForRetry", rule: api.RuleWaitForRetry, scope: anySubscription,
		Kind: Switch, Group: Order, Line: LineRules,
		Help: "in an exclusive queue, deliver nothing while a message waits for a retry, so that none overtakes it"},
	{Flag: "tenant-max-leased", Field: "tenant_max_leased", Go: "TenantMaxLeased", rule: api.RuleTenantMaxLeased, scope: anySubscription,
		Kind: Count, Group: Order, Line: LineRules,
		Help: "in a fair queue, limit of one tenant's messages that are leased at once; 0: no limit"},
	{Flag: "dead-letter-to", Field: "dead_letter_target", Go: "DeadLetterTarget", rule: api.RuleDeadLetterRoute, scope: Subscriptions,
		Kind: Name, Group: DeadLetters, Line: LineTarget,
		Help: "queue of the same shard to which dead letters move, with your rights; an empty text removes it, or the exchange"},
	{Flag: "dead-letter-exchange", Field: "dead_letter_exchange", Go: "DeadLetterRoute.Exchange", rule: api.RuleDeadLetterRoute,
		Kind: Name, Group: DeadLetters, Line: LineTarget,
		Help: `exchange of the same shard through which dead letters are routed instead; "": the default exchange`},
	{Flag: "dead-letter-key", Field: "dead_letter_key", Go: "DeadLetterRoute.Key", rule: api.RuleDeadLetterRoute,
		Kind: Text, Group: DeadLetters, Line: LineTarget,
		Help: "routing key for that exchange, in place of each letter's own"},
})
