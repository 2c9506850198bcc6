package console

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/table"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The pages of histories, and the history on the page of its source. keep.go and replay.go have their actions.

// historyWait limits the search for the history of a source, because its name may belong to a silent shard.
const historyWait = requestTimeout / 2

type historyRow struct {
	client.HistoryInfo
	Back time.Duration // the age of its oldest message
}

func historyRowOf(h client.HistoryInfo) historyRow {
	if h.Messages == 0 {
		return historyRow{HistoryInfo: h}
	}
	return historyRow{h, time.Since(h.Oldest)}
}

// Reaches says how far it reaches back.
func (h historyRow) Reaches() string { return keep.Age(h.Back) }

// For says how far it may reach back.
func (h historyRow) For() string { return duration.Format(h.Settings.For) }

// State returns its badge.
func (h historyRow) State() status.State {
	switch {
	case h.Stopped:
		return status.State{Text: "stopped", Class: "urgent"}
	case h.NoSource:
		return status.State{Text: "no source", Class: "notice"}
	case h.NearsLimit:
		return status.State{Text: "near a limit", Class: "notice"}
	}
	return status.State{Text: "keeping", Class: "good"}
}

// Problem explains a State other than "keeping".
func (h historyRow) Problem() string {
	if h.Stopped || h.NoSource || h.NearsLimit {
		return keep.State(h.HistoryInfo)
	}
	return ""
}

type historiesData struct {
	list[historyRow]
	Lacks   []string // shards that did not answer
	Replays []replayRow
}

var historyTable = table.Layout[historyRow]{Default: "name", Columns: map[string]table.Column[historyRow]{
	"name":     table.Text(func(h *historyRow) string { return h.Source }),
	"state":    table.Text(func(h *historyRow) string { return h.State().Text }),
	"back":     table.Number(func(h *historyRow) time.Duration { return h.Back }),
	"messages": table.Number(func(h *historyRow) uint64 { return h.Messages }),
	"bytes":    table.Number(func(h *historyRow) uint64 { return h.Bytes }),
	"memory":   table.Number(func(h *historyRow) uint64 { return h.Memory }),
}}

func (c *caller) histories(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	d := historiesData{Replays: c.replaysOf("")}
	rows, more, err := collect(conn.Histories(r.Context(), "", client.MissingShards(&d.Lacks)), historyRowOf)
	if err == nil {
		d.list, err = arrangeByVhost(c, r, historyTable, rows, more, func(h *historyRow) string { return h.Source })
	}
	return view{Page: "histories", Title: "Histories", Live: true, Data: d}, err
}

type historyData struct {
	historyRow
	SourcePath string // "": the user cannot open the source
	Replays    []replayRow
}

// historyView returns the page of a history, which has the address of a queue.
func (c *caller) historyView(ctx context.Context, h client.HistoryInfo) view {
	d := historyData{historyRow: historyRowOf(h), SourcePath: c.sourcePath(ctx, &h), Replays: c.replaysOf(h.Source)}
	return view{Page: "history", Title: "History of " + c.title(h.Source), Live: true, Offers: historyOffers(c, &h), Data: d}
}

func (c *caller) sourcePath(ctx context.Context, h *client.HistoryInfo) string {
	switch {
	case h.NoSource || !c.mayRead(ctx, h.Source):
		return ""
	case h.Settings.Exchange:
		return Path + "exchanges/" + words.Path(h.Source)
	}
	if _, err := c.conn.Topic(ctx, h.Source); err == nil {
		return Path + "topics/" + words.Path(h.Source)
	}
	return queuePath(h.Source)
}

// sourceValues returns the values that name a source in an action. An exchange can have the name of a queue.
func sourceValues(source string, isExchange bool) url.Values {
	if isExchange {
		return url.Values{"source": {source}, "kind": {kindExchange}}
	}
	return url.Values{"source": {source}}
}

const kindExchange = "exchange"

func historyOffers(c *caller, h *client.HistoryInfo) []offer {
	all := c.offers(sourceValues(h.Source, h.Settings.Exchange), "replay", "keep", "keep-stop")
	all[1].Label = "Change limits"
	return all
}

// keptSection is the history on the page of its source.
type keptSection struct {
	History *historyRow // nil: it has none
	Offers  []offer
}

// keptSectionOf returns nil if the source can have no history, or if the user cannot know of it.
func (c *caller) keptSectionOf(ctx context.Context, source string, isExchange bool) *keptSection {
	ctx, cancel := context.WithTimeout(ctx, historyWait)
	defer cancel()
	name := client.HistoryName(source)
	if len(source) > api.MaxHistorySourceBytes || !c.mayRead(ctx, name) {
		return nil
	}
	switch q, err := c.conn.Queue(ctx, name); {
	case errors.Is(err, client.ErrNotFound):
		return &keptSection{Offers: c.offers(sourceValues(source, isExchange), "keep")}
	case err == nil && q.History != nil && q.History.Settings.Exchange == isExchange:
		return &keptSection{new(historyRowOf(*q.History)), historyOffers(c, q.History)}
	}
	return nil
}

// mayRead reports whether the user has a right on a name, also in a console without users. A live page must not ask
// without one, because each refusal goes into the audit log.
func (c *caller) mayRead(ctx context.Context, name string) bool {
	if c.console.o.Users != nil {
		return c.may(access.Any, name)
	}
	id, err := c.conn.Identity(ctx, client.Stale())
	return err != nil || id.Rights == nil || id.WithoutUsers || id.Rights.May(access.Any, name)
}

// historyNamed returns the history with a name, or nil if that is the name of an ordinary queue.
func (c *caller) historyNamed(ctx context.Context, name string) (*client.HistoryInfo, error) {
	if !strings.HasSuffix(name, api.HistorySuffix) {
		return nil, nil
	}
	q, err := c.conn.Queue(ctx, name)
	return q.History, err
}
