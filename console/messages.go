package console

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	messagesPerPage = 50
	searchMax       = 5000            // messages whose text is searched for a page
	searchTime      = 3 * time.Second // for which it is searched
	previewBytes    = 120
	bodyShownMax    = 64 << 10
	deadMax         = 10_000 // dead letters that are sorted by error for a page
)

// errInput means that a form or an address has a wrong value.
var errInput = errors.New("")

func inputf(format string, args ...any) error {
	return fmt.Errorf("%w"+format, append([]any{errInput}, args...)...)
}

type messagesData struct {
	Queue  string
	Path   string
	Filter url.Values
	States []string
	Rows   []messageRow
	Looked int    // messages whose text was searched
	After  string // address of the next page
	Hidden bool
}

type messageRow struct {
	client.BrowsedMessage
	Path    string
	Preview string
	Error   string
}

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
	f.Header, f.HeaderValue, _ = strings.Cut(v.Get("header"), "=")
	if older := v.Get("older"); older != "" {
		if f.OlderThan, err = time.ParseDuration(older); err != nil {
			return f, inputf("%q is no duration like 10m", older)
		}
	}
	if after := v.Get("after"); after != "" {
		if f.After, err = strconv.ParseUint(after, 10, 64); err != nil {
			return f, inputf("%q is no place in a queue", after)
		}
	}
	return f, nil
}

func (c *caller) messages(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	queue, values := r.PathValue("queue"), r.URL.Query()
	d := messagesData{Queue: queue, Path: queuePath(queue), Filter: values, States: states(), Hidden: !c.seesBodies(queue)}
	f, err := filterOf(values)
	if err != nil {
		return view{}, err
	}
	text := []byte(values.Get("text"))
	if d.Hidden && (len(text) > 0 || f.Header != "") {
		return view{}, inputf("this console does not show you headers and bodies, so it does not search them")
	}
	last, began := uint64(0), time.Now()
	for m, err := range browse(r, conn, queue, f, !d.Hidden) {
		if err != nil {
			return view{}, err
		}
		if len(d.Rows) == messagesPerPage || len(text) > 0 && (d.Looked == searchMax || time.Since(began) > searchTime) {
			values.Set("after", strconv.FormatUint(last, 10))
			d.After = d.Path + "/messages?" + values.Encode()
			break
		}
		last = m.Place
		if d.Looked++; len(text) == 0 || m.Message != nil && bytes.Contains(m.Message.Body, text) {
			d.Rows = append(d.Rows, rowOf(queue, m))
		}
	}
	return view{Page: "messages", Title: "Messages of " + shown(queue), Data: d}, nil
}

func browse(r *http.Request, conn *client.Conn, queue string, f client.Filter, bodies bool) iter.Seq2[client.BrowsedMessage, error] {
	if bodies {
		return conn.BrowseMessages(r.Context(), queue, f)
	}
	return conn.Browse(r.Context(), queue, f)
}

func rowOf(queue string, m client.BrowsedMessage) messageRow {
	row := messageRow{BrowsedMessage: m, Path: messagePath(queue, m.ID.String())}
	if m.Message != nil {
		body := m.Message.Body
		row.Preview = shown(strings.ToValidUTF8(string(body[:min(len(body), previewBytes)]), ""))
	}
	if m.Death != nil {
		row.Error = cmp.Or(shown(m.Death.Error), m.Death.Reason)
	} else if n := len(m.History); n > 0 {
		row.Error = shown(m.History[n-1].Error)
	}
	return row
}

type messageData struct {
	Queue    string
	ID       string
	Found    *messageRow // nil: the message is not in the queue
	Body     string      // as text or JSON, or in hex
	Kind     string      // of the body
	Cut      bool        // only the beginning is shown
	Editable bool
	Headers  []headerRow
	Events   []client.TraceEvent
	Actions  []action
	Commands []string
	Hidden   bool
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
	if d.Queue != "" {
		d.Hidden = !c.seesBodies(d.Queue)
		m, err := find1(r, conn, d.Queue, id, !d.Hidden)
		if err != nil {
			return view{}, err
		}
		if m != nil {
			row := rowOf(d.Queue, *m)
			d.Found, d.Actions = &row, messageActions(d.Queue, m)
			if m.Message != nil && !d.Hidden {
				d.show(m.Message)
				d.Editable = d.Editable && m.State != client.Leased && c.moves(d.Queue)
			}
		}
	}
	t, err := conn.Trace(r.Context(), id)
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return view{}, err
	}
	d.Events, d.Commands = t.Events, []string{command("ferry", "trace", d.ID)}
	return view{Page: "message", Title: "Message " + d.ID, Write: c.may(access.Manage, d.Queue), Data: d}, nil
}

// find1 returns a message of a queue, nil if it is not there.
func find1(r *http.Request, conn *client.Conn, queue string, id client.MessageID, body bool) (*client.BrowsedMessage, error) {
	for m, err := range browse(r, conn, queue, client.Filter{ID: id}, body) {
		if err != nil {
			return nil, err
		}
		return &m, nil
	}
	return nil, nil
}

func (d *messageData) show(m *client.Message) {
	body := m.Body
	if d.Cut = len(body) > bodyShownMax; d.Cut {
		body = body[:bodyShownMax]
	}
	var indented bytes.Buffer
	switch {
	case !d.Cut && len(body) > 0 && json.Indent(&indented, body, "", "  ") == nil:
		d.Kind, d.Body = "JSON", shown(indented.String())
		d.Editable = d.Body == indented.String()
	case utf8.Valid(body) || d.Cut && utf8.ValidString(strings.ToValidUTF8(string(body), "")):
		d.Kind, d.Body = "text", shown(string(body))
		d.Editable = !d.Cut && d.Body == string(body)
	default:
		d.Kind, d.Body = "binary", hex.Dump(body)
	}
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		for _, v := range m.Header[name] {
			d.Headers = append(d.Headers, headerRow{shown(name), shown(v)})
		}
	}
	for _, x := range []headerRow{
		{"Content type", m.ContentType}, {"Group", m.GroupKey}, {"Tenant", m.Tenant}, {"Subject", m.Subject},
		{"Correlation ID", m.CorrelationID}, {"Deduplication ID", m.DedupID}, {"Reply to", m.ReplyTo},
	} {
		if x.Value != "" {
			d.Headers = append(d.Headers, headerRow{x.Name, shown(x.Value)})
		}
	}
}

type deadData struct{ Queues []deadRow }

type deadRow struct {
	Name     string // of the dead-letter queue
	Path     string
	Messages uint64
	Oldest   time.Time
}

func (c *caller) dead(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	var d deadData
	for i := range s.queues {
		if q := &s.queues[i]; q.DeadLetter == "" && backlog(q) > 0 {
			d.Queues = append(d.Queues, deadRow{q.Name, Path + "dead/" + pathOf(q.Name), backlog(q), q.OldestReady})
		}
	}
	slices.SortStableFunc(d.Queues, func(a, b deadRow) int { return cmp.Compare(b.Messages, a.Messages) })
	return view{Page: "dead", Title: "Dead letters", Live: true, Data: d}, nil
}

type deadLettersData struct {
	Queue  string
	Errors []*deadError
	Looked int
	More   bool // there are more than deadMax
	Jobs   []job
}

// publishedHere is in place of the reason of a message that a program published to the
// dead-letter queue.
const publishedHere = "published here"

// deadError are the dead letters with the same error.
type deadError struct {
	Error       string
	Reason      string
	Key         string
	Count       int
	First, Last time.Time
	Samples     []messageRow
	Command     string
	Wide        bool // Command also redrives dead letters with other errors
	same        bool // they have the same error, with the same numbers
	refs        []client.MessageID
}

var digits = regexp.MustCompile(`[0-9a-fA-F]*[0-9][0-9a-fA-F]*`)

// errorKey is the same for errors that differ only in numbers, such as "order 17 is unknown".
func errorKey(d *client.Death) string {
	return d.Reason + ": " + digits.ReplaceAllString(d.Error, "…")
}

// longest returns the longest part of an error without numbers.
func longest(parts []string) (most string) {
	for _, p := range parts {
		if p = strings.TrimSpace(p); len(p) > len(most) {
			most = p
		}
	}
	return most
}

// byError sorts the dead letters of a queue by their error, the most frequent first.
func byError(r *http.Request, conn *client.Conn, queue string) (all []*deadError, looked int, more bool, err error) {
	known := map[string]*deadError{}
	for m, err := range conn.Browse(r.Context(), queue, client.Filter{}) {
		if err != nil {
			return nil, 0, false, err
		}
		if looked == deadMax {
			more = true
			break
		}
		looked++
		death := m.Death
		if death == nil { // published to the dead-letter queue by a program
			death = &client.Death{Reason: publishedHere, At: m.EnqueuedAt}
		}
		key := errorKey(death)
		e := known[key]
		if e == nil {
			e = &deadError{Error: shown(death.Error), Reason: death.Reason, Key: key, First: death.At, Last: death.At, same: true}
			known[key] = e
			all = append(all, e)
		}
		e.Count++
		e.same = e.same && shown(death.Error) == e.Error
		e.refs = append(e.refs, m.ID)
		if death.At.Before(e.First) {
			e.First = death.At
		}
		if death.At.After(e.Last) {
			e.Last = death.At
		}
		if len(e.Samples) < 3 {
			e.Samples = append(e.Samples, rowOf(queue, m))
		}
	}
	slices.SortStableFunc(all, func(a, b *deadError) int { return cmp.Compare(b.Count, a.Count) })
	return all, looked, more, nil
}

func (c *caller) deadLetters(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	d := deadLettersData{Queue: r.PathValue("queue"), Jobs: c.console.jobs.list(c.may)}
	if d.Errors, d.Looked, d.More, err = byError(r, conn, d.Queue); err != nil {
		return view{}, err
	}
	for _, e := range d.Errors {
		if e.Reason == publishedHere {
			continue // there is no queue to return to
		}
		part := e.Error
		if !e.same {
			part = longest(digits.Split(e.Error, -1))
		}
		words := []string{"ferry", "dlq", "redrive", d.Queue, "--reset", "--reason", e.Reason}
		if part != "" {
			words = append(words, "--error", part)
		}
		e.Command = command(words...)
		e.Wide = slices.ContainsFunc(d.Errors, func(other *deadError) bool {
			return other != e && other.Reason == e.Reason && strings.Contains(other.Error, part)
		})
	}
	return view{Page: "deadletters", Title: "Dead letters of " + shown(strings.TrimSuffix(d.Queue, api.DeadLetterSuffix)), Live: true,
		Write: c.moves(d.Queue), Data: d}, nil
}
