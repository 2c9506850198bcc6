package cli

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// print prints the contents, counters and settings of a queue.
func (q queueView) print(w io.Writer) error {
	pairs := []string{"Name", q.Name}
	if s := q.Subscription; s != nil {
		pairs = append(pairs, "Subscription", s.text())
	}
	pairs = append(pairs,
		"State", q.state(),
		"Ready", count(q.Ready),
		"Leased", count(q.Leased),
		"Scheduled", count(q.Scheduled),
		"Retrying", count(q.Retrying),
		"Parked", count(q.Parked),
		"Groups", fmt.Sprintf("%d, %d parked", q.Groups, q.GroupsParked),
		"Bytes", bytesText(q.Bytes),
		"Consumers", q.consumersText(),
		"Oldest ready", orNone(q.OldestReady),
		"Breaker", q.Breaker.text(),
		"Published", count(q.Published),
		"Acked", count(q.Acked),
		"Dead-lettered", count(q.Dead),
		"Purged", count(q.Purged),
		"Expired", count(q.Expired),
		"Overflowed", count(q.Overflowed),
		"Duplicates", count(q.Duplicates),
	)
	if q.Subscription != nil {
		pairs = append(pairs, "Missed", count(q.Missed))
	}
	pairs = append(pairs, "Dead-letter queue", orNone(q.DeadLetter))
	return fields(w, append(pairs, q.settings()...)...)
}

func (q queueView) settings() []string {
	return []string{
		"Limits", limits(q.MaxMessages, q.MaxBytes) + "; when full: " + q.Overflow,
		"Limits of the dead-letter queue", limits(q.DLQMessages, q.DLQBytes),
		"Failure limit", failureText(q.FailureLimit),
		"Lease", millisText(q.LeaseMillis),
		"Time to live", q.ttlText(),
		"Retry", q.retryText(),
		"Priorities", q.guardText(),
		"Message groups", fmt.Sprintf("on failure: %s; at a time: %d", q.GroupFailure, q.GroupBatch),
		"Consumers at a time", q.exclusiveText(),
		"Tenants", q.tenantsText(),
		"Deduplication window", q.dedupText(q.DedupIDs),
		"Dispatch rate", q.rateText(),
	}
}

func (s subscriptionView) text() string {
	text := fmt.Sprintf("of topic %s, filter %s", s.Topic, s.Filter)
	if s.Required {
		text += ", required"
	}
	if s.Session {
		text += ", until its session ends"
	}
	if s.Owner != "" {
		text += ", made by " + s.Owner
	}
	if s.Stopped {
		text += "; stopped, because this user lacks a right on the topic"
	}
	return text
}

func (s settingsView) ttlText() string {
	switch {
	case s.TTLMillis == 0 && s.ExpiredToDLQ:
		return "none; expired messages are dead-lettered"
	case s.TTLMillis == 0:
		return "none"
	case s.ExpiredToDLQ:
		return millisText(s.TTLMillis) + ", then dead-lettered"
	}
	return millisText(s.TTLMillis) + ", then dropped"
}

func (s settingsView) retryText() string {
	base, most := millisText(s.RetryBaseMillis), millisText(s.RetryMaxMillis)
	switch s.Retry {
	case client.RetryImmediate.String():
		return s.Retry
	case client.RetryFixed.String():
		return s.Retry + ": " + base
	case client.RetryExponential.String():
		return fmt.Sprintf("%s: %s, each %d times the one before, at most %s", s.Retry, base, s.RetryFactor, most)
	}
	return fmt.Sprintf("%s: %s, at most %s", s.Retry, base, most)
}

func (s settingsView) guardText() string {
	if s.StarvationGuard == client.StarvationGuardOff {
		return "a lower priority waits while there are higher ones"
	}
	return "a lower priority every " + api.Count(s.StarvationGuard, "message")
}

func (s settingsView) exclusiveText() string {
	if s.Exclusive {
		return "1"
	}
	return "any number"
}

// weightsShown bounds the weights in a table; JSON has all.
const weightsShown = 8

func (q queueView) tenantsText() string {
	if !q.Fair {
		return "ignored"
	}
	text := "take turns"
	for i, name := range slices.Sorted(maps.Keys(q.TenantWeights)) {
		if i == weightsShown {
			return text + fmt.Sprintf(", %d more", len(q.TenantWeights)-i)
		}
		between := ", "
		if i == 0 {
			between = ", by weight: "
		}
		text += fmt.Sprintf("%s%s %d", between, tenantText(name), q.TenantWeights[name])
	}
	return text
}

func tenantText(name string) string {
	if name == "" {
		return "(none)"
	}
	return plainText(name)
}

func (s settingsView) dedupText(ids uint64) string {
	if s.DedupMillis == 0 {
		return "none"
	}
	return fmt.Sprintf("%s, %d of %d ids", millisText(s.DedupMillis), ids, s.DedupCapacity)
}

func (s settingsView) rateText() string {
	if s.DispatchRate == 0 {
		return unlimited
	}
	return fmt.Sprintf("%s a second, bursts of %d", api.Count(s.DispatchRate, "message"), s.DispatchBurst)
}

func millisText(ms int64) string { return (time.Duration(ms) * time.Millisecond).String() }

func count(n uint64) string { return strconv.FormatUint(n, 10) }

func orNone(s string) string {
	if s == "" {
		return "none"
	}
	return s
}

func limits(messages, bytes uint64) string {
	m, b := "any number of messages", "any number of bytes"
	if messages != 0 {
		m = api.Count(messages, "message")
	}
	if bytes != 0 {
		b = bytesText(bytes)
	}
	return m + ", " + b
}

func failureText(limit int) string {
	if limit == client.FailureLimitUnlimited {
		return unlimited
	}
	return strconv.Itoa(limit)
}

// queueView is the JSON of a queue.
type queueView struct {
	Name         string      `json:"name"`
	Incarnation  uint64      `json:"incarnation"`
	Paused       bool        `json:"paused"`
	Ready        uint64      `json:"ready"`
	Leased       uint64      `json:"leased"`
	Scheduled    uint64      `json:"scheduled"`
	Retrying     uint64      `json:"retrying"`
	Parked       uint64      `json:"parked"`
	Bytes        uint64      `json:"bytes"`
	Consumers    int         `json:"consumers"`          // including detached ones
	Detached     int         `json:"consumers_detached"` // their client is not connected
	Published    uint64      `json:"published"`
	Acked        uint64      `json:"acked"`
	Dead         uint64      `json:"dead"`
	Purged       uint64      `json:"purged"`
	Expired      uint64      `json:"expired"`
	Overflowed   uint64      `json:"overflowed"`
	Missed       uint64      `json:"missed"`
	Duplicates   uint64      `json:"duplicates"`
	Groups       uint64      `json:"groups"`
	GroupsParked uint64      `json:"groups_parked"`
	DedupIDs     uint64      `json:"dedup_ids"`
	DeadLetter   string      `json:"dead_letter_queue"`
	OldestReady  string      `json:"oldest_ready,omitempty"` // RFC 3339
	Breaker      breakerView `json:"breaker"`
	settingsView
	TenantWeights map[string]int    `json:"tenant_weights,omitempty"` // above 1; only of a single queue, not in lists
	Subscription  *subscriptionView `json:"subscription,omitempty"`
	Unapplied     uint64            `json:"unapplied_entries,omitempty"` // with --stale: log entries that are missing here
}

// settingsView is the JSON of a queue's settings, with durations in milliseconds.
type settingsView struct {
	MaxMessages     uint64 `json:"max_messages"`
	MaxBytes        uint64 `json:"max_bytes"`
	Overflow        string `json:"overflow"`
	FailureLimit    int    `json:"failure_limit"` // -1: unlimited
	LeaseMillis     int64  `json:"lease_ms"`
	DLQMessages     uint64 `json:"dlq_max_messages"`
	DLQBytes        uint64 `json:"dlq_max_bytes"`
	TTLMillis       int64  `json:"ttl_ms"`
	ExpiredToDLQ    bool   `json:"expired_to_dlq"`
	Retry           string `json:"retry"`
	RetryBaseMillis int64  `json:"retry_base_ms"`
	RetryMaxMillis  int64  `json:"retry_max_ms"`
	RetryFactor     int    `json:"retry_factor"`
	StarvationGuard int    `json:"starvation_guard"` // -1: off
	GroupFailure    string `json:"group_failure"`
	GroupBatch      int    `json:"group_batch"`
	Exclusive       bool   `json:"exclusive"`
	Fair            bool   `json:"fair"`
	DedupMillis     int64  `json:"dedup_window_ms"`
	DedupCapacity   int    `json:"dedup_capacity"`
	DispatchRate    int    `json:"dispatch_rate"`
	DispatchBurst   int    `json:"dispatch_burst"`
}

// subscriptionView is the JSON of the additional settings of a subscription.
type subscriptionView struct {
	Topic    string `json:"topic"`
	Filter   string `json:"filter"`
	Required bool   `json:"required"`
	Session  bool   `json:"session"`
	Owner    string `json:"owner,omitempty"`
	Stopped  bool   `json:"stopped,omitempty"` // the owner lacks a right on the topic
}

func viewQueue(q client.QueueInfo) queueView {
	v := queueView{
		Name: q.Name, Incarnation: q.Incarnation, Paused: q.Paused,
		Ready: q.Ready, Leased: q.Leased, Scheduled: q.Scheduled, Retrying: q.Retrying, Parked: q.Parked,
		Bytes: q.Bytes, Consumers: q.Consumers, Detached: q.ConsumersDetached,
		Published: q.Published, Acked: q.Acked, Dead: q.Dead, Purged: q.Purged,
		Expired: q.Expired, Overflowed: q.Overflowed, Missed: q.Missed, Duplicates: q.Duplicates,
		Groups: q.Groups, GroupsParked: q.GroupsParked, DedupIDs: q.DedupIDs,
		DeadLetter: q.DeadLetter, OldestReady: timeText(q.OldestReady),
		Breaker: viewBreaker(q.Breaker), settingsView: viewSettings(q.Settings),
	}
	if q.Topic != "" {
		v.Subscription = &subscriptionView{Topic: q.Topic, Filter: q.Filter, Required: q.Required, Session: q.Session, Owner: q.Owner, Stopped: q.Stopped}
	}
	return v
}

func viewSettings(s client.QueueSettings) settingsView {
	return settingsView{
		MaxMessages: s.MaxMessages, MaxBytes: s.MaxBytes, Overflow: wordOf(overflowWords, s.Overflow),
		FailureLimit: s.FailureLimit, LeaseMillis: s.Lease.Milliseconds(),
		DLQMessages: s.DLQMessages, DLQBytes: s.DLQBytes,
		TTLMillis: s.TTL.Milliseconds(), ExpiredToDLQ: s.ExpiredDead,
		Retry: wordOf(retryWords, s.Retry.Kind), RetryBaseMillis: s.Retry.Base.Milliseconds(),
		RetryMaxMillis: s.Retry.Max.Milliseconds(), RetryFactor: s.Retry.Factor,
		StarvationGuard: s.StarvationGuard, GroupFailure: wordOf(groupFailureWords, s.GroupFailure),
		GroupBatch: s.GroupBatch, Exclusive: s.Exclusive, Fair: s.Fair,
		DedupMillis: s.Dedup.Milliseconds(), DedupCapacity: s.DedupCapacity,
		DispatchRate: s.DispatchRate, DispatchBurst: s.DispatchBurst,
	}
}

// wordOf returns the word of a value, or its number if a later version has added
// the value.
func wordOf[T ~uint8](all []string, n T) string {
	if int(n) < len(all) {
		return all[n]
	}
	return strconv.Itoa(int(n))
}

// consumersText returns the number of connected and of detached consumers.
func (q queueView) consumersText() string {
	if q.Detached == 0 {
		return strconv.Itoa(q.Consumers)
	}
	return fmt.Sprintf("%d (+%d detached)", q.Consumers-q.Detached, q.Detached)
}

// state returns the first reason why the queue delivers nothing, or "running".
func (q queueView) state() string {
	switch {
	case q.Subscription != nil && q.Subscription.Stopped:
		return "stopped"
	case q.Paused:
		return "paused"
	case q.Breaker.State == client.BreakerOpen.String():
		return "breaker open"
	}
	return "running"
}
