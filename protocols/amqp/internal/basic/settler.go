package basic

import (
	"context"
	"errors"
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/api"
)

// action is what happens to a leased message.
type action uint8

const (
	ack        action = iota
	reject            // it becomes a dead letter
	requeue           // it returns, with a failure
	requeueOne        // the same, by basic.reject, unless its consumer is stopping: see rejects.go
	crash             // it returns with a failure, because its consumer was lost
	timedOut          // the same, because its consumer has had it for too long
	abandoned         // its channel has closed during its first job; the queue decides whether that is a failure
	left              // the same for the first job of a further consumer; that is never a failure
	giveBack          // it returns without a failure
	unstarted         // the same, and the client has never seen it
)

const (
	rejectText  = "rejected by an AMQP consumer"
	requeueText = "requeued by an AMQP consumer"
	releaseText = "released by an AMQP consumer"
	closeText   = "its AMQP consumer closed the channel before its first ack"
)

// nacks has the options of the actions that return a message.
var nacks = [...][]client.NackOption{
	requeue:    {client.WithError(requeueText)},
	requeueOne: {client.WithError(requeueText)},
	crash:      {client.WithError("the connection of its AMQP consumer was lost")},
	abandoned:  {client.WithReason(client.Reason(api.ReasonAbandoned)), client.WithError(closeText)},
	left:       {client.WithReason(client.Reason(api.ReasonLeft)), client.WithError(closeText)},
	timedOut:   {client.WithError("its AMQP consumer did not ack it within the consumer timeout")},
	giveBack:   {client.WithReason(client.ReasonShutdown)},
	unstarted:  {client.WithReason(client.ReasonUnstarted)},
}

// refusal returns the action of basic.nack.
func refusal(again bool) action {
	if again {
		return requeue
	}
	return reject
}

// rejection returns the action of basic.reject.
func rejection(again bool) action {
	if again {
		return requeueOne
	}
	return reject
}

// settleDelivery settles the message of a consumer, and calls done with the result.
func (a action) settleDelivery(d *client.Delivery, done func(error)) {
	switch a {
	case ack:
		d.AckAsync(done)
	case reject:
		d.RejectAsync(done, rejectText)
	default:
		d.NackAsync(done, nacks[a]...)
	}
}

// settlementOf returns the settlement for the message of a get.
func (a action) settlementOf(h client.Handle) client.Settlement {
	switch a {
	case ack:
		return h.Ack()
	case reject:
		return h.Reject(rejectText)
	}
	return h.Nack(nacks[a]...)
}

// addTo makes the settle of a message part of a transaction.
func (a action) addTo(tx *client.Tx, u *unacked) {
	switch {
	case u.consumer == nil:
		tx.Settle(a.settlementOf(u.handle))
	case a == ack:
		tx.Ack(u.delivery)
	case a == reject:
		tx.Reject(u.delivery, rejectText)
	default:
		tx.Nack(u.delivery, nacks[a]...)
	}
}

// settler settles the messages of a channel, each after the publishes that came before its settle. The
// client batches them.
type settler struct {
	link      *channel.Link
	jobs      *jobTable
	taken     *takenLeases
	requested *pending // settles that the client has sent, and all of gets
	automatic *pending // the others; those of a consumer without acks may never come to rest

	mu      sync.Mutex
	stored  uint64 // number of publishes that are done
	waiting []waitingSettle
	run     *rejectRun // nil if there is none
}

type waitingSettle struct {
	unacked
	action action
	after  uint64 // number of publishes that must be done first
}

func newSettler(link *channel.Link, jobs *jobTable) *settler {
	s := &settler{link: link, jobs: jobs, requested: newPending(), automatic: newPending()}
	s.taken = &takenLeases{link: link, jobs: jobs, unanswered: s.requested, unsent: newPending(), check: s.check}
	return s
}

// settleAfter settles messages as soon as a number of publishes are done.
func (s *settler) settleAfter(publishes uint64, list []unacked, how action) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endRun()
	s.settleOrWait(publishes, list, how)
}

// settleOrWait sends settles, or keeps them until a number of publishes are done. The mutex is held.
func (s *settler) settleOrWait(publishes uint64, list []unacked, how action) {
	for i := range list {
		if publishes <= s.stored {
			s.settle(&list[i], how, true)
		} else {
			s.waiting = append(s.waiting, waitingSettle{list[i], how, publishes})
		}
	}
}

// release sends the settles that waited for no more than a number of publishes.
func (s *settler) release(publishes uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stored = publishes
	n := 0
	for ; n < len(s.waiting) && s.waiting[n].after <= publishes; n++ {
		s.settle(&s.waiting[n].unacked, s.waiting[n].action, true)
	}
	s.waiting = dropFront(s.waiting, n)
}

// withdraw returns the messages whose settles still wait.
func (s *settler) withdraw() (list []unacked) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.waiting {
		list = append(list, w.unacked)
	}
	s.waiting = nil
	return list
}

// settleNow settles messages for which the client has not asked.
func (s *settler) settleNow(list []unacked, how action) {
	for i := range list {
		s.settle(&list[i], how, false)
	}
}

// returnUnstarted returns deliveries that were not sent to the client.
func (s *settler) returnUnstarted(c *consumer, list []*client.Delivery) {
	for _, d := range list {
		s.settle(&unacked{consumer: c, delivery: d}, unstarted, false)
	}
}

func (s *settler) settle(u *unacked, how action, requested bool) {
	switch {
	case u.consumer == nil:
		s.taken.settle(u, how)
	case requested:
		s.requested.add(1)
		how.settleDelivery(u.delivery, s.jobs.removeBefore(u.consumer.requestedDone, u.job))
	default:
		s.automatic.add(1)
		how.settleDelivery(u.delivery, s.jobs.removeBefore(u.consumer.automaticDone, u.job))
	}
}

// committed notes that a transaction has settled messages.
func (s *settler) committed(list []unacked) {
	for _, u := range list {
		s.jobs.remove(u.job)
		if u.consumer == nil {
			s.taken.forget(u.handle)
		} else {
			u.consumer.credit.settled()
		}
	}
}

// doneFunc returns the callback for the settles of a consumer.
func (s *settler) doneFunc(credit *credit, unanswered *pending) func(error) {
	return func(err error) {
		s.check(err)
		credit.settled()
		unanswered.done(1)
	}
}

// check closes the connection if a settle has failed, because only the end of the session frees its
// message then. A lost lease is no failure: the message is gone, or is delivered again.
func (s *settler) check(err error) {
	if err != nil && !errors.Is(err, client.ErrLeaseLost) {
		s.link.Fail(frame.Errorf(frame.ConnectionForced, "a message could not be settled: %v", err), 0)
	}
}

// close waits for the answers to all settles, or until ctx ends.
func (s *settler) close(ctx context.Context) {
	s.taken.stop()
	if s.requested.wait(ctx) == nil {
		_ = s.automatic.wait(ctx)
	}
}
