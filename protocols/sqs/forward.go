package sqs

import (
	"cmp"
	"crypto/rand"

	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/access"
)

// ElasticMQ's copyTo and moveTo are labels of a queue. A send to that queue is first repeated for the targets, with
// their own attributes, so a send that succeeds has reached them all.

// forward sends the messages of q that have no error to a target, and gives them its results and errors.
func (c *call) forward(q *queue, target string, list []*outgoing, results []sent, errs []error) error {
	if err := c.checkForward(q); err != nil {
		return err
	}
	good, places := accepted(list, errs)
	for j, o := range good {
		good[j] = o.forwarded(q, target)
	}
	got, failed, err := c.send(queueRef{QueueURL: target}, good)
	if err != nil && errorOf(err).Code == wire.QueueDoesNotExist {
		return wire.UnsupportedOperation.Errorf("the queue %.80s in copyTo or moveTo of %s does not exist: create it", target, q.Name)
	} else if err != nil {
		return err
	}
	for j, i := range places {
		results[i], errs[i] = got[j], failed[j]
	}
	return nil
}

// checkForward allows forwarding only while everyone may read all queues. A label has no owner, so a user with only
// the right manage could otherwise divert a queue's messages.
func (c *call) checkForward(q *queue) error {
	if c.forwards++; c.forwards > sqsqueue.MaxForwards {
		return wire.UnsupportedOperation.Errorf("copyTo and moveTo of %s lead in a circle, or to more than %d queues", q.Name, sqsqueue.MaxForwards)
	}
	id, err := c.conn.Identity(c.context())
	if err != nil || id.WithoutUsers || (id.User == access.AnonymousUser && id.Rights != nil && id.Rights.Admin) {
		return err
	}
	return wire.UnsupportedOperation.Errorf("the queue %s has copyTo or moveTo, which work only in a cluster without users: "+
		"remove that key, apply the file again, and use a topic of SNS", q.Name)
}

// forwarded returns a message of q as the target accepts it.
func (o outgoing) forwarded(q *queue, target string) *outgoing {
	switch {
	case !isFIFO(target):
		o.DedupID = ""
	case q.fifo():
		o.DedupID = cmp.Or(o.DedupID, sha256Of(o.Body))
	default: // a message of a standard queue lacks what a FIFO queue needs
		o.GroupID, o.DedupID, o.DelaySeconds = cmp.Or(o.GroupID, q.Name), cmp.Or(o.DedupID, rand.Text()), nil
	}
	return &o
}
