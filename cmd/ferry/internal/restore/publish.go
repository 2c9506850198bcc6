package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// run publishes to the queues of one shard of the cluster.
type run struct {
	*Restore
	progress progressQueue
	queues   []*Queue // sorted by their names in the backup

	limit     int       // most messages of the next transaction
	committed time.Time // when the last transaction was committed
	unknown   *batch    // its outcome is unknown; nil: none

	missing uint64 // as in tally
}

// Publish publishes all messages that no earlier restore has published.
func (r *Restore) Publish(ctx context.Context) (err error) {
	if r.journal.published {
		(&run{Restore: r, progress: r.journal.queue, queues: r.queues}).resume(position{done: true})
		return nil
	}
	for _, x := range r.runs {
		if err = x.progress.create(ctx, r.conn); err == nil {
			err = x.steps(ctx)
		}
		if err != nil {
			break
		}
	}
	if err == nil || errors.Is(err, ErrHeld) {
		return err
	}
	return unfinished(err)
}

func unfinished(err error) error {
	return fmt.Errorf("not finished: run the same command again to continue: %w", err)
}

// steps commits transactions until all messages are handled.
func (r *run) steps(ctx context.Context) error {
	patience := r.o.Timeout
	waiting, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	held := time.AfterFunc(patience, func() { stop(ErrHeld) })
	defer held.Stop()
	for d, err := range r.conn.Messages(waiting, r.progress.name, client.WithPrefetch(1)) {
		if errors.Is(err, client.ErrNotFound) {
			return ErrHeld
		}
		if err != nil {
			return cmp.Or(context.Cause(waiting), err)
		}
		held.Stop()
		at, err := parsePosition(d.CorrelationID)
		if err != nil {
			return fmt.Errorf("progress queue %s: %q is no position", r.progress.name, d.CorrelationID)
		}
		if r.committed.IsZero() {
			r.resume(at)
			t, _ := tallyOf(d)
			r.missing, r.missedEarlier = t.missing, r.missedEarlier+t.missing
			r.warnOfUnseenSkips(ctx, d, at)
			r.committed = time.Now()
		}
		if c := r.unknown; c != nil && at == c.next {
			r.count(c, client.TxResult{Receipts: make([]client.Receipt, len(c.messages))})
			r.warnOfUnseenSkips(ctx, d, at)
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
func (r *run) resume(at position) {
	total, earlier := uint64(0), uint64(0)
	for _, q := range r.queues {
		switch {
		case at.done || q.InBackup.Name < at.queue:
			q.Earlier = q.Messages
		case q.InBackup.Name == at.queue:
			q.Earlier = q.Messages - q.countAfter(at.sequence)
		}
		total, earlier = total+q.Messages, earlier+q.Earlier
	}
	if earlier > 0 {
		r.o.Note("An interrupted restore has handled %d of %s. This one continues. To start from the beginning, delete the queue %s first: the record of what was restored is lost, so messages may be restored twice.", earlier, api.Count(total, "message"), r.progress.name)
	}
	r.handled += earlier
	r.o.Progress(r.handled, r.total)
}

// warnOfUnseenSkips warns if a deduplication window may have skipped messages of the transaction that has led to a
// position, and whose result is unknown. The counter also has the duplicates of other publishers.
func (r *run) warnOfUnseenSkips(ctx context.Context, d *client.Delivery, at position) {
	t, ok := tallyOf(d)
	i := slices.IndexFunc(r.queues, func(q *Queue) bool { return q.InBackup.Name == at.queue })
	if !ok || i < 0 {
		return
	}
	if now, err := r.conn.Queue(ctx, r.queues[i].Name); err == nil && now.Settings.Dedup > 0 && now.Duplicates > t.duplicates {
		r.o.Note("Warning: the deduplication window of %s has skipped %s since the last step before the interruption. They may be of that step.",
			now.Name, api.Count(now.Duplicates-t.duplicates, "message"))
	}
}

// countAfter returns the number of messages in the backup that come after a sequence number.
func (q *Queue) countAfter(sequence uint64) (n uint64) {
	for page, more := (fsm.BrowsePage{Next: sequence}), true; more; more = page.More {
		page, _ = q.InBackup.state.Browse(q.InBackup.Name, fsm.BrowseQuery{After: page.Next, Limit: math.MaxInt})
		n += uint64(len(page.Messages))
	}
	return n
}

const (
	// batchMax is how many messages a transaction can have, beside the two of the progress queue.
	batchMax = api.MaxItems - 2
	// commitLimit limits one attempt to commit, for each MiB. After it, fewer messages are tried.
	commitLimit = 2 * time.Second
)

// step publishes the next messages, and replaces the message in the progress queue. A queue that is
// nearly full takes only a few at once.
func (r *run) step(ctx context.Context, d *client.Delivery, at position) error {
	for {
		c, err := r.read(at, r.limit)
		if err != nil {
			return err
		}
		var result client.TxResult
		fit, err := r.awaitRoom(ctx, c)
		if err == nil && fit < len(c.messages) {
			r.limit = fit
			continue
		}
		if err == nil {
			result, err = r.commitOrSkip(ctx, d, c)
		}
		switch {
		case err == nil:
			r.count(c, result)
			r.limit = min(2*r.limit, batchMax)
			r.committed = time.Now()
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case time.Since(r.committed) > r.o.Timeout:
			return err
		case errors.Is(err, client.ErrUnknownOutcome) || errors.Is(err, client.ErrLeaseLost):
			// The progress queue delivers the right position next.
			_ = d.Nack(ctx) // fails if the transaction took effect
			r.unknown = c
			return nil
		case (concernsMessage(err) && len(c.messages) > 1) || errors.Is(err, client.ErrBusy):
			r.limit = max(1, len(c.messages)/2)
		case !r.o.Unavailable(err):
			return err
		}
	}
}

// concernsMessage reports whether a transaction was refused because of one of its messages, or because
// the queue cannot hold all of them at once.
func concernsMessage(err error) bool {
	return errors.Is(err, client.ErrConflict) || errors.Is(err, client.ErrTooLarge) || errors.Is(err, client.ErrInvalid)
}

// commitOrSkip commits a batch. If its only message is refused, the position moves on without it.
func (r *run) commitOrSkip(ctx context.Context, d *client.Delivery, c *batch) (client.TxResult, error) {
	result, err := r.commit(ctx, d, c)
	if !concernsMessage(err) || len(c.messages) != 1 {
		return result, err
	}
	if r.first == nil {
		r.first = err
	}
	c.messages, c.refused = nil, 1
	return r.commit(ctx, d, c)
}

func (r *run) commit(ctx context.Context, d *client.Delivery, c *batch) (client.TxResult, error) {
	limit := commitLimit
	if len(c.messages) == 1 { // a large message is alone
		limit *= time.Duration(max(1, len(c.messages[0].Body)>>20))
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit) // an interrupt waits for the outcome
	defer cancel()
	tx := r.conn.NewTx()
	tx.Ack(d)
	for _, m := range c.messages {
		tx.Publish(c.of.Name, m)
	}
	t := tally{missing: r.missing + c.refused}
	if c.of != nil {
		t.duplicates = c.of.last.Duplicates
	}
	tx.Publish(r.progress.name, c.next.marker(t))
	return tx.Commit(ctx)
}

func (r *run) count(c *batch, result client.TxResult) {
	for _, receipt := range result.Receipts[:len(c.messages)] {
		switch {
		case receipt.Duplicate:
			c.of.Duplicates++
			if c.of.last.Settings.Dedup > 0 { // otherwise it is a unique job, which the queue has
				c.of.skipped++
				r.missing++
			}
		case receipt.Dropped:
			c.of.Dropped++
		default:
			c.of.Published++
		}
	}
	if c.of != nil {
		c.of.Requests += c.requests
		c.of.Duplicates += c.outdated
		c.of.Refused += c.refused
	}
	r.missing += c.refused
	r.handled += uint64(len(c.messages)) + c.requests + c.outdated + c.refused
	r.o.Progress(r.handled, r.total)
}
