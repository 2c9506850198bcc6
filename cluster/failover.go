package cluster

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Failover replaces a leader whose process has ended, without waiting for raft's
// timeouts. Those are long, so that a busy machine causes no election; they still
// handle frozen processes and broken networks.
//
// When a process ends, the kernel closes its connections and its port. So a follower
// knows that the leader's process has ended if the leader's side closed both the link
// between the nodes and a raft connection, and the leader's port refuses new
// connections. The follower then asks the other voters whether it may start an election.
// A voter agrees if it has also found that the process has ended, and if its own log is
// not longer than the follower's. The follower needs a majority, including itself.
//
// This agreement replaces raft's pre-vote. The election begins with raft's TimeoutNow
// message, as in a leadership transfer: there is no pre-vote, and servers vote even if they
// still know a leader (docs/internals/decisions.md).

const (
	probesMax         = 10                     // attempts to connect to the leader's port
	probeEvery        = 20 * time.Millisecond  // between attempts
	probeTimeout      = 200 * time.Millisecond // of each attempt
	failoverEvery     = 10 * time.Millisecond  // between rounds of requests
	failoverAnswer    = 200 * time.Millisecond // how long a round waits for replies
	failoverMax       = time.Second            // after this time, raft's timeouts replace the leader
	failoverGrantTime = 100 * time.Millisecond // how long a voter waits for an election that it has agreed to, at least
	raftLinkSlack     = 500 * time.Millisecond // a raft connection may end this long before the link
	closedLinksMax    = 16                     // closed links that may wait for failoverLoop
)

// FailoverRequest asks a voter whether it has also found that the leader's process has
// ended, and whether the sender may start an election.
type FailoverRequest struct {
	Group     uint32
	Leader    string // server ID of the leader
	ServerID  string // of the sender
	LastTerm  uint64 // of the sender's log
	LastIndex uint64
}

// FailoverReply answers a FailoverRequest.
type FailoverReply struct {
	Agreed bool
}

// closedLink is a link that the other side closed.
type closedLink struct {
	link  *link.Link
	hello transport.PeerHello
	at    time.Time
}

// onLinkEnd is called with the reason when a link has ended.
func (n *Node) onLinkEnd(hello transport.PeerHello, reason error) {
	if !closedByOther(reason) {
		return // a frozen or unreachable process may still be running
	}
	select {
	case n.closedLinks <- closedLink{link: n.peers.LastLink(hello.Node), hello: hello, at: time.Now()}:
	default: // failoverLoop is behind: raft's timeouts replace the leader
	}
}

// closedByOther reports whether the kernel of the other side closed the connection.
func closedByOther(err error) bool {
	ends := []error{io.EOF, io.ErrUnexpectedEOF, transport.ErrTruncated, syscall.ECONNRESET, syscall.EPIPE}
	return slices.ContainsFunc(ends, func(end error) bool { return errors.Is(err, end) })
}

// failoverLoop replaces leaders whose process has ended, until the node closes.
func (n *Node) failoverLoop() {
	for {
		select {
		case l := <-n.closedLinks:
			// noteEnd records the end of the process for processes.go. Its probes must not delay an election.
			n.loops.Go(func() { n.noteEnd(l) })
			var wg sync.WaitGroup
			for _, r := range n.replicas.all() {
				wg.Go(func() { n.replaceLeader(r, l) })
			}
			wg.Wait()
		case <-n.ctx.Done():
			return
		}
	}
}

// replaceLeader starts an election if the closed link was to the leader of the group
// and the leader's process has ended.
func (n *Node) replaceLeader(r *replica, l closedLink) {
	term := r.raft.CurrentTerm()
	_, id := r.raft.LeaderWithID()
	leader := string(id)
	// raftEnded reports whether an incoming raft connection has ended at about the time of the link, or later.
	raftEnded := func() bool { return r.layer.LastEnd().After(l.at.Add(-raftLinkSlack)) }
	// The link must have led to the leader's data directory, and only a voter can be elected.
	if dirOf(leader) != l.hello.ServerID || r.roleOf(r.ServerID()) != voter || !n.processEnded(l, raftEnded) {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, failoverMax)
	defer cancel()
	r.failover.setEnded(leader, term)
	for r.hasNoOtherLeader(leader, term) {
		// claim comes last, because this replica may have agreed to another election while it asked.
		if q, ok := r.electionRequest(leader); ok && n.majorityAgrees(ctx, r, q) && r.failover.claim(r.electionTime()) {
			n.log.Warn("the leader's process ended: starting an election", "group", r.ID(), "leader", nodeOf(raftID(leader)), "term", term)
			if err := r.startElection(); err != nil {
				n.log.Warn("could not start an election", "group", r.ID(), "error", err)
			}
			return
		}
		if !chans.Pause(ctx, failoverEvery) {
			return
		}
	}
}

// processEnded reports whether the process behind a closed link has ended: its port refuses connections,
// and sign, a further check of the caller, returns true. It tries probesMax times, and reports false as
// soon as the node has a link again.
func (n *Node) processEnded(l closedLink, sign func() bool) bool {
	for range probesMax {
		if n.peers.Up(l.hello.Node) {
			return false
		}
		if n.portClosed(l.hello.PeerAddr) && sign() {
			return true
		}
		if !chans.Pause(n.ctx, probeEvery) {
			return false
		}
	}
	return false
}

// portClosed reports whether no process listens at the address. The address of a
// container is unreachable once the container is gone. This also counts, because a
// broken network closes no link and so does not get here. The probe uses no TLS: only the
// kernel's answer counts, and a failed handshake means that a process is there.
func (n *Node) portClosed(addr string) bool {
	ctx, cancel := context.WithTimeout(n.ctx, probeTimeout)
	defer cancel()
	nc, err := n.network.Dial(ctx, addr)
	if err == nil {
		nc.Close()
		return false
	}
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.EHOSTUNREACH)
}

// majorityAgrees asks the connected voters whether this replica may start an election.
func (n *Node) majorityAgrees(ctx context.Context, r *replica, q FailoverRequest) bool {
	return majorityOf(ctx, r.otherVoters(), func(ctx context.Context, s raft.Server) bool {
		if string(s.ID) == q.Leader || !n.roster.connected(s.ID) {
			return false
		}
		reply, err := link.Ask[FailoverRequest, FailoverReply](ctx, n.peers, nodeOf(s.ID), RequestFailover, q)
		return err == nil && reply.Agreed
	})
}

// majorityOf asks the others at once, and reports whether those that agree are a majority with this node.
func majorityOf[T any](ctx context.Context, others []T, agrees func(context.Context, T) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, failoverAnswer)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	missing := (len(others) + 1) / 2 // agreements that a majority needs beside this node's: 1 of 2, 2 of 4
	answers := make(chan bool, len(others))
	for _, other := range others {
		wg.Go(func() { answers <- agrees(ctx, other) })
	}
	for range others {
		if <-answers {
			missing--
		}
		if missing <= 0 {
			return true
		}
	}
	return false
}

// onFailover handles a FailoverRequest.
func (n *Node) onFailover(_ context.Context, from string, q FailoverRequest) (FailoverReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil {
		return FailoverReply{}, err
	}
	if nodeOf(raftID(q.ServerID)) != from { // a node may ask only for its own server
		return FailoverReply{}, transport.Errorf(api.CodeInvalid, "node %s asks for server %q", from, q.ServerID)
	}
	if !r.failover.hasEnded(r, q.Leader) {
		return FailoverReply{}, nil // a refusal; the sender asks again
	}
	own, ok := r.logPosition(q.Leader)
	return FailoverReply{Agreed: ok && r.failover.grant(q, own, r.electionTime())}, nil
}

// hasNoOtherLeader reports whether this replica knows no leader, or still the given one
// in the given term.
func (g *Group) hasNoOtherLeader(leader string, term uint64) bool {
	_, id := g.raft.LeaderWithID()
	return id == "" || (string(id) == leader && g.raft.CurrentTerm() == term)
}

// logPosition returns the last term and index of this replica's log, as a
// FailoverRequest. It returns false during a write: the log still grows, or an election is under way.
func (g *Group) logPosition(leader string) (FailoverRequest, bool) {
	s, err := g.stats()
	return FailoverRequest{
		Group: g.opts.ID, Leader: leader, ServerID: g.opts.ServerID, LastTerm: s.LastTerm, LastIndex: s.LastIndex,
	}, err == nil && !g.writing()
}

// electionRequest returns the request to the other voters. It returns false while this
// replica waits for another server's election.
func (r *replica) electionRequest(leader string) (FailoverRequest, bool) {
	if r.failover.waiting(time.Now()) {
		return FailoverRequest{}, false
	}
	return r.logPosition(leader)
}

// startElection sends a TimeoutNow to this replica's raft, like a leader that transfers
// leadership.
func (g *Group) startElection() error {
	id, addr := raft.ServerID(g.opts.ServerID), g.opts.Transport.LocalAddr()
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(addr)}
	return g.opts.Transport.TimeoutNow(id, addr, &raft.TimeoutNowRequest{RPCHeader: header}, &raft.TimeoutNowResponse{})
}

// electNow spares the only voter of a group the heartbeat timeout before its first election.
func (g *Group) electNow() {
	if err := g.startElection(); err != nil {
		g.log.Debug("could not start an election", "error", err)
	}
}

// failover is the state of one failover. A replica that has agreed to another server's
// election does not start one itself for the time of an election. A replica that starts an
// election does not agree to another one for the same time. So two candidates cannot
// split the votes.
type failover struct {
	mu      sync.Mutex
	leader  string // server ID of the leader whose process has ended, or ""
	term    uint64 // the term of that leader
	claimed bool   // this replica has started an election
	// Until grantedUntil, this replica supports only the election of the server grantedTo. "" means its own.
	grantedTo    string
	grantedUntil time.Time
}

// setEnded records that the process of the leader of a term has ended.
func (f *failover) setEnded(leader string, term uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.leader, f.term, f.claimed = leader, term, false
}

// waiting reports whether an election that this replica has agreed to or started may still be running.
func (f *failover) waiting(now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return now.Before(f.grantedUntil)
}

// claim reports whether this replica may start an election. If so, it agrees to no
// other election for a while. election is how long an election may take.
func (f *failover) claim(election time.Duration) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	if now.Before(f.grantedUntil) {
		return false
	}
	f.claimed, f.grantedTo, f.grantedUntil = true, "", now.Add(max(failoverGrantTime, election))
	return true
}

// hasEnded reports whether this replica has found that the leader's process has ended,
// and knows no newer leader.
func (f *failover) hasEnded(r *replica, leader string) bool {
	f.mu.Lock()
	found, term := f.leader == leader, f.term
	f.mu.Unlock()
	return found && r.hasNoOtherLeader(leader, term)
}

// grant agrees to the election of the server in q, unless this replica's log is longer.
// If both logs are equal, this replica refuses a server with a higher ID until it has
// started an election itself. So of two equal candidates, the lower ID goes first, and the other one still gets its
// turn if that election fails.
func (f *failover) grant(q, own FailoverRequest, election time.Duration) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	if now.Before(f.grantedUntil) && f.grantedTo != q.ServerID {
		return false
	}
	order := cmp.Or(cmp.Compare(own.LastTerm, q.LastTerm), cmp.Compare(own.LastIndex, q.LastIndex))
	// A positive order means that this replica is the better candidate.
	if order == 0 && !f.claimed {
		order = cmp.Compare(q.ServerID, own.ServerID)
	}
	if order > 0 {
		return false
	}
	f.grantedTo, f.grantedUntil = q.ServerID, now.Add(max(failoverGrantTime, election))
	return true
}
