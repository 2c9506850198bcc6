package console

import (
	"cmp"
	"errors"
	"net/url"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/console/internal/messageform"
	"github.com/ferrymq/ferrymq/internal/admin/receivers"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
)

// The action "publish" sends a test message to a queue, a topic or an exchange.

func publishTarget(on url.Values) string {
	return cmp.Or(on.Get("exchange"), on.Get("topic"), on.Get("queue"))
}

func mayPublish(c *caller, on url.Values) bool { return c.may(access.Publish, publishTarget(on)) }

func publishCommand(on url.Values) *remedy.Command {
	if on.Get("exchange") != "" {
		return remedy.Ferry("exchange publish", on.Get("exchange"), "MESSAGE").Flag("--key", "KEY")
	}
	return remedy.Ferry("publish", publishTarget(on), "MESSAGE")
}

func askMessage(t *task) (f *form.Form, err error) {
	name := publishTarget(t.on)
	f = &form.Form{Title: "Publish to " + t.by.title(name), Text: "Consumers get it like any other message.", Submit: "Publish"}
	switch name {
	case t.on.Get("exchange"):
		_, err = t.conn.Exchange(t.ctx, name)
		f.Add(form.Field{Name: "key", Label: "Routing key"})
	case t.on.Get("topic"):
		_, err = t.conn.Topic(t.ctx, name)
	default:
		_, err = t.conn.Queue(t.ctx, name)
	}
	return messageform.Add(f, &client.Message{}, messageform.Options{Subject: name == t.on.Get("topic"), Once: true}), err
}

func publishMessage(t *task) (outcome, error) {
	name, m := publishTarget(t.on), messageform.Read(t.Input, client.Message{})
	if err := t.Err(); err != nil {
		return outcome{}, err
	}
	var r client.Receipt
	var err error
	if t.on.Get("exchange") == "" {
		r, err = t.conn.Publish(t.ctx, name, m)
	} else {
		r, err = t.conn.Route(t.ctx, client.Route{Exchange: name, Keys: []string{t.Text("key")}, Message: m})
	}
	if errors.Is(err, client.ErrUnroutable) {
		return outcome{}, t.Wrong("key", "no binding leads this message to a queue, so it was not stored")
	}
	done := published(t.by, r, name, name != t.on.Get("exchange") && name != t.on.Get("topic"))
	if err == nil && !done.report.Warns && m.DedupID != "" && ignoresDedupID(t, name, m.Subject) {
		done.report.Text += " Its deduplication ID was ignored: that needs a deduplication window or unique jobs."
		done.report.Warns = true
	}
	return done, err
}

// ignoresDedupID reports whether the target of a publish is known to ignore deduplication IDs.
func ignoresDedupID(t *task, name, subject string) bool {
	switch name {
	case t.on.Get("exchange"):
		return receivers.ExchangeIgnoresID(t.ctx, t.conn, name, receivers.Max)
	case t.on.Get("topic"):
		return receivers.TopicIgnoresID(t.ctx, t.conn, name, subject)
	}
	q, err := t.conn.Queue(t.ctx, name)
	return err == nil && !receivers.Deduplicates(q)
}

// published says what has become of a message.
func published(c *caller, r client.Receipt, target string, isQueue bool) outcome {
	id, n := r.ID, report{Text: "Message " + r.ID.String() + " is published."}
	switch {
	case r.Dropped:
		return outcome{report: report{Text: "The queue is full, and has dropped the message.", Warns: true}}
	case r.Duplicate:
		id, n = r.First, report{Text: "Nothing was stored: message " + r.First.String() + " has the same deduplication ID.", Warns: true}
	case r.Replaced:
		n.Text = "Message " + id.String() + " has replaced " + r.First.String() + ", which had the same deduplication ID."
	case !isQueue && r.Queues == 0:
		return outcome{report: report{Text: "The message is published, but no queue has received it.", Warns: true}}
	case !isQueue:
		n.Text = "Message " + id.String() + " is published to " + plural(r.Queues, "queue") + "."
	}
	if isQueue && c.may(access.Look, target) {
		n.Link, n.LinkText = messagePath(target, id.String()), "Look at it"
	}
	return outcome{report: n}
}
