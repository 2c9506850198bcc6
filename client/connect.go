package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The manager goroutine of a shard connection needs a link: a connection to one node, if possible the leader of its
// shard. This file has the steps that get and replace the link:
//
//   - Without a link, the manager dials the known addresses in rounds, with a pause after each round. The result
//     of each dial arrives at connected.
//   - A node's greeting names the leader. If that is another node, the manager follows this hint: it drops the
//     link and dials the leader, at most redirectsMax times in a row.
//   - With a link, it may still dial another node in the background. Such a probe replaces the link only if it
//     has reached the leader, or a node with a leader while the linked one has none.
//   - When the link breaks, or the node announces its shutdown, a new round begins.
//
// An idle client rests before it reconnects: it waits for a random time, so that not all clients of a failed node
// return at once. m.rest begins a rest only if the client is idle, and m.isResting makes the manager wait for its end.

// startRound dials every address once, beginning with the preferred one.
func (m *manager) startRound(prefer string, now time.Time) {
	m.dialer.round = m.dialer.addresses.round(prefer, now)
	m.dialNext(now)
}

// dialNext dials the next address of the round, or plans the next round if none is left.
func (m *manager) dialNext(now time.Time) {
	m.phase = phaseDown
	if len(m.dialer.round) == 0 {
		m.retryAt = now.Add(m.dialer.pause.NextBackOff())
		// An idle client rests instead of the usual pause. isResting is called only for its effect: during a rest,
		// it moves retryAt to the end of the rest.
		m.rest(now)
		m.isResting(phaseDown)
		return
	}
	if m.dialer.dialing {
		return // a probe is running; its result comes first
	}
	if m.isResting(phaseDown) { // the round goes on after the rest
		return
	}
	addr := m.dialer.round[0]
	m.dialer.round = m.dialer.round[1:]
	m.dialer.dial(addr, m.dialer.round) // the following addresses are dialled too if addr is slow
}

// connected handles the result of a dial.
func (m *manager) connected(d dialResult, now time.Time) {
	m.dialer.dialing = false
	if m.link != nil { // a dial beside an existing link is a probe
		m.probed(d, now)
		return
	}
	if d.err != nil {
		m.opts.logger.Debug("cannot connect", "addr", d.addr, "error", d.err)
		m.dialer.addresses.failed(d.addr, now)
		// After a final refusal, which a retry would get again, the dialer avoids the address.
		m.dialer.refusedBy(d.addr, d.err, now)
		m.setStalled(m.dialer.dialFailure(d.err)) // the reason that calls report if they time out
		refusal := refusalOf(d.err)
		denied := refusal != nil && errors.Is(refusal, ErrDenied)
		// A fixed session (WithFixedSession) is never replaced, and does not wait for new credentials. It ends
		// when a login that has worked is denied. m.refused is set if it has ended already.
		if denied && m.opts.fixed && m.dialer.everConnected && !m.refused {
			m.sessionRefused(refusal, now)
		}
		m.lockout.refused(d.err, m.consumers, now) // tells or stops the consumers if the login was refused
		// The state is still Connected if the link was dropped to follow a hint. A refused login is reported in any
		// state, because the program must learn that it no longer works.
		if m.conn.status.of(m.shardConn) == Connected || (m.dialer.everConnected && isLoginRefusal(d.err)) {
			m.conn.status.set(m.shardConn, Reconnecting, d.err)
		}
		m.dialNext(now)
		return
	}
	// Adopt the link, and forget the failures before it. The session is attached later, when something needs it.
	m.link, m.linkedAt, m.dialer.everConnected, m.dialer.lastRefusal = d.link, now, true, nil
	m.conn.inProcess.Store(d.link.conn.InProcess())
	// The login works, so earlier refusals of it no longer count.
	m.lockout = lockout{}
	// The first Attach on the new link must raise the session's epoch, which fences its older links.
	m.phase, m.epochSet, m.tries = phaseIdle, false, 0
	hello := &d.link.hello
	m.dialer.addresses.learn(hello.Nodes)
	m.windowMax = min(hello.WindowMax, api.WindowOperations)
	if m.windowMax == 0 { // the node has named no limit for unanswered operations
		m.windowMax = api.WindowOperations
	}
	m.out.setLimits(hello.MessageMax, hello.MessagesMax)
	m.conn.greeted(m.shardConn, d.link)
	group, known := m.shardConn.groupIn(hello) // known is false if the node has no group yet
	if known && m.followLeader(group, now) {
		return
	}
	m.dialer.setLeader(m.link, group, now)
	m.setRestExtra(millis(hello.ReconnectDelayMs)) // a node with many clients asks for longer rests
	if known && group.Leader == "" {
		m.dialer.leaderless.begin(now) // if this lasts, probes look for a node that has a leader
	}
	m.opts.logger.Info("connected", "node", hello.Node, "addr", d.addr)
	m.conn.status.set(m.shardConn, Connected, nil)
	if known && m.session != nil && m.session.group != group.Group {
		// The group was created again under a new number, and does not know the session.
		m.replaceSession(nil, true, now) // nil: no answer has reported the expiry; true: take a new session ID
	}
	if known && m.session == nil {
		m.session = m.firstSession(group.Group)
	}
}

// probed handles the result of a dial while a link exists.
func (m *manager) probed(d dialResult, now time.Time) {
	if d.err != nil {
		m.opts.logger.Debug("other node not reached", "addr", d.addr, "error", d.err)
		m.dialer.refusedBy(d.addr, d.err, now)
		return
	}
	switch group, ok := m.shardConn.groupIn(&d.link.hello); {
	case ok && m.knowsLeader(group): // the linked node has no leader, and the probed one has
		m.leaveLeaderless(d, now)
	// The probed node is the leader, and is not the linked node under another address.
	case ok && group.Leader == d.link.hello.Node && m.link.hello.Node != group.Leader:
		m.dropLink(nil, false, now) // a planned move: no disconnect is reported, and the old node is not shunned
		m.connected(d, now)
	default:
		if err := d.link.close(); err != nil {
			m.opts.logger.Debug("closing a link", "addr", d.addr, "error", err)
		}
	}
}

// groupIn returns what a node's greeting says about the Raft group of this shard. A cluster without further shards has
// no layout (the table of shards). Its group is the one with the lowest number, and ok is false if the node has none
// yet.
func (sc *shardConn) groupIn(hello *transport.HelloOK) (group transport.GroupInfo, ok bool) {
	if hello.Layout == 0 && sc.isMain() {
		for _, g := range hello.Groups {
			if !ok || g.Group < group.Group {
				group, ok = g, true
			}
		}
		return group, ok
	}
	if i := slices.IndexFunc(hello.Groups, func(g transport.GroupInfo) bool { return g.Group == sc.group }); i >= 0 {
		return hello.Groups[i], true
	}
	return transport.GroupInfo{Group: sc.group}, true // the node may lag behind
}

// firstSession returns the session with which a shard connection begins. 1 is its handle, its number in frames.
func (m *manager) firstSession(group uint32) *session {
	s := newSession(group, 1, m.conn.owner.current())
	if m.opts.session != nil { // WithSession: another process has opened it, and this one takes it over
		s.taken, s.opened, s.resumed = true, true, true
	}
	return s
}

// followLeader moves the link to the group's leader and returns true, unless that is the
// connected node or the hint cannot be trusted.
func (m *manager) followLeader(g transport.GroupInfo, now time.Time) bool {
	switch {
	// Each line has its reasons to ignore the hint:
	//  1. The client must stay on the URL's nodes, or the hint is incomplete.
	//  2. The client is at the leader already.
	//  3. The hints go in a circle, or lead to an address that has recently failed (is shunned).
	case m.dialer.addresses.stay || g.Leader == "" || g.LeaderAddr == "",
		g.Leader == m.link.hello.Node || g.LeaderAddr == m.link.addr,
		m.dialer.redirects >= redirectsMax, m.dialer.addresses.shunned(g.LeaderAddr, now):
		return false
	}
	m.dialer.redirects++
	m.dialer.hinted = g.LeaderAddr
	m.opts.logger.Debug("following the leader", "leader", g.Leader, "addr", g.LeaderAddr)
	m.dropLink(nil, false, now) // a planned move: no disconnect is reported, and the old node is not shunned
	m.startRound(g.LeaderAddr, now)
	return true
}

// dropLink closes the link. cause is nil for a planned move to another node, which is not reported as a disconnect. If
// shun is set, the client ignores hints to this node for a while.
func (m *manager) dropLink(cause error, shun bool, now time.Time) {
	l := m.link
	if l == nil {
		return
	}
	m.link = nil
	m.dialer.leaderless.end()
	if shun {
		m.dialer.addresses.failed(l.addr, now)
	}
	if err := l.close(); err != nil && !errors.Is(err, context.Canceled) {
		m.opts.logger.Debug("closing a link", "node", l.hello.Node, "error", err)
	}
	if m.phase == phaseLive {
		m.downAt = now
	}
	m.phase = phaseDown
	if m.session != nil {
		m.endUnconfirmed() // sent batches of PublishUnconfirmed are not resent
		m.session.linkLost()
	}
	clear(m.requests.awaits) // requests ask for their responses again after the next attach
	m.rpcs.linkLost(cause)
	if cause != nil {
		m.opts.logger.Info("disconnected", "node", l.hello.Node, "error", cause)
		m.setStalled(cause)
		m.conn.status.set(m.shardConn, Reconnecting, cause)
	}
	m.shardConn.node.Store(new("")) // the name of the connected node: none
}

// linkLife is how long a link must have existed for an immediate reconnect.
const linkLife = 500 * time.Millisecond

// linkFailed handles a broken link. It dials the same node first, because a dead node
// refuses at once. If the link was short-lived, it pauses, so that a node that accepts and
// breaks connections is not dialled in a loop.
func (m *manager) linkFailed(err error, now time.Time) {
	addr := m.link.addr
	young := now.Sub(m.linkedAt) < linkLife
	if m.phase == phaseLive || m.phase == phaseIdle {
		m.rest(now)
	}
	m.dropLink(err, young || isTimeout(err), now) // a shunned node comes last in the round
	if young {
		m.dialer.round = nil // without a round, dialNext pauses first
		m.dialNext(now)
		return
	}
	m.startRound(addr, now)
}

func isTimeout(err error) bool {
	var t interface{ Timeout() bool }
	return errors.As(err, &t) && t.Timeout()
}

// layoutChanged handles a node's announcement of a new revision of the layout.
func (m *manager) layoutChanged(payload []byte, now time.Time) {
	var changed transport.LayoutChanged
	if err := transport.Unmarshal(payload, &changed); err != nil {
		m.linkFailed(err, now)
		return
	}
	m.conn.router.announced(m.shardConn, changed.Revision)
}

// goneAway handles a node's announcement that it shuts down.
func (m *manager) goneAway(payload []byte, now time.Time) {
	var g transport.GoAway
	if err := g.Decode(payload); err != nil {
		m.linkFailed(err, now)
		return
	}
	m.dialer.addresses.learn(g.Nodes)
	m.rpcs.endWatches() // the long polls that wait for messages at this node
	m.rest(now)
	// true shuns the node, because hints may still lead to it. The new round prefers no address.
	m.dropLink(errorf(api.CodeShuttingDown, "connection", m.link.hello.Node, "%s", g.Message), true, now)
	m.startRound("", now)
}
