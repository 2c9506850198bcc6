package basic

import "context"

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
	held := append(c.settler.withdraw(), c.deliverer.removeAll()...)
	overdue, held := c.deliverer.splitOverdue(held)
	c.settler.settleNow(overdue, timedOut)
	if len(overdue) > 0 {
		ending = ClosedByBroker
	}
	oldest, others := splitOldest(held)
	for i := range oldest {
		c.settler.settle(&oldest[i], ending.actionForOldest(oldest[i].consumer), false)
	}
	c.settler.settleNow(others, giveBack)
	c.settler.close(ctx)
}

// actionForOldest returns what happens to the oldest unacked message of a consumer, which is nil for a get.
//
// Many libraries close in order when a handler raises an exception, so a client's close may be a crash. It counts
// only if the consumer has finished no job. A poison message returns to the front of its queue, and so becomes the
// first job of a restarted worker. A get with a close is how programs peek. Celery catches the exceptions of its
// tasks, so its close is a deploy, and its oldest task may only have waited for a countdown.
func (e Ending) actionForOldest(c *consumer) action {
	switch {
	case e == ConnectionLost:
		return crash
	case e == ClosedByClient && c != nil && !c.finishedJob && !c.beganWithTask:
		return abandoned
	}
	return giveBack
}

// noteFinished notes that the client has finished the jobs of these messages, with or without success.
func noteFinished(list []unacked) {
	for i := range list {
		if c := list[i].consumer; c != nil {
			c.finishedJob = true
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
