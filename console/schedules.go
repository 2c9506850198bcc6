package console

import (
	"cmp"
	"context"
	"net/http"
	"net/url"

	"github.com/ferrymq/ferrymq/client"
	views "github.com/ferrymq/ferrymq/internal/view"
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
	views.Schedule
	TargetPath string
	Class      string
	Cursor     string
	Offers     []offer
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
			d.After = schedulesPath(d.Target) + "&after=" + url.QueryEscape(d.Rows[len(d.Rows)-1].Cursor)
			break
		}
		d.Rows = append(d.Rows, scheduleRowOf(c, s))
	}
	return v, nil
}

var scheduleClasses = map[string]string{"running": "good", "paused": "notice"}

func scheduleRowOf(c *caller, s client.ScheduleInfo) scheduleRow {
	s.Next = s.Next[:min(len(s.Next), nextTimesShown)]
	row := scheduleRow{Schedule: views.ScheduleOf(s), TargetPath: queuePath(s.Target), Cursor: s.Cursor(), Offers: scheduleOffers(c, &s)}
	if row.Class = cmp.Or(scheduleClasses[row.State], "blocked"); s.ToTopic {
		row.TargetPath = topicPath(s.Target)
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
