package console

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/table"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	views "github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	messagesPerPage = 50
	searchMax       = 5000            // messages that are searched or sorted for a page
	searchTime      = 3 * time.Second // for which they are read
	largePerPage    = 64 << 20        // bytes of large messages after which a page ends
	previewBytes    = 120
	bodyShownMax    = 64 << 10
)

// errInput means that a form or an address has a wrong value.
var errInput = errors.New("")

func inputf(format string, args ...any) error {
	return fmt.Errorf("%w"+format, append([]any{errInput}, args...)...)
}

type messagesData struct {
	list[messageRow]
	Queue   string
	Source  string // if Queue is a history
	Path    string
	Filter  url.Values
	States  []string
	Looked  int    // messages whose text was searched
	Further string // address of the messages behind those
	Hidden  bool
	Offers  []offer // for the selected messages
	Mistake string  // in Filter
}

// IsEmpty reports whether the queue has no message, which only a list without conditions can show.
func (d *messagesData) IsEmpty() bool {
	for _, values := range d.Filter {
		if values[0] != "" {
			return false
		}
	}
	return d.Looked == 0
}

type messageRow struct {
	client.BrowsedMessage
	Path    string
	Preview string
	Error   string
}

// NextTry says when a message that waits for a retry becomes ready.
func (m messageRow) NextTry() string {
	if wait := time.Until(m.ReadyAt); wait >= time.Second {
		return "in " + words.About(wait)
	}
	return "now"
}

var messageTable = table.Layout[messageRow]{Columns: map[string]table.Column[messageRow]{
	"id":        table.Number(func(m *messageRow) uint64 { return m.Place }),
	"state":     table.Text(func(m *messageRow) string { return m.State.String() }),
	"body":      table.Text(func(m *messageRow) string { return m.Preview }),
	"bytes":     table.Number(func(m *messageRow) int { return m.Bytes }),
	"attempts":  table.Number(func(m *messageRow) int { return m.Attempts }),
	"next":      table.Number(func(m *messageRow) int64 { return m.ReadyAt.UnixMilli() }),
	"failures":  table.Number(func(m *messageRow) int { return m.Failures }),
	"published": table.Number(func(m *messageRow) int64 { return m.EnqueuedAt.UnixMilli() }),
	"error":     table.Text(func(m *messageRow) string { return letters.Summary(m.Error) }),
}}

func states() []string {
	var all []string
	for s := client.Ready; s <= client.Retrying; s++ {
		all = append(all, s.String())
	}
	return all
}

// filterOf reads the conditions of a search.
func filterOf(v url.Values) (f client.Filter, err error) {
	if state := v.Get("state"); state != "" {
		i := slices.Index(states(), state)
		if i < 0 {
			return f, inputf("there is no state %q", state)
		}
		f.States = []client.MessageState{client.Ready + client.MessageState(i)}
	}
	f.Group, f.Tenant, f.Reason = v.Get("group"), v.Get("tenant"), v.Get("reason")
	f.SenderID = strings.TrimSpace(v.Get("known"))
	f.Header, f.HeaderValue, _ = strings.Cut(v.Get("header"), "=")
	for name, age := range map[string]*time.Duration{"older": &f.OlderThan, "newer": &f.YoungerThan} {
		if text := v.Get(name); text != "" {
			if *age, err = duration.Parse(text); err != nil {
				return f, inputf("%q is not a duration like 10m", text)
			}
		}
	}
	if after := v.Get("after"); after != "" {
		if f.After, err = strconv.ParseUint(after, 10, 64); err != nil {
			return f, inputf("%q is not a place in a queue", after)
		}
	}
	return f, nil
}

func (c *caller) messages(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	queue, values := words.FromPath(r.PathValue("queue")), r.URL.Query()
	q, err := conn.Queue(r.Context(), queue)
	if err != nil { // the title must not be any text of the address
		return view{}, err
	}
	d := &messagesData{Queue: queue, Path: queuePath(queue), Filter: values, States: states(), Hidden: !c.seesBodies(queue), Offers: selectionOffers(c, &q)}
	v := view{Page: "messages", Title: "Messages of " + c.title(queue), Data: d}
	if q.History != nil {
		d.Source, v.Title = q.History.Source, "Messages in the history of "+c.title(q.History.Source)
	}
	f, err := filterOf(values)
	text := values.Get("text")
	if d.Hidden && (len(text) > 0 || f.Header != "" || f.SenderID != "") {
		err = inputf("this console does not show you headers and bodies, so it does not search them")
	}
	if err != nil {
		return v.withMistake(&d.Mistake, err)
	}
	var rows []messageRow
	large := 0
	last, began, sorted := uint64(0), time.Now(), values.Has("sort") // a sorted list needs more messages than one page
	for m, err := range browse(r.Context(), conn, queue, f, !d.Hidden) {
		if err != nil {
			return v.withMistake(&d.Mistake, err)
		}
		if large >= largePerPage || (!sorted && len(rows) == messagesPerPage) || ((sorted || len(text) > 0) && (d.Looked == searchMax || time.Since(began) > searchTime)) {
			values.Set("after", strconv.FormatUint(last, 10))
			values.Del("from")
			d.Further = d.Path + "/messages?" + values.Encode()
			break
		}
		last = m.Place
		if m.Message != nil && m.Bytes > api.MaxMessageBytes {
			large += m.Bytes
		}
		d.Looked++
		if m.BodyContains(text) {
			row := rowOf(queue, m)
			row.Message = nil // thousands of bodies would fill the memory
			rows = append(rows, row)
		}
	}
	if d.list, err = arrange(r, messageTable, rows, false); err != nil {
		return v.withMistake(&d.Mistake, err)
	}
	return v, nil
}

func browse(ctx context.Context, conn *client.Conn, queue string, f client.Filter, bodies bool) iter.Seq2[client.BrowsedMessage, error] {
	if bodies {
		return conn.BrowseMessages(ctx, queue, f)
	}
	return conn.Browse(ctx, queue, f)
}

func rowOf(queue string, m client.BrowsedMessage) messageRow {
	row := messageRow{BrowsedMessage: m, Path: messagePath(queue, m.ID.String())}
	if m.Message != nil {
		body := m.Message.Body
		row.Preview = shown(strings.ToValidUTF8(string(body[:min(len(body), previewBytes)]), ""))
	}
	if m.Death != nil {
		row.Error = cmp.Or(shown(m.Death.Error), m.Death.Reason)
		row.Failures = cmp.Or(m.Failures, m.Death.Failures) // a dead letter starts again at 0
	} else if n := len(m.History); n > 0 {
		row.Error = shown(m.History[n-1].Error)
	}
	return row
}

type messageData struct {
	Queue      string
	Source     string // if Queue is a history that has the message
	ID         string
	Found      *messageRow // nil: the message is not in the queue
	Body       string      // as text or JSON, or in hex
	Kind       string      // of the body
	Cut        bool        // only the beginning is shown
	Editable   bool
	Headers    []headerRow
	Properties map[string]string // of AMQP
	Timeline   timeline
	Hidden     bool
}

type headerRow struct{ Name, Value string }

func (c *caller) message(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	id, err := client.ParseMessageID(r.PathValue("id"))
	if err != nil {
		return view{}, inputf("%v", err)
	}
	d := messageData{Queue: r.URL.Query().Get("queue"), ID: id.String()}
	var offers []offer
	if d.Queue != "" {
		d.Hidden = !c.seesBodies(d.Queue)
		m, err := find1(r.Context(), conn, d.Queue, id, !d.Hidden)
		if err != nil {
			return view{}, err
		}
		if m != nil {
			d.Found = new(rowOf(d.Queue, *m))
			if m.Message != nil && !d.Hidden {
				d.show(m.Message)
				d.Properties = views.PropertiesOf(m)
			}
			h, err := c.historyNamed(r.Context(), d.Queue)
			if err != nil {
				return view{}, err
			}
			offers = messageOffers(c, d.Queue, m, d.Editable)
			if h != nil {
				d.Source, offers = h.Source, keptOffers(c, h, m)
			}
		}
	}
	t, err := conn.TimelineOf(r.Context(), id)
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return view{}, err
	}
	d.Timeline = c.timelineOf(t)
	return view{Page: "message", Title: "Message " + d.ID, Offers: offers, Data: d}, nil
}

// find1 returns a message of a queue, nil if it is not there.
func find1(ctx context.Context, conn *client.Conn, queue string, id client.MessageID, body bool) (*client.BrowsedMessage, error) {
	for m, err := range browse(ctx, conn, queue, client.Filter{ID: id}, body) {
		if err != nil || m.ID != id { // the filter matches all messages for the zero ID
			return nil, err
		}
		return &m, nil
	}
	return nil, nil
}

func (d *messageData) show(m *client.Message) {
	body := m.Body
	isText := utf8.Valid(body)
	if d.Cut = len(body) > bodyShownMax; d.Cut {
		body = body[:bodyShownMax]
	}
	switch lines, isJSON := indented(body); {
	case isJSON && !d.Cut:
		d.Kind, d.Body = "JSON", shown(lines)
		d.Editable = d.Body == lines
	case isText:
		d.Kind, d.Body = "text", shown(string(body))
		d.Editable = !d.Cut && d.Body == string(body)
	default:
		d.Kind, d.Body = "binary", hex.Dump(body)
	}
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		for _, v := range m.Header[name] {
			d.Headers = append(d.Headers, headerRow{"Header " + shown(name), shown(v)}) // a header can be named "State"
		}
	}
	for _, x := range []headerRow{
		{"Content type", m.ContentType}, {"Group", m.GroupKey}, {"Tenant", m.Tenant}, {"Subject", m.Subject},
		{"Correlation ID", m.CorrelationID}, {"Deduplication ID", m.DedupID}, {"Reply to", m.ReplyTo}, {"Replay of", m.ReplayOf},
	} {
		if x.Value != "" {
			d.Headers = append(d.Headers, headerRow{x.Name, shown(x.Value)})
		}
	}
}
