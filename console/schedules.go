package console

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/duration"
)

const (
	schedulesPerPage = 100
	schedulesCounted = 1000 // of one target
	nextTimesShown   = 3
)

type schedulesData struct {
	Target      string
	Rows        []scheduleRow
	Unsupported bool // the cluster has an older machine version
	Mistake     string
	pager
}

type scheduleRow struct {
	client.ScheduleInfo
	TargetPath   string
	When         string
	State, Class string
	Offers       []offer
}

func schedulesPath(target string) string { return Path + "schedules?target=" + url.QueryEscape(target) }

func schedulesPage(c *caller, r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	values := r.URL.Query()
	d := &schedulesData{Target: values.Get("target"), Unsupported: !hasVersion3(r.Context(), c)}
	v := view{Page: "schedules", Title: "Schedules", Live: true, Data: d}
	if d.Unsupported {
		return v, nil
	}
	v.Offers = c.offers(url.Values{"target": {d.Target}}, "schedule-add")
	for s, err := range conn.Schedules().List(r.Context(), client.ScheduleFilter{Target: d.Target}, client.After(values.Get("after"))) {
		if err != nil {
			return v.withMistake(&d.Mistake, err)
		}
		if len(d.Rows) == schedulesPerPage {
			d.After = schedulesPath(d.Target) + "&after=" + url.QueryEscape(d.Rows[len(d.Rows)-1].Cursor())
			break
		}
		d.Rows = append(d.Rows, scheduleRowOf(c, s))
	}
	return v, nil
}

func scheduleRowOf(c *caller, s client.ScheduleInfo) scheduleRow {
	row := scheduleRow{ScheduleInfo: s, TargetPath: queuePath(s.Target), When: s.Cron, Offers: scheduleOffers(c, &s)}
	if s.ToTopic {
		row.TargetPath = topicPath(s.Target)
	}
	if s.Every > 0 {
		row.When = "every " + duration.Format(s.Every)
	}
	switch {
	case s.Paused:
		row.State, row.Class = "paused", "notice"
	case s.Stopped:
		row.State, row.Class = "stopped", "blocked"
	case s.Refused != "":
		row.State, row.Class = "refused", "blocked"
	default:
		row.State, row.Class = "active", "good"
	}
	zone, err := time.LoadLocation(s.Zone)
	if err != nil { // only the node that calculates the times knows it
		zone = time.UTC
	}
	row.Next = nil
	for _, next := range s.Next[:min(len(s.Next), nextTimesShown)] {
		row.Next = append(row.Next, next.In(zone))
	}
	return row
}

// countSchedules returns how many schedules of a queue or topic can be read, up to schedulesCounted.
func countSchedules(ctx context.Context, c *caller, target string) (n int) {
	if !hasVersion3(ctx, c) {
		return 0
	}
	for _, err := range c.conn.Schedules().List(ctx, client.ScheduleFilter{Target: target}) {
		if err != nil || n == schedulesCounted {
			break
		}
		n++
	}
	return n
}
