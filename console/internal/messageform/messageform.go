// Package messageform has the fields for the content of a message, and reads them. A test message
// and the message of a schedule share them.
package messageform

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
)

// part is a part of a message, with its field.
type part struct {
	form.Field
	folded  bool
	content bool // Options.HideContent leaves it out
	// get returns the text that set reads. It is not ok if there is none.
	get func(m *client.Message) (text string, ok bool)
	set func(m *client.Message, text string) error
}

const (
	subject  = "subject"
	lineEnds = "line-ends"
	crlf     = "crlf"
)

var parts = []part{
	text(form.Field{Name: subject, Label: "Subject", Placeholder: "order.paid", Help: "for a topic: subscriptions filter by it"}, false,
		func(m *client.Message) *string { return &m.Subject }),
	{Field: form.Field{Name: "body", Label: "Body", Kind: form.Lines, Rows: 6}, content: true,
		get: func(m *client.Message) (string, bool) { return string(m.Body), true },
		set: func(m *client.Message, text string) error {
			m.Body = []byte(text)
			return nil
		}},
	{Field: form.Field{Name: "headers", Label: "Headers", Kind: form.Lines, Rows: 2, Placeholder: "customer=7", Help: "name=value, one on each line"},
		content: true, get: headerLines, set: setHeaders},
	span(form.Field{Name: "delay", Label: "Delay", Placeholder: "0s", Help: "time until it can be delivered, like 30s or 7d"},
		func(m *client.Message) *time.Duration { return &m.Delay }),
	{Field: form.Field{Name: "priority", Label: "Priority", Placeholder: "4", Help: "0 to 31; the highest is delivered first"},
		folded: true, get: priorityText, set: setPriority},
	text(form.Field{Name: "group", Label: "Group", Help: "the messages of a group are delivered in order"}, true,
		func(m *client.Message) *string { return &m.GroupKey }),
	text(form.Field{Name: "dedup-id", Label: "Deduplication ID", Help: "needs a unique queue or a deduplication window"}, true,
		func(m *client.Message) *string { return &m.DedupID }),
	span(form.Field{Name: "ttl", Label: "TTL", Help: "time until it expires; empty: that of the queue"},
		func(m *client.Message) *time.Duration { return &m.TTL }),
	text(form.Field{Name: "tenant", Label: "Tenant", Help: "in a fair queue, tenants take turns"}, true,
		func(m *client.Message) *string { return &m.Tenant }),
	text(form.Field{Name: "content-type", Label: "Content type", Placeholder: "application/json"}, true,
		func(m *client.Message) *string { return &m.ContentType }),
}

// Options says which fields a form has.
type Options struct {
	Subject     bool // the message may go to a topic
	HideContent bool // no body and headers
}

// Add adds the fields, with the values of m.
func Add(f *form.Form, m *client.Message, o Options) *form.Form {
	for _, p := range parts {
		value, ok := p.get(m)
		if !ok || p.content && o.HideContent || p.Name == subject && !o.Subject {
			continue
		}
		if p.Value = value; p.folded {
			f.Fold(more, p.Field)
		} else {
			f.Add(p.Field)
		}
	}
	if o.HideContent {
		return f
	}
	return f.Fold(more, form.Field{Name: lineEnds, Label: "Lines of the body end with", Kind: form.Choice,
		Choices: []form.Option{{Text: "LF"}, {Value: crlf, Text: "CR LF"}}})
}

const more = "More: delay, priority, group, deduplication ID"

// Read returns m with the parts that the user has changed. It adds their mistakes to the input.
func Read(in *form.Input, m client.Message) client.Message {
	for _, p := range parts {
		if in.Changed(p.Name) {
			in.Checked(p.Name, func(text string) error {
				if p.Kind == form.Lines {
					text = in.Exact(p.Name)
				}
				return p.set(&m, text)
			})
		}
	}
	if in.Text(lineEnds) == crlf && in.Exact("body") != "" {
		m.Body = []byte(strings.ReplaceAll(in.Exact("body"), "\n", "\r\n"))
	}
	if m.Subject != "" {
		in.Checked(subject, func(string) error { return client.CheckSubject(m.Subject) })
	}
	return m
}

func text(x form.Field, folded bool, at func(*client.Message) *string) part {
	return part{Field: x, folded: folded,
		get: func(m *client.Message) (string, bool) { return *at(m), true },
		set: func(m *client.Message, text string) error {
			*at(m) = text
			return nil
		}}
}

func span(x form.Field, at func(*client.Message) *time.Duration) part {
	return part{Field: x, folded: true,
		get: func(m *client.Message) (string, bool) {
			if *at(m) == 0 {
				return "", true
			}
			return duration.Format(*at(m)), true
		},
		set: func(m *client.Message, text string) (err error) {
			if *at(m) = 0; text == "" {
				return nil
			}
			if *at(m), err = duration.Parse(text); err == nil && (*at(m) < 0 || *at(m) > client.MaxDelay) {
				return fmt.Errorf("%s is not within 0s and ten years", text)
			}
			return err
		}}
}

func priorityText(m *client.Message) (string, bool) {
	if m.Priority == nil {
		return "", true
	}
	return strconv.Itoa(int(*m.Priority)), true
}

func setPriority(m *client.Message, text string) error {
	if m.Priority = nil; text == "" {
		return nil
	}
	n, err := strconv.ParseUint(text, 10, 8)
	if err != nil || n > api.HighestPriority {
		return fmt.Errorf("%q is no whole number within 0 and %d", text, api.HighestPriority)
	}
	m.Priority = client.Priority(uint8(n))
	return nil
}

func headerLines(m *client.Message) (string, bool) {
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		for _, value := range m.Header[name] {
			lines = append(lines, name+"="+value)
		}
	}
	text := strings.Join(lines, "\n")
	var again client.Message
	return text, setHeaders(&again, text) == nil && maps.EqualFunc(m.Header, again.Header, slices.Equal)
}

func setHeaders(m *client.Message, text string) error {
	m.Header = client.Header{}
	for i, line := range strings.Split(text, "\n") {
		name, value, found := strings.Cut(line, "=")
		switch name = strings.TrimSpace(name); {
		case !found && name == "":
		case !found || name == "":
			return fmt.Errorf("line %d is not name=value", i+1)
		default:
			m.Header.Add(name, strings.TrimSpace(value))
		}
	}
	return nil
}
