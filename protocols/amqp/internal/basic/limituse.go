package basic

import (
	"slices"
	"sync"

	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/api"
)

// AMQP cannot tell a consumer that it holds as much as it may: it just gets nothing more. So the operator is told.

// openChannels has the channels of a connection.
type openChannels struct {
	mu   sync.Mutex
	list []*Channel
}

func (o *openChannels) add(c *Channel) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.list = append(o.list, c)
}

func (o *openChannels) remove(c *Channel) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.list = slices.DeleteFunc(o.list, func(other *Channel) bool { return other == c })
}

func (o *openChannels) all() []*Channel {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.list)
}

// ReportLimits reports the unacked messages of each channel and consumer. Any goroutine may call it.
func (s *Shared) ReportLimits(report limit.Report) {
	for _, ch := range s.open.all() {
		report(limit.Gets, ch.getter.leases.count(), maxGets, "")
		for _, c := range ch.consumers.all() {
			if !c.noAck { // otherwise it holds only the messages that its client has yet to read
				c.credit.reportLimits(report, c.from.native)
			}
		}
	}
}

// reportLimits reports what the consumer holds, and how far its credit can grow.
func (c *credit) reportLimits(report limit.Report, queue string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	report(limit.UnackedBytes, c.written, api.MaxCreditBytes-api.MaxMessageBytes, queue) // the next message must fit too
	goal, share, quarters := c.nextStep()
	kind, more := limit.Unacked, c.pool.left(share)
	if fit := c.memory.Pool().SpareWithin(quarters) / unackedBytes; fit < more {
		if fit < goal-c.reserved { // grow takes a whole step or nothing
			fit = 0
		}
		kind, more = limit.UnackedMemory, fit
	}
	// A usual prefetch is meant to be used up. A high one may be Celery's, which grows with each countdown.
	if most := c.reserved + more; c.limit == 0 || c.limit > min(most, idleCredit) {
		report(kind, c.leased, most, queue)
	}
}
