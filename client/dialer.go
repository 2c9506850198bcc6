package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cenkalti/backoff/v7"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// dialer makes links, which are connections to nodes, and remembers what it has learned about the nodes. The manager
// goroutine owns it. One dial runs at a time, in the background. Its result arrives on dialed, and the manager
// decides what becomes of the new link. There are three reasons to dial:
//
//   - There is no link. The manager goes through a round, which has each known address once (dial).
//   - The linked node is not the leader, so the leader is tried from time to time (probe).
//   - The linked node has no leader or is silent, so another node may be better (seek).
type dialer struct {
	conn      *Conn
	shardConn *shardConn
	first     string // the address to dial first, or ""
	hinted    string // the address of the leader if the next dial follows a hint, or ""
	dialing   bool   // a dial runs, or its result has not been handled yet
	dialed    chan dialResult

	addresses     addressBook
	round         []string                    // addresses still to be dialled in this round
	pause         *backoff.ExponentialBackOff // between two rounds, and between two tries to attach
	redirects     int                         // hints to a leader that were followed in a row
	everConnected bool                        // a node has accepted a connection
	lastRefusal   *Error                      // of a dial since the last link was established

	leader     string        // address of the leader, if that is another node
	termMin    uint64        // a silent node is left only for a leader with at least this term
	probeAt    time.Time     // when to dial the leader next
	probeAfter time.Duration // the pause between probes, which doubles with each
	leaderless leaderless    // the state of seek
}

type dialResult struct {
	addr string
	link *link
	err  error
}

func newDialer(sc *shardConn) dialer {
	c := sc.conn
	d := dialer{
		conn: c, shardConn: sc, dialed: make(chan dialResult, 1),
		addresses: newAddressBook(c.addrs, c.opts.stay), leaderless: newLeaderless(),
		pause: &backoff.ExponentialBackOff{
			InitialInterval: retryInitial, Multiplier: retryMultiplier,
			RandomizationFactor: retryJitter, MaxInterval: retryMax,
		},
	}
	// The connection for a further shard begins with the node that the Conn has reached last.
	if known := c.contact.Load(); known != nil {
		d.first, d.everConnected = known.addr, true
		d.addresses.learn(known.nodes)
	}
	return d
}

// A node that is frozen or cut off fails a dial only after a timeout. So a client also dials the next
// addresses while it waits. A client that reconnects waits twice as long for that: all clients of a
// failed node return at once, and more handshakes would slow the other nodes.
const (
	spareAfter = 250 * time.Millisecond
	sparesMax  = 3
)

// dial begins to dial addr. The first addresses of next are spares, which are dialled too if addr is slow.
func (d *dialer) dial(addr string, next []string) {
	d.dialing = true
	spares, after := slices.Clone(next[:min(len(next), sparesMax)]), spareAfter
	reconnects := d.everConnected
	if reconnects {
		after *= 2
	}
	if addr == d.hinted { // another node would only repeat the hint
		spares = nil
	}
	d.hinted = ""
	d.conn.goroutines.Go(func() {
		d.dialed <- d.firstLink(addr, spares, after, reconnects) // capacity 1 is enough, because only one dial runs at a time
	})
}

// firstLink returns the result of a dial to addr, or an earlier link to a spare address. It ignores the
// errors of spares, because the round dials them again later.
func (d *dialer) firstLink(addr string, spares []string, after time.Duration, reconnects bool) dialResult {
	ctx, cancel := context.WithCancel(d.shardConn.ctx)
	defer cancel()
	results, decided := make(chan dialResult), make(chan struct{})
	defer close(decided)
	start := func(addr string) {
		d.conn.goroutines.Go(func() {
			l, err := dialLink(ctx, addr, &d.conn.opts, d.shardConn.out.wake, reconnects)
			select {
			case results <- dialResult{addr, l, err}:
			case <-decided:
				if err == nil {
					_ = l.close() // it was never used
				}
			}
		})
	}
	start(addr)
	for next := time.Tick(after); ; {
		select {
		case r := <-results:
			if r.err == nil || r.addr == addr { // any link, or the failure of addr itself
				return r
			}
		case <-next:
			if len(spares) > 0 {
				start(spares[0])
				spares = spares[1:]
			}
		}
	}
}

// A node that does not lead forwards every operation to the leader, which costs time. So
// the client dials the leader from time to time, and moves the link there when the leader
// answers.
const (
	probeFirst = 5 * time.Second
	probeMax   = 5 * time.Minute
)

// probe dials the leader if that is due. It returns when to call it again, or zero if nothing is planned.
func (d *dialer) probe(now time.Time) time.Time {
	if d.leader == "" || d.addresses.stay || d.dialing { // stay: only the URL's nodes may be used
		return time.Time{}
	}
	if now.Before(d.probeAt) {
		return d.probeAt
	}
	d.probeAfter = min(2*d.probeAfter, probeMax)
	d.probeAt = now.Add(d.probeAfter)
	d.dial(d.leader, nil)
	return d.probeAt
}

// setLeader records the address of the leader, if that is not the connected node.
func (d *dialer) setLeader(l *link, g transport.GroupInfo, now time.Time) {
	// If the linked node falls silent, the client leaves it only for a leader of termMin or later (knowsLeader). A term
	// has one leader. So if the node names B as the leader of term 7, a new leader has at least term 8. If it names
	// itself or none, termMin is 7.
	d.leader, d.termMin = "", g.Term
	if l != nil && g.Leader != "" && g.Leader != l.hello.Node {
		d.leader, d.termMin = g.LeaderAddr, g.Term+1
	}
	d.probeAfter = probeFirst
	d.probeAt = now.Add(probeFirst)
}

// seek dials the next node beside the connected one that may have a leader, if that is due. It returns when to call it
// again, or zero if the linked node has a leader or a dial is running.
func (d *dialer) seek(here *link, now time.Time) time.Time {
	if d.leaderless.since.IsZero() || d.dialing {
		return time.Time{}
	}
	if now.Before(d.leaderless.at) {
		return d.leaderless.at
	}
	if len(d.leaderless.round) == 0 {
		d.leaderless.round = d.addresses.others(here, now)
	}
	if len(d.leaderless.round) > 0 {
		addr := d.leaderless.round[0]
		d.leaderless.round = d.leaderless.round[1:]
		var next []string
		// Only the search after a silence dials spares. A search without any leader may last long, and its dials would
		// pile up at frozen nodes.
		if d.leaderless.silent {
			next = slices.DeleteFunc(d.addresses.others(here, now), func(a string) bool { return a == addr })
		}
		d.dial(addr, next)
	}
	// Pause after each round. After a silence, pause after each node, because all its clients search at once.
	if len(d.leaderless.round) == 0 || d.leaderless.silent {
		d.leaderless.at = now.Add(d.leaderless.pause.NextBackOff())
	}
	return d.leaderless.at
}

// refusedBy handles a connection that the node at addr refused. If no other address is
// left, it ends Dial.
func (d *dialer) refusedBy(addr string, err error, now time.Time) {
	refusal := refusalOf(err)               // nil unless a retry would be refused in the same way
	if refusal == nil && !d.everConnected { // before the first link, another service at the address means a wrong URL
		refusal = notFerry(err)
	}
	// A gateway for another protocol uses WithoutRetryBusy or WithFixedSession. It dials for a client of its own,
	// which should learn at once that there are too many connections. That holds only during Dial, until ready closes.
	gateway := d.conn.opts.repeats != api.StopBusy || d.conn.opts.fixed
	if e, ok := errors.AsType[*Error](err); ok && e.Code == api.CodeLimit && gateway && !isClosed(d.conn.ready) {
		refusal = e
	}
	if refusal == nil {
		return
	}
	d.conn.opts.logger.Error("connection refused", "addr", addr, "error", refusal)
	d.addresses.refuse(addr, refusal, now)
	if !d.everConnected && len(d.addresses.round("", now)) == 0 {
		select {
		case d.conn.refused <- refusal:
		default: // it was reported
		}
	}
}

// dialFailure returns why there is no link after a failed dial. The answer of a node says more
// than the errors of dead nodes, which must not hide it.
func (d *dialer) dialFailure(err error) error {
	if e, ok := errors.AsType[*Error](err); ok && (isFinal(e.Code) || isLeaderless(e.Code)) {
		d.lastRefusal = e
	} else if d.lastRefusal != nil {
		return fmt.Errorf("%w; %w", d.lastRefusal, err)
	}
	return err
}
