package modeltest

import (
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// checkDeliveries delivers what can be delivered from each queue, and compares it with the
// deliveries of the machine. The order between queues is not compared.
func (m *Model) checkDeliveries(effects []fsm.Effect) error {
	of := map[uint64][]fsm.Effect{}
	for _, e := range effects {
		if e.Token != 0 {
			if e.Token <= m.token {
				return fmt.Errorf("token %d after %d", e.Token, m.token)
			}
			m.token = e.Token
		}
		of[e.Incarnation] = append(of[e.Incarnation], e)
	}
	for _, q := range m.queueList() {
		rest, err := m.checkQueueDeliveries(q, of[q.id])
		if err != nil {
			return fmt.Errorf("%s: %w", q.name, err)
		}
		of[q.id] = rest
	}
	queues := m.queueList()
	if err := m.enforceRules(of); err != nil {
		return err
	}
	for _, q := range queues {
		if rest := of[q.id]; len(rest) > 0 {
			return fmt.Errorf("%s: unexpected delivery: %+v\n%s", q.name, rest[0], q)
		}
		delete(of, q.id)
	}
	for _, all := range of {
		return fmt.Errorf("delivery from no queue: %+v", all[0])
	}
	return nil
}

// checkQueueDeliveries compares the deliveries from a queue one by one. It returns those
// that the machine should not have made.
func (m *Model) checkQueueDeliveries(q *queue, got []fsm.Effect) ([]fsm.Effect, error) {
	for {
		msg, c := m.nextDelivery(q)
		if msg == nil || (len(got) == 0 && q.pace.overlooked) {
			return got, nil
		}
		q.pace.overlooked = false
		if len(got) == 0 {
			return nil, fmt.Errorf("message %d was not delivered, though consumer %d of %x can take it\n%s", msg.seq, c.number, c.session.id[:2], q)
		}
		if e := got[0]; e.Place != msg.seq || e.Session != c.session.id || e.Consumer != c.number {
			return nil, fmt.Errorf("delivered %+v, want message %d to consumer %d of %x\n%s", e, msg.seq, c.number, c.session.id[:2], q)
		}
		if err := m.deliver(c, msg, got[0]); err != nil {
			return nil, fmt.Errorf("delivery %+v: %w", got[0], err)
		}
		got = got[1:]
	}
}

// nextDelivery returns the next message that has to be delivered and its consumer, or nil.
func (m *Model) nextDelivery(q *queue) (*message, *consumer) {
	q.fillBucket(m.clock.LeaseMillis)
	q.electActive()
	if m.version >= 3 {
		return m.nextAroundSuspects(q)
	}
	for !q.paused && q.breaker.allows() && q.hasToken() {
		if msg, c := q.readyReservation(); msg != nil {
			return msg, c
		}
		msg := q.nextMessage()
		if msg == nil {
			return nil, nil
		}
		c := q.nextConsumer(msg)
		if c == nil {
			return nil, nil
		}
		if msg.suspect && len(c.leased) > 0 {
			m.reserve(msg, c)
			continue
		}
		return msg, c
	}
	return nil, nil
}

// deliver leases the message to the consumer, and compares the delivery.
func (m *Model) deliver(c *consumer, msg *message, e fsm.Effect) error {
	q := c.queue
	q.countDelivery(msg)
	if c.options.Grows && len(c.leased)+len(c.untaken) == 0 && q.readyUse().messages == onlyIf(msg.isLimited(), uint64(1)) {
		q.creditLapsed = false
	}
	if m.version.CountsDeliveries() {
		q.delivered++
		q.redelivered += onlyIf(msg.attempts > 0, uint64(1))
		q.taken += onlyIf(m.version >= 5 && c.taker.User != "", uint64(1))
	}
	q.takeToken()
	q.spendPace(msg)
	msg.attempts++
	msg.reservedFor, msg.aside = nil, false
	msg.subqueue.last = c
	if c.options.NoAck {
		return m.assign(c, msg, e)
	}
	msg.status, msg.holder, msg.token = leased, c, e.Token
	msg.leaseMillis = int64(c.leaseMillis())
	msg.deadline = max(1, m.clock.LeaseMillis+msg.leaseMillis)
	if m.version >= 6 {
		m.sendProbe(q.breaker)
		m.sendProbe(c.breaker)
	} else if b := q.breaker; b.probing() {
		b.running++
		msg.probe = b.number
	}
	c.setTimer(msg.deadline)
	c.leased = append(c.leased, msg)
	msg.subqueue.given++
	m.rotate(c)
	return m.sameEffect(e, c.delivery(msg))
}

func (c *consumer) leaseMillis() uint32 {
	if c.options.LeaseMillis != 0 || c.isTake() {
		return c.options.LeaseMillis
	}
	return c.queue.settings.LeaseMs
}

// assign delivers the message to a consumer without acks, which removes it at once.
func (m *Model) assign(c *consumer, msg *message, e fsm.Effect) error {
	want := c.delivery(msg)
	c.assigned++
	want.Number, want.Token, want.LeaseMillis = c.assigned, 0, 0
	if err := m.sameEffect(e, want); err != nil {
		return err
	}
	c.untaken = append(c.untaken, msg.size())
	m.noteAck(c.queue)
	c.queue.remove(msg)
	m.answerRequest(msg, api.CodeOK)
	m.rotate(c)
	return nil
}

// updateAvailable adds a consumer that can take messages at the end of the available ones,
// or removes one that cannot.
func (m *Model) updateAvailable(c *consumer) {
	in := slices.Contains(c.queue.available, c)
	switch can := c.isAvailable(); {
	case can && !in:
		c.queue.available = append(c.queue.available, c)
	case !can && in:
		c.queue.removeAvailable(c)
	}
	c.queue.updateTurns()
}

func (q *queue) removeAvailable(c *consumer) {
	q.available = slices.DeleteFunc(q.available, func(x *consumer) bool { return x == c })
}

// rotate moves a consumer that got a message to the end of the available ones.
func (m *Model) rotate(c *consumer) {
	c.queue.removeAvailable(c)
	m.updateAvailable(c)
	c.queue.updateTurns()
}

// isAvailable reports whether the consumer can get messages.
func (c *consumer) isAvailable() bool {
	return c.session.attached() && !c.closing && len(c.leased)+len(c.untaken) < int(c.options.CreditMessages) &&
		!c.hasSuspect() && c.breaker.allows()
}

// hasRoom reports whether the consumer's credit is sufficient for a message of this size. A
// consumer without messages can get one of any size.
func (c *consumer) hasRoom(size uint64) bool {
	n := len(c.leased) + len(c.untaken)
	if c.taker.User == "" {
		size = min(size, api.MaxMessageBytes)
	}
	return n < int(c.options.CreditMessages) && (n == 0 || c.leasedBytes()+size <= uint64(c.options.CreditBytes))
}

// servable returns the first message of a subqueue if it can be delivered now, or nil. A
// message group with leases can be served only by the consumer that has them.
func (q *queue) servable(l *subqueue) *message {
	msg := q.front(l)
	if msg == nil {
		return nil
	}
	c := q.holder(l)
	switch {
	case l.group == "", c == nil:
	case msg.suspect && q.limitsIsolation:
		return nil
	case l.given >= q.settings.GroupBatch, !slices.Contains(q.available, c), !c.hasRoom(msg.size()), !q.mayReceive(c):
		return nil
	}
	return msg
}

// nextMessage returns the message that is next: of the tenant whose turn it is, the highest
// priority, then the lowest sequence number. The starvation guard sometimes chooses a lower
// priority.
func (q *queue) nextMessage() *message {
	tenant := ""
	if q.settings.Fair {
		if len(q.ring) == 0 {
			return nil
		}
		tenant = q.ring[0].tenant
	}
	first, lower := q.best(tenant)
	if first == nil {
		return nil
	}
	if n := q.settings.StarvationGuard; lower != nil && n > 0 && q.passedOver[tenant] >= n-1 {
		first = lower
	}
	if q.breaker.probing() && (*q.version >= 6 || (*q.version == 5 && q.settings.Retry != api.RetryImmediate)) {
		return q.probe(q.breaker, first)
	}
	return first
}

// best returns the first message of a tenant's highest priority, and the first of all lower
// priorities.
func (q *queue) best(tenant string) (first, lower *message) {
	var all []*message
	for _, l := range q.subqueues {
		if msg := q.servable(l); msg != nil && (!q.settings.Fair || l.tenant == tenant) {
			all = append(all, msg)
		}
	}
	for _, msg := range all {
		if first == nil || before(msg, first) {
			first = msg
		}
	}
	for _, msg := range all {
		if msg.subqueue.priority < first.subqueue.priority && (lower == nil || msg.seq < lower.seq) {
			lower = msg
		}
	}
	return first, lower
}

func before(a, b *message) bool {
	if a.subqueue.priority != b.subqueue.priority {
		return a.subqueue.priority > b.subqueue.priority
	}
	return a.seq < b.seq
}

// countDelivery counts a delivery for the starvation guard and the tenant's turn.
func (q *queue) countDelivery(msg *message) {
	if msg.waitsForConsumer() {
		return
	}
	tenant := ""
	if q.settings.Fair {
		tenant = msg.subqueue.tenant
		defer q.countTurn(tenant, 1)
	}
	first, lower := q.best(tenant)
	switch {
	case lower == nil, msg.subqueue.priority != first.subqueue.priority, q.settings.StarvationGuard < 0:
		delete(q.passedOver, tenant)
	default:
		q.passedOver[tenant]++
	}
}

// nextConsumer returns the consumer that gets a message. For a message group it is the
// consumer that has its leases or had the last one, if that is available; else the next in
// turn. From version 6, a group without leases leaves a consumer that holds more than twice as much as that one,
// or has a lower priority.
func (q *queue) nextConsumer(msg *message) *consumer {
	can := q.candidates(msg)
	if l := msg.subqueue; l.group != "" {
		for _, c := range can {
			if c != l.last {
				continue
			}
			better := len(c.leased) > 2*len(can[0].leased) || can[0].options.Priority > c.options.Priority
			if *q.version >= 6 && q.holder(l) == nil && !msg.suspect && better {
				return can[0]
			}
			return c
		}
		if q.holder(l) != nil {
			return nil
		}
	}
	if msg.suspect {
		return q.consumerForSuspect(msg.size())
	}
	if len(can) == 0 {
		return nil
	}
	return can[0]
}

// candidates returns the available consumers with room for a message, in order. Retries and probes go by turn alone.
func (q *queue) candidates(msg *message) (all []*consumer) {
	order, size := q.byPriority(), msg.size()
	if msg.attempts > 0 || q.breaker.probing() {
		order = q.available
	}
	for _, c := range order {
		if c.hasRoom(size) && q.mayReceive(c) && !(c.options.NoAck && q.breaker.probing()) {
			all = append(all, c)
		}
	}
	return all
}

// mayReceive reports whether the queue is not exclusive, or the consumer is its active one.
func (q *queue) mayReceive(c *consumer) bool { return !q.settings.Exclusive || c == q.active }

// electActive chooses the active consumer of an exclusive queue if it has none: the oldest.
func (q *queue) electActive() {
	was := q.active
	q.active = q.nextActive()
	if q.active != was {
		q.updateTurns()
	}
}

func (q *queue) nextActive() (oldest *consumer) {
	if !q.settings.Exclusive {
		return nil
	}
	if a := q.active; a != nil && a.queue == q && (a.expected() || len(a.leased) > 0) && q.hasConsumer(a) {
		return a
	}
	for _, c := range q.consumers {
		if c.expected() && (oldest == nil || c.serial < oldest.serial) {
			oldest = c
		}
	}
	if i := slices.IndexFunc(q.takes, func(c *consumer) bool { return !c.closing }); oldest == nil && i >= 0 {
		return q.takes[i]
	}
	return oldest
}

func (q *queue) hasConsumer(c *consumer) bool {
	return slices.Contains(q.consumers, c) || slices.Contains(q.takes, c)
}

// leaseEnded follows the end of a lease: without leases, a group's next batch begins.
func (q *queue) leaseEnded(l *subqueue) {
	if q.holder(l) == nil {
		l.given = 0
	}
	q.updateTurns()
}

// A message that is suspected of crashing its consumer is delivered only to a consumer
// without other unsettled messages. Before version 3, one consumer is reserved for the
// message if all are busy. model_isolation_test.go has the later rules.

// hasSuspect reports whether the consumer has a suspected message, or is reserved for one.
func (c *consumer) hasSuspect() bool {
	for _, msg := range c.leased {
		if msg.suspect {
			return true
		}
	}
	return c.isReserved()
}

// reservedMessage returns the message for which the consumer is reserved, or nil.
func (c *consumer) reservedMessage() *message {
	for _, msg := range c.queue.messages {
		if msg.reservedFor == c {
			return msg
		}
	}
	return nil
}

// consumerForSuspect returns a consumer without unsettled messages, or else the next one in
// turn, which has to be reserved. A consumer without acks is never reserved, and needs room
// as for other messages.
func (q *queue) consumerForSuspect(size uint64) *consumer {
	var all []*consumer
	for _, c := range q.byPriority() {
		if q.mayReceive(c) && (!c.options.NoAck || (c.hasRoom(size) && !q.breaker.probing())) {
			all = append(all, c)
		}
	}
	for _, c := range all {
		if len(c.leased) == 0 {
			return c
		}
	}
	if len(all) == 0 {
		return nil
	}
	return all[0]
}

func (m *Model) reserve(msg *message, c *consumer) {
	msg.reservedFor = c
	m.updateAvailable(c)
}

// readyReservation returns a message whose reserved consumer has settled all others.
func (q *queue) readyReservation() (*message, *consumer) {
	for _, msg := range q.messages {
		if c := msg.reservedFor; c != nil && len(c.leased) == 0 {
			return msg, c
		}
	}
	return nil, nil
}

// unreserve ends the consumer's reservation.
func (m *Model) unreserve(c *consumer) {
	if msg := c.reservedMessage(); msg != nil {
		// Tenants join the ring in this order: for the rest of the message's group, for the open batches of
		// the consumer, and for the message itself.
		was := msg.status
		msg.reservedFor, msg.status = nil, nowhere
		c.queue.updateTurns()
		m.updateAvailable(c)
		msg.status = was
	}
	if c.queue.reservation.consumer == c {
		c.queue.reservation = reservation{}
	}
	m.updateAvailable(c)
}

// turn is the turn of a tenant in a fair queue.
type turn struct {
	tenant string
	used   uint32 // messages delivered in this turn
}

func (q *queue) weight(tenant string) uint32 { return max(1, q.weights[tenant]) }

// updateTurns follows each change of what can be delivered: it updates the tenants' ring,
// and the counts of the starvation guard.
func (q *queue) updateTurns() {
	for tenant := range q.passedOver {
		if first, _ := q.best(tenant); first == nil {
			delete(q.passedOver, tenant)
		}
	}
	q.updateRing()
}

// updateRing removes tenants from the ring that have nothing to deliver, and adds new ones
// at the end.
func (q *queue) updateRing() {
	if !q.settings.Fair {
		q.ring = nil
		return
	}
	has := map[string]int{} // first subqueue of each tenant
	for _, l := range q.subqueues {
		if first, ok := has[l.tenant]; q.servable(l) != nil && (!ok || l.number < first) {
			has[l.tenant] = l.number
		}
	}
	q.ring = slices.DeleteFunc(q.ring, func(t *turn) bool {
		_, ok := has[t.tenant]
		return !ok
	})
	for _, t := range q.ring {
		delete(has, t.tenant)
	}
	var joining []string
	for tenant := range has {
		joining = append(joining, tenant)
	}
	slices.SortFunc(joining, func(a, b string) int { return has[a] - has[b] })
	for _, tenant := range joining {
		q.ring = append(q.ring, &turn{tenant: tenant})
	}
}

// countTurn counts deliveries of a tenant, and ends its turn if it has used its weight.
func (q *queue) countTurn(tenant string, deliveries uint32) {
	i := slices.IndexFunc(q.ring, func(t *turn) bool { return t.tenant == tenant })
	if i < 0 {
		return
	}
	q.ring[i].used += deliveries
	if q.ring[i].used >= q.weight(tenant) {
		q.ring = append(slices.Delete(q.ring, i, i+1), &turn{tenant: tenant})
	}
}

// setWeight sets how many messages a tenant gets in a round.
func (m *Model) setWeight(x *command.TenantWeight) Outcome {
	q := m.queues[x.Queue]
	switch {
	case q == nil:
		return answer(api.CodeNotFound)
	case q.dlq == nil, !q.settings.Fair, x.Weight > api.MaxTenantWeight, len(x.Tenant) > api.MaxKeyBytes:
		return answer(api.CodeInvalid)
	}
	if known := q.tenants(); x.Weight > 1 && x.Tenant != "" && !known[x.Tenant] && len(known) >= m.bounds.Tenants {
		return busy(api.CauseTenants)
	}
	q.weights[x.Tenant] = max(1, x.Weight)
	q.countTurn(x.Tenant, 0)
	return answer(api.CodeOK)
}
