package console

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/console/internal/queueform"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// queueOffers returns the buttons on the page of a queue.
func queueOffers(c *caller, q *client.QueueInfo) []offer {
	var names []string
	isOwn := q.DeadLetter != "" // a dead-letter queue belongs to its queue
	if isOwn && q.Topic == "" {
		names = append(names, "publish")
	}
	if isOwn {
		names = append(names, "settings")
	}
	if q.Paused {
		names = append(names, "resume")
	} else {
		names = append(names, "pause")
	}
	switch q.Breaker.State {
	case client.BreakerClosed:
		names = append(names, "breaker-open")
	case client.BreakerOpen, client.BreakerHalfOpen:
		names = append(names, "breaker-close")
	}
	if q.GroupsParked > 0 {
		names = append(names, "group-resume")
	}
	names = append(names, "purge")
	if isOwn {
		names = append(names, "delete")
	}
	return c.offers(url.Values{"queue": {q.Name}}, names...)
}

func (t *task) queue() (client.QueueInfo, error) { return t.conn.Queue(t.ctx, t.Text("queue")) }

func askNewQueue(t *task) (*form.Form, error) {
	f := &form.Form{Title: "New queue", Text: "An empty field has its default.", Submit: "Create"}
	return queueform.AddForQueue(f.Add(nameField("queue", "Name", "orders"))).Suggest(t.Input), nil
}

func createQueue(t *task) (outcome, error) {
	name, change := t.name("queue"), queueform.Settings(t.Input)
	change.Labels = t.nameLabels(name)
	q, err := change.Queue()
	if err := queueform.Err(t.Input, err); err != nil {
		return outcome{}, err
	}
	created := done(t.by.title(name) + " is created.").at(queuePath(name))
	// CreateQueueWithOptions would read the queue first, and the audit log would have only that refusal.
	if !q.HasOptions() && !t.by.may(access.Manage, name) {
		return created, t.conn.CreateQueue(t.ctx, name, q.QueueSettings)
	}
	found, notes, err := change.Create(t.ctx, t.conn, name)
	created.Text += settingNotes(notes)
	switch found {
	case client.ExistedWithOtherSettings:
		return outcome{}, t.Wrong("queue", "a queue with this name exists already, with other settings")
	case client.Existed: // no mistake, so that a script can repeat it
		return done(t.by.title(name) + " exists already, and is unchanged." + settingNotes(notes)).at(queuePath(name)), err
	}
	return created, err
}

func (t *task) settingsForm(q *client.QueueInfo) *form.Form {
	return queueform.AddToChange(&form.Form{Title: "Settings of " + t.by.title(q.Name), Submit: "Save",
		Text: "Only the fields that you change are saved. An empty field has its default."}, q)
}

func askSettings(t *task) (*form.Form, error) {
	q, err := t.queue()
	f := t.settingsForm(&q)
	if t.losses != nil {
		f.Loss = "Nothing is saved yet, because this change can delete messages or fill a node." + settingNotes(t.losses)
		f.Sections = slices.Insert(f.Sections, 0, form.Section{Fields: []form.Field{t.typedField(q.Name)}})
	}
	return f, err
}

// settingNotes returns the notes of package settings as sentences, each with a space before it.
func settingNotes(notes []string) (text string) {
	for _, note := range notes {
		if setting, named := strings.CutPrefix(note, "--"); named {
			text += " With " + setting + "."
		} else {
			text += " Note: " + note + "."
		}
	}
	return text
}

// changeSettings saves the fields that the user has changed. It asks first if that can delete messages.
func changeSettings(t *task) (outcome, error) {
	q, err := t.queue()
	if err != nil {
		return outcome{}, err
	}
	t.CompareWith(t.settingsForm(&q))
	change := queueform.Settings(t.Input)
	u, err := change.Plan(t.ctx, t.conn, &q)
	if err := queueform.Err(t.Input, err); err != nil {
		return outcome{}, err
	}
	if len(change.Values) == 0 {
		return done("You have changed nothing."), nil
	}
	if u.Losses != nil && !t.hasTyped(q.Name) {
		t.losses = u.Losses
		return outcome{}, t.Wrong("typed", "Type the name of the queue, and save again.")
	}
	return done("The settings of " + t.by.title(q.Name) + " are saved." + settingNotes(slices.Concat(u.Losses, u.Notes))), u.Apply(t.ctx, t.conn)
}

func switchQueue(result string, do func(*client.Conn, context.Context, string) error) func(*task) (outcome, error) {
	return func(t *task) (outcome, error) {
		return done(t.by.title(t.Text("queue")) + " " + result), do(t.conn, t.ctx, t.Text("queue"))
	}
}

// parkedGroup returns the name of one parked group of the queue, or "".
func (t *task) parkedGroup() string {
	if !t.by.may(access.Look, t.Text("queue")) {
		return ""
	}
	e, err := t.conn.Explain(t.ctx, t.Text("queue"))
	if i := slices.IndexFunc(e.Reasons, func(r client.Reasoned) bool { return r.Kind == api.ExplainGroupsParked }); err == nil && i >= 0 {
		return e.Reasons[i].Name
	}
	return ""
}

func askGroup(t *task) (*form.Form, error) {
	q, err := t.queue()
	f := &form.Form{Title: "Resume a group of " + t.by.title(q.Name), Submit: "Resume",
		Text: "It has " + plural(q.GroupsParked, "parked group") + ". A group is parked when its first message becomes a dead letter. " +
			"If you resume it, its next message is delivered, and the dead letter stays where it is."}
	return f.Add(form.Field{Name: "group", Label: "Group", Value: groupText(t.parkedGroup()), Required: true}), err
}

// groupText returns the name of a group so that a field can hold it.
func groupText(group string) string { return strings.ReplaceAll(shown(group), "\n", `\n`) }

func resumeGroup(t *task) (outcome, error) {
	group := t.Exact("group")
	if parked := t.parkedGroup(); groupText(parked) == group {
		group = parked
	}
	n, err := t.conn.ResumeGroup(t.ctx, t.Text("queue"), group)
	if errors.Is(err, client.ErrNotFound) {
		return outcome{}, t.Wrong("group", "the queue has no such group")
	}
	return done("The group " + words.Quote(group) + " continues, with " + plural(n, "message") + "."), err
}

// messagesIn returns the number of all messages of a queue.
func messagesIn(q *client.QueueInfo) uint64 {
	if q.History != nil {
		return q.History.Messages
	}
	return q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked
}

func askPurge(t *task) (*form.Form, error) {
	q, err := t.queue()
	f := &form.Form{Title: "Purge " + t.by.title(q.Name) + "?",
		Loss: "This permanently deletes all messages of the queue that are not leased: now " + plural(messagesIn(&q)-q.Leased, "message") + "."}
	return f.Add(t.typedField(q.Name)), err
}

func purgeQueue(t *task) (outcome, error) {
	if err := t.confirmed(t.Text("queue")); err != nil {
		return outcome{}, err
	}
	n, err := t.conn.PurgeQueue(t.ctx, t.Text("queue"))
	return done(plural(n, "message") + " deleted."), err
}

func askDeleteQueue(t *task) (*form.Form, error) {
	q, err := t.queue()
	if err != nil {
		return nil, err
	}
	lost := []string{plural(messagesIn(&q), "message"), "its dead letters"}
	if dead, err := t.conn.Queue(t.ctx, q.DeadLetter); err == nil {
		lost[1] = plural(messagesIn(&dead), "dead letter")
	}
	if n := len(queueBindings(t.ctx, t.by, &q).Rows); n > 0 {
		lost = append(lost, plural(n, "binding"))
	}
	lost = append(lost, t.lostSchedules(q.Name)...)
	f := &form.Form{Title: "Delete " + t.by.title(q.Name) + "?", Loss: "This permanently deletes the queue with " + listed(lost) + "."}
	if q.Consumers > 0 {
		f.Text = "It has " + plural(q.Consumers, "consumer") + " now."
	}
	if q.Rules.Owned {
		f.Text = strings.TrimSpace(f.Text + " It belongs to a program, which loses it.")
	}
	return f.Add(t.typedField(q.Name)), nil
}

func deleteQueue(t *task) (outcome, error) {
	name := t.Text("queue")
	if err := t.confirmed(name); err != nil {
		return outcome{}, err
	}
	err := t.conn.DeleteQueue(t.ctx, name)
	if errors.Is(err, client.ErrLocked) || errors.Is(err, client.ErrOwnerDetached) {
		if forced := t.conn.DeleteQueue(t.ctx, name, client.Force()); !errors.Is(forced, client.ErrDenied) {
			err = forced // an administrator may delete an owned queue
		}
	}
	deleted := done(t.by.title(name) + " is deleted.")
	if nav(t.back.Path) == "topics" {
		return deleted, err
	}
	return deleted.at(Path + "queues"), err
}
