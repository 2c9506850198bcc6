package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
)

var (
	cronExpression = text("cron")
	timeZone       = text("zone")
	every          = number("every_ms", api.MinScheduleEveryMillis, api.TenYearsMillis)
	isPaused       = boolean("paused")
	replace        = boolean("replace")

	scheduleBody = body{
		fields: slices.Concat(fields{cronExpression, timeZone, every, isPaused},
			messageFields.except(func(f *field) bool { return f.attribute != nil && f.attribute.Once })),
		maxBytes: 8 * api.MaxScheduleMessageBytes, // an escape of JSON has 6 bytes
	}

	ofTarget           = checked(text("target"), client.CheckName)
	afterSchedule      = &field{name: "after", max: 2 * client.MaxTextBytes}
	scheduleListParams = fields{ofTarget, afterSchedule, limit}
)

// maxScheduleListBytes limits the messages in a page of schedules, apart from the last one.
const maxScheduleListBytes = 1 << 20

func putSchedule(c *call) error {
	m, err := messageOf(c.values)
	if err != nil {
		return door.Invalid("%v", err)
	}
	if m.DedupID != "" {
		if err := c.checkWindow(c.target, dedupID.name); err != nil {
			return err
		}
	}
	s := client.Schedule{Target: c.target, Name: c.schedule, Cron: c.text(cronExpression), Zone: c.text(timeZone),
		Every: c.duration(every), Paused: c.is(isPaused), Message: m}
	if !c.is(replace) {
		found, err := c.conn.Schedules().Create(c.Context(), s)
		if err != nil {
			return err
		}
		return c.created(s.Name, found)
	}
	switch existed, err := c.conn.Schedules().Set(c.Context(), s); {
	case err != nil:
		return err
	case existed:
		return c.answer(http.StatusOK, outcome{Name: s.Name, Done: "updated"})
	}
	return c.created(s.Name, client.Created)
}

func showSchedule(c *call) error {
	info, err := c.conn.Schedules().Get(c.Context(), c.target, c.schedule)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, view.ScheduleOf(info))
}

// changeSchedule returns the route for a call that has no result.
func changeSchedule(change func(client.Schedules, context.Context, string, string) error) func(*call) error {
	return func(c *call) error {
		if err := change(c.conn.Schedules(), c.Context(), c.target, c.schedule); err != nil {
			return err
		}
		return c.noContent()
	}
}

func runSchedule(c *call) error {
	r, err := c.conn.Schedules().Run(c.Context(), c.target, c.schedule)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, view.ReceiptOf(c.target, r))
}

type scheduleList struct {
	Schedules []view.Schedule `json:"schedules"`
	More      bool            `json:"more"`
	Next      string          `json:"next,omitempty"` // the parameter after for the next page
}

func listSchedules(c *call) error {
	list, last, bytes := scheduleList{Schedules: []view.Schedule{}}, "", 0
	for s, err := range c.conn.Schedules().List(c.Context(), client.ScheduleFilter{Target: c.text(ofTarget)}, client.After(c.text(afterSchedule))) {
		if err != nil {
			return err
		}
		if len(list.Schedules) == cmp.Or(c.number(limit), maxItems) || bytes >= maxScheduleListBytes {
			list.More, list.Next = true, last
			break
		}
		list.Schedules, last, bytes = append(list.Schedules, view.ScheduleOf(s)), s.Cursor(), bytes+contentBytes(&s.Message)
	}
	return c.answer(http.StatusOK, list)
}

// contentBytes returns the size of a message's body and headers.
func contentBytes(m *client.Message) int {
	n := len(m.Body)
	for name, values := range m.Header {
		for _, value := range values {
			n += len(name) + len(value)
		}
	}
	return n
}
