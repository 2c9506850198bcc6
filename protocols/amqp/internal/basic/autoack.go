package basic

import (
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// A message that is sent without acks is acked when the socket has taken it. One ack for each message would
// double the cost of a reply or a broadcast. So the acks of an exclusive queue wait for each other: no other
// connection can get its messages, and it ends with this one.

// Limits of the acks that wait in a channel.
const (
	lateAckTime  = time.Second
	lateAckBytes = 64 << 10 // of their messages, which the cluster still stores; a broadcast counts with its share
)

// lateAcks are the automatic acks that wait. The mutex of the deliverer guards them.
type lateAcks struct {
	list   []unacked
	bytes  int         // of their messages
	stored int         // see lateAckBytes
	timer  *time.Timer // runs while the list is not empty
}

// lateChannels are the channels of a connection in which acks wait.
type lateChannels struct{ deliverers sync.Map }

// flush sends their acks.
func (l *lateChannels) flush() {
	for d := range l.deliverers.Range {
		d.(*deliverer).flushAcks()
	}
}

// allowsLateAcks reports whether a queue is exclusive, and has no rule for which unacked messages count.
func allowsLateAcks(q *client.QueueInfo) bool {
	return q.Rules.Owned && q.Settings.MaxMessages == 0 && q.Settings.MaxBytes == 0 && !q.Settings.Breaker
}

// isAwaited reports whether another message or a requester may wait for the ack of a message.
func isAwaited(m *client.Delivery) bool { return m.GroupKey != "" || m.DedupID != "" || m.IsRequest }

// ackWritten acks the oldest message that was sent without acks, which the socket has taken.
func (d *deliverer) ackWritten() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.unwritten) == 0 { // the channel has closed and returned it
		return
	}
	u, late := d.unwritten[0], &d.late
	d.link.SentWithoutAcks.Add(u.bytes)
	d.unwritten = dropFront(d.unwritten, 1)
	late.list, late.bytes = append(late.list, u), late.bytes+u.bytes
	if u.ackMayWait {
		late.stored += client.Internal{}.ShareOf(u.delivery)
	}
	switch {
	case !u.ackMayWait, d.stopped, late.stored >= lateAckBytes, u.consumer.credit.isHalfUsed(late.bytes):
		d.sendLateAcks()
	case late.timer == nil:
		late.timer = time.AfterFunc(lateAckTime, d.flushAcks)
		d.allLate.deliverers.Store(d, nil)
	}
}

// flushAcks sends the automatic acks that wait.
func (d *deliverer) flushAcks() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.sendLateAcks()
}

// sendLateAcks is like flushAcks. The mutex is held.
func (d *deliverer) sendLateAcks() {
	d.settler.settleNow(d.late.list, ack)
	if d.late.timer != nil {
		d.late.timer.Stop()
		d.allLate.deliverers.Delete(d)
	}
	d.late = lateAcks{list: reuse(d.late.list)}
}
