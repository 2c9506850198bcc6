package basic

import (
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// The cluster gives each consumer of a channel the whole prefetch of the channel, so the deliverer holds
// some messages back. Behind a long task they would wait for hours while other workers are idle. So
// messages that do not move go back to their queue, if another consumer may be waiting for them.

// handBackAfter is the least time for which a message is held back before it may return.
const handBackAfter = time.Second

// handBack returns the messages that a deliverer holds back for too long. The deliverer's mutex guards it.
type handBack struct {
	planned bool
	oldest  map[*consumer]*client.Delivery // the first held-back message of each consumer, when the check was planned
}

// plan plans a check if messages are held back. The mutex is held.
func (h *handBack) plan(d *deliverer) {
	if h.planned || d.stopped || len(d.turns) == 0 {
		return
	}
	h.oldest = nil
	for _, c := range d.turns {
		if len(c.heldBack) == 0 {
			continue
		}
		if h.oldest == nil {
			h.oldest = map[*consumer]*client.Delivery{}
		}
		h.oldest[c] = c.heldBack[0]
	}
	if h.planned = h.oldest != nil; h.planned {
		time.AfterFunc(handBackAfter, func() { h.check(d) })
	}
}

// hasStalled reports whether a consumer has sent nothing since the check was planned. The mutex is held.
func (h *handBack) hasStalled(c *consumer) bool {
	return len(c.heldBack) > 0 && c.heldBack[0] == h.oldest[c] && c.bodies != bodiesReturning
}

// check returns the messages of stalled consumers. These keep their turn, or a queue without other
// consumers would always come before them.
func (h *handBack) check(d *deliverer) {
	d.mu.Lock()
	stalled := slices.DeleteFunc(slices.Clone(d.turns), func(c *consumer) bool { return !h.hasStalled(c) })
	d.mu.Unlock()

	stalled = slices.DeleteFunc(stalled, func(c *consumer) bool {
		q, err := d.link.Client.Queue(d.link.Context, c.from.native)
		return err != nil || !mayHaveIdleConsumer(&q)
	})

	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range stalled {
		if h.hasStalled(c) {
			d.settler.returnUnstarted(c, d.removeHeldBack(c))
		}
	}
	h.planned, h.oldest = false, nil
	h.plan(d)
}

// mayHaveIdleConsumer reports whether a second consumer may be waiting for messages of a queue.
func mayHaveIdleConsumer(q *client.QueueInfo) bool {
	return q.Ready == 0 && q.Consumers-q.ConsumersCancelled > 1 && !q.Settings.Exclusive
}
