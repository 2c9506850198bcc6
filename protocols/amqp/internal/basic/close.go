package basic

import (
	"cmp"
	"context"
	"slices"
)

// Ending says how a channel has ended, which decides whether its unacked messages count a failure.
type Ending uint8

const (
	ClosedByBroker Ending = iota // for an error, a stop of the node, or an operator
	ClosedByClient               // with channel.close or connection.close
	ConnectionLost               // the client has left without closing
)

// Close finishes the publishes and settles of the channel, cancels its consumers, and returns its unacked
// messages to their queues, with those without acks that the socket has not taken. If ctx ends first, the
// caller must end the session, which returns the rest.
func (c *Channel) Close(ctx context.Context, ending Ending) {
	c.shared.open.remove(c)
	c.deliverer.stop()
	_ = c.tx.rollback()          // fails only if there is no transaction
	_ = c.Flush(c.link.Flushing) // the publisher has reported its failure
	c.consumers.cancelAll(ctx)

	c.settler.settleNow(c.deliverer.removeUnwritten(), giveBack)
	leased := append(c.settler.withdraw(), c.deliverer.removeAll()...)
	overdue, leased := c.deliverer.splitOverdue(leased)
	c.settler.settleNow(overdue, timedOut)
	if len(overdue) > 0 {
		ending = ClosedByBroker
	}
	switch {
	case ending == ConnectionLost:
		var oldest []unacked
		oldest, leased = splitOldest(leased)
		c.settler.settleNow(oldest, crash)
	case ending == ClosedByClient:
		c.abandonFirstJobs(leased)
		leased = nil
	}
	c.settler.settleNow(leased, giveBack)
	c.settler.close(ctx)
}

// abandonFirstJobs returns the messages of a channel that the client has closed. Each consumer that has finished no
// job abandons its oldest message. Only the first job of the whole channel can count a failure.
//
// Many libraries close in order when a handler raises an exception, and a poison message becomes the first job of
// the restarted consumer. A get with a close is how programs peek. Celery catches the exceptions of its tasks, so its
// close is a deploy.
func (c *Channel) abandonFirstJobs(leased []unacked) {
	slices.SortFunc(leased, func(a, b unacked) int { return cmp.Compare(a.tag, b.tag) })
	seen := map[*consumer]bool{}
	for i := range leased {
		from, how := leased[i].consumer, left
		switch {
		case from == nil || from.beganWithTask || from.finishedJob || seen[from]:
			how = giveBack
		case i == 0 && !c.finishedJob:
			how = abandoned
		}
		seen[from] = true
		c.settler.settle(&leased[i], how, false)
	}
}

// noteFinished notes that the client has finished these jobs, with or without success.
func (c *Channel) noteFinished(list []unacked) {
	for i := range list {
		c.finishedJob = true
		if from := list[i].consumer; from != nil {
			from.finishedJob = true
		}
	}
}

// splitOldest returns the first message of each consumer, and the others. All gets are like one consumer.
func splitOldest(list []unacked) (oldest, others []unacked) {
	seen := map[*consumer]bool{}
	for _, u := range list {
		if seen[u.consumer] {
			others = append(others, u)
		} else {
			oldest = append(oldest, u)
			seen[u.consumer] = true
		}
	}
	return oldest, others
}
