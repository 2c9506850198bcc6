package sqs

import (
	"errors"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
)

// settlement is a delete or a change of visibility.
type settlement interface {
	// item returns the settlement for the broker, or why the parameters are wrong.
	item(q *queue) (client.Settlement, error)
	// lost returns the error for a lease that has ended, or nil if SQS reports a success.
	lost(q *queue, err error) error
}

type receipt struct{ ReceiptHandle string }

func (r receipt) handle(q *queue) (client.Handle, error) {
	switch h := client.Handle(r.ReceiptHandle); {
	case h == "":
		return h, missing("ReceiptHandle")
	case !h.IsOf(q.QueueInfo):
		return h, wire.ReceiptHandleIsInvalid.Errorf("%.80q is not a receipt handle of the queue %q", h, q.Name)
	default:
		return h, nil
	}
}

// deletion acks a message.
type deletion struct{ receipt }

func (d deletion) item(q *queue) (client.Settlement, error) {
	h, err := d.handle(q)
	return h.Ack(), err
}

// lost lets a repeated delete succeed, and in a standard queue also one with an older handle.
func (deletion) lost(q *queue, err error) error {
	if q.fifo() && !errors.Is(err, client.ErrSettled) {
		return wire.InvalidParameterValue.Errorf("the receipt handle has expired, so the message was not deleted: %s", errorOf(err).Message)
	}
	return nil
}

// visibilityChange extends a lease, or for 0 ends it with a nack that counts.
type visibilityChange struct {
	receipt
	VisibilityTimeout *int
}

func (v visibilityChange) item(q *queue) (none client.Settlement, _ error) {
	h, err := v.handle(q)
	switch {
	case err != nil:
		return none, err
	case v.VisibilityTimeout == nil:
		return none, missing("VisibilityTimeout")
	case *v.VisibilityTimeout != 0:
		return h.Extend(seconds(*v.VisibilityTimeout)), inRange("VisibilityTimeout", v.VisibilityTimeout, 0, sqsqueue.MaxVisibilitySeconds)
	}
	var delay time.Duration
	if q.Settings.Retry.Kind != client.RetryImmediate {
		delay = time.Millisecond // in place of the delay of the queue's retry policy
	}
	return h.Nack(client.WithError("the visibility timeout was set to 0"), client.WithDelay(delay)), nil
}

// lost lets a late change succeed without effect in a standard queue, as SQS does. The receiver of a FIFO
// queue must learn that it no longer has its group.
func (v visibilityChange) lost(q *queue, err error) error {
	switch {
	case errors.Is(err, client.ErrLeaseExpired) && *v.VisibilityTimeout == 0: // it has ended, as the caller wants
		return nil
	case errors.Is(err, client.ErrSettled): // programs look for these words of SQS
		return wire.InvalidParameterValue.Errorf("ReceiptHandle is invalid. Reason: Message does not exist or is not available for visibility timeout change.")
	case !q.fifo():
		return nil
	}
	return wire.MessageNotInflight.Errorf("the message is no longer in flight under this receipt handle: %s", errorOf(err).Message)
}

// settle carries out the valid settlements, and returns the error of each, unless the whole request fails.
func settle[S settlement](c *call, ref queueRef, list []S) (errs []error, err error) {
	items := make([]client.Settlement, len(list))
	q, errs, err := c.prepare(ref, len(list), func(q *queue, i int) (err error) {
		items[i], err = list[i].item(q)
		return err
	})
	if err != nil {
		return nil, err
	}
	good, places := accepted(items, errs)
	results, err := c.conn.Settle(c.context(), good...)
	if err != nil {
		return nil, err
	}
	for j, i := range places {
		switch err := results[j]; {
		case errors.Is(err, client.ErrQueueGone):
			errs[i] = wire.QueueDoesNotExist.Errorf("the queue %q was deleted", q.Name)
		case errors.Is(err, client.ErrLeaseLost):
			errs[i] = list[i].lost(q, err)
		case errors.Is(err, client.ErrInvalid):
			errs[i] = wire.ReceiptHandleIsInvalid.Errorf("%s", errorOf(err).Message)
		default:
			errs[i] = err
		}
	}
	return errs, commonError(errs, places)
}

func settleOne[S settlement](c *call, ref queueRef, s S) (any, error) {
	errs, err := settle(c, ref, []S{s})
	if err != nil {
		return nil, err
	}
	return nil, errs[0]
}

type settlementEntry interface {
	batchEntry
	settlement
}

func settleBatch[E settlementEntry](c *call, ref queueRef, entries []E) (good []entryID, failed failures, err error) {
	if err := checkEntries(entries); err != nil {
		return nil, failed, err
	}
	errs, err := settle(c, ref, entries)
	if err != nil {
		return nil, failed, err
	}
	good, failed = batchResult(entries, errs, func(id entryID, _ int) entryID { return id })
	return good, failed, nil
}

type deleteInput struct {
	queueRef
	deletion
}

func deleteMessage(c *call, in *deleteInput) (any, error) {
	return settleOne(c, in.queueRef, in.deletion)
}

type deleteEntry struct {
	entryID
	deletion
}

type deleteBatchInput struct {
	queueRef
	Entries []deleteEntry `query:"DeleteMessageBatchRequestEntry" is:"batch" max:"10"`
}

type deleteBatchResult struct {
	Successful []entryID `query:"DeleteMessageBatchResultEntry"`
	failures
}

func deleteMessageBatch(c *call, in *deleteBatchInput) (any, error) {
	good, failed, err := settleBatch(c, in.queueRef, in.Entries)
	return &deleteBatchResult{good, failed}, err
}

type visibilityInput struct {
	queueRef
	visibilityChange
}

func changeMessageVisibility(c *call, in *visibilityInput) (any, error) {
	return settleOne(c, in.queueRef, in.visibilityChange)
}

type visibilityEntry struct {
	entryID
	visibilityChange
}

// lost has the code that SQS uses in a batch. Go Cloud's driver ends its subscription at any other.
func (e visibilityEntry) lost(q *queue, err error) error {
	if err = e.visibilityChange.lost(q, err); err == nil {
		return nil
	}
	return wire.ReceiptHandleIsInvalid.Errorf("%s", errorOf(err).Message)
}

type visibilityBatchInput struct {
	queueRef
	Entries []visibilityEntry `query:"ChangeMessageVisibilityBatchRequestEntry" is:"batch" max:"10"`
}

type visibilityBatchResult struct {
	Successful []entryID `query:"ChangeMessageVisibilityBatchResultEntry"`
	failures
}

func changeMessageVisibilityBatch(c *call, in *visibilityBatchInput) (any, error) {
	good, failed, err := settleBatch(c, in.queueRef, in.Entries)
	return &visibilityBatchResult{good, failed}, err
}
