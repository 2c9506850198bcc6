package console

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/finding"
	"github.com/ferrymq/ferrymq/internal/admin/search"
	views "github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// findTime is how long one request reads queues for an ID. The rest of requestTimeout is for shards that do not answer.
const findTime = 2 * time.Second

// A search explains so many of the queues that have its messages, within this time.
const (
	explainedMax = 10
	explainTime  = time.Second
)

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
		case api.TraceNacked, api.TraceRejected, api.TraceExpiredLease, api.TraceDead, api.TraceParked, api.TraceDropped, api.TraceMissed, search.Failed:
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
	ID        string
	Timeline  timeline
	Held      []heldRow
	Kept      []keptRow
	Findings  []finding.Finding // of Timeline.Holding
	Groups    []groupRow        // likewise
	Mistake   string
	Coverage  *search.Coverage
	Continued bool   // this is a later step of a search of all queues
	Further   string // address of the next step
	Continues bool   // the browser goes there by itself, because this step has nothing to show
	Command   *remedy.Command
}

type heldRow struct{ ID, Path, Text string }

type keptRow struct {
	search.Kept
	Path   string
	Offers []offer
}

// trace is the page of the search box. It is not live, because each search goes into the audit log.
func (c *caller) trace(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	d := &traceData{ID: strings.TrimSpace(r.URL.Query().Get("find"))}
	v := view{Page: "trace", Title: "Find a message", Data: d}
	if d.ID == "" {
		return v, nil
	}
	o, err := c.searchOptions(d.ID, r.URL.Query())
	if err != nil {
		return v.withMistake(&d.Mistake, err)
	}
	found, err := search.Find(r.Context(), conn, o)
	if err != nil {
		return v.withMistake(&d.Mistake, err)
	}
	c.showFound(d, found)
	d.Command, d.Continued = views.TraceCommand(d.ID, o.AllQueues), o.AllQueues && o.From.Queue != ""
	if o.AllQueues && d.Coverage.Next != nil {
		next := d.Coverage.Next
		d.Further = Path + "trace?" + url.Values{"find": {d.ID}, "queues": {"all"}, "from": {next.Queue}, "after": {strconv.FormatUint(next.After, 10)}}.Encode()
		d.Continues = found.Found() == 0 && len(d.Coverage.Failures) == 0
	}
	if len(d.Timeline.Holding) == 0 {
		return v, nil
	}
	d.Groups = c.waitingGroups(r.Context(), d.Timeline.Holding)
	if s, err := c.sampler.await(r.Context()); err == nil {
		elsewhere := func(f finding.Finding) bool { return !slices.Contains(d.Timeline.Holding, f.Queue()) }
		d.Findings = finding.Rank(slices.DeleteFunc(slices.Clone(s.found), elsewhere))
	}
	return v, nil
}

type groupRow struct{ Queue, Text string }

// waitingGroups returns the message groups that have waited longest in queues. Such a queue may have no finding,
// because its other groups go on.
func (c *caller) waitingGroups(ctx context.Context, queues []string) (rows []groupRow) {
	ctx, cancel := context.WithTimeout(ctx, explainTime)
	defer cancel()
	for _, queue := range queues[:min(len(queues), explainedMax)] {
		if !c.may(access.Look, queue) {
			continue
		}
		e, _ := c.conn.Explain(ctx, queue, client.Stale()) // the result of the search is of use without it
		for _, r := range e.Reasons {
			if r.Kind == api.ExplainGroupWaits {
				rows = append(rows, groupRow{queue, r.Text})
			}
		}
	}
	return rows
}

// searchOptions reads from an address what to search.
func (c *caller) searchOptions(id string, v url.Values) (o search.Options, err error) {
	o = search.Options{ID: id, OwnIDOnly: c.console.o.HideBodies, AllQueues: v.Get("queues") == "all", Limit: findTime}
	if _, own := search.OwnID(id); o.OwnIDOnly && !own {
		return o, inputf("this console does not show headers, so it finds only message IDs like 0-17-3")
	}
	if o.AllQueues {
		o.From = &search.Position{Queue: v.Get("from")}
		if o.From.After, err = strconv.ParseUint(cmp.Or(v.Get("after"), "0"), 10, 64); err != nil {
			return o, inputf("%q is not a place in a queue", v.Get("after"))
		}
	}
	return o, nil
}

// showFound fills the page with a result. The stored events of a message do not include its current queue.
func (c *caller) showFound(d *traceData, r *search.Result) {
	d.Timeline, d.Coverage = c.timelineOf(r.History()), r.Coverage
	d.Timeline.Gaps = append(d.Timeline.Gaps, r.Gaps()...)
	_, holding := whereabouts(r.Timeline.Events)
	paths := map[client.MessageID]string{}
	for i := range r.Held {
		h := &r.Held[i]
		paths[h.ID], holding = messagePath(h.Queue, h.ID.String()), append(holding, h.Queue)
		d.Held = append(d.Held, heldRow{h.ID.String(), paths[h.ID], views.HeldText(h, c.title)})
	}
	for _, k := range r.Kept {
		d.Kept = append(d.Kept, keptRow{k, messagePath(client.HistoryName(k.Source), k.ID.String()), replayOffers(c, k.Source, k.ID)})
	}
	slices.Sort(holding)
	d.Timeline.Holding = slices.Compact(holding)
	for i := range d.Timeline.Rows {
		if row := &d.Timeline.Rows[i]; row.Index == 0 {
			row.Path = paths[row.Message]
		}
	}
}
