package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// Commands for operators: they change messages, circuit breakers, message groups and tenants.
//
// To amend is to delete, move, requeue, schedule or edit messages that are already in a queue. An operation names
// each message by its ID and its Place, the sequence number in the queue. locate first looks up the places that the
// caller has left out. amend then sends the messages in parts, and returns one error for each message, because some
// may be leased or gone while the others succeed.

// Move is the target of MoveMessages.
type Move struct {
	// To is the target queue. If it is "", each dead letter returns to the queue in which it
	// died, also from a dead-letter target or from behind a dead-letter exchange.
	To string
	// Reset clears the attempts, failures and history of the messages.
	Reset bool
}

// DeleteMessages deletes messages of a queue, unless they are leased to a consumer. To delete a
// leased message, call PauseQueue and RequeueMessages before, and ResumeQueue afterwards.
//
// errs has one entry for each ref, in the same order, and nil for each deleted message. An
// entry Is ErrNotFound if the message does not exist any more, and ErrInUse if it is
// leased. If err is not nil, no message was deleted.
func (c *Conn) DeleteMessages(ctx context.Context, queue string, refs ...MessageRef) (errs []error, err error) {
	return c.amend(ctx, "delete messages", transport.Amend{Queue: queue, Action: api.AmendDelete}, refs)
}

// CancelJob deletes the waiting message with a DedupID from a queue with unique jobs, and returns its
// ID. If the job runs and has a successor, it deletes the successor.
//
// The error Is ErrNotFound if there is no such job, ErrInUse if it runs, and ErrInvalid if the queue has
// no unique jobs. It needs the rights look, consume and manage.
func (c *Conn) CancelJob(ctx context.Context, queue, dedupID string) (MessageID, error) {
	const name = "cancel job"
	if dedupID == "" {
		return MessageID{}, errorf(api.CodeInvalid, name, queue, "the deduplication ID is empty")
	}
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	switch info, err := c.Queue(ctx, queue); {
	case err != nil:
		return MessageID{}, about(err, name, queue)
	case !info.Rules.Unique:
		return MessageID{}, errorf(api.CodeInvalid, name, queue, "the queue has no unique jobs: name the message by its ID")
	}
	for {
		// A running job and its successor share the DedupID. The list is in order, so the last match is the successor.
		var newest MessageRef
		for m, err := range c.BrowseMessages(ctx, queue, Filter{DedupID: dedupID}) {
			if err != nil {
				return MessageID{}, about(err, name, queue)
			}
			if m.Message != nil && m.Message.DedupID == dedupID { // a node ignores conditions that it does not know
				newest = m.MessageRef
			}
		}
		if newest.Place == 0 { // no match: places begin at 1
			return MessageID{}, errorf(api.CodeNotFound, name, queue, "no job has the deduplication ID %q", dedupID)
		}
		errs, err := c.DeleteMessages(ctx, queue, newest)
		switch {
		case err != nil:
			return MessageID{}, about(err, name, queue)
		case errs[0] == nil:
			return newest.ID, nil
		// After "not found" the loop looks again, because a newer message may have replaced the job.
		case !hasCode(errs[0], api.CodeNotFound):
			return MessageID{}, about(errs[0], name, queue)
		}
	}
}

// MoveMessages moves messages to another queue. The messages keep their IDs and delays. Leased
// messages are not moved. If the target is full, the entry in errs Is ErrBusy and the
// message stays where it is. If the target is in another shard, err Is ErrOtherShard. See
// DeleteMessages for the results.
func (c *Conn) MoveMessages(ctx context.Context, queue string, to Move, refs ...MessageRef) (errs []error, err error) {
	const name = "move messages"
	if to.To != "" {
		if err := checkOther(name, queue, "to", to.To); err != nil {
			return nil, err
		}
	}
	a := transport.Amend{Queue: queue, Action: api.AmendMove, To: to.To, Reset: to.Reset}
	// Outside a built-in dead-letter queue, the letters may have died in several other queues. An empty or too long
	// list goes straight to amend, which has nothing to do or refuses it.
	if to.To == "" && !strings.HasSuffix(queue, api.DeadLetterSuffix) && len(refs) > 0 && len(refs) <= MaxRefs {
		return c.returnForwarded(ctx, name, a, refs)
	}
	return c.amend(ctx, name, a, refs)
}

// returnForwarded moves dead letters that were forwarded to another queue back to the queues in which they died.
// It sends one move for each of these queues and names the queue, so that the node checks the right to publish to it.
func (c *Conn) returnForwarded(ctx context.Context, name string, a transport.Amend, refs []MessageRef) ([]error, error) {
	byOrigin, err := c.byOrigin(ctx, a.Queue, refs)
	if err != nil {
		return nil, about(err, name, a.Queue)
	}
	errs := make([]error, len(refs))
	for _, a.To = range slices.Sorted(maps.Keys(byOrigin)) {
		var part []MessageRef
		for _, i := range byOrigin[a.To] {
			part = append(part, refs[i])
		}
		var results []error
		// The node hides the name of a queue on which the user has no right. What it shows instead is no valid name.
		if a.To != "" && CheckName(a.To) != nil {
			err = errorf(api.CodeDenied, name, a.Queue, "you have no right on the queue in which the message died")
		} else {
			results, err = c.amend(ctx, name, a, part)
		}
		for j, i := range byOrigin[a.To] {
			errs[i] = err
			if err == nil {
				errs[i] = results[j]
			}
		}
	}
	return errs, nil
}

// byOrigin returns the indexes of refs by the queue in which their messages died. Those of other messages
// than forwarded letters are under "".
func (c *Conn) byOrigin(ctx context.Context, queue string, refs []MessageRef) (map[string][]int, error) {
	var f Filter
	for _, ref := range refs {
		f.IDs = append(f.IDs, ref.ID)
	}
	origins := map[MessageRef]string{} // letters from the subscriptions of a topic share their ID
	for m, err := range c.Browse(ctx, queue, f) {
		if err != nil {
			return nil, err
		}
		if m.Death != nil && m.Death.Queue != queue {
			origins[m.MessageRef] = m.Death.Queue
		}
		// A ref without a Place means the first message with its ID, as in locate.
		if _, seen := origins[MessageRef{ID: m.ID}]; !seen {
			origins[MessageRef{ID: m.ID}] = origins[m.MessageRef]
		}
	}
	indexes := map[string][]int{}
	for i, ref := range refs {
		indexes[origins[ref]] = append(indexes[origins[ref]], i)
	}
	return indexes, nil
}

// RequeueMessages makes messages ready immediately, behind all other messages of the queue.
// It also takes back leased messages from their consumers. reset clears the attempts,
// failures and history. See DeleteMessages for the results.
func (c *Conn) RequeueMessages(ctx context.Context, queue string, reset bool, refs ...MessageRef) (errs []error, err error) {
	a := transport.Amend{Queue: queue, Action: api.AmendRequeue, Reset: reset}
	return c.amend(ctx, "requeue messages", a, refs)
}

// ScheduleMessages delays messages until the given time, at most ten years ahead. A zero or
// past time makes them ready now. Leased messages are not changed. The TTL of a message
// starts at the new time. The deadline of a request does not change; if the request would
// only be ready after it, the entry in errs Is ErrInvalid. See DeleteMessages for the
// results.
func (c *Conn) ScheduleMessages(ctx context.Context, queue string, at time.Time, refs ...MessageRef) (errs []error, err error) {
	a := transport.Amend{Queue: queue, Action: api.AmendSchedule}
	if !at.IsZero() {
		a.AtMs = at.Add(time.Millisecond - 1).UnixMilli() // rounded up, so that no message is ready early
	}
	return c.amend(ctx, "schedule messages", a, refs)
}

// EditMessage replaces the content of a message or dead letter in one step, and returns its new
// ID. The message keeps its position, state, age, delivery time, expiry, attempts and history.
// Trace links the old and the new ID. In other subscriptions of a topic the message is unchanged.
//
// Get m from BrowseMessages and change it. The error Is ErrInvalid if GroupKey, Tenant or Priority
// differ, or if the message is a request. It Is ErrInUse for a leased message, ErrNotFound if
// the message is gone or was edited in the meantime, and ErrBusy if the queue has no room for
// the additional bytes.
func (c *Conn) EditMessage(ctx context.Context, queue string, ref MessageRef, m Message) (MessageRef, error) {
	const name = "edit message"
	if err := checkQueue(name, queue); err != nil {
		return MessageRef{}, err
	}
	a := transport.Amend{Queue: queue, Action: api.AmendEdit}
	content, err := recordOf(&m)
	if err != nil {
		return MessageRef{}, about(err, name, queue)
	}
	if a.Record, err = record.Append(nil, &content); err != nil {
		return MessageRef{}, about(recordError(queue, err), name, queue)
	}
	refs, err := c.locate(ctx, queue, []MessageRef{ref})
	if err != nil {
		return MessageRef{}, about(err, name, queue)
	}
	r, group, err := c.operate(ctx, queue, func() *control {
		ctl := amendControl(name, a, refs, c.router.current())
		// The new content counts like a published message: against the window and the node's size limit.
		ctl.messages, ctl.bytes, ctl.largest = 1, len(a.Record), record.LogicalSize(&content)
		return ctl
	})
	if e, ok := errors.AsType[*Error](err); ok && e.Code == api.CodeInUse {
		e.Detail += ". " + leasedAdvice(queue, ref.ID)
	}
	if err != nil {
		return MessageRef{}, err
	}
	return MessageRef{Place: refs[0].Place, ID: MessageID{group, r.Index, r.Position}}, nil
}

// amend changes the messages in operations of at most 1,000 each, one after the other. If
// an operation fails, the remaining messages are not changed.
func (c *Conn) amend(ctx context.Context, name string, a transport.Amend, refs []MessageRef) ([]error, error) {
	if err := checkQueue(name, a.Queue); err != nil {
		return nil, err
	}
	if len(refs) > MaxRefs {
		return nil, errorf(api.CodeTooLarge, name, a.Queue, "%d messages, at most %d at a time", len(refs), MaxRefs)
	}
	refs, err := c.locate(ctx, a.Queue, refs)
	if err != nil {
		return nil, about(err, name, a.Queue)
	}
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	errs := make([]error, len(refs))
	for from := 0; from < len(refs); from += api.MaxItems {
		to := min(from+api.MaxItems, len(refs))
		if err := c.amendPart(ctx, name, a, refs[from:to], errs[from:to]); err != nil {
			// The call fails as a whole only if it has certainly changed nothing. Otherwise each remaining message
			// gets the error.
			if from == 0 && !errors.Is(err, ErrUnknownOutcome) {
				return nil, err
			}
			for i := from; i < len(refs); i++ {
				errs[i] = err
			}
			break
		}
	}
	return errs, nil
}

// amendPart changes the messages and sets their errors. It repeats those that the next log
// entry may accept, until ctx ends. If it returns an error, no message was changed.
func (c *Conn) amendPart(ctx context.Context, name string, a transport.Amend, refs []MessageRef, errs []error) error {
	open := make([]int, len(refs)) // indexes of the messages to send
	for i := range open {
		open[i] = i
	}
	answered := false // an attempt has returned a result for each message
	err := whileBusy(ctx, func() error {
		part := make([]MessageRef, len(open))
		for j, i := range open {
			part[j] = refs[i]
		}
		results, err := c.amendOnce(ctx, name, a, part)
		if err != nil {
			return err
		}
		answered = true
		var again []int
		for j, i := range open {
			errs[i] = results[j]
			if e, ok := results[j].(*Error); ok && e.endsSoon() {
				again, err = append(again, i), e // e is a refusal as busy, which makes whileBusy repeat
			}
		}
		open = again
		return err
	})
	if !answered {
		return err
	}
	for _, i := range open {
		// If the time ran out while the cluster was busy, the message keeps its own refusal. Otherwise it gets the
		// error of the last attempt.
		if e, ok := errs[i].(*Error); ok && errors.Is(err, ErrBusy) {
			e.wrapped = ctxError(ctx)
		} else {
			errs[i] = err
		}
	}
	return nil
}

// locate fills in the missing sequence numbers of refs. For a message that is not there the
// number stays 0, which no message has.
func (c *Conn) locate(ctx context.Context, queue string, refs []MessageRef) ([]MessageRef, error) {
	var missing []MessageID
	for _, ref := range refs {
		if ref.Place == 0 {
			missing = append(missing, ref.ID)
		}
	}
	if len(missing) == 0 {
		return refs, nil
	}
	found, err := newIDSearch(c, missing, nil).locate(ctx, queue)
	if err != nil {
		return nil, err
	}
	sequences := map[MessageID]uint64{}
	for _, ref := range slices.Backward(found) { // backwards, so that the first message with an ID wins
		sequences[ref.ID] = ref.Place
	}
	refs = slices.Clone(refs)
	for i := range refs {
		if refs[i].Place == 0 {
			refs[i].Place = sequences[refs[i].ID]
		}
	}
	return refs, nil
}

// amendControl returns the operation that changes the messages. r is nil in a cluster without shards.
func amendControl(name string, a transport.Amend, refs []MessageRef, r *routes) *control {
	group := r.owner(a.Queue)
	a.Items = make([]api.AmendItem, len(refs))
	for i, ref := range refs {
		a.Items[i] = api.AmendItem{Place: ref.Place, Index: ref.ID.Index, Position: ref.ID.Position}
		// The ID is from another shard. The frame has no group, so a message of this shard with the same numbers could
		// be hit. Place 0 makes the item match nothing.
		if r != nil && ref.ID.Index != 0 && ref.ID.Group != group {
			a.Items[i].Place = 0
		}
	}
	return &control{
		op: transport.OpAmend, name: name, resource: a.Queue, count: len(refs),
		encode: func(dst []byte, h transport.OpHeader) []byte {
			a.OpHeader = h
			return a.AppendTo(dst)
		},
		describe: func(answer *Answer) { answer.Amended = refs },
	}
}

// amendOnce sends one operation and returns an error, or nil, for each message.
func (c *Conn) amendOnce(ctx context.Context, name string, a transport.Amend, refs []MessageRef) ([]error, error) {
	var r transport.Result
	var sc *shardConn
	err := c.routed(ctx, func() (err error) {
		r = (transport.Result{}) // forget the result of an earlier try
		// A move needs both queues in one shard. moveByCopy is the advice in the error.
		if a.To != "" {
			if err := c.together(ctx, name, a.Queue, a.To, moveByCopy); err != nil {
				return err
			}
		}
		sc = c.shardConnOf(a.Queue)
		r, err = sc.operate(ctx, amendControl(name, a, refs, c.router.current()), nil)
		return err
	})
	errs := make([]error, len(refs))
	if err != nil && len(r.Items) == 0 { // with items, each message has its own verdict
		return errs, err
	}
	for i, v := range r.Items[:min(len(r.Items), len(refs))] {
		if !v.Code.Accepted() {
			detail := "message " + refs[i].ID.String()
			if v.Code == api.CodeInvalid && r.Detail != "" {
				detail += ": " + r.Detail
			}
			if v.Code == api.CodeInUse {
				detail += ": a consumer holds it. " + leasedAdvice(a.Queue, refs[i].ID)
			}
			errs[i] = verdictError(name, a.Queue, sc.nodeName(), v, detail)
		}
	}
	return errs, nil
}

// leasedAdvice says how to change a message that a consumer holds.
func leasedAdvice(queue string, id MessageID) string {
	if strings.HasSuffix(queue, api.DeadLetterSuffix) { // a dead letter cannot be requeued
		return "Stop that consumer or wait until its lease ends, and try again"
	}
	return fmt.Sprintf("To take it away, run `%s` and `%s`. Then try again, and run `%s`. The consumer may still finish its work",
		remedy.Ferry("queue pause", queue), remedy.Ferry("message requeue", queue, id.String()), remedy.Ferry("queue resume", queue))
}

// OpenBreaker opens the circuit breaker of a queue, which stops deliveries until
// CloseBreaker. The error Is ErrInvalid if the queue has no circuit breaker.
func (c *Conn) OpenBreaker(ctx context.Context, queue string) error {
	return c.setBreaker(ctx, "open breaker", queue, api.BreakerOpen)
}

// CloseBreaker closes the circuit breakers of a queue and its consumers, and clears the failures that each
// counted.
func (c *Conn) CloseBreaker(ctx context.Context, queue string) error {
	return c.setBreaker(ctx, "close breaker", queue, api.BreakerClose)
}

func (c *Conn) setBreaker(ctx context.Context, name, queue string, action api.BreakerAction) error {
	m := transport.QueueBreaker{Queue: queue, Action: action}
	return c.change(ctx, transport.OpQueueBreaker, name, queue, &m, &m.OpHeader)
}

// ResumeGroup resumes a parked message group: one that stopped because its first message
// was dead-lettered. It returns the number of messages in the group, which may be 0. The
// error Is ErrNotFound if the group is not parked and has no messages.
func (c *Conn) ResumeGroup(ctx context.Context, queue, group string) (messages uint64, err error) {
	m := transport.GroupResume{Queue: queue, GroupKey: group}
	r, err := c.result(ctx, transport.OpGroupResume, "resume group", queue, &m, &m.OpHeader)
	return r.Value, err
}

// SetTenantWeight sets how many messages a tenant of a fair queue gets in each turn, 1 to
// 1,000. Tenants lists the weights. The error Is ErrInvalid if the queue is not fair.
func (c *Conn) SetTenantWeight(ctx context.Context, queue, tenant string, weight int) error {
	if weight < 1 || weight > MaxTenantWeight {
		return errorf(api.CodeInvalid, "set tenant weight", queue,
			"weight %d: must be 1 to %d", weight, MaxTenantWeight)
	}
	m := transport.TenantWeight{Queue: queue, Tenant: tenant, Weight: uint32(weight)}
	return c.change(ctx, transport.OpTenantWeight, "set tenant weight", queue, &m, &m.OpHeader)
}
