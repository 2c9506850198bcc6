package basic

import (
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/rabbit/message"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// deliverer sends the messages of a channel's consumers and gets, and keeps them until they are settled.
// The cluster knows no channels, so the deliverer holds messages back to keep a channel's prefetch. It
// also does so while the socket has no room.
type deliverer struct {
	link    *channel.Link
	queues  Queues
	settler *settler
	allLate *lateChannels
	opened  time.Time
	ackNext func() // ackWritten, which as a method value would be allocated for each message

	mu        sync.Mutex
	stopped   bool // the channel is closing
	lastTag   uint64
	tags      tagTable
	unwritten []unacked   // sent without acks, and not yet taken by the socket
	prefetch  int         // of the channel; 0: no limit
	global    bool        // false: the prefetch limits only the consumers of Celery's tasks
	counted   int         // unacked messages of consumers that share the prefetch
	turns     []*consumer // that have messages held back, or have handed them back; the next one first
	handBack  handBack
	late      lateAcks
	demand    demand
	method    frame.BasicDeliver

	// See timeout.go.
	checksTimeouts bool
	uncommitted    []unacked
	overdue        uint64 // the tag that has timed out, or 0
}

func newDeliverer(link *channel.Link, queues Queues, settler *settler, allLate *lateChannels) *deliverer {
	d := &deliverer{link: link, queues: queues, settler: settler, allLate: allLate, opened: time.Now()}
	d.ackNext = d.ackWritten
	return d
}

// receive takes the deliveries of a consumer from the cluster.
func (d *deliverer) receive(c *consumer, list []*client.Delivery) {
	d.mu.Lock()
	defer d.mu.Unlock()
	c.credit.received(len(list))
	if c.state == ended {
		dropBodies(list)
		d.settler.returnUnstarted(c, list)
		return
	}
	waiting := len(c.heldBack) > 0 // for its turn, or for room
	d.holdBack(c, list)
	if c.state == running && !waiting {
		d.offer(c)
	}
	d.planShedding(c)
	d.planSurplus()
}

// start sends the messages of a consumer from now on. Its consume-ok has been sent.
func (d *deliverer) start(c *consumer) {
	d.mu.Lock()
	defer d.mu.Unlock()
	c.state = running
	if d.demand.receiver != nil {
		d.demand.consumer = c
	}
	d.offer(c)
}

// end sends no more messages of a consumer, and returns those that were held back.
func (d *deliverer) end(c *consumer) {
	d.mu.Lock()
	defer d.mu.Unlock()
	c.state = ended
	d.turns = slices.DeleteFunc(d.turns, func(other *consumer) bool { return other == c })
	d.settler.returnUnstarted(c, d.removeHeldBack(c))
}

// stop holds all further messages back.
func (d *deliverer) stop() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stopped = true
}

func (d *deliverer) setPrefetch(n int, global bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.prefetch, d.global = n, global
	d.turns = slices.DeleteFunc(d.turns, func(c *consumer) bool {
		if c.hasTurn = d.sharesPrefetch(c); !c.hasTurn {
			d.sendOrWait(c, len(c.heldBack))
		}
		return !c.hasTurn
	})
	d.sendInTurn()
}

// sharesPrefetch reports whether the prefetch of the channel limits a consumer. The mutex is held.
func (d *deliverer) sharesPrefetch(c *consumer) bool {
	return !c.noAck && d.demand.receiver == nil && (d.global || d.prefetch == 0 || c.getsTasks)
}

// offer sends the messages of a consumer, as far as the prefetch allows. The mutex is held.
func (d *deliverer) offer(c *consumer) {
	if !d.global && d.prefetch > 0 && !c.getsTasks && len(c.heldBack) > 0 {
		c.getsTasks = c.from.counting != message.CountsAsQuorum && c.isCeleryTask(c.heldBack[0]) // RabbitMQ shares none with quorum queues
	}
	switch {
	case len(c.heldBack) == 0:
	case d.demand.receiver != nil:
		d.sendOrWait(c, min(len(c.heldBack), d.demand.receiver.Credit()))
	case !d.sharesPrefetch(c):
		d.sendOrWait(c, len(c.heldBack))
	default:
		if !c.hasTurn {
			d.turns, c.hasTurn = append(d.turns, c), true
		}
		d.sendInTurn()
	}
}

// sendInTurn sends held-back messages up to the prefetch. Consumers that compete for it get one message each
// in turn. The mutex is held.
func (d *deliverer) sendInTurn() {
	for len(d.turns) > 0 && !d.stopped && (d.prefetch == 0 || d.counted < d.prefetch) {
		c := d.turns[0]
		d.turns = dropFront(d.turns, 1)
		n := min(len(c.heldBack), 1)
		if d.prefetch == 0 {
			n = len(c.heldBack)
		} else if len(d.turns) == 0 {
			n = min(len(c.heldBack), d.prefetch-d.counted)
		}
		waits := d.sendOrWait(c, n)
		if c.hasTurn = !waits && len(c.heldBack) > 0; c.hasTurn {
			d.turns = append(d.turns, c)
		}
	}
	d.handBack.plan(d)
}

// sendOrWait sends the first n held-back messages of a consumer, as far as the socket has room. It reports
// whether the consumer waits for more room, and is offered again then. The mutex is held.
func (d *deliverer) sendOrWait(c *consumer, n int) (waits bool) {
	fitting := 0
	for room := d.link.Socket.Room(); room > 0 && fitting < n; fitting++ {
		room -= c.heldBack[fitting].Size()
	}
	if c.bodies == bodiesShed && fitting > 0 {
		c.bodies = bodiesReturning
		go d.redeliver(c)
	}
	if c.bodies == bodiesReturning {
		return true // it is offered again with its next delivery
	}
	d.send(c, fitting)
	if waits = fitting < n && !d.stopped; waits && !c.waitsForRoom {
		c.waitsForRoom = true
		d.link.Socket.WhenRoom(func() {
			d.mu.Lock()
			defer d.mu.Unlock()
			c.waitsForRoom = false
			d.offer(c)
		})
	}
	return waits
}

// send sends the first n held-back messages of a consumer. The mutex is held.
func (d *deliverer) send(c *consumer, n int) {
	sent, bytes := 0, 0
	for sent < n && !d.stopped {
		u := unacked{tag: d.lastTag + 1, from: &c.from, consumer: c, delivery: c.heldBack[sent], bytes: c.heldBack[sent].Size()}
		bytes += u.bytes
		var written func()
		if c.noAck {
			written, u.ackMayWait = d.ackNext, c.acksLate && !isAwaited(u.delivery)
		} else if sum := bytes; sent == n-1 && d.demand.receiver == nil {
			written = func() { c.credit.addWritten(sum) }
		}
		if d.demand.receiver == nil {
			d.stopped = !d.sendDelivery(&u, written)
		} else if !d.sendOverLink(&u) {
			break
		}
		if !d.stopped {
			d.keep(u, c.noAck)
			sent++
		}
	}
	d.countHeldBack((*budget.Account).Give, c.heldBack[:sent])
	c.heldBack = dropFront(c.heldBack, sent)
}

func (d *deliverer) sendDelivery(u *unacked, written func()) (sent bool) {
	m := u.delivery
	if c := u.consumer; !c.began {
		c.began, c.beganWithTask = true, c.isCeleryTask(m)
	}
	u.job = d.settler.jobs.add(u, m.ID, m.DedupID)
	content := u.consumer.from.contentOf(&m.Message, m.Attempt, m.Failures)
	d.method = frame.BasicDeliver{
		ConsumerTag: u.consumer.tag, DeliveryTag: u.tag, Redelivered: m.Redelivered, Exchange: content.Exchange, RoutingKey: content.Key,
	}
	sent = d.link.SendContent(&d.method, content.Properties, m.Body, &m.ID, written)
	m.Message = client.Message{} // the lease may last for hours, and needs no body
	return sent
}

// sendTaken sends the answer to a get, with the next tag.
func (d *deliverer) sendTaken(answer *frame.BasicGetOk, properties []byte, from *source, t *client.Taken, noAck bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	u := unacked{tag: d.lastTag + 1, from: from, handle: t.Handle, bytes: len(t.Body)}
	u.job = d.settler.jobs.add(&u, t.ID, t.DedupID)
	answer.DeliveryTag = u.tag
	var written func()
	if noAck {
		written = d.ackNext
	}
	if d.stopped = d.stopped || !d.link.SendContent(answer, properties, t.Body, &t.ID, written); d.stopped {
		d.settler.settleNow([]unacked{u}, unstarted)
	} else {
		d.keep(u, noAck)
	}
}

// keep keeps a message that was sent. The mutex is held.
func (d *deliverer) keep(u unacked, noAck bool) {
	d.lastTag = u.tag
	if noAck {
		d.unwritten = append(d.unwritten, u)
		return
	}
	if u.counted = u.consumer != nil && d.sharesPrefetch(u.consumer); u.counted {
		d.counted++
	}
	u.sentAfter = time.Since(d.opened)
	d.tags.add(u)
	d.planTimeouts()
}

func (d *deliverer) removeUnwritten() (list []unacked) {
	d.mu.Lock()
	defer d.mu.Unlock()
	list, d.unwritten = d.unwritten, nil
	return list
}

// remove appends the messages that a settle names to a list. They count against the prefetch until release.
func (d *deliverer) remove(to []unacked, tag uint64, multiple bool) ([]unacked, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if tag == 0 && multiple {
		return d.tags.removeAll(to), nil
	}
	to, known := d.tags.remove(to, tag, multiple)
	if !known {
		return to, frame.Errorf(frame.PreconditionFailed, "unknown delivery tag %d", tag)
	}
	return to, nil
}

// latestTag returns the tag of the last message that was sent.
func (d *deliverer) latestTag() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lastTag
}

// holdsOlder reports whether a message with a lower tag is unacked.
func (d *deliverer) holdsOlder(tag uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.tags.list) > 0 && d.tags.list[0].tag < tag
}

func (d *deliverer) removeAll() []unacked {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.tags.removeAll(nil)
}

// restore makes removed messages unacked again.
func (d *deliverer) restore(list []unacked) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.tags.restore(list)
}

// release lets other messages take the place of removed ones.
func (d *deliverer) release(list []unacked) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i := range list {
		if list[i].counted {
			d.counted--
		}
	}
	d.sendInTurn()
}
