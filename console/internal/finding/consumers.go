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
	consumersMax = 10_000 // among which the stuck ones are searched

	// A consumer is stuck if it holds a message for so many leases of its queue, within these bounds. The
	// lease says how long the queue's owner expects a job to take.
	stuckLeases = 5
	stuckMin    = 10 * time.Second
	stuckMax    = 30 * time.Minute
)

var stuck = kind{"stuck", "consumers have held a message for long"}

func stuckConsumers(ctx context.Context, conn *client.Conn, s *Sample) []Finding {
	if !slices.ContainsFunc(s.Queues, func(q status.Queue) bool { return q.Leased > 0 }) {
		return nil
	}
	return stuckAmong(conn.Consumers(ctx, "", client.MissingNodes(new([]client.MissingNode))), s)
}

// stuckAmong ends at an error, for example of an older node: the pages of the queues show it.
func stuckAmong(consumers iter.Seq2[client.ConsumerInfo, error], s *Sample) (all []Finding) {
	read := 0
	for c, err := range consumers {
		if read++; err != nil || read > consumersMax {
			break
		}
		q, seen := s.queue(c.Queue)
		if held := s.At.Sub(c.HeldSince); seen && !c.HeldSince.IsZero() && held >= min(max(stuckLeases*q.Settings.Lease, stuckMin), stuckMax) {
			all = append(all, stuckConsumer(c, q, held))
		}
	}
	return all
}

// markStuck marks the queues of stuck consumers. The findings can be older than the sample, so it returns
// only those whose queue still has a leased message.
func markStuck(s *Sample, found []Finding) (current []Finding) {
	for _, f := range found {
		if q := status.Find(s.Queues, f.queue); q != nil && q.Leased > 0 {
			q.Stuck, current = true, append(current, f)
		}
	}
	return current
}

func stuckConsumer(c client.ConsumerInfo, q status.Queue, held time.Duration) Finding {
	f := about(q, Stuck, stuck, uint64(c.Held))
	f.Key += fmt.Sprint(" ", c.ID)
	f.Title = "A consumer of " + q.Title() + " has held a message for " + words.About(held)
	f.Aside = words.Name(cmp.Or(c.Name, c.Addr))
	f.Detail = "It holds " + words.Plural(c.Held, "message") + ", which no other consumer gets while it extends their leases."
	f.Remedy, f.Command = "If its job hangs, restart the program, and give its handler a time limit.", remedy.Ferry("consumer list", q.Name)
	if c.Speed > 0 {
		f.Remedy += " If the message only waits for a free handler, lower the prefetch."
	}
	if c.Connection != "" {
		f.Detail += " Its connection is " + visible.Lines(c.Connection) + ", from " + visible.Lines(c.Addr) + "."
	}
	return f
}
