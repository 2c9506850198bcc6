package basic

import (
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
)

// Messages that are held back for a slow client take memory that other clients may need. While it is scarce,
// the deliverer sheds their bodies, and keeps only the leases. When it could send the first of them, it
// returns them all to their queue, and the cluster delivers them again.

// shedAfter is the least time for which a message is held back with its body.
const shedAfter = 250 * time.Millisecond

// bodies is the state of the messages that are held back for a consumer.
type bodies uint8

const (
	bodiesKept      bodies = iota
	bodiesShed             // also those that still arrive, so that none overtakes
	bodiesReturning        // the same, and redeliver runs
)

// holdBack adds messages to those that are held back. The broker has taken their memory until now. The
// mutex is held.
func (d *deliverer) holdBack(c *consumer, list []*client.Delivery) {
	c.heldBack = append(c.heldBack, list...)
	if c.bodies == bodiesKept {
		d.countHeldBack((*budget.Account).Force, list)
	} else {
		dropBodies(list)
	}
}

// removeHeldBack removes and returns all messages that are held back. The mutex is held.
func (d *deliverer) removeHeldBack(c *consumer) (list []*client.Delivery) {
	if c.bodies == bodiesKept {
		d.countHeldBack((*budget.Account).Give, c.heldBack)
		dropBodies(c.heldBack)
	}
	list, c.heldBack, c.bodies = c.heldBack, nil, bodiesKept
	return list
}

// countHeldBack changes the accounts of held-back messages by the sizes of a list.
func (d *deliverer) countHeldBack(change func(*budget.Account, int), list []*client.Delivery) {
	small, large := bytesOf(list)
	if small > 0 {
		change(d.link.HeldBack.Small, small)
	}
	if large > 0 {
		change(d.link.HeldBack.Large, large)
	}
}

func bytesOf(list []*client.Delivery) (small, large int) {
	for _, m := range list {
		if size := m.Size(); channel.IsLarge(size) {
			large += size
		} else {
			small += size
		}
	}
	return small, large
}

// isScarce reports whether other clients need the memory of held-back messages.
func (d *deliverer) isScarce(list []*client.Delivery) bool {
	b := d.link.Budget
	_, large := bytesOf(list)
	return b.Deliveries.Used() > b.Deliveries.Limit()/4*3 || (large > 0 && b.LargeOut.Waiting() > 0)
}

func dropBodies(list []*client.Delivery) {
	for _, m := range list {
		m.Message = client.Message{}
	}
}

// planShedding plans a check of the messages that are held back now. The mutex is held.
func (d *deliverer) planShedding(c *consumer) {
	if c.shedPlanned || c.bodies != bodiesKept || len(c.heldBack) == 0 {
		return
	}
	c.shedPlanned = true
	newest := c.heldBack[len(c.heldBack)-1].Token
	time.AfterFunc(shedAfter, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if len(c.heldBack) > 0 && c.heldBack[0].Token <= newest && d.isScarce(c.heldBack) {
			list := d.removeHeldBack(c)
			c.heldBack, c.bodies = list, bodiesShed
		}
		c.shedPlanned = false
		d.planShedding(c)
	})
}

// redeliver returns the messages whose bodies were shed. Meanwhile the consumer has the credit for one
// message, so it gets no later one before them.
func (d *deliverer) redeliver(c *consumer) {
	defer c.credit.resume()
	c.credit.pause(d.link.Context)

	var answers sync.WaitGroup
	defer answers.Wait() // the end of the client answers too
	done := func(err error) {
		c.automaticDone(err)
		answers.Done()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, m := range d.removeHeldBack(c) {
		answers.Add(1)
		d.settler.automatic.add(1)
		unstarted.settleDelivery(m, done)
	}
}
