package console

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	views "github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The cluster runs a replay. The console counts its messages, starts it, shows it and cancels it.

const (
	countTime    = requestTimeout / 2 // after which a count gives the messages so far
	replayShown  = 24 * time.Hour     // from its start, if it is finished
	replaysShown = 50                 // on a page
	targetsMax   = 1000               // that a form offers
)

// replayRow is the data of the template "replays".
type replayRow struct {
	client.ReplayInfo
	Offers  []offer
	Command *remedy.Command // that continues it, if it is stopped
}

// Badge returns its state.
func (r replayRow) Badge() status.State {
	classes := map[client.ReplayState]string{client.ReplayRunning: "notice", client.ReplayStopped: "blocked", client.ReplayDone: "good"}
	return status.State{Text: r.State.String(), Class: classes[r.State]}
}

// IsHidden reports whether the user has no right on its history.
func (r replayRow) IsHidden() bool { return r.Source == api.HiddenName }

// HistoryPath returns the address of its history.
func (r replayRow) HistoryPath() string { return queuePath(client.HistoryName(r.Source)) }

// Percent returns the part of the range that it has handled.
func (r replayRow) Percent() uint64 { return r.Handled * 100 / max(1, r.Total) }

// replayRows returns the replay into a queue, or nothing if there is no unfinished or recent one.
func (c *caller) replayRows(r *client.ReplayInfo) []replayRow {
	if r == nil || (!r.State.Unfinished() && time.Since(r.Started) > replayShown) {
		return nil
	}
	row := replayRow{ReplayInfo: *r}
	if r.State.Unfinished() {
		row.Offers = c.offers(url.Values{"queue": {r.Options.To}, "replay": {strconv.FormatUint(r.ID, 10)}}, "replay-cancel")
		row.Offers[0].Allowed = row.Offers[0].Allowed || (c.console.o.Write && r.Owner == c.principal.User)
	}
	if r.State == client.ReplayStopped && !row.IsHidden() && r.Options.As != api.HiddenName {
		row.Command = keep.ReplayCommand(*r)
	}
	return []replayRow{row}
}

// replaysOf returns the replays of a source in the last sample, the unfinished ones first. "" is any source.
func (c *caller) replaysOf(source string) []replayRow {
	s := c.sampler.last()
	if s == nil {
		return nil
	}
	var unfinished, finished []replayRow
	for _, q := range s.queues {
		switch r := q.Replay; {
		case r == nil || (source != "" && r.Source != source):
		case r.State.Unfinished():
			unfinished = append(unfinished, c.replayRows(r)...)
		default:
			finished = append(finished, c.replayRows(r)...)
		}
	}
	all := append(unfinished, finished...)
	return all[:min(len(all), replaysShown)]
}

func mayReplay(c *caller, on url.Values) bool {
	users := c.console.o.Users
	return c.may(access.Consume, client.HistoryName(on.Get("source"))) && (users == nil || users.Rules().MaySome(c.principal.User, access.Publish))
}

func replayCommand(on url.Values) *remedy.Command {
	c := ferry("replay", "source")(on).Flag("--to", "QUEUE")
	if id, err := client.ParseMessageID(on.Get("id")); err == nil {
		return c.Flag("--id", id.String())
	}
	return c.Flag("--since", "TIME").Flag("--dry-run")
}

// replayOffers returns the button that replays one message.
func replayOffers(c *caller, source string, id client.MessageID) []offer {
	return c.offers(url.Values{"source": {source}, "id": {id.String()}}, "replay")
}

// targetField returns the field for the queue that gets the messages. Its value is the source, if that is a queue.
func (t *task) targetField(h *client.HistoryInfo) form.Field {
	to := nameField("to", "To the queue", "choose a queue, or type a name")
	if !h.Settings.Exchange && t.by.may(access.Publish, h.Source) {
		q, _ := t.conn.Queue(t.ctx, h.Source) // a topic has none
		to.Value = q.Name
	}
	if s := t.by.sampler.last(); s != nil {
		for _, q := range s.queues {
			if len(to.Listed) < targetsMax && !q.IsDeadLetters() && vhost.Of(q.Name) == vhost.Of(h.Source) && t.by.may(access.Publish, q.Name) {
				to.Listed = append(to.Listed, q.Name)
			}
		}
	}
	return to
}

func askReplay(t *task) (*form.Form, error) {
	h, err := t.history()
	if err != nil {
		return nil, err
	}
	f := &form.Form{Text: "The queue gets the messages that its bindings or its filter select now, behind those that it has. The history keeps them.",
		Hidden: url.Values{"form": {rand.Text()}}} // see starts
	f.Add(t.targetField(&h))
	if t.on.Get("id") == "" {
		t.askRange(f, historyRowOf(h))
	} else if err := t.askOne(f, &h); err != nil {
		return nil, err
	}
	return f.Fold("Other bindings or filters",
		form.Field{Name: "as", Label: "As the queue", Help: "whose bindings, filter and form apply; empty: the queue that gets the messages"},
		form.Field{Name: "all", Label: "Ignore bindings and filters", Kind: form.Switch}), nil
}

func (t *task) askOne(f *form.Form, h *client.HistoryInfo) error {
	id, err := client.ParseMessageID(t.on.Get("id"))
	if err != nil {
		return inputf("%v", err)
	}
	f.Title = "Replay message " + id.String() + " of " + t.by.title(h.Source)
	f.Text = "The queue gets a copy with a new ID, also if it has had the message before. The history keeps the message."
	return nil
}

func (t *task) askRange(f *form.Form, h historyRow) {
	f.Title, f.Submit = "Replay the history of "+t.by.title(h.Source), "Count"
	if t.counted != nil {
		f.Result, f.Submit = t.counted.text, "Start the replay"
		f.Hidden.Set("counted", t.counted.selection)
	}
	f.Add(form.Field{Name: "rate", Label: "Messages a second", Placeholder: "no limit"},
		form.Field{Name: "since", Label: "Since", Placeholder: "the oldest message",
			Help: "an age like 3h, or a time like 2027-01-09T14:00:00Z; the history reaches back " + h.Reaches()},
		form.Field{Name: "until", Label: "Until", Placeholder: "now", Listed: []string{keep.UntilSubscribed},
			Help: "likewise, or “" + keep.UntilSubscribed + "” for the messages that the queue missed at first"},
		form.Field{Name: "partial", Label: "Accept an incomplete range", Kind: form.Switch, Help: "replay the rest if the history lacks messages"})
}

func parseReplayRate(text string) (int, error) {
	rate, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return 0, errors.New("write a whole number like 500")
	}
	return int(rate), nil
}

func (t *task) replayOptions() (client.ReplayOptions, error) {
	o := client.ReplayOptions{To: t.name("to"), All: t.On("all"), Partial: t.On("partial"), Rate: form.Parse(t.Input, "rate", parseReplayRate)}
	if t.Text("as") != "" {
		o.As = t.name("as")
	}
	if len(t.on["id"]) > 1 {
		return o, inputf("a replay takes one message, or a range of time")
	}
	if err := keep.SetRange(&o, t.Text("since"), t.Text("until"), t.on.Get("id")); err != nil {
		field, text, _ := strings.Cut(err.Error(), ": ")
		return o, t.Wrong(field, "%s", text)
	}
	return o, t.Err()
}

// replayCount is the first step of a replay.
type replayCount struct {
	selection string // see selectionOf
	text      string
}

// selectionOf returns a text that changes with each option that selects messages.
func selectionOf(o client.ReplayOptions) string {
	return fmt.Sprintf("%s,%s,%t,%v,%v,%t", o.To, o.As, o.All, o.Since, o.Until, o.UntilSubscribed)
}

// replay starts a replay whose count the user has seen. Otherwise it counts, and shows the form again.
func replay(t *task) (outcome, error) {
	source := t.Text("source")
	o, err := t.replayOptions()
	switch {
	case err != nil:
		return outcome{}, err
	case o.Message != client.MessageID{}:
		return t.replayOne(source, o)
	case t.Text("counted") != selectionOf(o):
		return outcome{}, t.countReplay(source, o, false)
	}
	started, err := t.startReplay(source, o)
	if errors.Is(err, client.ErrIncomplete) {
		return outcome{}, t.countReplay(source, o, true)
	}
	return started, err
}

func (t *task) replayOne(source string, o client.ReplayOptions) (outcome, error) {
	n, err := t.conn.CountReplay(t.ctx, source, o)
	switch {
	case err != nil:
		return outcome{}, err
	case n.Messages == 0:
		return outcome{}, t.Wrong("all", "The bindings or the filter of %s do not select this message.", t.by.title(cmp.Or(o.As, o.To)))
	}
	return t.startReplay(source, o)
}

// startReplay starts one replay for each form and selection.
func (t *task) startReplay(source string, o client.ReplayOptions) (outcome, error) {
	// At the second click the browser ends the first request, whose outcome must still become known.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.ctx), requestTimeout)
	defer cancel()
	var r client.ReplayInfo
	key := fmt.Sprintf("%q,%q,%q,%v,%s", t.by.principal.User, cmp.Or(t.Text("form"), rand.Text()), source, o.Message, selectionOf(o))
	repeated, err := t.by.console.starts.once(key, func() (err error) {
		r, err = t.conn.StartReplay(ctx, source, o)
		return err
	})
	text := "The replay into " + t.by.title(o.To) + " has started."
	if repeated {
		text = "This form has started its replay into " + t.by.title(o.To) + " before, so it starts no second one."
	} else if r.Continued {
		text = "The same replay into " + t.by.title(o.To) + " was unfinished, and continues."
	}
	return done(text).at(queuePath(o.To)), err
}

// countReplay sets t.counted, and returns the error that shows the form again. lacks says that the range is known to
// be incomplete.
func (t *task) countReplay(source string, o client.ReplayOptions, lacks bool) error {
	ctx, cancel := context.WithTimeout(t.ctx, countTime)
	defer cancel()
	rest := o
	rest.Partial = true
	n, err := t.conn.CountReplay(ctx, source, rest)
	if err != nil && (ctx.Err() == nil || !errors.Is(err, context.DeadlineExceeded)) {
		return err
	}
	if cmp.Or(o.As, o.To) != o.To {
		n.Repeats = 0 // they are those of the other queue
	}
	t.counted = &replayCount{selectionOf(o), countText(n, t.by.title(o.To), err == nil)}
	if !o.Partial && (lacks || n.Missing > 0 || !n.Cut.IsZero()) {
		return t.Wrong("partial", "The history does not have the whole range. Accept that, or choose another range.")
	}
	return errNextStep
}

// countText describes a count. whole says that it has reached the end of the range.
func countText(n client.ReplayCount, to string, whole bool) string {
	text := "This publishes " + plural(n.Messages, "message") + " to " + to + "."
	if !whole {
		text = "This publishes at least " + plural(n.Messages, "message") + " to " + to + ". The count has stopped after " +
			countTime.String() + ", and the command below counts all."
	}
	if n.Repeats > 0 {
		text += " The queue has had " + count(n.Repeats) + " of them before, and gets them again."
	}
	if !n.Cut.IsZero() {
		text += " The history has nothing from before " + views.Time(n.Cut) + "."
	}
	if n.Missing > 0 {
		text += " The history lacks " + plural(n.Missing, "message") + " of the range."
	}
	return text
}

// cancelReplay names the replay by its ID, so that the button of an old page cancels no later one.
func cancelReplay(t *task) (outcome, error) {
	id, err := strconv.ParseUint(t.Text("replay"), 10, 64)
	if err != nil {
		return outcome{}, inputf("%q is not the ID of a replay", t.Text("replay"))
	}
	queue := t.Text("queue")
	return done("The replay into " + t.by.title(queue) + " is cancelled. The messages that it has published stay."),
		t.conn.Internal().ActOnReplay(t.ctx, queue, api.ReplayCancel, api.ReplayStep{ID: id}, "")
}
