package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"net/http"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
)

var (
	ifMissing = boolean("if_missing")
	ifEmpty   = boolean("if_empty")
	ifUnused  = boolean("if_unused")
	force     = boolean("force")

	namePrefix = text("prefix")
	afterName  = text("after")
	limit      = number("limit", 1, maxItems)
	listParams = fields{namePrefix, afterName, limit}
)

// outcome is the JSON of a creation or change.
type outcome struct {
	Name          string `json:"name"`
	Done          string `json:"done"` // created, exists or updated
	OtherSettings bool   `json:"other_settings,omitempty"`

	Deletes uint64   `json:"deletes,omitempty"` // see settings.Update
	Notes   []string `json:"notes,omitempty"`
}

func createQueue(c *call) error {
	found, notes, err := c.change().Create(c.Context(), c.conn, c.queue)
	if err != nil {
		return misfit(err)
	}
	return c.created(c.queue, found, notes...)
}

// created answers a PUT.
func (c *call) created(name string, found client.Creation, notes ...string) error {
	others := found == client.ExistedWithOtherSettings
	switch {
	case found == client.Created:
		return c.answer(http.StatusCreated, outcome{Name: name, Done: "created", Notes: notes})
	case others && !c.is(ifMissing):
		p := door.Problemf(api.CodeConflict, "%q exists with other settings; GET shows them, and if_missing=true accepts them", name)
		p.Cause = api.CauseSettings.String()
		return p
	}
	return c.answer(http.StatusOK, outcome{Name: name, Done: "exists", OtherSettings: others, Notes: notes})
}

func showQueue(c *call) error {
	info, err := c.conn.Queue(c.Context(), c.queue)
	if err != nil {
		return err
	}
	v := view.QueueOf(info)
	if err := v.AddDeclaration(c.Context(), c.conn, &info); err != nil {
		return err
	}
	if v.Drops, err = view.DropsOf(c.conn.Drops(c.Context(), c.queue)); err != nil {
		return err
	}
	if info.Settings.Fair {
		if v.TenantWeights, err = view.WeightsOf(c.conn.Tenants(c.Context(), c.queue)); err != nil {
			return err
		}
	}
	return c.answer(http.StatusOK, v)
}

func updateQueue(c *call) error {
	if len(c.values) == 0 {
		return door.Invalid("the body: it names no setting to change")
	}
	info, err := c.conn.Queue(c.Context(), c.queue)
	if err != nil {
		return err
	}
	u, err := c.change().Plan(c.Context(), c.conn, &info)
	if err != nil {
		return misfit(err)
	}
	if err := u.Apply(c.Context(), c.conn); err != nil {
		return err
	}
	return c.answer(http.StatusOK, outcome{Name: c.queue, Done: "updated", Deletes: u.Deletes, Notes: slices.Concat(u.Losses, u.Notes)})
}

func (c *call) deleteOptions() (opts []client.DeleteOption) {
	if c.is(ifEmpty) {
		opts = append(opts, client.IfEmpty())
	}
	if c.is(ifUnused) {
		opts = append(opts, client.IfUnused())
	}
	if c.is(force) {
		opts = append(opts, client.Force())
	}
	return opts
}

func deleteQueue(c *call) error {
	if err := door.DeleteQueue(c.Context(), c.conn, c.queue, c.deleteOptions()...); err != nil {
		return err
	}
	return c.noContent()
}

type queueList struct {
	Queues []view.Queue `json:"queues"`
	More   bool         `json:"more"`
}

func listQueues(c *call) error {
	all, more, err := page(c, c.conn.Queues(c.Context(), c.text(namePrefix), client.After(c.text(afterName))), view.QueueOf)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, queueList{all, more})
}

// page returns the beginning of a list, and whether it has more than the limit of the request.
func page[T, V any](c *call, list iter.Seq2[T, error], convert func(T) V) (all []V, more bool, err error) {
	return pageWithin(c, list, convert, func(T) int { return 0 })
}

// maxPageBytes ends a page after the item with which the sizes exceed it.
const maxPageBytes = 4 << 20

// pageWithin is like page, for items that may be large.
func pageWithin[T, V any](c *call, list iter.Seq2[T, error], convert func(T) V, size func(T) int) (all []V, more bool, err error) {
	all = []V{}
	bytes := 0
	for item, err := range list {
		if err != nil {
			return nil, false, err
		}
		if len(all) == cmp.Or(c.number(limit), maxItems) || bytes > maxPageBytes {
			return all, true, nil
		}
		all = append(all, convert(item))
		bytes += size(item)
	}
	return all, false, nil
}

func explain(c *call) error {
	e, err := c.conn.Explain(c.Context(), c.queue)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, view.ExplanationOf(e))
}

func timeline(c *call) error {
	if err := c.Reserve(api.MaxMessageBytes); err != nil {
		return err
	}
	t, err := c.conn.Timeline(c.Context(), c.text(messageID))
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, view.TraceOf(c.text(messageID), t))
}

// setPaused returns the route that pauses or resumes a queue.
func setPaused(set func(*client.Conn, context.Context, string) error) func(*call) error {
	return func(c *call) error {
		if err := set(c.conn, c.Context(), c.queue); err != nil {
			return err
		}
		return c.noContent()
	}
}

var purgeTaken = boolean("taken")

type purged struct {
	Purged uint64 `json:"purged"`
}

func purge(c *call) error {
	remove := c.conn.PurgeQueue
	if c.is(purgeTaken) {
		remove = c.conn.Internal().PurgeQueueAndTaken
	}
	n, err := remove(c.Context(), c.queue)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, purged{n})
}

const (
	defaultBrowseLimit = 100
	// maxBrowseBytes ends a page of messages with their bodies.
	maxBrowseBytes = 4 << 20
)

var (
	bodies     = boolean("bodies")
	afterPlace = number("after", 0, math.MaxInt64)
	messageID  = text("id")
	senderID   = text("sender_id")
)

// filter returns the filter for the messages that a request names.
func (c *call) filter() (f client.Filter, err error) {
	f = client.Filter{After: uint64(c.number(afterPlace)), DedupID: c.text(dedupID), SenderID: c.text(senderID)}
	if c.has(senderID) && f.SenderID == "" {
		return f, door.Invalid("sender_id: it is empty")
	}
	if c.has(dedupID) && f.DedupID == "" {
		return f, door.Invalid("dedup_id: it is empty")
	}
	if c.has(messageID) {
		id, err := client.ParseMessageID(c.text(messageID))
		if err != nil {
			return f, door.Invalid("id: %s is no message ID like 0-17-3", quote(c.text(messageID)))
		}
		f.IDs = []client.MessageID{id}
	}
	return f, nil
}

func cancelMessage(c *call) error {
	f, err := c.filter()
	switch {
	case err != nil:
	case c.has(messageID) == c.has(dedupID):
		err = door.Invalid("give either id or dedup_id")
	case c.has(dedupID):
		_, err = c.conn.CancelJob(c.Context(), c.queue, f.DedupID)
	default:
		var errs []error
		if errs, err = c.conn.DeleteMessages(c.Context(), c.queue, client.MessageRef{ID: f.IDs[0]}); err == nil {
			err = errs[0]
		}
	}
	if err != nil {
		return err
	}
	return c.noContent()
}

func browse(c *call) error {
	f, err := c.filter()
	if err != nil {
		return err
	}
	look := c.conn.Browse
	if c.is(bodies) {
		look = c.conn.BrowseMessages
		if err := c.Reserve(maxBrowseBytes + api.MaxMessageBytes); err != nil {
			return err
		}
	}
	var all []client.BrowsedMessage
	more, bytes := false, 0
	for m, err := range look(c.Context(), c.queue, f) {
		if err != nil {
			return err
		}
		if more = len(all) == cmp.Or(c.number(limit), defaultBrowseLimit) || bytes >= maxBrowseBytes; more {
			break
		}
		if m.Message != nil {
			bytes += m.Bytes
		}
		all = append(all, m)
		if isLarge(m.Message) { // it ends the page, and no further body is loaded
			c.KeepLarge(m.Bytes)
			f.After = m.Place
			more = c.mayHaveMessages(f)
			break
		}
	}
	_ = writeMessages(c.w, all, browsedJSON, fmt.Sprintf(`,"more":%t`, more)) // the caller has left
	return nil
}

// mayHaveMessages reports whether a browse finds a message or fails.
func (c *call) mayHaveMessages(f client.Filter) bool {
	for range c.conn.Browse(c.Context(), c.queue, f) {
		return true
	}
	return false
}

// maxRedrive limits the dead letters of one request. A redrive first counts them, and must have
// time left to move them.
const maxRedrive = 100_000

var (
	redriveTo    = checked(text("to"), client.CheckName)
	reset        = boolean("reset")
	forwarded    = boolean("forwarded")
	redriveLimit = number("limit", 1, maxRedrive)
)

type redriven struct {
	view.Redrive
	More    bool   `json:"more"` // another request may move more
	Warning string `json:"warning,omitempty"`
}

func redrive(c *call) error {
	info, err := c.conn.Queue(c.Context(), c.queue)
	if err != nil {
		return err
	}
	o := client.RedriveOptions{
		From: cmp.Or(info.DeadLetter, c.queue), To: c.text(redriveTo), Reset: c.is(reset),
		Limit: cmp.Or(c.number(redriveLimit), maxRedrive), Follow: info.DeadLetter != "",
	}
	if c.is(forwarded) {
		o.From, o.Follow = c.queue, false
	}
	r, err := c.conn.Redrive(c.Context(), o)
	if err == nil && r.Moved == 0 && r.Failed > 0 {
		if first := r.Errors[view.Refused(r)[0]]; errors.Is(first, client.ErrDenied) {
			err = first
		}
	}
	if err != nil && r.Moved == 0 {
		return err
	}
	// After an error, the next request continues, or gets that error.
	more := err != nil || (r.Matched == o.Limit && r.Moved > 0)
	warning := ""
	if err == nil && o.Follow && len(r.Holders) == 0 {
		warning = letters.Unseen(c.Context(), c.conn, &info)
	}
	if o.Follow {
		warning = cmp.Or(warning, letters.Parked(&info))
	}
	return c.answer(http.StatusOK, redriven{view.RedriveOf(o, r, func(err error) string { return door.ProblemOf(err).Message }), more, warning})
}
