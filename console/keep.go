package console

import (
	"cmp"
	"errors"
	"net/url"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
)

// The actions that start, change and stop a history.

// usualKeep is the age that the form of a new history begins with.
const usualKeep = 7 * duration.Day

func mayKeep(c *caller, on url.Values) bool {
	source := on.Get("source")
	return c.may(access.Manage, source) && c.may(access.Consume, source) && c.may(access.Declare, client.HistoryName(source))
}

func mayStopKeeping(c *caller, on url.Values) bool {
	return c.may(access.Manage, client.HistoryName(on.Get("source")))
}

func keepCommand(on url.Values) *remedy.Command {
	c := ferry("keep", "source")(on)
	if on.Get("kind") == kindExchange {
		c = c.Flag("--exchange")
	}
	return c.Flag("--for", "AGE")
}

func (t *task) history() (client.HistoryInfo, error) { return t.conn.History(t.ctx, t.Text("source")) }

func parseKeptAge(text string) (time.Duration, error) {
	d, err := duration.Parse(text)
	if err != nil || d < time.Second || d > client.MaxTTL {
		return 0, errors.New("write a time like 7d, from one second to ten years")
	}
	return d, nil
}

func parseKeptSize(text string) (uint64, error) {
	size, err := bytesize.Parse(text)
	if err != nil || size == 0 {
		return 0, errors.New("write a size like 300MiB: a history always has limits")
	}
	return uint64(size), nil
}

// limits returns some settings with the limits that the user has changed. An empty field is 0.
func (t *task) limits(s client.HistorySettings) client.HistorySettings {
	s.Exchange = t.Text("kind") == kindExchange
	if t.Changed("for") {
		s.For = form.Parse(t.Input, "for", parseKeptAge)
	}
	if t.Changed("max-bytes") {
		s.MaxBytes, s.Shared = form.Parse(t.Input, "max-bytes", parseKeptSize), false
	}
	if t.Changed("max-memory") {
		s.MaxMemory, s.Shared = form.Parse(t.Input, "max-memory", parseKeptSize), false
	}
	return s
}

func limitFields(s client.HistorySettings) []form.Field {
	return []form.Field{
		{Name: "for", Label: "Keep for", Value: duration.Format(s.For), Help: "like 12h or 7d", Required: true},
		{Name: "max-bytes", Label: "Limit on disk", Value: bytesize.Bytes(s.MaxBytes).String(), Help: "on each node"},
		{Name: "max-memory", Label: "Limit in memory", Value: bytesize.Bytes(s.MaxMemory).String(), Help: "on each node"},
	}
}

const limitsText = "The oldest messages leave at the first of the three limits."

func askKeep(t *task) (*form.Form, error) {
	h, err := t.history()
	if errors.Is(err, client.ErrNotFound) {
		return askNewHistory(t)
	}
	f := t.limitsForm(&h)
	if t.losses != nil {
		f.Loss = "Nothing is saved yet: " + strings.Join(t.losses, "; ") + "."
		f.Add(t.typedField(h.Source))
	}
	return f, err
}

func (t *task) limitsForm(h *client.HistoryInfo) *form.Form {
	f := &form.Form{Title: "Limits of the history of " + t.by.title(h.Source), Submit: "Save", Text: limitsText}
	if h.Settings.Shared {
		f.Text += " It shares its two sizes with all histories of SNS's ArchivePolicy. If you change one, it gets both as its own."
	}
	return f.Add(limitFields(h.Settings)...).Editing()
}

// askNewHistory proposes the sizes that the user has not given.
func askNewHistory(t *task) (*form.Form, error) {
	source, s := t.Text("source"), t.limits(client.HistorySettings{})
	s.For = cmp.Or(s.For, usualKeep)
	s, note, err := keep.Suggest(t.ctx, t.conn, source, s)
	if err != nil {
		return nil, err
	}
	f := &form.Form{Title: "Keep the history of " + t.by.title(source), Submit: "Keep",
		Text: "A history keeps new messages also after they were acked, so that you can replay them. " + limitsText +
			" To get sizes that fit another age, leave both empty and press Keep."}
	if note != "" {
		f.Result = "Note: " + note + "."
	}
	fields := limitFields(s)
	for _, x := range fields {
		t.Default(x.Name, x.Value)
	}
	return f.Add(fields...), nil
}

// keepHistory starts or changes a history. It asks first if it lacks a size, or if a lower limit deletes messages.
func keepHistory(t *task) (outcome, error) {
	h, err := t.history()
	isNew := errors.Is(err, client.ErrNotFound)
	if err != nil && !isNew {
		return outcome{}, err
	}
	if !isNew {
		t.CompareWith(t.limitsForm(&h))
	}
	source, next := t.Text("source"), t.limits(h.Settings)
	lacksLimit := next.For == 0 || next.MaxBytes == 0 || next.MaxMemory == 0
	switch {
	case t.Err() != nil:
		return outcome{}, t.Err()
	case lacksLimit && isNew:
		return outcome{}, errNextStep
	case lacksLimit:
		return outcome{}, t.Wrong("", "A history needs all three limits.")
	case isNew:
		return done("The history of " + t.by.title(source) + " keeps all messages from now on."), t.conn.Keep(t.ctx, source, next)
	}
	h.Name = "the history" // for the sentences
	if losses := keep.Losses(h, next, time.Now()); losses != nil && !t.hasTyped(source) {
		t.losses = losses
		return outcome{}, t.Wrong("typed", "Type the name, and save again.")
	}
	return done("The limits of the history of " + t.by.title(source) + " are saved."), t.conn.Keep(t.ctx, source, next)
}

func askStopKeeping(t *task) (*form.Form, error) {
	h, err := t.history()
	f := &form.Form{Title: "Stop keeping the history of " + t.by.title(h.Source) + "?", Text: "The messages in queues stay.",
		Loss: "This permanently deletes the history with " + plural(h.Messages, "message") + "."}
	return f.Add(t.typedField(h.Source)), err
}

func stopKeeping(t *task) (outcome, error) {
	h, err := t.history() // an ordinary queue may have its name
	if err == nil {
		err = t.confirmed(h.Source)
	}
	if err != nil {
		return outcome{}, err
	}
	stopped := done("The history of " + t.by.title(h.Source) + " is deleted.")
	if t.back.EscapedPath() == queuePath(h.Name) {
		stopped = stopped.at(Path + "histories")
	}
	return stopped, t.conn.DeleteQueue(t.ctx, h.Name)
}
