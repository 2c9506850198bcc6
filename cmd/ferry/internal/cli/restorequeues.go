package cli

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

// `ferry backup restore --queues` publishes the messages of some queues, in transactions. Each
// transaction also replaces the message in a progress queue, which says how far the command has come.
// So a command that was killed can be repeated, and publishes no message twice. The consumer of the
// progress queue is the only one that can go on, also if two commands run at once.

// queuesRestore publishes the messages of some queues of a backup.
type queuesRestore struct {
	app      *app
	file     string
	from     *fsm.State
	created  int64 // when the backup was made, in Unix milliseconds
	queues   []*restoredQueue
	progress string // name of the progress queue

	conn      *client.Conn
	bar       bar
	limit     int           // most messages of the next transaction
	committed time.Time     // when the last transaction was committed
	unknown   *restoreBatch // its outcome is unknown; nil: none
	first     error         // of the first refused message
}

// restoredQueue is a queue of the backup, as JSON for programs.
type restoredQueue struct {
	Name          string `json:"queue"` // in the cluster
	Created       bool   `json:"created"`
	OtherSettings bool   `json:"other_settings"` // it existed with other settings, which stay
	Messages      uint64 `json:"messages"`       // in the backup; the sum of all below if nothing failed
	Earlier       uint64 `json:"earlier"`        // handled by an interrupted restore before
	Published     uint64 `json:"published"`
	Duplicates    uint64 `json:"duplicates"` // the queue has seen their deduplication IDs
	Dropped       uint64 `json:"dropped"`    // by a full queue
	Requests      uint64 `json:"requests"`   // left out: their clients do not wait any more
	Refused       uint64 `json:"refused"`

	info api.QueueInfo // in the backup
}

func messagesOf(q *api.QueueInfo) uint64 {
	return q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked
}

// addPattern adds the flag that selects queues of a backup.
func addPattern(c *cobra.Command, usage string) *string {
	return c.Flags().String("queues", "", usage+": words separated by dots; * matches one word, > at the end one or more")
}

// checkPattern checks the flag that selects queues.
func checkPattern(flags *pflag.FlagSet, pattern string) error {
	if !flags.Changed("queues") || client.CheckName(pattern) == nil {
		return nil
	}
	return quoted("queues", pattern, detailOf(client.CheckFilter(pattern)))
}

// selects reports whether a pattern selects a queue. It selects the dead-letter queue together with
// its queue.
func selects(pattern, queue string) bool {
	return pattern == "" || pattern == queue || api.FilterMatches(pattern, strings.TrimSuffix(queue, api.DeadLetterSuffix))
}

// namesMax is how many names of queues an error lists.
const namesMax = 20

// selectQueues returns the queues of a backup that a pattern selects.
func selectQueues(s *fsm.State, pattern string) ([]api.QueueInfo, error) {
	all, _ := s.Queues("", "", math.MaxInt)
	var selected []api.QueueInfo
	var names []string
	for _, q := range all {
		if selects(pattern, q.Name) {
			selected = append(selected, q)
		}
		if q.DeadLetter != "" {
			names = append(names, q.Name)
		}
	}
	if len(selected) > 0 || pattern == "" {
		return selected, nil
	}
	text := "it has none"
	if n := len(names); n > 0 {
		text = "it has " + strings.Join(names[:min(n, namesMax)], ", ")
		if n > namesMax {
			text += fmt.Sprintf(" and %d others", n-namesMax)
		}
	}
	return nil, fmt.Errorf("%w: no queue of the backup matches %q; %s", errNotFound, pattern, text)
}

// restoreQueues publishes the messages of the queues that a pattern selects. If to is not empty, it
// is the queue for the messages of the only one.
func (a *app) restoreQueues(ctx context.Context, file string, h *backup.File, pattern, to string) error {
	s, err := h.State()
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	id := sha256.Sum256(fmt.Appendf(nil, "%x %s %d %d %q %q", h.ClusterID, h.Node, h.Index, h.CreatedMs, pattern, to))
	r := &queuesRestore{app: a, file: file, from: s, created: h.CreatedMs, limit: restoreMost, progress: fmt.Sprintf("restore.%x", id[:8])}
	if err := r.plan(pattern, to); err != nil {
		return err
	}
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		r.conn = conn
		for _, q := range r.queues {
			if err := r.create(ctx, q); err != nil {
				return fmt.Errorf("nothing was published: %w", err)
			}
		}
		if err := r.announce(); err != nil {
			return err
		}
		err := r.run(ctx)
		if printed := r.print(); err != nil || printed != nil {
			return errors.Join(r.unfinished(err), printed)
		}
		// The user knows now that all is done, and does not start again. Then everything would be
		// published once more.
		if err := conn.DeleteQueue(ctx, r.progress); err != nil {
			r.note("All messages were handled, but the queue %s could not be deleted: %v", r.progress, err)
		}
		return r.refusals()
	})
}

// plan selects the queues. Only the system publishes to a dead-letter queue, so dead letters need
// another queue.
func (r *queuesRestore) plan(pattern, to string) error {
	selected, err := selectQueues(r.from, pattern)
	if err != nil {
		return err
	}
	dead := uint64(0)
	for _, q := range selected {
		switch {
		case q.Session:
			r.note("Left out: the subscription %s, which ended with the session of its client.", q.Name)
		case q.DeadLetter != "" || to != "" && q.Name == pattern:
			r.queues = append(r.queues, &restoredQueue{Name: cmp.Or(to, q.Name), Messages: messagesOf(&q), info: q})
		default:
			dead += messagesOf(&q)
		}
	}
	switch {
	case len(r.queues) == 0 && strings.HasSuffix(pattern, api.DeadLetterSuffix):
		return usagef("--queues: %s is a dead-letter queue, to which only the system publishes: give another one with --to QUEUE", pattern)
	case len(r.queues) == 0:
		return fmt.Errorf("%w: %q selects only subscriptions that ended with the sessions of their clients", errNotFound, pattern)
	case to != "" && len(r.queues) > 1:
		return usagef("--to: --queues %s selects %d queues, and not one", pattern, len(r.queues))
	}
	if dead > 0 {
		r.note("Dead letters that stay in the backup: %d. To publish them, restore one dead-letter queue with --to QUEUE.", dead)
	}
	return nil
}

func (r *queuesRestore) note(format string, args ...any) {
	_, _ = fmt.Fprintf(r.app.Err, format+"\n", args...) // an error of standard error is ignored
}

// create creates a queue with its settings. If it exists, it stays as it is.
func (r *queuesRestore) create(ctx context.Context, q *restoredQueue) error {
	settings := client.SettingsOf(q.info.Settings)
	now, err := r.conn.Queue(ctx, q.Name)
	if !errors.Is(err, client.ErrNotFound) {
		q.OtherSettings = err == nil && (now.Settings != settings || now.Topic != q.info.Topic || now.Filter != q.info.Filter)
		return err
	}
	q.Created = true
	if q.info.Topic == "" || q.Name != q.info.Name {
		_, err = r.conn.CreateQueueIfMissing(ctx, q.Name, settings)
	} else {
		topic, _ := r.from.Topic(q.info.Topic)
		if _, err = r.conn.CreateTopicIfMissing(ctx, topic.Name, client.TopicSettingsOf(topic.Settings)); err == nil {
			_, err = r.conn.SubscribeIfMissing(ctx, client.Subscription{Topic: q.info.Topic, Queue: q.Name, Filter: q.info.Filter,
				Required: q.info.Required, Settings: settings})
		}
	}
	if err == nil && q.info.Paused {
		err = r.conn.PauseQueue(ctx, q.Name)
	}
	weights, _, _ := r.from.Tenants(q.info.Name, "", math.MaxInt)
	for _, t := range weights {
		if err == nil {
			err = r.conn.SetTenantWeight(ctx, q.Name, t.Name, int(t.Weight))
		}
	}
	return err
}

// announce prints what will be published.
func (r *queuesRestore) announce() error {
	rows := make([][]string, len(r.queues))
	for i, q := range r.queues {
		state := "exists"
		switch {
		case q.Created:
			state = "created"
		case q.OtherSettings:
			state = "exists, and keeps its other settings"
		}
		if q.info.Paused && q.Created {
			state += ", paused"
		}
		rows[i] = []string{q.Name, count(q.Messages), bytesText(q.info.Bytes), state}
	}
	r.note("Publishing the messages that the backup has of %s. They get new IDs, and begin without attempts.", view.Time(time.UnixMilli(r.created)))
	return table(r.app.Err, []string{"QUEUE", "MESSAGES", "BYTES", "IN THE CLUSTER"}, rows)
}

// position is the last message that was handled.
type position struct {
	queue string // in the backup; "": none yet
	place uint64
	done  bool // all messages were handled
}

const positionDone = "done"

func (p position) String() string {
	if p.done {
		return positionDone
	}
	return fmt.Sprintf("%d %s", p.place, p.queue)
}

func parsePosition(text string) (p position, err error) {
	if text == positionDone {
		return position{done: true}, nil
	}
	if text == (position{}).String() {
		return p, nil
	}
	_, err = fmt.Sscanf(text, "%d %s", &p.place, &p.queue)
	return p, err
}

// marker returns the message in the progress queue. It has no body, because a message of 1 MiB leaves
// no room for one in the transaction.
func (p position) marker() client.Message { return client.Message{CorrelationID: p.String()} }

// run publishes all messages.
func (r *queuesRestore) run(ctx context.Context) error {
	if _, err := r.conn.CreateQueueIfMissing(ctx, r.progress, client.QueueSettings{FailureLimit: client.FailureLimitUnlimited,
		Retry: client.RetryPolicy{Kind: client.RetryImmediate}, Dedup: client.MaxDedup, DedupCapacity: 1}); err != nil {
		return err
	}
	info, err := r.conn.Queue(ctx, r.progress)
	if err != nil {
		return err
	}
	if info.Published == 0 {
		first := position{}.marker()
		first.DedupID = "first" // two commands may begin at once
		if _, err := r.conn.Publish(ctx, r.progress, first); err != nil {
			return err
		}
	}
	return r.steps(ctx)
}

// errHeld is returned when another command has the message of the progress queue, or has finished.
var errHeld = fmt.Errorf("%w: another command restores these queues, or was killed a moment ago: start again only if it has not finished", errUnavailable)

// steps commits transactions until all messages are handled.
func (r *queuesRestore) steps(ctx context.Context) error {
	patience := r.app.flags.timeout
	waiting, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	held := time.AfterFunc(patience, func() { stop(errHeld) })
	defer held.Stop()
	defer func() { r.bar.finish() }()
	for d, err := range r.conn.Messages(waiting, r.progress, client.WithPrefetch(1)) {
		if errors.Is(err, client.ErrNotFound) {
			return errHeld
		}
		if err != nil {
			return cmp.Or(context.Cause(waiting), err)
		}
		held.Stop()
		at, err := parsePosition(d.CorrelationID)
		if err != nil {
			return fmt.Errorf("progress queue %s: %q is no position", r.progress, d.CorrelationID)
		}
		if r.committed.IsZero() {
			r.resume(at)
			r.committed = time.Now()
		}
		if c := r.unknown; c != nil && at == c.next {
			r.count(c, client.TxResult{Receipts: make([]client.Receipt, len(c.messages))})
		}
		r.unknown = nil
		if at.done {
			return nil
		}
		if err := r.step(ctx, d, at); err != nil {
			return err
		}
		held.Reset(patience)
	}
	return nil
}

// resume counts what an interrupted restore has handled.
func (r *queuesRestore) resume(at position) {
	total, earlier := uint64(0), uint64(0)
	for _, q := range r.queues {
		switch {
		case at.done || q.info.Name < at.queue:
			q.Earlier = q.Messages
		case q.info.Name == at.queue:
			q.Earlier = q.Messages - r.countAfter(at)
		}
		total, earlier = total+q.Messages, earlier+q.Earlier
	}
	if earlier > 0 {
		r.note("An interrupted restore has handled %d of %s. This one continues. To start from the beginning, delete the queue %s first: the record of what was restored is lost, so messages may be restored twice.", earlier, api.Count(total, "message"), r.progress)
	}
	r.bar = *r.app.progressCount(int64(total), "publishing")
	r.bar.set(earlier)
}

func (r *queuesRestore) countAfter(at position) (n uint64) {
	for page, more := (fsm.BrowsePage{Next: at.place}), true; more; more = page.More {
		page, _ = r.from.Browse(at.queue, fsm.BrowseQuery{After: page.Next, Limit: math.MaxInt})
		n += uint64(len(page.Messages))
	}
	return n
}

const (
	// restoreMost is how many messages a transaction can have, beside the two of the progress queue.
	restoreMost = api.MaxItems - 2
	// restoreTry limits one attempt to commit. After it, fewer messages are tried.
	restoreTry = 2 * time.Second
)

// restoreBatch has the next messages of one queue.
type restoreBatch struct {
	of       *restoredQueue
	messages []client.Message
	requests uint64 // left out
	refused  uint64
	next     position
}

// step publishes the next messages, and replaces the message in the progress queue. A queue that is
// nearly full takes only a few at once.
func (r *queuesRestore) step(ctx context.Context, d *client.Delivery, at position) error {
	for {
		c, err := r.read(at, r.limit)
		if err != nil {
			return err
		}
		result, err := r.commit(ctx, d, c)
		if concernsMessage(err) && len(c.messages) == 1 {
			if r.first == nil {
				r.first = err
			}
			c.messages, c.refused = nil, 1
			result, err = r.commit(ctx, d, c)
		}
		switch {
		case err == nil:
			r.count(c, result)
			r.limit = min(2*r.limit, restoreMost)
			r.committed = time.Now()
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case time.Since(r.committed) > r.app.flags.timeout:
			return err
		case errors.Is(err, client.ErrUnknownOutcome) || errors.Is(err, client.ErrLeaseLost):
			// The progress queue delivers the right position next.
			_ = d.Nack(ctx) // fails if the transaction took effect
			r.unknown = c
			return nil
		case concernsMessage(err) && len(c.messages) > 1 || errors.Is(err, client.ErrBusy):
			r.limit = max(1, len(c.messages)/2)
		case exitCode(err) != ExitUnavailable:
			return err
		}
	}
}

// concernsMessage reports whether a transaction was refused because of one of its messages, or because
// the queue cannot hold all of them at once.
func concernsMessage(err error) bool {
	return errors.Is(err, client.ErrConflict) || errors.Is(err, client.ErrTooLarge) || errors.Is(err, client.ErrInvalid)
}

func (r *queuesRestore) commit(ctx context.Context, d *client.Delivery, c *restoreBatch) (client.TxResult, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), restoreTry) // an interrupt waits for the outcome
	defer cancel()
	tx := r.conn.NewTx()
	tx.Ack(d)
	for _, m := range c.messages {
		tx.Publish(c.of.Name, m)
	}
	tx.Publish(r.progress, c.next.marker())
	return tx.Commit(ctx)
}

func (r *queuesRestore) count(c *restoreBatch, result client.TxResult) {
	for _, receipt := range result.Receipts[:len(c.messages)] {
		switch {
		case receipt.Duplicate:
			c.of.Duplicates++
		case receipt.Dropped:
			c.of.Dropped++
		default:
			c.of.Published++
		}
	}
	if c.of != nil {
		c.of.Requests += c.requests
		c.of.Refused += c.refused
	}
	r.bar.add(len(c.messages) + int(c.requests+c.refused))
}

// read returns the messages after a position, of one queue.
func (r *queuesRestore) read(at position, most int) (*restoreBatch, error) {
	for _, q := range r.queues {
		if q.info.Name < at.queue {
			continue
		}
		c := &restoreBatch{of: q, next: position{queue: q.info.Name}}
		if q.info.Name == at.queue {
			c.next.place = at.place
		}
		if err := r.fill(c, most); err != nil {
			return nil, fmt.Errorf("%s: queue %s: %w", r.file, q.info.Name, err)
		}
		if len(c.messages) > 0 || c.requests > 0 {
			return c, nil
		}
	}
	return &restoreBatch{next: position{done: true}}, nil
}

// fill reads messages until the transaction is full or the queue ends.
func (r *queuesRestore) fill(c *restoreBatch, most int) error {
	size := 0
	for more := true; more; {
		page, _ := r.from.Browse(c.next.queue, fsm.BrowseQuery{After: c.next.place, Limit: most - len(c.messages)})
		for i := range page.Messages {
			b := &page.Messages[i]
			if size += int(b.Bytes); size > api.MaxMessageBytes && len(c.messages) > 0 {
				return nil
			}
			record, err := b.Body.Load()
			if err != nil {
				return err
			}
			m, deadline, err := client.MessageOf(record)
			if err != nil {
				return fmt.Errorf("message %v: %w", b.ID, err)
			}
			if c.next.place = b.Place; !deadline.IsZero() {
				c.requests++
				continue
			}
			r.setTimes(&m, &b.MessageInfo)
			c.messages = append(c.messages, m)
		}
		c.next.place = max(c.next.place, page.Next)
		more = page.More && len(c.messages) < most && c.requests < restoreMost
	}
	return nil
}

// setTimes sets the delay and TTL that were left when the backup was made.
func (r *queuesRestore) setTimes(m *client.Message, b *fsm.MessageInfo) {
	from := r.created
	delayed := m.Delay > 0
	m.Delay, m.DeliverAt, m.TTL = 0, time.Time{}, 0
	if b.State == api.MessageScheduled {
		from = max(from, b.ReadyMillis) // the TTL begins when the message is ready
		if delayed {
			m.Delay = time.Duration(from-r.created) * time.Millisecond
		} else {
			m.DeliverAt = time.UnixMilli(b.ReadyMillis)
		}
	}
	if b.ExpiresMillis != 0 {
		m.TTL = min(time.Duration(max(1, b.ExpiresMillis-from))*time.Millisecond, client.MaxTTL)
	}
}

// unfinished adds to an error how to continue.
func (r *queuesRestore) unfinished(err error) error {
	if err == nil || errors.Is(err, errHeld) {
		return err
	}
	return fmt.Errorf("not finished: run the same command again to continue: %w", err)
}

// refusals returns an error if messages were refused.
func (r *queuesRestore) refusals() error {
	refused := uint64(0)
	for _, q := range r.queues {
		refused += q.Refused
	}
	if refused == 0 {
		return nil
	}
	return fmt.Errorf("%s refused, the first because of: %w", api.Count(refused, "message"), r.first)
}

// print prints what was published.
func (r *queuesRestore) print() error {
	if r.app.json() {
		return printJSON(r.app.Out, map[string]any{"file": r.file, "queues": r.queues})
	}
	rows := make([][]string, len(r.queues))
	for i, q := range r.queues {
		rows[i] = []string{q.Name, fmt.Sprint(q.Published), some(q.Earlier), some(q.Duplicates), some(q.Dropped), some(q.Requests), some(q.Refused)}
	}
	return tableUsed(r.app.Out, []string{"QUEUE", "PUBLISHED", "PUBLISHED BEFORE", "DUPLICATES", "DROPPED", "REQUESTS LEFT OUT", "REFUSED"}, rows)
}
