package console

import (
	"net/http"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	views "github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// queuesToSearch is the number of queues that the page offers to search, if the trace has nothing.
const queuesToSearch = 20

// timeline is the data of the template "timeline".
type timeline struct {
	client.Timeline
	Rows []eventRow
	Gaps []string
}

type eventRow struct {
	client.TraceEvent
	By, Text string
	Failed   bool
	Path     string // of the message, in the queue that it was in last
}

func (c *caller) timelineOf(t client.Timeline) timeline {
	last := map[client.MessageID]string{}
	for _, e := range t.Events {
		last[e.Message] = queueAfter(e)
	}
	d := timeline{Timeline: t, Gaps: views.Gaps(t)}
	for _, e := range t.Events {
		row := eventRow{TraceEvent: e, By: views.EventBy(e), Text: views.EventText(e, c.title), Path: messagePath(last[e.Message], e.Message.String())}
		switch e.Kind {
		case api.TraceNacked, api.TraceRejected, api.TraceExpiredLease, api.TraceDead, api.TraceParked, api.TraceDropped, api.TraceMissed:
			row.Failed = true
		}
		row.Kind = views.EventKind(e)
		d.Rows = append(d.Rows, row)
	}
	return d
}

// queueAfter returns the queue that may have a message after an event, or "".
func queueAfter(e client.TraceEvent) string {
	switch {
	case e.Kind == api.TraceDropped, e.Kind == api.TraceDuplicate, e.Kind == api.TraceQueueDeleted: // Queue may be no queue
		return ""
	case e.Kind == api.TraceDead:
		return e.Queue + api.DeadLetterSuffix
	case e.Kind == api.TraceMoved && e.Detail != api.HiddenName:
		return e.Detail
	}
	return e.Queue
}

type traceData struct {
	ID       string
	Timeline timeline
	Mistake  string
	Queues   []string // with messages, which the user may search
	Browse   *remedy.Command
}

// trace is the page of the search box. It is not live, because each search goes into the audit log.
func (c *caller) trace(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	d := &traceData{ID: strings.TrimSpace(r.URL.Query().Get("find"))}
	v := view{Page: "trace", Title: "Find a message", Data: d}
	var t client.Timeline
	switch id, notOurs := client.ParseMessageID(d.ID); {
	case d.ID == "":
		return v, nil
	case !c.console.o.HideBodies:
		t, err = conn.Timeline(r.Context(), d.ID)
	case notOurs != nil:
		err = inputf("this console does not show headers, so it finds only message IDs like 0-17-3")
	default:
		t, err = conn.TimelineOf(r.Context(), id)
	}
	if err != nil {
		return v.withMistake(&d.Mistake, err)
	}
	if d.Timeline, d.Browse = c.timelineOf(t), views.BrowseCommand(d.ID); len(t.Events) > 0 {
		return v, nil
	}
	for q, err := range conn.Queues(r.Context(), "", client.MissingShards(new([]string))) {
		if err != nil || len(d.Queues) == queuesToSearch { // the page has the command, too
			break
		}
		if q.Ready+q.Leased+q.Scheduled+q.Retrying+q.Parked > 0 && c.seesBodies(q.Name) && c.may(access.Look, q.Name) {
			d.Queues = append(d.Queues, q.Name)
		}
	}
	return v, nil
}
