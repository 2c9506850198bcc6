package finding

import (
	"context"
	"net/url"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
)

var (
	scheduleStopped = kind{"schedule stopped", "schedules are stopped, and publish nothing"}
	scheduleRefused = kind{"schedule refused", "schedules cannot publish"}
)

// failingSchedules returns the schedules that should publish, and do not. It ends at an error: the page
// of the schedules shows it.
func failingSchedules(ctx context.Context, conn *client.Conn, s *Sample) (all []Finding) {
	for i, err := range conn.Schedules().List(ctx, client.ScheduleFilter{Failing: true}, client.Stale(), client.MissingShards(new([]string))) {
		if err != nil {
			break
		}
		all = append(all, failingSchedule(&i, s))
	}
	return all
}

func failingSchedule(i *client.ScheduleInfo, s *Sample) Finding {
	f := Finding{Harm: Lost, Key: "schedule " + i.Target + " " + i.Name, Link: schedulesPage + "?target=" + url.QueryEscape(i.Target), Aside: "to " + s.title(i.Target), subject: words.Quote(i.Name)}
	if i.Stopped {
		f.kind, f.Title = scheduleStopped, "The schedule "+words.Quote(i.Name)+" is stopped, and publishes nothing"
		f.Detail = "Its owner " + words.Quote(i.Owner) + " lacks the right “manage” or “publish” on " + s.title(i.Target) + "."
		f.Remedy, f.Command = "Give the rights back, or resume it as a user who has them.", remedy.Ferry("cron resume", i.Name).Flag("--to", i.Target)
		return f
	}
	f.kind, f.Title, f.Detail = scheduleRefused, "The schedule "+words.Quote(i.Name)+" cannot publish", visible.Lines(i.Refused)
	f.Remedy = "Remove the cause. The leader tries again, and one message then stands for all due times that were missed."
	f.Command = remedy.Ferry("cron list").Flag("--to", i.Target)
	return f
}
