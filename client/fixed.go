package client

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A Conn usually replaces an expired session, and keeps reconnecting for as long as the cluster is
// away. A gateway, such as the one for AMQP, has a Conn for each of its own clients, and cannot hide
// such a failure from them. So it uses a fixed session, which is never replaced: the Conn ends instead.
// This file has the option, and the two things that the manager of each shard connection then watches:
//
//   - An outage: the Conn needs the shard and cannot reach it. After FixedSessionOutage the Conn ends.
//   - A block: the shard refuses publishes because of a held queue, an alarm or a rate limit. The gateway
//     is told when the first shard blocks, and when the last block ends.

const (
	// FixedSessionOutage is how long a Conn with WithFixedSession waits for a shard that it uses.
	FixedSessionOutage = 15 * time.Second

	// forever is the request timeout of a fixed session.
	forever = 100 * 365 * 24 * time.Hour
	// blockLapse ends a block when the program has stopped publishing. A block lapses if no further refusal
	// comes within this time after the pause that the node asked for. It is longer than any pause of the
	// client before a repeat.
	blockLapse = 2 * busyMax
)

// WithFixedSession is for a gateway that has one Conn for each of its own clients, and can report a
// failure only by closing that client's connection. The Conn never replaces its session. Its operations
// are repeated until the Conn ends: there is no request timeout, unless WithRequestTimeout sets one, and
// WithRetryBusy is implied. The Conn ends by itself (see Done), with an error that Is:
//
//   - ErrSessionExpired if its session has expired in any shard;
//   - ErrDenied if the node refuses its login;
//   - ErrNoLeader if a shard that it uses could not be reached for FixedSessionOutage.
//
// Dial returns ErrLimit at once if the user or the node has too many connections. A Take without a wait
// returns ErrLocked for the queue of another session even if it is empty.
//
// onBlocked, which may be nil, gets the reason when publishes begin to wait for a held queue, an alarm or a rate,
// and "" when they go on. It must not block and must not call the Conn. Its calls never overlap.
func WithFixedSession(onBlocked func(reason string)) Option {
	return func(o *options) { o.fixed, o.retryBusy, o.blockedFunc = true, true, onBlocked }
}

// BlockedBy returns the alarm or rate for which this Conn's publishes in the shard of a queue or exchange
// wait, or api.CauseNone. It needs the onBlocked of WithFixedSession, and asks no node. A held queue has the
// cause of an alarm, although it stops no other queue: see RouteWaits.
func (c Internal) BlockedBy(name string) api.Cause {
	// Without routes the cluster has only the shard main. With routes sc may be nil: the Conn has no
	// connection to that shard, so none of its publishes can wait there.
	sc := c.main
	if r := c.router.current(); r != nil {
		sc = c.shardConns.all()[r.owner(name)] // shardConnOf would start a shard connection
	}
	if sc != nil {
		return api.Cause(sc.blockedBy.Load())
	}
	return api.CauseNone
}

// fixedWatch tracks the outage and the block of one shard connection. Its manager owns it.
type fixedWatch struct {
	outageSince  time.Time // zero: the shard is reached, or not needed
	blockedUntil time.Time // zero: publishes are not blocked
}

// check ends the Conn if the outage has lasted too long, and ends a block that has lapsed. It returns when
// to check again, or zero for never.
func (w *fixedWatch) check(m *manager, now time.Time) time.Time {
	if !m.opts.fixed || m.refused { // a refused session has ended the Conn already
		return time.Time{}
	}
	if !w.blockedUntil.IsZero() && !now.Before(w.blockedUntil) {
		w.unblock(m)
	}
	// The shard is unreachable if there is no link, or the linked node has no leader. An outage means that the
	// session is not attached (phaseLive), although operations or consumers need it, or RPCs wait for the shard.
	// RPCs, such as reads, need no session, so they count only while the shard is unreachable.
	unreachable := m.phase == phaseDown || !m.dialer.leaderless.since.IsZero()
	rpcsAreStuck := unreachable && m.rpcs.len() > 0
	inOutage := m.phase != phaseLive && (m.needsSession() || rpcsAreStuck)
	switch {
	case !inOutage:
		w.outageSince = time.Time{}
		return w.blockedUntil
	case w.outageSince.IsZero():
		w.outageSince = now
	case now.Sub(w.outageSince) >= FixedSessionOutage:
		m.sessionRefused(localError(api.CodeNoLeader, "session", "", "for "+FixedSessionOutage.String(), m.reason), now)
		return time.Time{}
	}
	return earliest(w.blockedUntil, w.outageSince.Add(FixedSessionOutage))
}

// answered looks at the result of an operation that publishes. A refusal by an alarm or a rate begins
// or prolongs a block. An operation that got into the log, and was tried there, ends it.
func (w *fixedWatch) answered(m *manager, p payload, r *transport.Result, now time.Time) {
	if m.opts.blockedFunc == nil || !carriesMessages(p) {
		return
	}
	switch {
	case asksForParts(r): // nothing waits
	case r.Code == api.CodeBusy && slices.Contains(blockingCauses, r.Cause):
		m.shardConn.blockedBy.Store(uint32(r.Cause))
		if w.blockedUntil.IsZero() {
			reason := causeText(r.Cause)
			if isHold(r) {
				reason = cmp.Or(r.Detail, reason)
			}
			m.conn.blocks.change(1, reason, m.opts.blockedFunc)
		}
		w.blockedUntil = now.Add(millis(r.RetryAfterMs) + blockLapse)
	// Index is the operation's log entry. CodeOutOfOrder proves nothing: the operation was skipped because
	// an earlier one was refused.
	case r.Index != 0 && r.Code != api.CodeOutOfOrder && !w.blockedUntil.IsZero():
		w.unblock(m)
	}
}

// unblock ends the block of this shard, and tells the gateway if it was the last one.
func (w *fixedWatch) unblock(m *manager) {
	w.blockedUntil = time.Time{}
	m.shardConn.blockedBy.Store(uint32(api.CauseNone))
	m.conn.blocks.change(-1, "", m.opts.blockedFunc)
}

// blockingCauses are the alarms and the rate limit. Other causes of CodeBusy, such as a full queue, are no block.
var blockingCauses = []api.Cause{api.CauseMemory, api.CauseDisk, api.CauseRate, api.CauseLag}

// carriesMessages reports whether an operation publishes messages.
func carriesMessages(p payload) bool {
	switch p := p.(type) {
	case *settleBatch:
		return false
	case *control:
		return p.messages > 0
	}
	// The only other payload is a batch of messages.
	return true
}

// blocks counts the shard connections of a Conn whose publishes are blocked.
type blocks struct {
	mu         sync.Mutex // also held during the report, so that the calls are in order
	shardConns int
}

// change adds n, which is 1 or -1, to the count. It calls report when the count leaves 0 or returns to
// 0.
func (b *blocks) change(n int, reason string, report func(string)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	was := b.shardConns
	if b.shardConns += n; was == 0 || b.shardConns == 0 {
		report(reason)
	}
}
