package console

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The actions on one message, or on a selection. Each value "id" is ID or ID@PLACE, as on the command line.

const (
	selectionMax = api.MaxItems // one operation changes them
	itemsShown   = 8            // messages that a form or a failure names
)

func mayMove(c *caller, on url.Values) bool {
	return c.may(access.Manage, on.Get("queue")) && c.may(access.Consume, on.Get("queue"))
}

func mayEdit(c *caller, on url.Values) bool {
	return c.moves(on.Get("queue")) && c.seesBodies(on.Get("queue"))
}

// messageOffers returns the buttons on the page of a message.
func messageOffers(c *caller, queue string, m *client.BrowsedMessage, editable bool) []offer {
	names := []string{"message-requeue"}
	if m.Death != nil && m.State != client.Parked {
		names[0] = "message-return"
	}
	if m.State == client.Scheduled || m.State == client.Retrying {
		names = append(names, "message-now")
	}
	if m.State != client.Leased {
		if editable {
			names = append(names, "message-edit")
		}
		names = append(names, "message-move", "message-delete")
	}
	return c.offers(messageValues(queue, m), names...)
}

// keptOffers is messageOffers for a message in a history.
func keptOffers(c *caller, h *client.HistoryInfo, m *client.BrowsedMessage) []offer {
	return append(replayOffers(c, h.Source, m.ID), c.offers(messageValues(h.Name, m), "message-delete")...)
}

func messageValues(queue string, m *client.BrowsedMessage) url.Values {
	return url.Values{"queue": {queue}, "id": {m.ID.String()}, "place": {strconv.FormatUint(m.Place, 10)}}
}

// selectionOffers returns the buttons for the selected messages of a list.
func selectionOffers(c *caller, q *client.QueueInfo) []offer {
	on := url.Values{"queue": {q.Name}}
	if q.History != nil {
		return c.offers(on, "message-delete")
	}
	if q.DeadLetter == "" {
		return c.offers(on, "message-return", "message-move", "message-delete")
	}
	names := []string{"message-return", "message-requeue", "message-now", "message-move", "message-delete"}
	if q.ForwardedLetters == 0 {
		names = names[1:]
	}
	return c.offers(on, names...)
}

// selection returns the messages that the task acts on, in the order of its values "id".
func (t *task) selection() (refs []client.MessageRef, err error) {
	ids := t.on["id"]
	if len(ids) == 0 || len(ids) > selectionMax {
		return nil, inputf("select from 1 to %d messages", selectionMax)
	}
	for _, text := range ids {
		var ref client.MessageRef
		id, place, placed := strings.Cut(text, "@")
		if ref.ID, err = client.ParseMessageID(id); err != nil {
			return nil, err
		}
		if !placed && len(ids) == 1 {
			place = t.Text("place")
		}
		if ref.Place, err = strconv.ParseUint(place, 10, 64); err != nil && place != "" {
			return nil, inputf("%q is not a place in a queue", place)
		}
		refs = append(refs, ref)
	}
	return refs, nil
}

// selectionForm returns a form that lists the first messages of the selection. title has a %s for their number.
func (t *task) selectionForm(title string) (*form.Form, error) {
	refs, err := t.selection()
	if err != nil {
		return nil, err
	}
	queue, first := t.Text("queue"), refs[:min(len(refs), itemsShown)]
	var filter client.Filter
	for _, ref := range first {
		filter.IDs = append(filter.IDs, ref.ID)
	}
	previews := map[client.MessageID]string{}
	for m, err := range browse(t.ctx, t.conn, queue, filter, t.by.seesBodies(queue)) {
		if err != nil {
			return nil, err
		}
		previews[m.ID] = rowOf(queue, m).Preview
	}
	f := &form.Form{Title: fmt.Sprintf(title, plural(len(refs), "message")+" of "+t.by.title(queue))}
	for _, ref := range first {
		preview, found := previews[ref.ID]
		if !found {
			preview = "(no longer in the queue)"
		}
		f.Items = append(f.Items, ref.ID.String()+"  "+preview)
	}
	if more := len(refs) - len(first); more > 0 {
		f.Items = append(f.Items, "and "+count(more)+" more")
	}
	return f, nil
}

// amend changes the selected messages. If some are not changed, the error says how many are, and why
// the others are not; only those stay selected. result completes "2 messages …".
func (t *task) amend(result string, change func(queue string, refs ...client.MessageRef) ([]error, error)) (outcome, error) {
	refs, err := t.selection()
	if err != nil {
		return outcome{}, err
	}
	errs, err := change(t.Text("queue"), refs...)
	if err != nil {
		return outcome{}, err
	}
	var left []string
	var failures []error
	for i, err := range errs {
		if err != nil {
			left, failures = append(left, t.on["id"][i]), append(failures, fmt.Errorf("%v: %w", refs[i].ID, plainly(t.Text("queue"), err)))
		}
	}
	if left == nil {
		return done(plural(len(refs), "message") + " " + result + "."), nil
	}
	t.on["id"] = left
	others := "the others have failed"
	if errors.Is(errors.Join(failures...), client.ErrUnknownOutcome) {
		others = "the outcome of others is unknown"
	}
	lines := []error{fmt.Errorf("%d of %s %s; %s", len(refs)-len(left), plural(len(refs), "message"), result, others)}
	lines = append(lines, failures[:min(len(failures), itemsShown)]...)
	if len(failures) > itemsShown {
		lines = append(lines, fmt.Errorf("and %d more", len(failures)-itemsShown))
	}
	return outcome{}, errors.Join(lines...)
}

// plainly returns the usual reasons why one message is not changed in fewer words.
func plainly(queue string, err error) error {
	if !errors.Is(err, client.ErrInUse) {
		return err
	}
	advice := "To take it away, pause the queue and requeue the message. Then try again, and resume the queue"
	if strings.HasSuffix(queue, api.DeadLetterSuffix) { // a dead letter cannot be requeued
		advice = "Stop that consumer or wait until its lease ends, and try again"
	}
	return &Refusal{Status: statusOf(err), Reason: "it is leased to a consumer. " + advice}
}

// remove is like amend for an action after which the messages are not in the queue, so that the page
// of one of them would be empty.
func (t *task) remove(result string, change func(queue string, refs ...client.MessageRef) ([]error, error)) (outcome, error) {
	o, err := t.amend(result, change)
	if nav(t.back.Path) == "messages" {
		o = o.at(queuePath(t.Text("queue")) + "/messages")
	}
	return o, err
}

func requeueMessages(t *task) (outcome, error) {
	return t.amend("requeued", func(queue string, refs ...client.MessageRef) ([]error, error) {
		return t.conn.RequeueMessages(t.ctx, queue, false, refs...)
	})
}

func deliverMessages(t *task) (outcome, error) {
	return t.amend("made ready", func(queue string, refs ...client.MessageRef) ([]error, error) {
		return t.conn.ScheduleMessages(t.ctx, queue, time.Time{}, refs...)
	})
}

func askRedriveMessages(t *task) (*form.Form, error) {
	f, err := t.selectionForm("Redrive %s?")
	if err == nil {
		f.Text, f.Loss = "Each dead letter goes back to the queue in which it died.", "The counts and errors of earlier attempts are lost."
	}
	return f, err
}

func redriveMessages(t *task) (outcome, error) {
	return t.remove("redriven", func(queue string, refs ...client.MessageRef) ([]error, error) {
		return t.conn.MoveMessages(t.ctx, queue, client.Move{Reset: true}, refs...)
	})
}

func askMove(t *task) (*form.Form, error) {
	f, err := t.selectionForm("Move %s")
	if err != nil {
		return nil, err
	}
	to := nameField("to", "To the queue", "")
	to.Help = "a queue of the same shard"
	return f.Add(to, form.Field{Name: "reset", Label: "Reset", Kind: form.Switch, Help: "the counts and errors of earlier attempts are lost"}), nil
}

func moveMessages(t *task) (outcome, error) {
	move := client.Move{To: t.name("to"), Reset: t.On("reset")}
	if err := t.Err(); err != nil {
		return outcome{}, err
	}
	return t.remove("moved to "+t.by.title(move.To), func(queue string, refs ...client.MessageRef) ([]error, error) {
		return t.conn.MoveMessages(t.ctx, queue, move, refs...)
	})
}

func askDeleteMessages(t *task) (*form.Form, error) {
	f, err := t.selectionForm("Delete %s?")
	if err == nil {
		f.Loss = "This permanently deletes " + plural(len(t.on["id"]), "message") + "."
	}
	return f, err
}

func deleteMessages(t *task) (outcome, error) {
	return t.remove("deleted", func(queue string, refs ...client.MessageRef) ([]error, error) {
		return t.conn.DeleteMessages(t.ctx, queue, refs...)
	})
}

// edited returns the message to edit, with its content.
func (t *task) edited() (*client.BrowsedMessage, error) {
	refs, err := t.selection()
	if err != nil {
		return nil, err
	}
	return findContent(t.ctx, t.conn, t.Text("queue"), refs[0].ID)
}

func askBody(t *task) (*form.Form, error) {
	m, err := t.edited()
	if err != nil {
		return nil, err
	}
	var d messageData
	d.show(m.Message)
	if !d.Editable {
		return nil, inputf("a form cannot show this body as it is; download it, and edit it with the command line")
	}
	f := &form.Form{Title: "Edit message " + m.ID.String(), Submit: "Save this body", Loss: "The old body is lost.",
		Text: "The message keeps its position, headers and attempts, and gets a new ID."}
	return f.Add(form.Field{Name: "body", Label: "Body", Kind: form.Lines, Rows: 14, Value: d.Body}), nil
}

// editMessage replaces the body of a message, and leads to the page of its new ID.
func editMessage(t *task) (outcome, error) {
	m, err := t.edited()
	if err != nil {
		return outcome{}, err
	}
	queue := t.Text("queue")
	ref, err := t.conn.EditMessage(t.ctx, queue, m.MessageRef, repaired(*m.Message, t.Exact("body")))
	return done(fmt.Sprintf("The message is saved. Its ID is now %v.", ref.ID)).at(messagePath(queue, ref.ID.String())), err
}

// repaired returns the message with the body from a form.
func repaired(m client.Message, text string) client.Message {
	body := []byte(text)
	// The form shows JSON on several lines. JSON that had one line gets one line again.
	if json.Valid(m.Body) && !bytes.Contains(m.Body, []byte("\n")) {
		var line bytes.Buffer
		if json.Compact(&line, body) == nil {
			body = line.Bytes()
		}
	}
	m.Body = body
	return m
}
