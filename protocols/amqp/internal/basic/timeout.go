package basic

import (
	"slices"
	"time"
)

// A message that stays unacked for longer than its consumer timeout closes its channel. A lease cannot do
// that, because the client extends it. The timeout of a queue is read only when a message has been unacked for
// a while, so quick workers and gets need no query, and a changed policy reaches consumers that run.

const (
	// timeoutCheckEvery is the pause between two checks of a channel that has unacked messages.
	timeoutCheckEvery = time.Second
	// timeoutReadEvery is how long the timeout of a queue is used before it is read again.
	timeoutReadEvery = 10 * time.Second
)

// ackTimeout is the consumer timeout of a source. After the first delivery, only checkTimeouts uses it.
type ackTimeout struct {
	own    *time.Duration // the argument of a consumer, or nil
	limit  time.Duration  // 0: none
	readAt time.Time
}

func (t *ackTimeout) isExceeded(age time.Duration) bool { return t.limit > 0 && age >= t.limit }

// planTimeouts plans a check, unless one is planned or runs. The mutex is held.
func (d *deliverer) planTimeouts() {
	if !d.checksTimeouts {
		d.checksTimeouts = true
		time.AfterFunc(timeoutCheckEvery, d.checkTimeouts)
	}
}

// checkTimeouts closes the channel if a message is overdue, and otherwise plans the next check.
func (d *deliverer) checkTimeouts() {
	d.mu.Lock()
	oldest := d.oldestUnacked()
	d.mu.Unlock()

	for _, u := range oldest {
		if d.isOverdue(&u) && d.markOverdue(u.tag) {
			consumerTag := ""
			if u.consumer != nil {
				consumerTag = u.consumer.tag
			}
			d.link.TimeOut(u.from.name, consumerTag, u.from.timeout.limit)
			return
		}
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.checksTimeouts = false
	if !d.stopped && len(d.tags.list)+len(d.uncommitted) > 0 {
		d.planTimeouts()
	}
}

// oldestUnacked returns the oldest unacked message of each consumer, and of the gets from each queue, in the
// order of their tags. The mutex is held.
func (d *deliverer) oldestUnacked() (oldest []unacked) {
	type holder struct {
		consumer *consumer
		queue    string
	}
	all := d.tags.list
	if len(d.uncommitted) > 0 {
		all = slices.Concat(all, d.uncommitted)
		slices.SortFunc(all, compareTags)
	}
	seen := map[holder]bool{}
	var previous *source
	for i := range all {
		u := &all[i]
		if u.isHole() || u.from == previous {
			continue
		}
		previous = u.from
		if h := (holder{u.consumer, u.from.native}); !seen[h] {
			seen[h] = true
			oldest = append(oldest, *u)
		}
	}
	return oldest
}

// isOverdue reports whether a message has exceeded its timeout. It may wait for a query.
func (d *deliverer) isOverdue(u *unacked) bool {
	age := time.Since(d.opened) - u.sentAfter
	if age < timeoutCheckEvery || d.link.Blocked() { // the ack may wait behind a publish
		return false
	}
	t := &u.from.timeout
	if t.isExceeded(age) || time.Since(t.readAt) >= timeoutReadEvery { // a removed timeout closes no channel
		t.limit = d.queues.ConsumerTimeout(d.link.Context, u.from.native, t.own)
		t.readAt = time.Now()
	}
	return t.isExceeded(age)
}

// markOverdue makes the close of the channel count a failure for a message. It reports false if the message was
// settled meanwhile, or the channel is closing.
func (d *deliverer) markOverdue(tag uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stopped || !slices.ContainsFunc(d.oldestUnacked(), func(u unacked) bool { return u.tag == tag }) {
		return false
	}
	d.overdue = tag
	return true
}

// splitOverdue returns the message that has closed the channel, if a list has it, and the others.
func (d *deliverer) splitOverdue(list []unacked) (overdue, others []unacked) {
	d.mu.Lock()
	defer d.mu.Unlock()
	i := slices.IndexFunc(list, func(u unacked) bool { return u.tag == d.overdue })
	if i < 0 {
		return nil, list
	}
	overdue = []unacked{list[i]}
	return overdue, slices.Delete(list, i, i+1)
}

// setUncommitted names the messages that a transaction has settled. They can time out until its commit begins.
func (d *deliverer) setUncommitted(list []unacked) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.uncommitted = list
	if len(list) > 0 {
		d.planTimeouts()
	}
}
