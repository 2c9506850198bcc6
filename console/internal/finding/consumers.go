package finding

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
)

const (
	consumersMax = 10_000 // among which the stuck and the failing ones are searched

	// A consumer is stuck if it keeps a message for so many leases of its queue, within these bounds. The
	// lease says how long the queue's owner expects a job to take.
	stuckLeases = 5
	stuckMin    = 10 * time.Second
	stuckMax    = 30 * time.Minute

	// failingShown is how long after its last failure a consumer is a finding. Its breaker stays half open
	// for as long as the queue is idle.
	failingShown = 10 * time.Minute
)

var (
	stuck   = kind{"stuck", "consumers have leased a message for a long time"}
	failing = kind{"failing", "consumers keep failing, and get only probes"}
)

// ofConsumers returns the consumers that are stuck or keep failing.
func ofConsumers(ctx context.Context, conn *client.Conn, s *Sample) []Finding {
	if !slices.ContainsFunc(s.Queues, func(q status.Queue) bool { return q.Leased > 0 || (q.Settings.Breaker && q.Consumers > 0) }) {
		return nil
	}
	return amongConsumers(conn.Consumers(ctx, "", client.MissingNodes(new([]client.MissingNode))), s)
}

// amongConsumers ends at an error: the pages of the queues show it.
func amongConsumers(consumers iter.Seq2[client.ConsumerInfo, error], s *Sample) (all []Finding) {
	read := 0
	for c, err := range consumers {
		if read++; err != nil || read > consumersMax {
			break
		}
		q, seen := s.queue(c.Queue)
		if leased := s.At.Sub(c.HeldSince); seen && !c.HeldSince.IsZero() && leased >= min(max(stuckLeases*q.Settings.Lease, stuckMin), stuckMax) {
			all = append(all, stuckConsumer(c, q, leased))
		}
		// While the queue's breaker is not closed, all consumers fail, and the queue has the finding.
		if seen && q.Breaker.State == client.BreakerClosed && c.Breaker.State > client.BreakerClosed && s.At.Sub(c.Breaker.LastErrorAt) < failingShown {
			all = append(all, failingConsumer(c, q, s.At))
		}
	}
	return all
}

// markStuck marks the queues of stuck consumers. The findings can be older than the sample, so it leaves
// out a stuck consumer whose queue has no leased message any more.
func markStuck(s *Sample, found []Finding) (current []Finding) {
	for _, f := range found {
		switch q := status.Find(s.Queues, f.queue); {
		case q == nil:
		case f.kind == failing:
			current = append(current, f)
		case q.Leased > 0:
			q.Stuck, current = true, append(current, f)
		}
	}
	return current
}

func stuckConsumer(c client.ConsumerInfo, q status.Queue, leased time.Duration) Finding {
	f := about(q, Stuck, stuck, uint64(c.Held))
	f.Key += fmt.Sprint(" ", c.ID)
	f.Link += "#consumers"
	f.Title = "A consumer of " + q.Title() + " has leased a message for " + words.About(leased)
	f.Aside = words.Name(cmp.Or(c.Name, c.Addr))
	f.Detail = "It has " + words.Plural(c.Held, "leased message") + ", which no other consumer gets while it extends their leases." + connectionOf(c)
	f.Remedy, f.Command = "If its job hangs, close its connection or restart the program, and give its handler a time limit.", remedy.Ferry("consumer list", q.Name)
	if c.Speed > 0 {
		f.Remedy += " If the message only waits for a free handler, lower the prefetch."
	}
	return f
}

func failingConsumer(c client.ConsumerInfo, q status.Queue, now time.Time) Finding {
	f := about(q, Degraded, failing, 0)
	f.Key += fmt.Sprint(" ", c.ID)
	f.Link += "#consumers"
	f.Title = "A consumer of " + q.Title() + " keeps failing, and gets only probes"
	f.Aside = words.Name(cmp.Or(c.Name, c.Addr))
	f.Detail = status.Probes(c.Breaker, now) + connectionOf(c)
	f.Remedy, f.Command = "Repair or stop this program. It gets its share of the messages again when it acks a probe.", remedy.Ferry("consumer list", q.Name)
	return f
}

func connectionOf(c client.ConsumerInfo) string {
	if c.Connection == "" {
		return ""
	}
	return " Its connection is " + visible.Lines(c.Connection) + ", from " + visible.Lines(c.Addr) + "."
}
