package finding

import (
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
)

const (
	limitNear = 0.8
	oldAge    = 10 * time.Minute
	growthMin = 1000 // messages by which a backlog has to grow to be a finding
)

var (
	full  = kind{"full", "queues are full, or nearly"}
	grows = kind{"grows", "queues grow"}
	old   = kind{"old", "queues have old messages"}
)

// limits returns a finding about the limit that a queue is nearest to, if it is near.
func limits(q status.Queue) (all []Finding) {
	nearest := limitNear
	for _, limit := range []struct {
		what      string
		now, most uint64
	}{{"bytes", q.Bytes, q.Settings.MaxBytes}, {"messages", q.Backlog(), q.Settings.MaxMessages}} {
		if part := float64(limit.now) / float64(max(1, limit.most)); limit.most > 0 && part >= nearest {
			f := about(q, Full, full, q.Backlog())
			f.Title = fmt.Sprintf("%s is %.0f %% full", words.Name(q.Name), 100*part)
			f.Aside = fmt.Sprintf("%s of %s %s", words.Count(limit.now), words.Count(limit.most), limit.what)
			f.Remedy, f.Command = "Start more consumers, or raise the limit.", remedy.Ferry("queue update", q.Name).Flag("--max-"+limit.what, fmt.Sprint(2*limit.most))
			all, nearest = []Finding{f}, part
		}
	}
	return all
}

// slowness returns the finding about a queue that delivers, but too slowly.
func slowness(q status.Queue, s *Sample) []Finding {
	switch {
	case q.Out > 0 && q.In > q.Out && s.Grown(q.Name) >= growthMin:
		f := about(q, Notice, grows, q.Backlog())
		f.Title, f.Aside = words.Name(q.Name)+" grows", fmt.Sprintf("%s a second come in, and %s go out", words.Rate(q.In), words.Rate(q.Out))
		f.Remedy, f.Command = "Start more consumers, or let each handle more messages at once.", remedy.Ferry("consumer list", q.Name)
		return []Finding{f}
	case q.Out > 0 && q.Age > oldAge:
		f := about(q, Notice, old, q.Backlog())
		f.Title = "The oldest message of " + words.Name(q.Name) + " has been ready for " + words.About(q.Age)
		f.Command = remedy.Ferry("explain", q.Name)
		return []Finding{f}
	}
	return nil
}
