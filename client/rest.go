package client

import (
	"cmp"
	"math/rand/v2"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// All clients of a leader lose it at the same moment. If all of them reconnected at once,
// busy clients would wait behind thousands of idle ones. So an idle connection rests: it
// neither dials nor attaches its session for a random time, unless the program uses it in
// the meantime.
const (
	restMin = 250 * time.Millisecond
	restMax = 2250 * time.Millisecond
	// restWaiting replaces restMax for a connection with consumers, because a message may come for them.
	restWaiting = 500 * time.Millisecond
)

// restExtraMax limits the time that a node can add to a rest.
const restExtraMax = api.MaxReconnectDelayMillis * time.Millisecond

// setRestExtra records the extra delay that a node with many clients asks for. It limits the delay, so
// that the session does not expire during a rest.
func (m *manager) setRestExtra(delay time.Duration) {
	// A Conn with WithFixedSession ends for good if a shard that it needs has no attached session for
	// FixedSessionOutage. A rest counts towards that time, so such a Conn takes no extra delay.
	if m.opts.fixed {
		return
	}
	// The delay is at most a quarter of the session's expiry. sessionExpiry is 0 if the program has set none.
	m.restExtra = min(delay, restExtraMax, cmp.Or(m.opts.sessionExpiry/4, restExtraMax))
}

// rest starts the rest of an idle connection, unless it waits for its first session. It is called when the
// connection loses its node or leader, or is asked to leave the node. It is also called when dialing or attaching
// has failed, because nodes answer slowly when many clients return at the same time.
func (m *manager) rest(now time.Time) {
	if !m.restUntil.IsZero() || m.session == nil { // it rests already, or no node has reported the shard yet
		return
	}
	waitsForFirstAttach := !m.session.used && m.needsSession() // used: it was attached before
	if waitsForFirstAttach || m.busy() {
		return
	}
	// A protocol's connection has nothing to dial, and messages with a short TTL would expire during its rest.
	if m.opts.fixed && len(m.consumers) > 0 {
		return
	}
	most := restMax
	if len(m.consumers) > 0 {
		most = restWaiting
	}
	m.restUntil = now.Add(restMin + rand.N(most-restMin) + m.restExtra)
}

// isResting reports whether the connection rests. If so, it also puts the manager into the given phase,
// in which it waits for the end of the rest.
func (m *manager) isResting(phase phase) bool {
	if m.restUntil.IsZero() {
		return false
	}
	m.phase, m.retryAt = phase, m.restUntil
	return true
}

// endRest ends the rest if it is over or if there is something to do. It returns when the
// rest ends, or zero if it has ended.
func (m *manager) endRest(now time.Time) time.Time {
	if !m.restUntil.IsZero() && (!now.Before(m.restUntil) || m.busy()) {
		m.restUntil, m.retryAt = time.Time{}, now
	}
	return m.restUntil
}

// busy reports whether anything waits to be sent, answered or settled.
func (m *manager) busy() bool {
	// The sum counts unanswered operations, RPCs and requests. closeBy and ending.wanted mean that Close or End
	// waits to end the session.
	if len(m.session.operations)+m.rpcs.len()+len(m.requests.pending) > 0 || !m.closeBy.IsZero() || m.ending.wanted || m.out.busy() {
		return true
	}
	for _, k := range m.consumers {
		k.mu.Lock()
		leased := len(k.leased) // its unsettled messages
		k.mu.Unlock()
		if leased > 0 {
			return true
		}
	}
	return false
}

// busy reports whether the outbox has any work: messages in flight, callers that wait for the window, settles,
// controls (new or to be repeated), or credits to send.
func (o *outbox) busy() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.own.messages+o.waiting+len(o.settles.waiting)+len(o.settles.inFlight)+len(o.controls)+len(o.repeated)+len(o.credits) > 0
}
