package amqp

import (
	"cmp"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A publish that an alarm or a rate refuses keeps its memory until it passes. So that such publishes leave
// half of the pool to other shards and users, further ones that would be refused too stay in their sockets.

const (
	// neverYieldsBytes is the memory of a publish that is too small to be held back.
	neverYieldsBytes = 16 << 10
	// yieldPause is how often a publish that is held back looks again.
	yieldPause = 100 * time.Millisecond
)

// blockedSet has the connections of a port whose publishes the broker refuses for now.
type blockedSet struct{ connections sync.Map }

func (s *blockedSet) set(c *connection, blocked bool) {
	if blocked {
		s.connections.Store(c, nil)
	} else {
		s.connections.Delete(c)
	}
}

// refuses reports whether the broker is known to refuse a user's publishes to a queue or exchange.
func (s *blockedSet) refuses(user, name string) bool {
	for key := range s.connections.Range {
		c := key.(*connection)
		if cause := c.session.blockedBy(name); cause != api.CauseNone && (cause != api.CauseRate || c.principal.User == user) {
			return true
		}
	}
	return false
}

// yields reports whether the publish that is being read must leave its memory to others. It lacks so many of
// its bytes. The transaction of a consumer never yields, because its acks may end the alarm.
func (c *connection) yields(a *budget.Account, bytes, lacks int) bool {
	ch := c.reading
	if ch == nil || bytes <= neverYieldsBytes || a.Pool().Spare() > lacks || ch.transacts && ch.consumes {
		return false
	}
	m := &ch.content.publish
	return c.port.blocked.refuses(c.principal.User, c.vhost.Map(cmp.Or(m.Exchange, m.RoutingKey)))
}

// awaitTurn waits until it has the memory of a publish that need not yield. It returns false if the
// connection ends first.
func (c *connection) awaitTurn(a *budget.Account, bytes int) bool {
	for {
		if !c.yields(a, bytes, bytes) {
			if !a.Wait(c.ending, bytes) {
				return false
			}
			if !c.yields(a, bytes, 0) { // the block may have begun meanwhile
				return true
			}
			a.Give(bytes)
		}
		select {
		case <-time.After(yieldPause):
		case <-c.ending:
			return false
		}
	}
}
