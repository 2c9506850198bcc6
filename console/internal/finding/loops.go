package finding

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport/api"
)

// loopAsked is for how long after a redelivery the cluster is asked whether the queue has a loop.
const loopAsked = time.Minute

var looping = kind{"loop", "queues have a requeue loop"}

// redeliveries has the counter of each queue that has redelivered messages, and its recent rise.
type redeliveries map[string]struct {
	total uint64
	rise
}

// next returns the redeliveries after a sample.
func (before redeliveries) next(s *Sample) redeliveries {
	now := redeliveries{}
	for _, q := range s.Queues {
		if r := before[q.Name]; q.Redelivered > 0 && s.MayLook(q.Name) {
			r.add(q.Redelivered, r.total, s.At, loopAsked)
			r.total = q.Redelivered
			now[q.Name] = r
		}
	}
	return now
}

// requeueLoops asks the cluster about the queues with the most recent redeliveries, and sets Looping.
func requeueLoops(ctx context.Context, conn *client.Conn, s *Sample, r redeliveries) (all []Finding) {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(r)), func(name string) bool {
		return r[name].count == 0 || status.Find(s.Queues, name).Backlog() == 0
	})
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(r[b].count, r[a].count) })
	for _, name := range names[:min(len(names), askMax)] {
		e, err := conn.Explain(ctx, name, client.Stale())
		if i := slices.IndexFunc(e.Reasons, func(y client.Reasoned) bool { return y.Kind == api.ExplainRequeueLoop }); err == nil && i >= 0 {
			all = append(all, requeueLoop(status.Find(s.Queues, name), e.Reasons[i]))
		}
	}
	return all
}

// requeueLoop marks a queue, and returns its finding.
func requeueLoop(q *status.Queue, r client.Reasoned) Finding {
	q.Looping = true
	what, _, _ := strings.Cut(visible.Lines(r.Text), "\n") // the first line of a reason is its summary
	f := about(*q, Stuck, looping, q.Backlog())
	f.Title = q.Title() + " has a requeue loop"
	f.Detail = "Its " + what + ". The trace of the message " + visible.Lines(r.Name) + " shows the consumers and their errors."
	f.Remedy, f.Command = visible.Lines(r.Remedy.Text), remedy.Line(visible.Lines(r.Remedy.Command))
	if r.Remedy.Command == "" { // an older node has it only in the text
		f.Remedy, f.Command = "This command prints the remedy:", remedy.Ferry("explain", q.Name)
	}
	return f
}
