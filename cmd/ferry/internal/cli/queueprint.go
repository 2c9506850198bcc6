package cli

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/internal/text/duration"
)

// printQueue prints the contents, counters and settings of a queue.
func printQueue(w io.Writer, q view.Queue, judged health.Queue) error {
	pairs := append([]string{"Name", q.Name}, shardFields(q.Shard, q.Durability)...)
	if q.AMQPName != "" {
		pairs = append(pairs, "AMQP name", plainText(q.AMQPName))
	}
	if v := vhost.Of(q.Name); v != vhost.Default {
		pairs = append(pairs, "Vhost", plainText(string(v)))
	}
	if q.Policy != "" {
		pairs = append(pairs, "Policy", plainText(q.Policy))
	}
	if q.OperatorPolicy != "" {
		pairs = append(pairs, "Operator policy", plainText(q.OperatorPolicy))
	}
	if len(q.FromPolicy) > 0 {
		pairs = append(pairs, "Set by a policy", strings.Join(q.FromPolicy, ", "))
	}
	if s := q.Subscription; s != nil {
		pairs = append(pairs, "Subscription", subscriptionText(*s))
	}
	pairs = append(pairs,
		"State", view.StateText(judged),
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
	more := map[settingtable.Line]string{settingtable.LineTenants: weightsText(q)}
	if q.AtLeastOnce {
		more[settingtable.LineTarget] = "; those without a route wait"
	}
	if slices.Contains(q.FromPolicy, "failure-limit") && judged.Settings.FailureLimit > 0 && judged.KeepsLetters() {
		more[settingtable.LineFailures] = ", then kept in the dead-letter queue" // also if it drops other dead letters
	}
	special, usual := settings.Describe(judged.QueueInfo, more)
	pairs = append(pairs, special...)
	if q.ConsumerTimeoutMs > 0 {
		pairs = append(pairs, "Consumer timeout", duration.Format(time.Duration(q.ConsumerTimeoutMs)*time.Millisecond))
	}
	for _, warning := range q.PolicyWarnings {
		pairs = append(pairs, "Warning", warning)
	}
	if len(q.WithoutEffect) > 0 {
		pairs = append(pairs, "Arguments without effect", strings.Trim(fmt.Sprintf("%q", q.WithoutEffect), "[]"))
	}
	if r := judged.Replay; r != nil {
		pairs = append(pairs, "Last replay", keep.Progress(*r))
		if r.Failure != "" {
			pairs = append(pairs, "Its failure", plainText(r.Failure))
		}
	}
	if judged.Dormant {
		pairs = append(pairs, "Dormant", "it only keeps its delayed messages, until it is created again")
	}
	if judged.OwnerDetached {
		pairs = append(pairs, "Owning session", "not connected: the queue is deleted when the session expires")
	}
	return fields(w, append(pairs, usual...)...)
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

// weightsShown bounds the weights in a table; JSON has all.
const weightsShown = 8

func weightsText(q view.Queue) (text string) {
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
