package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file settles messages from Conn.Take. They have no Delivery and no consumer, only a Handle
// (handle.go), which names the shard and the lease. A method of Handle builds a Settlement, and sends
// nothing. Conn.Settle groups the Settlements by shard, sends one operation to each shard in parallel,
// and returns an error for each item.

// Settlement says what should happen to a taken message. The methods of Handle make it, and Conn.Settle
// or Tx.Settle carries it out. They also report a malformed handle or a wrong option.
type Settlement struct {
	op      string // "ack", "nack" and so on, for errors; "" in the zero Settlement
	item    api.SettleItem
	cluster clusterTag // a short form of the ID of the cluster that made the handle
	group   uint32     // the number of the shard
	err     *Error     // a mistake in making it, which check returns
}

func (h Handle) settlement(op string, item api.SettleItem) Settlement {
	r, ok := h.parse()
	if !ok {
		return Settlement{err: malformedHandle(op)}
	}
	// The three numbers identify the queue, the message in it, and the lease.
	item.Incarnation, item.Place, item.Token = r.queueID, r.sequence, r.token
	return Settlement{op: op, item: item, cluster: r.cluster, group: r.group}
}

// Ack deletes the message. In Conn.Settle it also succeeds after the lease has run out, if the message is
// still in its queue, was not leased again or edited, and has no message group.
func (h Handle) Ack() Settlement { return h.settlement("ack", api.SettleItem{Action: api.ActionAck}) }

// Nack returns the message for another attempt, like Delivery.Nack.
func (h Handle) Nack(opts ...NackOption) Settlement {
	item, err := nackOf(opts)
	if err == nil && (item.Reason < api.ReasonMessage || item.Reason > api.LastReason) {
		err = errorf(api.CodeInvalid, "nack", "", "unknown reason %d", item.Reason)
	}
	if err != nil {
		return Settlement{err: asError(err)}
	}
	return h.settlement("nack", item)
}

// Return gives the message back because work on it has not begun. It is ready at once, and has no failure.
func (h Handle) Return() Settlement { return h.settlement("nack", nackItem(ReasonUnstarted, "")) }

// Reject moves the message to the dead-letter queue.
func (h Handle) Reject(reason string) Settlement { return h.settlement("reject", rejectItem(reason)) }

// Extend lets the lease end after this time from now, which may be sooner than before. It is at most 24 h,
// and 0 means the lease of the queue. With ZeroLease it runs out at once.
func (h Handle) Extend(lease time.Duration) Settlement {
	if err := checkTakenLease("extend", "", lease); err != nil {
		return Settlement{err: err}
	}
	if lease == ZeroLease {
		lease = time.Millisecond // the shortest lease that can be sent, because 0 means that of the queue
	}
	return h.settlement("extend", api.SettleItem{Action: api.ActionExtend, DelayMs: uint32(roundUp(lease))})
}

// check returns why a Conn cannot send the settlement, or nil.
func (s *Settlement) check(c *Conn) *Error {
	switch {
	case s.err != nil:
		return s.err
	case s.op == "":
		return errorf(api.CodeInvalid, "settle", "", "the Settlement is empty: make it with a method of Handle")
	}
	// A node that is still joining greets its clients with a zero ID. This Conn, or the one that took the
	// message, may be such a client. There is nothing to compare then.
	var unknown clusterTag
	if own := clusterTagOf(c.router.clusterID()); own != unknown && s.cluster != unknown && own != s.cluster {
		return errorf(api.CodeInvalid, s.op, "", "the handle is of another cluster")
	}
	return nil
}

// shardConnOfHandle returns the shard connection of the shard in a handle. Another shard must never get its settles,
// because each one counts queues and tokens by itself.
func (c *Conn) shardConnOfHandle(ctx context.Context, op string, group uint32) (*shardConn, *Error) {
	if sc := c.shardConns.get(group); sc != nil {
		return sc, nil
	}
	c.router.reload(ctx) // the shard may be newer than the Conn's list of shards
	switch sc := c.shardConns.get(group); {
	case sc != nil:
		return sc, nil
	case c.ctx.Err() != nil:
		return nil, closedError(op, "")
	case ctx.Err() != nil || c.router.lags(): // the list is still old, so the shard may exist
		return nil, localError(api.CodeTimeout, op, "", "the shard of the handle is not known yet", ctxError(ctx))
	}
	return nil, verdictError(op, "", "", api.Verdict{Code: api.CodeLeaseLost, Cause: api.CauseQueueGone}, "its shard does not exist")
}

// Settle settles up to 1,000 taken messages, which may be of several queues and shards and taken
// through any connection. It continues after a lost connection without settling a message twice.
// Unlike a Tx, it accepts an ack after the lease has run out, unless the message was delivered again, was
// edited, has left its queue or belongs to a message group.
//
// errs has an entry for each item, nil if it has succeeded. The error of a lost lease Is ErrLeaseLost, and
// that of a malformed handle or one of another cluster Is ErrInvalid. If no shard has answered, err is set
// as well; it Is ErrUnknownOutcome if any item may have been applied.
func (c *Conn) Settle(ctx context.Context, items ...Settlement) (errs []error, err error) {
	return c.Internal().SettleAndNotify(ctx, func(int) {}, items...)
}

// SettleAndNotify is like Settle, and calls queued with the number of items that have just been queued for sending, or
// have failed before that. A Take that begins afterwards is sent behind them. The numbers add up to len(items). Calls for
// different shards may overlap.
func (c Internal) SettleAndNotify(ctx context.Context, queued func(items int), items ...Settlement) (errs []error, err error) {
	errs = make([]error, len(items))
	if len(items) > api.MaxItems {
		err = errorf(api.CodeTooLarge, "settle", "", "%d items, at most %d", len(items), api.MaxItems)
		queued(len(items))
		return slices.Repeat([]error{err}, len(items)), err
	}
	var parts []shardSettles
	for i := range items {
		s := &items[i]
		if wrong := s.check(c.Conn); wrong != nil {
			errs[i] = wrong
			queued(1)
			continue
		}
		k := slices.IndexFunc(parts, func(p shardSettles) bool { return p.group == s.group })
		if k < 0 {
			k, parts = len(parts), append(parts, shardSettles{group: s.group, queued: queued, indexes: make([]int, 0, len(items)-i)})
		}
		parts[k].indexes = append(parts[k].indexes, i)
	}
	if len(parts) == 0 {
		return errs, nil
	}
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	// The first shard runs on this goroutine, so the usual call with one shard starts none. The shards write to
	// different elements of errs.
	var others sync.WaitGroup
	for k := range parts[1:] {
		others.Go(func() { parts[1+k].run(ctx, c.Conn, items, errs) })
	}
	parts[0].run(ctx, c.Conn, items, errs)
	others.Wait()
	return errs, commonFailure(parts)
}

// shardSettles are the items of a Settle for one shard.
type shardSettles struct {
	group   uint32
	indexes []int           // of its items in the call
	failure error           // why the shard has not answered
	queued  func(items int) // nil after its call
}

// notify calls queued, unless that was done before.
func (p *shardSettles) notify() {
	if p.queued != nil {
		p.queued(len(p.indexes))
		p.queued = nil
	}
}

// run sends the items and puts their results into errs.
func (p *shardSettles) run(ctx context.Context, c *Conn, items []Settlement, errs []error) {
	r, node, err := p.send(ctx, c, items)
	p.notify() // in case send has failed before it queued the items
	if err != nil {
		// A lost lease, or a denial by the state machine, is an answer about the items. A result of the state
		// machine has the index of its log entry, and a refusal by the node alone has Index 0.
		answered := err.Code == api.CodeLeaseLost || (r.Index != 0 && err.Code == api.CodeDenied)
		if !answered {
			p.failure = err
		}
	}
	for k, i := range p.indexes {
		if err != nil {
			errs[i] = err.about(items[i].op, "")
		} else if v := verdictOf(&r, k); !v.Code.Accepted() {
			errs[i] = verdictError(items[i].op, "", node, v, "")
		}
		// A handle has no queue name for the error, so say at least which right is missing.
		if e, _ := errs[i].(*Error); e != nil && e.Code == api.CodeDenied && e.Detail == "" {
			e.Detail = "the user lacks the right consume on the queue of the handle"
		}
	}
}

// send returns the result of the shard. If all items were refused for the same cause, that is its error.
func (p *shardSettles) send(ctx context.Context, c *Conn, items []Settlement) (r transport.Result, node string, _ *Error) {
	sc, missing := c.shardConnOfHandle(ctx, "settle", p.group)
	if missing != nil {
		return r, "", missing
	}
	list := make([]api.SettleItem, len(p.indexes))
	for k, i := range p.indexes {
		list[k] = items[i].item
	}
	// A control is one operation of the session. If it is refused as busy, repeatWhile sends a new one, and
	// callerRetries tells the session to leave that to its caller.
	err := repeatWhile(ctx, c.opts.repeats, func() (err error) {
		ctl := settleControl(list)
		ctl.callerRetries = true // otherwise a refusal would hold up the whole session
		ctl.queued = p.notify
		r, err = sc.operate(ctx, ctl, nil)
		return err
	})
	if err != nil {
		return r, "", asError(err)
	}
	return r, sc.nodeName(), nil
}

// settleControl returns the operation that settles taken leases.
func settleControl(list []api.SettleItem) *control {
	batch := &settleBatch{list: list}
	return &control{
		op: transport.OpSettle, name: "settle", count: len(list), bytes: batch.size(), encode: batch.appendTo,
		describe: func(a *Answer) { a.addSettles(list) },
	}
}

// commonFailure returns the error of a Settle if no shard has answered, or nil.
func commonFailure(parts []shardSettles) (err error) {
	for _, p := range parts {
		if p.failure == nil {
			return nil
		}
		// An unknown outcome wins over other errors, because the caller must not think that nothing was applied.
		if err == nil || errors.Is(p.failure, ErrUnknownOutcome) {
			err = p.failure
		}
	}
	return err
}
