package amqp

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A publish that a held queue, an alarm or a rate refuses keeps its memory until it passes. So that such publishes
// leave the pool to others, further ones that would be refused too stay in their sockets: they yield.
//
// A hold depends on the bindings, the headers and on whether the publisher is a worker, so only the leader knows
// which publishes it refuses. The door asks it, without the body, but only while the pool is short and
// the shard blocks some connection, or if a producer's publish alone needs more than all blocked ones may keep.
//
// The pool is short when blocked publishes use 1/16 of it, or half of it is used. A publish that passes then
// pays one more log entry. A blocked publish counts once, not twice. If those that were already read use more
// than half of the pool, others may overdraw it by that excess, up to half of its size.

const (
	// smallBytes is the memory of a publish that seldom has to yield, if it is the only one of its connection.
	smallBytes = 16 << 10
	// blockedPart is the part of a pool for blocked publishes. It is small, because a backlog that is held
	// for its memory leaves little room below the node's alarm.
	blockedPart = 16
	// askPause is how often the leader is asked about a publish that it refuses. The block lasts longer.
	askPause = time.Second
	// yieldPause is how often a publish that is held back looks again.
	yieldPause = 100 * time.Millisecond
	// displaceGoodbye is for writing the last frame of a connection whose place another one waits for.
	displaceGoodbye = 100 * time.Millisecond
)

var errDisplaced = frame.Errorf(frame.ConnectionForced,
	"the connection was blocked, and a new one needed its place: publish the unconfirmed messages again later")

// blockedSet has the connections of a port whose publishes wait, each with the time since when.
type blockedSet struct {
	connections sync.Map
	begun       atomic.Uint64 // how often the broker has blocked a connection
}

func (s *blockedSet) set(c *connection, blocked bool) {
	if blocked {
		s.connections.Store(c, time.Now())
	} else {
		s.connections.Delete(c)
	}
}

// cause returns why the shard of a queue or exchange may refuse a user's publishes, or api.CauseNone.
func (s *blockedSet) cause(user, name string) api.Cause {
	for key := range s.connections.Range {
		c := key.(*connection)
		if !c.blocked.Load() { // it waits for memory
			continue
		}
		if cause := c.session.blockedBy(name); cause != api.CauseNone && (cause != api.CauseRate || c.principal.User == user) {
			return cause
		}
	}
	return api.CauseNone
}

// displace is a budget.Displacer. It first closes connections whose client has departed. They stay until then,
// because the messages in their sockets are stored when the block ends. It also closes clients that an alarm
// or a held queue blocks: those with consumers last, but callers that wait for replies must not keep the workers
// out. A client that only waits for its rate or for memory keeps its connection.
func (s *blockedSet) displace(user string, n int) (ended func() bool) {
	all := s.oldestFirst()
	var closed []*connection
	closeIf := func(departed bool, may func(*connection) bool) {
		for _, c := range all {
			if len(closed) == n || (user != "" && c.principal.User != user) || !may(c) {
				continue
			}
			if _, blocked := s.connections.LoadAndDelete(c); blocked {
				closed = append(closed, c)
				c.displace(departed)
			}
		}
	}
	departed := func(c *connection) bool { return c.lost.Load() || hasDeparted(c.socket.Conn) }
	closeIf(true, func(c *connection) bool { return c.blocked.Load() && departed(c) })
	closeIf(false, func(c *connection) bool { return c.alarmed.Load() && !c.wire.consumes() })
	if closed == nil {
		closeIf(true, departed) // they wait for memory, and their messages would be stored soon
	}
	if closed == nil {
		n = 1 // each may lose work
		closeIf(false, func(c *connection) bool { return c.alarmed.Load() })
	}
	if closed == nil {
		return nil
	}
	return func() bool { return !slices.ContainsFunc(closed, func(c *connection) bool { return !c.ended.Load() }) }
}

func (s *blockedSet) oldestFirst() []*connection {
	type entry struct {
		c     *connection
		since time.Time
	}
	var entries []entry
	for c, since := range s.connections.Range {
		entries = append(entries, entry{c.(*connection), since.(time.Time)})
	}
	slices.SortFunc(entries, func(a, b entry) int { return a.since.Compare(b.since) })
	all := make([]*connection, len(entries))
	for i, e := range entries {
		all[i] = e.c
	}
	return all
}

// displace closes a blocked connection, and waits neither for its publishes nor for the client's answer.
func (c *connection) displace(departed bool) {
	c.port.metrics.displaced.WithLabelValues(strconv.FormatBool(departed)).Inc()
	c.port.metrics.count(errDisplaced)
	c.logEnd(errDisplaced.Text)
	c.wire.sendClose(&failure{Error: errDisplaced}, false)
	c.out.close() // a close-ok would say that the publishes are stored
	if !departed {
		c.port.o.Node.CountUnsent(c.shared.SentWithoutAcks.Count())
		ctx, cancel := context.WithTimeout(context.Background(), displaceGoodbye)
		defer cancel()
		c.out.awaitWritten(ctx.Done())
	}
	c.lose()
	c.stopFlush()
	c.socket.release()
}

// yields reports whether the publish that is being read must leave its memory to others. It lacks so many
// bytes. A consumer's single small publish never yields, because acks of other channels may wait behind it.
func (c *connection) yields(a *budget.Account, lacks int) bool {
	pool, large := a.Pool(), &c.port.o.Budget.LargeIn
	huge := (pool == large || c.mayCome > 0) && int64(lacks+c.mayCome) > large.Limit()/blockedPart && !c.wire.consumes()
	short := isShort(pool, lacks)
	m, properties := c.wire.mayYield()
	if m == nil || (!huge && !short) {
		return false
	}
	if a.Held()+lacks <= smallBytes && (pool.Used() < pool.Limit()/8*5 || c.wire.consumes()) {
		return false
	}
	cause := c.port.blocked.cause(c.principal.User, c.vhost.Map(cmp.Or(m.Exchange, m.RoutingKey)))
	if cause == api.CauseRate {
		return short
	}
	return (huge || cause != api.CauseNone) && c.leaderRefuses(m, properties)
}

// isShort reports whether a pool has no more bytes for blocked publishes.
func isShort(p *budget.Pool, lacks int) bool {
	return p.Spare() <= lacks || p.Resting() > p.Limit()/blockedPart
}

// question is a publish about which the leader was asked.
type question struct {
	exchange, key string
	begun         uint64    // of the blockedSet: a later block may be that of this key
	refusedAt     time.Time // zero: it may pass
}

// leaderRefuses reports whether a publish would wait for the broker. A refusal blocks the connection, and the block
// outlasts it by a few seconds. So when a queue gets room, the publishes that already hold memory go first.
func (c *connection) leaderRefuses(m *frame.BasicPublish, properties []byte) bool {
	q := question{exchange: m.Exchange, key: m.RoutingKey, begun: c.port.blocked.begun.Load()}
	if at := c.asked.refusedAt; c.blocked.Load() && (at.IsZero() || time.Since(at) < askPause) {
		return true // to ask again about a publish that may pass would fill the log
	}
	if q == c.asked {
		return false
	}
	switch {
	case c.session.waits(m, properties):
		c.asked = question{refusedAt: time.Now()}
	case c.blocked.Load():
		c.asked = question{}
	default:
		c.asked = q
	}
	return c.asked != q
}

// awaitTurn waits until it has the memory of a publish that need not yield. It returns false if the
// connection ends first.
func (c *connection) awaitTurn(a *budget.Account, bytes int) bool {
	rests := false
	for {
		if !c.yields(a, bytes) {
			if !a.Wait(c.ending, bytes) {
				return false
			}
			if !c.yields(a, 0) { // the block may have begun meanwhile
				return true
			}
			a.Give(bytes)
		}
		if !rests { // the publish holds nothing, but Budget.NoteHeap must know that publishers are blocked
			rests = true
			a.Rest(1)
			defer a.Rest(-1)
		}
		select {
		case <-time.After(yieldPause):
		case <-c.ending:
			return false
		}
	}
}
