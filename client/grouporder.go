package client

import (
	"slices"

	"github.com/ferrymq/ferrymq/transport/record"
)

// groupOrder keeps a consumer with batches (ConsumeBatches) from processing a message group out of
// order. The consumer may hold several messages of one group, and a batch may end between them. If an
// earlier message is not acked, the later ones must not run. They return to the queue, whose policy
// decides how the group goes on.
//
// For example, the consumer holds the messages 1, 2 and 3 of a group, and the first batch has only 1.
// The handler fails, so 1 is nacked. Before the next batch runs, overtakes reports true for 2 and 3: at
// first because 1 has failed, and after remove has forgotten 1, because they are marked as behind.
//
// The consumer's mutex guards it. A nil groupOrder holds back no message.
type groupOrder struct {
	groups         map[string][]*leasedMessage  // by group key; at most QueueSettings.GroupBatch each
	leasedMessages map[*Delivery]*leasedMessage // the same messages by delivery; one without a group key is in neither map
}

// leasedMessage is a message of a group that the consumer has received and not settled.
type leasedMessage struct {
	d      *Delivery
	group  string
	behind bool // the lease of an earlier message of its group has ended without an ack
}

func newGroupOrder() *groupOrder {
	return &groupOrder{groups: map[string][]*leasedMessage{}, leasedMessages: map[*Delivery]*leasedMessage{}}
}

// add notes a delivery that has just been received.
func (o *groupOrder) add(d *Delivery) {
	if o == nil {
		return
	}
	v, err := d.k.c.parse(d.record)
	if err != nil {
		return // decode reports it
	}
	if group := v.Text(record.TagGroupKey); group != "" {
		lm := &leasedMessage{d: d, group: group}
		o.leasedMessages[d] = lm
		o.groups[group] = append(o.groups[group], lm)
	}
}

// remove forgets a delivery that is settled or lost. If it was not acked, remove marks the later
// messages of its group as behind.
func (o *groupOrder) remove(d *Delivery) {
	if o == nil || o.leasedMessages[d] == nil {
		return
	}
	ended := o.leasedMessages[d]
	delete(o.leasedMessages, d)
	rest := slices.DeleteFunc(o.groups[ended.group], func(lm *leasedMessage) bool { return lm == ended })
	o.groups[ended.group] = rest
	if len(rest) == 0 {
		delete(o.groups, ended.group)
	}
	if ended.failed() {
		for _, lm := range rest {
			lm.behind = lm.behind || ended.before(lm)
		}
	}
}

// overtakes reports whether a delivery would run after an earlier message of its group has failed.
func (o *groupOrder) overtakes(d *Delivery) bool {
	if o == nil || o.leasedMessages[d] == nil {
		return false
	}
	lm := o.leasedMessages[d]
	return lm.behind || slices.ContainsFunc(o.groups[lm.group], func(other *leasedMessage) bool { return other.before(lm) && other.failed() })
}

// before reports whether lm entered the queue earlier than other.
func (lm *leasedMessage) before(other *leasedMessage) bool {
	return lm.d.key.sequence < other.d.key.sequence
}

// failed reports whether the lease has ended without an ack, or is about to.
func (lm *leasedMessage) failed() bool {
	switch lm.d.state {
	case stateSettling, stateSettled:
		// lastSettle is the last ack, nack or reject that was requested. It is nil if the client has returned the
		// message to the queue before it was started.
		return lm.d.lastSettle == nil || !lm.d.lastSettle.acks
	case stateLost:
		return true
	}
	return false
}
