package console

import (
	"net/http"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/finding"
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
	Rows    []eventRow
	Gaps    []string
	Holding []string // queues that a message has not left
}

type eventRow struct {
	client.TraceEvent
	By, Text string
	Failed   bool
	Path     string // of the message, in the queue that it was in last
}

func (c *caller) timelineOf(t client.Timeline) timeline {
	last, holding := whereabouts(t.Events)
	d := timeline{Timeline: t, Gaps: views.Gaps(t), Holding: holding}
	for i, e := range t.Events {
		row := eventRow{TraceEvent: e, By: views.EventBy(e), Text: views.EventText(e, c.title, c.names.Original), Path: messagePath(last[i], e.Message.String())}
		switch e.Kind {
		case api.TraceNacked, api.TraceRejected, api.TraceExpiredLease, api.TraceDead, api.TraceParked, api.TraceDropped, api.TraceMissed:
			row.Failed = true
		}
		row.Kind = views.EventKind(e)
		d.Rows = append(d.Rows, row)
	}
	return d
}

// whereabouts returns the last queue of each event's message, and the queues that a message has not left.
// The copies from an exchange or topic have one ID, so it follows each copy by its queue.
func whereabouts(events []client.TraceEvent) (last, holding []string) {
	type place struct {
		message client.MessageID
		queue   string
	}
	last, ends := make([]string, len(events)), map[place]string{}
	for i, e := range slices.Backward(events) {
		if e.Kind == api.TraceDuplicate { // the original stays where it is
			continue
		}
		end, goesOn := ends[place{e.Message, queueAfter(e)}]
		if !goesOn {
			if end = queueAfter(e); end != "" && !isFinal(e) {
				holding = append(holding, end)
			}
		}
		last[i], ends[place{e.Message, e.Queue}] = end, end
	}
	slices.Sort(holding)
	return last, slices.Compact(holding)
}

// isFinal reports whether a message is gone, or out of the user's sight, if this is its last event.
func isFinal(e client.TraceEvent) bool {
	switch e.Kind {
	case api.TraceAcked, api.TraceRejected, api.TraceExpired, api.TraceDeleted, api.TracePurged, api.TraceReplaced, api.TraceMissed:
		return true
	}
	return e.Kind == api.TraceMoved && e.Detail == api.HiddenName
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
	Findings []finding.Finding // of Timeline.Holding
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
		if s, err := c.sampler.await(r.Context()); err == nil {
			elsewhere := func(f finding.Finding) bool { return !slices.Contains(d.Timeline.Holding, f.Queue()) }
			d.Findings = finding.Rank(slices.DeleteFunc(slices.Clone(s.found), elsewhere))
		}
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
