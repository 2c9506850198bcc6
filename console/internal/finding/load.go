package finding

import (
	"fmt"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	oldAge = 10 * time.Minute

	// A backlog is a finding if it has grown by the messages that leave in growthSeconds, within these bounds.
	growthSeconds        = 20
	growthMin, growthMax = 100, 1000
)

var (
	full  = kind{"full", "queues are full, or nearly"}
	grows = kind{"grows", "queues grow"}
	old   = kind{"old", "queues have old messages"}
)

// limits returns a finding about the limit that a queue is nearest to, if it is near.
func limits(q status.Queue) []Finding {
	l := api.Fullest(q.Limits())
	if !l.Near() {
		return nil
	}
	f := about(q, Full, full, q.Backlog())
	f.Title, f.Aside = fmt.Sprintf("%s is %.0f %% full", q.Title(), 100*l.Part()), l.UsedText()
	f.adviseOn(q, l)
	return []Finding{f}
}

// adviseOn adds what a queue does at a limit, and how to avoid that.
func (f *Finding) adviseOn(q status.Queue, l api.QueueLimit) {
	raised := fmt.Sprint(2 * max(l.Max, l.Used, 1))
	if q.IsDeadLetters() {
		f.Detail = "At its limit of " + l.MaxText() + ", new dead letters stay in their queue, and count against its limits."
		f.Remedy = "Redrive dead letters, or raise the limit."
		f.Command = remedy.Ferry("queue update", strings.TrimSuffix(q.Name, api.DeadLetterSuffix)).Flag("--dlq-"+l.Name, raised)
		return
	}
	f.Detail = fmt.Sprintf("At its limit of %s, it %s.", l.MaxText(), l.Effect())
	f.Remedy = "Start more consumers, or raise the limit."
	if mayRefuse := q.Topic == "" || q.Required; mayRefuse && l.Overflow != api.OverflowReject {
		f.Remedy = "Start more consumers, raise the limit, or let it refuse publishes with --overflow reject."
	}
	f.Command = remedy.Ferry("queue update", q.Name).Flag("--"+l.Name, raised)
}

// slowness returns the finding about a queue that delivers, but too slowly.
func slowness(q status.Queue, s *Sample) []Finding {
	failing := q.Retrying > q.Ready && (q.State() == health.Works || q.State() == health.Paced)
	switch {
	case (q.Out > 0 || failing) && q.In > q.Left && q.Backlog()-q.Scheduled >= growthMin &&
		s.Grown(q.Name) >= min(max(growthSeconds*q.Left, growthMin), growthMax):
		f := about(q, Notice, grows, q.Backlog())
		f.Title, f.Aside = q.Title()+" grows", fmt.Sprintf("in %s/s, out %s/s", words.Rate(q.In), words.Rate(q.Left))
		f.Remedy, f.Command = "Start more consumers, or let each handle more messages at once.", remedy.Ferry("consumer list", q.Name)
		if failing {
			f.Remedy, f.Command = "Its messages fail, and wait for a retry. Repair what the handlers need.", remedy.Ferry("explain", q.Name)
		}
		return []Finding{f}
	case q.Out > 0 && q.Age > oldAge:
		f := about(q, Notice, old, q.Backlog())
		f.Title = "The oldest message of " + q.Title() + " has been ready for " + words.About(q.Age)
		f.Command = remedy.Ferry("explain", q.Name)
		return []Finding{f}
	}
	return nil
}
