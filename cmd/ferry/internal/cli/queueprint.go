package cli

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

// printQueue prints the contents, counters and settings of a queue.
func printQueue(w io.Writer, q view.Queue, options ...string) error {
	pairs := append([]string{"Name", q.Name}, shardFields(q.Shard, q.Durability)...)
	if q.AMQPName != "" {
		pairs = append(pairs, "AMQP name", plainText(q.AMQPName))
	}
	if s := q.Subscription; s != nil {
		pairs = append(pairs, "Subscription", subscriptionText(*s))
	}
	pairs = append(pairs,
		"State", q.State(),
		"Ready", count(q.Ready),
		"Leased", count(q.Leased),
		"Scheduled", count(q.Scheduled),
		"Retrying", count(q.Retrying),
		"Parked", count(q.Parked),
		"Groups", fmt.Sprintf("%d, %d parked", q.Groups, q.GroupsParked),
		"Bytes", bytesText(q.Bytes),
		"Consumers", consumersText(q),
		"Oldest ready", orNone(q.OldestReady),
		"Breaker", breakerText(q.Breaker),
		"Published", count(q.Published),
		"Acked", count(q.Acked),
		"Dead-lettered", count(q.Dead),
		"Purged", count(q.Purged),
		"Expired", count(q.Expired),
		"Overflowed", count(q.Overflowed),
		"Duplicates", count(q.Duplicates),
	)
	if q.UniqueIDs > 0 || q.Replaced > 0 {
		pairs = append(pairs, "Replaced", count(q.Replaced), "Taken IDs", count(q.UniqueIDs))
	}
	if q.Subscription != nil {
		pairs = append(pairs, "Missed", count(q.Missed))
	}
	for _, reason := range slices.Sorted(maps.Keys(q.Drops)) {
		pairs = append(pairs, "Dropped: "+reason, count(q.Drops[reason]))
	}
	pairs = append(pairs, "Dead-letter queue", orNone(q.DeadLetter))
	pairs = slices.Concat(pairs, options, limitFields(q))
	return fields(w, append(pairs, settingsFields(q)...)...)
}

// shardFields returns nothing in a cluster without shards.
func shardFields(shard, durability string) []string {
	if shard == "" {
		return nil
	}
	if durability == client.DurabilityMemory.String() {
		durability += ": the crash of a majority can undo the last seconds"
	}
	return []string{"Shard", shard, "Durability", durability}
}

func settingsFields(q view.Queue) []string {
	return []string{
		"Limits of the dead-letter queue", limits(q.DLQMessages, q.DLQBytes),
		"Failure limit", failureText(q.FailureLimit),
		"Lease", millisText(q.LeaseMillis),
		"Time to live", ttlText(q.Settings),
		"Retry", retryText(q.Settings),
		"Priorities", guardText(q.Settings),
		"Message groups", fmt.Sprintf("on failure: %s; at a time: %d", q.GroupFailure, max(1, q.GroupBatch)),
		"Consumers at a time", exclusiveText(q.Settings),
		"Tenants", tenantsText(q),
		"Deduplication window", dedupText(q.DedupMillis, q.DedupIDs, q.DedupCapacity),
		"Dispatch rate", rateText(q.Settings),
	}
}

func subscriptionText(s view.Subscription) string {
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

func ttlText(s view.Settings) string {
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

func retryText(s view.Settings) string {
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

func guardText(s view.Settings) string {
	if s.StarvationGuard <= 0 { // off, or a dead-letter queue
		return "a lower priority waits while there are higher ones"
	}
	return "a lower priority every " + api.Count(s.StarvationGuard, "message")
}

func exclusiveText(s view.Settings) string {
	if s.Exclusive {
		return "1"
	}
	return "any number"
}

// weightsShown bounds the weights in a table; JSON has all.
const weightsShown = 8

func tenantsText(q view.Queue) string {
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

func dedupText(millis int64, ids uint64, capacity int) string {
	if millis == 0 {
		return "none"
	}
	return fmt.Sprintf("%s, %d of %d ids", millisText(millis), ids, capacity)
}

func rateText(s view.Settings) string {
	if s.DispatchRate == 0 {
		return view.Unlimited
	}
	return fmt.Sprintf("%s a second, bursts of %d", api.Count(s.DispatchRate, "message"), s.DispatchBurst)
}

// limitFields returns a line that sums up the limits of a queue, and one with the use of each.
func limitFields(q view.Queue) []string {
	if len(q.Limits) == 0 {
		return []string{"Limits", limits(0, 0) + "; when full: " + q.Overflow}
	}
	var bounds, overflows, each []string
	for _, l := range q.Limits {
		bounds, overflows = append(bounds, l.MaxText()), append(overflows, l.Overflow.String())
		each = append(each, "  --"+l.Name, l.String())
	}
	return append([]string{"Limits", strings.Join(bounds, ", ") + "; when full: " + strings.Join(slices.Compact(overflows), " or ")}, each...)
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
		return view.Unlimited
	}
	return strconv.Itoa(limit)
}

// consumersText returns the number of connected and of detached consumers, and whether takes poll the queue.
func consumersText(q view.Queue) string {
	text := strconv.Itoa(q.Consumers - q.Detached)
	if q.Detached > 0 {
		text += fmt.Sprintf(" (+%d detached)", q.Detached)
	}
	if q.Polled {
		text += " (polled)"
	}
	return text
}
