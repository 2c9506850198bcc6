package design

import (
	"fmt"
	"math"
	"time"

	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// headroom is the size of a limit, in units of its use at the peak. Warnings begin at limit.NearBegins.
	headroom = 1.5
	// unackedBytes is the most that one AMQP consumer may hold.
	unackedBytes = api.MaxCreditBytes - api.MaxMessageBytes
)

// inProgress returns how many messages are with a handler or wait for a retry, at the highest rate. They count for
// the limits of a queue, like its backlog.
func (s *Setup) inProgress(n *Needs) float64 {
	return min(n.highest(), s.capacity(n)) * (s.station(n).load/n.Rate + s.retryTime(n))
}

// warnNearLimits names each limit of which the peak uses so much that the cluster warns. A queue or
// deduplication window that overflows has a warning of its own.
func (s *Setup) warnNearLimits(warn warnFunc, n *Needs, f *Forecast) {
	near := func(used, most float64, what, remedy string) {
		warn(most > 0 && used/most >= limit.NearBegins, WarnNearLimit, "the peak uses %s of %s %s, and the cluster warns from %s on: %s",
			Number(used), Number(most), what, percent(limit.NearBegins), remedy)
	}
	set, messages := &s.Settings, float64(f.Backlog.Most)+math.Ceil(s.inProgress(n))
	if f.Backlog.Refused == 0 {
		near(messages, float64(s.limit()), "messages that fit into the queue", "raise --max-messages and --max-bytes")
	}
	if ids, most := n.published(set.Dedup), float64(set.DedupCapacity); ids <= most {
		near(ids, most, "deduplication IDs", fmt.Sprintf("a window of %s would do", About(s.dedupWindowThatFits(n))))
	}
	near(n.deadLetters(), float64(set.DLQMessages), "dead letters", "raise --dlq-max-messages")
	near(min(float64(n.Groups), messages), api.MaxGroups, "message groups", limit.Groups.Remedy())
	near(float64(s.Processes), api.MaxConsumersPerQueueV4, "consumers", "use fewer processes with more handlers")
	near(float64(s.Prefetch)*float64(n.Size), unackedBytes, "unacked bytes of one AMQP consumer", "use more processes with a lower prefetch")
}

// dedupWindowThatFits returns the longest window for which the capacity has enough IDs.
func (s *Setup) dedupWindowThatFits(n *Needs) time.Duration {
	return seconds(float64(s.Settings.DedupCapacity) / n.highest() / headroom)
}

// AssumedThroughput is what one shard carries through AMQP in three zones, as in docs/reference/performance.md.
// It is the throughput of Defaults.
const AssumedThroughput = 11_800

// throughputSource returns where AssumedThroughput was measured, after a space. It is "" for any other.
func (n *Needs) throughputSource() string {
	if n.Throughput == AssumedThroughput {
		return " through AMQP in three zones"
	}
	return ""
}

// ThroughputText says with which throughput the forecast compares the load.
func (s *Setup) ThroughputText() string {
	return Number(s.Needs.Throughput) + " messages of 1 KiB a second for each shard" + s.Needs.throughputSource()
}
