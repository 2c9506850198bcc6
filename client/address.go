package client

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cenkalti/backoff/v7"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file decides which nodes the client dials. It has three parts:
//
//   - addressBook orders the known addresses into rounds. A round tries each address once. An address that has just
//     failed is shunned: it comes last, and hints that the leader is there are ignored.
//   - leaderless times the search for another node while the connected one has no leader.
//   - A final refusal, such as a wrong protocol version, takes an address out of the rounds for a while.
//
// A link is an established connection to a node. The manager is the goroutine that owns the link and all this state.

const (
	// shunFor is how long the client ignores hints to an address after it failed to connect
	// there.
	shunFor = time.Second
	// maxKnown bounds the addresses that the client accepts from a node.
	maxKnown = 256
)

// addressBook holds the addresses of the nodes: those of the URL and, unless the connection
// must stay on them, those that the nodes report.
type addressBook struct {
	url   []string
	stay  bool                 // use only the addresses of the URL
	known []string             // reported by the last node, in its order
	shun  map[string]time.Time // addresses that have failed, and until when they are shunned

	refused map[string]time.Time // addresses that are not dialled before this time
}

func newAddressBook(url []string, stay bool) addressBook {
	return addressBook{url: url, stay: stay, shun: map[string]time.Time{}, refused: map[string]time.Time{}}
}

// learn replaces the addresses that nodes reported earlier.
func (b *addressBook) learn(nodes []transport.NodeInfo) {
	if b.stay || len(nodes) == 0 {
		return
	}
	b.known = b.known[:0]
	for _, n := range nodes[:min(len(nodes), maxKnown)] {
		if n.ClientAddr != "" {
			b.known = append(b.known, n.ClientAddr)
		}
	}
}

// failed shuns an address after a dial or a link to it has failed.
func (b *addressBook) failed(addr string, now time.Time) {
	until(b.shun, addr, now, shunFor)
}

// refuse excludes the address of a node that refuses this client from the next rounds.
func (b *addressBook) refuse(addr string, refusal error, now time.Time) {
	d := refusedFor
	switch {
	case errors.Is(refusal, ErrCredentials): // the file with the credentials may be in the middle of a change
		d = shunFor
	case isLoginRefusal(refusal):
		d = loginRefusedFor
	}
	until(b.refused, addr, now, d)
}

// until adds an address to the list for the duration d and removes expired ones.
func until(list map[string]time.Time, addr string, now time.Time, d time.Duration) {
	maps.DeleteFunc(list, func(_ string, end time.Time) bool { return now.After(end) })
	list[addr] = now.Add(d)
}

// shunned reports whether an address has failed or has refused this client recently.
func (b *addressBook) shunned(addr string, now time.Time) bool {
	return now.Before(b.shun[addr]) || now.Before(b.refused[addr])
}

// round returns every address once: first the preferred one, then the others in random
// order, and last those that failed recently. It leaves out the nodes that refuse this
// client.
func (b *addressBook) round(first string, now time.Time) []string {
	var all, bad []string
	seen := map[string]bool{}
	add := func(addr string) {
		switch {
		case addr == "" || seen[addr] || now.Before(b.refused[addr]):
			return
		case b.shunned(addr, now):
			bad = append(bad, addr)
		default:
			all = append(all, addr)
		}
		seen[addr] = true
	}
	add(first)
	lead := len(all) // 1 if the preferred address is usable: the shuffle leaves it in front
	for _, list := range [][]string{b.url, b.known} {
		for _, addr := range list {
			add(addr)
		}
	}
	rest := all[lead:]
	rand.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	return append(all, bad...)
}

// hasSeveral reports whether the client may know more than one node.
func (b *addressBook) hasSeveral() bool { return len(b.url) > 1 || len(b.known) > 1 }

// others returns a round without the linked node. The URL may have another name for that node, which cannot be
// recognized, and a dial to a frozen node takes long. So if the link has shown that the addresses which nodes
// report are reachable, these come before those of the URL.
func (b *addressBook) others(l *link, now time.Time) []string {
	var first, last []string
	reachable := slices.Contains(b.known, l.addr)
	for _, addr := range b.round("", now) {
		isLinked := func(n transport.NodeInfo) bool { return n.Node == l.hello.Node && n.ClientAddr == addr }
		switch {
		case addr == l.addr || slices.ContainsFunc(l.hello.Nodes, isLinked): // the linked node is left out
		case reachable && !slices.Contains(b.known, addr):
			last = append(last, addr)
		default:
			first = append(first, addr)
		}
	}
	return append(first, last...)
}

// A node can lose its connection to the other nodes but keep its clients. It then has no
// leader, perhaps for long, while the other nodes have elected one. An election also leaves
// every node without a leader for a moment, so the client keeps its link at first. After
// about the duration of an election it also dials the other nodes, and moves to the first
// one that has a leader. If there is none, it keeps the link and tries again after growing
// pauses.
const (
	leaderlessFor  = time.Second
	seekInitial    = time.Second
	seekMultiplier = 1.5
	seekMax        = 5 * time.Second
	// seekSilent replaces seekInitial for a silent leader, whose successor is just being elected.
	// The client then pauses after each node, because all clients of the leader search at once.
	seekSilent = 200 * time.Millisecond
)

// leaderless tracks how long the connected node has had no leader.
type leaderless struct {
	since time.Time // zero: the node has a leader, as far as is known
	at    time.Time // when to dial another node
	round []string  // addresses still to be dialled
	pause *backoff.ExponentialBackOff

	silent bool // the node has stopped answering, and has not itself reported that it has no leader: see silence.go
}

func newLeaderless() leaderless {
	return leaderless{pause: &backoff.ExponentialBackOff{
		InitialInterval: seekInitial, Multiplier: seekMultiplier,
		RandomizationFactor: retryJitter, MaxInterval: seekMax,
	}}
}

// isLeaderless reports whether a node sent this code because it has no leader.
func isLeaderless(code api.Code) bool { return code == api.CodeNoLeader || code == api.CodeNotLeader }

// begin records that the connected node has no leader.
func (l *leaderless) begin(now time.Time) {
	// The node has answered, so it is not silent, and the wait begins anew.
	l.endSilence()
	if l.since.IsZero() {
		l.since = now
		l.at = now.Add(leaderlessFor - leaderlessFor/5 + rand.N(2*leaderlessFor/5)) // 20 % of jitter either way
	}
}

// beginSilence records that the connected node is silent.
func (l *leaderless) beginSilence(now time.Time) {
	// The search begins soon, at a random time, so that the clients of the node do not all dial at once.
	l.since, l.at = now, now.Add(rand.N(seekSilent))
	l.silent, l.pause.InitialInterval = true, seekSilent
	l.pause.Reset()
}

// endSilence undoes beginSilence.
func (l *leaderless) endSilence() {
	if l.silent {
		l.end()
	}
}

// end records that the connected node has a leader, or that the link has changed.
func (l *leaderless) end() {
	if l.since.IsZero() {
		return
	}
	l.since, l.at, l.round = time.Time{}, time.Time{}, nil
	l.silent, l.pause.InitialInterval = false, seekInitial
	l.pause.Reset()
}

// knowsLeader reports whether another node has a leader while the connected one has none.
// It ignores a claim that the connected node leads, because that is outdated. A silent node is
// left only for a newer leader than the one that it has reported: termMin is the first term that can have one.
func (m *manager) knowsLeader(g transport.GroupInfo) bool {
	l := &m.dialer.leaderless
	return !l.since.IsZero() && g.Leader != "" && g.Leader != m.link.hello.Node && (!l.silent || g.Term >= m.dialer.termMin)
}

// leaveLeaderless replaces the link to a node without a leader.
func (m *manager) leaveLeaderless(d dialResult, now time.Time) {
	m.opts.logger.Info("leaving a node without a leader",
		"node", m.link.hello.Node, "silent", m.dialer.leaderless.silent, "after", now.Sub(m.dialer.leaderless.since), "for", d.link.hello.Node)
	// Start afresh at the new node. redirects counts the hints to a leader that were followed in a row, and has a
	// limit. restUntil would make an idle connection wait before it attaches again.
	m.dialer.redirects, m.restUntil = 0, time.Time{}
	m.dropLink(nil, true, now) // nil: no disconnect is reported; true: shun the old node
	m.connected(d, now)
}

// Some refusals are final: they depend on the client's version or on the frames that it
// sends, so a retry would fail in the same way. The client reports them and does not retry.

const (
	// refusedFor is how long the client does not dial an address again after a final
	// refusal. The node may be upgraded in the meantime.
	refusedFor = 30 * time.Second
	// loginRefusedFor replaces refusedFor if new credentials, users or certificates can help. It
	// keeps one client below a node's limit of failed logins.
	loginRefusedFor = 5 * time.Second
	// refusalsMax is how many links in a row may end with a final refusal. After that, the
	// cause must be an operation that the session sends again on each link.
	refusalsMax = 3
)

// isFinal reports whether a connection or session that is refused with this code will be
// refused again. Codes that this client does not know count as final.
func isFinal(code api.Code) bool {
	switch code {
	case api.CodeFenced, api.CodeDenied, api.CodeInvalid, api.CodeUnsupported,
		api.CodeTooLarge, api.CodeMalformed, api.CodeVersion, api.CodeHandshake:
		return true
	}
	return sentinels[code] == nil // sentinels has every code that this client knows
}

// refusalOf returns the final refusal in err, or nil.
func refusalOf(err error) *Error {
	var e *Error
	if errors.As(err, &e) && isFinal(e.Code) {
		return e
	}
	return nil
}

// notFerry returns an error if something other than a FerryMQ node listens at the address,
// and nil if a node may be there.
func notFerry(err error) *Error {
	var frame *transport.FrameError
	// Only bytes that are no frame at all prove another service. A cut or damaged frame may come from a node.
	if !errors.As(err, &frame) || errors.Is(err, transport.ErrTruncated) || errors.Is(err, transport.ErrChecksum) {
		return nil
	}
	return localError(api.CodeHandshake, "hello", "", "no FerryMQ node listens there", err)
}

// linkRefused handles an error with which a node closed the link. After refusalsMax final
// refusals in a row it also ends the session.
func (m *manager) linkRefused(err *Error, now time.Time) {
	// CodeDenied does not count, because rights can change, and the next link may work.
	if isFinal(err.Code) && err.Code != api.CodeDenied {
		m.refusals++
	}
	// m.refused means that the session has already ended for good.
	if m.refusals >= refusalsMax && !m.refused {
		m.sessionRefused(err, now)
	}
	m.linkFailed(err, now)
}
