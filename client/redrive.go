package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A redrive moves dead letters back to their queues, or to another one. It runs in the client, from
// ordinary calls, and makes two passes over the source:
//
//  1. count browses it, counts the matching messages and notes the last one. Messages that arrive later
//     are not moved, so a message that fails again does not go round forever.
//  2. drain browses it again up to that message, and moves the messages in batches. move repeats those
//     that a busy target refuses.
//
// A queue with a dead-letter target or exchange forwards its dead letters to other queues, here called
// holders. With RedriveOptions.Follow, the redrive looks for holders first. It uses a holder as a
// further source only if there is just one, and its letters are no copies. Otherwise a message could
// return twice.

const (
	// redriveBatch is the largest number of messages that move in one log entry.
	redriveBatch = 100
	// redriveBytes ends a batch of large messages, which a node reads if the target has unique jobs.
	redriveBytes = redriveBatch * api.MaxMessageBytes
	// maxRedriveErrors limits the errors in a RedriveResult.
	maxRedriveErrors = 100
)

// RedriveOptions are the options of Redrive.
type RedriveOptions struct {
	From string // a dead-letter queue, or a queue with forwarded letters
	// To is the target queue. If it is "", each dead letter returns to the queue in which it
	// died, and other messages are refused.
	To     string
	IDs    []MessageID // only these messages; empty: all
	Filter Filter      // only matching messages, as in Browse
	Rate   float64     // messages per second; 0: no limit
	DryRun bool        // only count the messages
	Reset  bool        // clear attempts, failures and history
	// Progress, if not nil, is called regularly with the number of processed messages and
	// the total. It runs on the goroutine that called Redrive.
	Progress func(done, total int)
	Limit    int // only the first so many matching messages; 0: all
	// Follow also moves the letters that the dead-letter queue From has forwarded to its target or through
	// its dead-letter exchange. See RedriveResult.Holders.
	Follow bool
	// Moved, if not nil, is called like Progress, with the number of messages that have just been moved.
	Moved func(n int)
	// InOrder moves one message at a time, and waits for a leased one. So none overtakes a message that
	// has to wait, for example because only smaller ones fit into the target.
	InOrder bool
	// Waiting, if not nil, is called like Progress before each pause, with the reason why messages have to wait.
	Waiting func(reason string)
}

// RedriveResult is the result of Redrive. It is also valid if Redrive returns an error.
type RedriveResult struct {
	Matched int // messages found at the beginning
	Moved   int
	Gone    int // removed by another client in the meantime
	Failed  int // refused; they stay in the source queue
	// Errors has the errors of the first 100 failed messages.
	Errors map[MessageID]error
	// Holders are the queues in which Follow has found letters.
	Holders []string
	// Copies reports that the Holders keep their letters, because there are several, or because the exchange
	// has copied a letter. Another copy may have returned already. Choose one of them as From.
	Copies bool
}

// Redrive moves messages from a dead-letter queue back to their queues. It moves the
// messages that are in the queue when it starts, at most 100 in one log entry. They keep
// their IDs. If Redrive is interrupted, no message is lost or duplicated, and another call
// continues. Dead letters that wait for room in a full dead-letter queue (QueueInfo.Parked) need another
// call too.
//
// If a target queue is busy, Redrive waits until ctx ends. The request timeout does not
// apply. If ctx ends, the error Is the error of ctx, and ErrTimeout only if no message was
// moved. If the error Is ErrUnknownOutcome, the last batch may or may not have been moved.
func (c *Conn) Redrive(ctx context.Context, o RedriveOptions) (RedriveResult, error) {
	r := redrive{c: c, o: o, pause: rate.NewLimiter(rate.Inf, redriveBatch)}
	if o.To != "" {
		to, err := c.Queue(ctx, o.To)
		if err == nil && to.DeadLetter == "" { // only a dead-letter queue has none of its own
			err = errorf(api.CodeInvalid, "", "", "a dead-letter queue is filled by the system only")
		}
		if err != nil { // checked here, because a move would report each message as not found
			return r.result, aboutOther(err, "redrive", o.From, "to", o.To)
		}
		// Messages move only within a shard. moveByCopy is the advice in the error if the queues are in different ones.
		if err := c.together(ctx, "redrive", o.From, o.To, moveByCopy); err != nil {
			return r.result, err
		}
	}
	if !(o.Rate >= 0) { // also excludes NaN
		return r.result, errorf(api.CodeInvalid, "redrive", o.From, "rate %v: must not be negative", o.Rate)
	}
	if o.Rate > 0 {
		r.batch = max(1, min(redriveBatch, int(o.Rate/4))) // four batches per second are smoother than one
		r.pause = rate.NewLimiter(rate.Limit(o.Rate), r.batch)
	} else {
		r.batch = redriveBatch
	}
	if o.InOrder {
		r.batch = 1
	}
	if len(o.IDs) > 0 {
		r.wanted = map[MessageID]bool{}
		for _, id := range o.IDs {
			r.wanted[id] = true
		}
		if len(o.Filter.IDs) == 0 { // lets Browse select the messages too
			r.o.Filter.IDs = o.IDs
		}
	}
	err := r.run(ctx)
	if err != nil {
		err = r.partly(ctx, about(err, "redrive", o.From))
	}
	return r.result, err
}

// partly returns the error of a redrive that timed out after it had moved messages. It must
// not be ErrTimeout, which means that nothing was applied.
func (r *redrive) partly(ctx context.Context, err error) error {
	var e *Error
	if r.result.Moved == 0 || !errors.As(err, &e) || e.Code != api.CodeTimeout {
		return err
	}
	text := fmt.Sprintf("ferry: redrive %q: some were moved, the next step was not begun", r.o.From)
	if e.Detail != "" {
		text += ": " + e.Detail
	}
	why := e.wrapped
	if why == nil || errors.Is(why, ErrTimeout) { // this error also says that nothing was applied
		why = outOfTime(ctx)
	}
	return fmt.Errorf("%s: %w", text, why)
}

// outOfTime returns the error of ctx, or DeadlineExceeded if ctx has not ended but would
// during the next step.
func outOfTime(ctx context.Context) error {
	if why := ctxError(ctx); why != nil {
		return why
	}
	return context.DeadlineExceeded
}

// redrive is the state of one call of Redrive.
type redrive struct {
	c      *Conn
	o      RedriveOptions
	wanted map[MessageID]bool // nil: all
	pause  *rate.Limiter      // keeps to RedriveOptions.Rate
	batch  int                // the largest number of messages in one move
	gone   map[string]bool    // whether the original queues of dead letters are deleted
	result RedriveResult
}

// redriveSource is a queue from which a redrive moves messages.
type redriveSource struct {
	queue  string
	filter Filter
	last   uint64 // sequence number of the last message that was there at the beginning; 0: none
}

func (r *redrive) run(ctx context.Context) error {
	sources := []redriveSource{{queue: r.o.From, filter: r.o.Filter}}
	if queue, ok := strings.CutSuffix(r.o.From, api.DeadLetterSuffix); ok && r.o.Follow {
		f := r.o.Filter
		// A holder may also have the dead letters of other queues, so the filter names this one.
		f.DiedIn = cmp.Or(f.DiedIn, queue)
		if err := r.findHolders(ctx, queue, f); err != nil {
			return err
		}
		if len(r.result.Holders) == 1 && !r.result.Copies { // its letters are the older ones
			sources = slices.Insert(sources, 0, redriveSource{queue: r.result.Holders[0], filter: f})
		}
	}
	for i := range sources {
		if err := r.count(ctx, &sources[i]); err != nil {
			return err
		}
	}
	r.progress()
	for _, s := range sources {
		if s.last == 0 || r.o.DryRun {
			continue
		}
		if err := r.drain(ctx, &s); err != nil {
			return err
		}
	}
	return nil
}

// findHolders sets result.Holders to the queues that have forwarded dead letters of queue which match
// f. It looks only at the queues from which the user may move messages.
func (r *redrive) findHolders(ctx context.Context, queue string, f Filter) error {
	source, err := r.c.Queue(ctx, queue)
	if errors.Is(err, ErrDenied) {
		return nil // the user has rights only on the dead-letter queue
	}
	hasVisibleTarget := CheckName(source.DeadLetterTarget) == nil // neither "" nor "(hidden)"
	forwards := hasVisibleTarget || source.Rules.DeadLetterRoute.Set
	// There are no holders if the caller wants the letters of another queue, or if this one forwards none.
	if err != nil || f.DiedIn != queue || !forwards {
		return err
	}
	id, err := r.c.Identity(ctx)
	if err != nil {
		return err
	}
	// The target serves as a prefix of the names. With a dead-letter exchange it is "", and all queues are listed.
	// MissingShards keeps the outage of another shard from failing the list.
	var missing []string
	for q, err := range r.c.Queues(ctx, source.DeadLetterTarget, MissingShards(&missing)) {
		if err != nil {
			return err
		}
		sameShard := api.ShardName(q.Shard) == api.ShardName(source.Shard)
		// A holder has forwarded letters, and is in the queue's shard, which letters never leave. Letters that are in
		// their own queue, or in the target of the redrive, need no move.
		if q.ForwardedLetters == 0 || !sameShard || q.Name == queue || q.Name == r.o.To {
			continue
		}
		// Skip a queue on which the user lacks one of the rights of a move.
		if slices.ContainsFunc(access.MoveVerbs(), func(v access.Verb) bool { return !id.Rights.May(v, q.Name) }) {
			continue
		}
		if err := r.addHolder(ctx, q.Name, f); err != nil && !errors.Is(err, ErrDenied) && !errors.Is(err, ErrNotFound) {
			return err
		}
	}
	if shard := api.ShardName(source.Shard); slices.Contains(missing, shard) {
		return errorf(api.CodeTimeout, "", "", "shard %s did not list the queues with forwarded letters", shard)
	}
	return nil
}

// addHolder adds a queue to the holders if it has matching letters. It reads on until it finds a sign of copies,
// or has seen as many letters as may be moved.
func (r *redrive) addHolder(ctx context.Context, queue string, f Filter) error {
	seen := 0
	for m, err := range r.c.Browse(ctx, queue, f) {
		if err != nil {
			return err
		}
		seen++
		if seen == 1 {
			r.result.Holders = append(r.result.Holders, queue)
		}
		r.result.Copies = m.Copied || len(r.result.Holders) > 1
		if r.result.Copies || seen == r.o.Limit {
			break
		}
	}
	return nil
}

// count counts the matching messages. Messages that die later have higher sequence numbers
// and are not moved.
func (r *redrive) count(ctx context.Context, s *redriveSource) error {
	if r.foundAll() {
		return nil
	}
	for m, err := range r.c.Browse(ctx, s.queue, s.filter) {
		if err != nil {
			return err
		}
		if !r.matches(&m) {
			continue
		}
		s.last = m.Place // its sequence number in the queue
		r.result.Matched++
		if r.foundAll() {
			break
		}
	}
	return nil
}

// foundAll reports whether count has found all wanted IDs, or has reached the limit. n > 0 keeps the 0 that means
// "all" in both from matching.
func (r *redrive) foundAll() bool {
	n := r.result.Matched
	return n > 0 && (n == len(r.wanted) || n == r.o.Limit)
}

func (r *redrive) matches(m *BrowsedMessage) bool { return r.wanted == nil || r.wanted[m.ID] }

func (r *redrive) progress() {
	if r.o.Progress != nil {
		r.o.Progress(r.result.Moved+r.result.Gone+r.result.Failed, r.result.Matched)
	}
}

// drain browses the queue again and moves the messages in batches.
func (r *redrive) drain(ctx context.Context, s *redriveSource) error {
	var batch []BrowsedMessage
	bytes := 0
	for m, err := range r.c.Browse(ctx, s.queue, s.filter) {
		if err != nil {
			return err
		}
		if m.Place > s.last { // it has arrived after count
			break
		}
		if !r.matches(&m) {
			continue
		}
		batch = append(batch, m)
		bytes += m.Bytes
		if len(batch) < r.batch && bytes < redriveBytes {
			continue
		}
		if err := r.move(ctx, s.queue, batch); err != nil {
			return err
		}
		batch, bytes = batch[:0], 0
	}
	if len(batch) == 0 {
		return nil
	}
	return r.move(ctx, s.queue, batch)
}

// move moves a batch, and repeats the messages that a busy queue refuses.
func (r *redrive) move(ctx context.Context, from string, batch []BrowsedMessage) error {
	if err := r.pause.WaitN(ctx, len(batch)); err != nil {
		return localError(api.CodeTimeout, "redrive", r.o.From, "", outOfTime(ctx))
	}
	var pause busyPause
	last := lastAttempt(ctx) // no repeat begins after this time
	for {
		refs := make([]MessageRef, len(batch))
		for i := range batch {
			refs[i] = batch[i].MessageRef
		}
		errs, err := r.c.MoveMessages(ctx, from, Move{To: r.o.To, Reset: r.o.Reset}, refs...)
		// errs has the result of each message, and err that of the whole move. An unknown outcome of any message
		// ends the redrive, because it can be counted neither as moved nor as failed.
		if i := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, ErrUnknownOutcome) }); i >= 0 {
			err = errs[i]
		}
		reason := r.waitReason(batch, errs, err)
		var least time.Duration // the shortest pause that the cluster asks for
		var e *Error
		switch {
		case err != nil && errors.As(err, &e) && e.Code == api.CodeBusy: // the whole batch is repeated
			least = e.RetryAfter
		case err != nil:
			return err
		default:
			if batch, least, err = r.countResults(ctx, batch, errs); err != nil {
				return err
			}
			r.progress()
		}
		if len(batch) == 0 {
			return nil
		}
		if r.o.Waiting != nil {
			r.o.Waiting(reason)
		}
		// The pauses grow only while the batch does not shrink.
		if !sleepBefore(ctx, pause.next(len(batch) < len(refs), least), last) {
			return localError(api.CodeTimeout, "redrive", r.o.From, reason, ctxError(ctx))
		}
	}
}

// waitReason returns why the first message of a move has to wait, or "". err is that of the whole move.
func (r *redrive) waitReason(batch []BrowsedMessage, errs []error, err error) string {
	for i := range batch {
		refused, to := err, r.o.To
		if err == nil {
			refused = errs[i]
		}
		if d := batch[i].Death; to == "" && d != nil { // without a target, it returns to the queue in which it died
			to = d.Queue
		}
		switch e, ok := errors.AsType[*Error](refused); {
		case !ok: // the message was moved
		case e.Code == api.CodeInUse && r.o.InOrder:
			return fmt.Sprintf("a consumer holds the message %v", batch[i].ID)
		case e.Code != api.CodeBusy: // it has failed for good, and does not wait
		case e.Cause == api.CauseMessages, e.Cause == api.CauseBytes:
			return fmt.Sprintf("the target %s is at its limit of %v: consume its messages, or raise the limit", to, e.Cause)
		default:
			return fmt.Sprintf("the target %s is busy (%v)", to, e.Cause)
		}
	}
	return ""
}

// countResults adds the results of a move to r.result. It returns the messages to repeat, and the
// shortest pause before that which the cluster has asked for.
func (r *redrive) countResults(ctx context.Context, batch []BrowsedMessage, errs []error) (again []BrowsedMessage, least time.Duration, err error) {
	moved := 0
	for _, refused := range errs { // first, because the following queries may fail
		if refused == nil {
			moved++
		}
	}
	r.result.Moved += moved
	if r.o.Moved != nil {
		r.o.Moved(moved)
	}
	for i, refused := range errs {
		var e *Error
		if !errors.As(refused, &e) { // refused is nil: the message was moved
			continue
		}
		if e.Code == api.CodeBusy || (e.Code == api.CodeInUse && r.o.InOrder) {
			again = append(again, batch[i])
			least = max(least, e.RetryAfter)
			continue
		}
		gone := e.Code == api.CodeNotFound
		if gone && r.o.To == "" { // either the message or its original queue is missing
			lost, err := r.originGone(ctx, &batch[i])
			if err != nil {
				return nil, 0, err
			}
			// If the original queue is deleted, the message is still in the source, and counts as failed.
			gone = !lost
		}
		if gone {
			r.result.Gone++
			continue
		}
		r.result.Failed++
		if r.result.Errors == nil {
			r.result.Errors = map[MessageID]error{}
		}
		if len(r.result.Errors) < maxRedriveErrors {
			r.result.Errors[batch[i].ID] = refused
		}
	}
	return again, least, nil
}

// originGone reports whether the original queue of a dead letter is deleted. It caches the
// answers, because the dead letters of a queue have few origins.
func (r *redrive) originGone(ctx context.Context, m *BrowsedMessage) (bool, error) {
	if m.Death == nil {
		return false, nil
	}
	queue := m.Death.Queue
	if gone, known := r.gone[queue]; known {
		return gone, nil
	}
	_, err := r.c.Queue(ctx, queue)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return false, err
	}
	if r.gone == nil || len(r.gone) >= maxRedriveErrors { // a full cache begins anew
		r.gone = map[string]bool{}
	}
	r.gone[queue] = err != nil
	return err != nil, nil
}
