package broker

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A node takes its rules from its own replica, which can be behind the cluster. So it compares
// revisions with the leader: before the first client after a start, once a second, and before it
// passes on a query or control. Operations need no comparison, see fsm/access.go.

const (
	// requestRevision is the kind of PeerRequest in which two nodes exchange their revisions.
	requestRevision = "access-revision"

	rulesEvery   = 250 * time.Millisecond // how often the rules are read from the state
	compareEvery = time.Second
	rulesWait    = time.Second // how long a request waits for current rules
	rulesPoll    = 5 * time.Millisecond

	// contentsLease is how long after a comparison the node returns contents of messages. A node
	// that is cut off cannot learn of a revocation.
	contentsLease = 2 * time.Second
)

// nodeRules has the rules that a node uses, and what it knows about newer ones.
type nodeRules struct {
	o      *Options
	home   *replica // of the group with the users
	now    func() int64
	linked func() []string // returns the nodes whose links are up

	applied   atomic.Pointer[fsm.Access]
	needed    atomic.Uint64 // rules with a lower revision are outdated
	confirmed atomic.Bool   // a leader has reported its revision since the start
	compared  atomic.Bool   // and since the leader or the link to it has changed
	leaseEnd  atomic.Int64  // of contentsLease, in broker time

	rebuilds atomic.Uint64 // how often the replica was replaced by an empty one
	caughtUp atomic.Uint64 // the last of these that has reached the revision of a leader
	others   atomic.Bool   // the node has had further groups, whose messages an empty state does not protect

	changed chan struct{} // capacity 1: wakes the revoker
	compare chan struct{} // capacity 1: wakes watchLeader
}

func newNodeRules(o *Options, home *replica, now func() int64, linked func() []string) *nodeRules {
	n := &nodeRules{o: o, home: home, now: now, linked: linked, changed: make(chan struct{}, 1), compare: make(chan struct{}, 1)}
	n.refresh()
	return n
}

// revisions is the body of requestRevision and of its reply.
type revisions struct {
	Applied uint64 // the receiver of a request waits for it
	Revoked uint64 // see fsm.Access
	Leads   bool   `body:"required"`
}

func (r *revisions) AppendTo(dst []byte) []byte { return append(dst, transport.Marshal(r)...) }

// refresh reads the rules from the state, and returns those in use.
func (n *nodeRules) refresh() (a fsm.Access) {
	n.home.group.View(func(s *fsm.View) {
		a = s.Access()
		switch old := n.applied.Load(); {
		case old != nil && n.rebuilding() && old.Rules.Revision() > a.Rules.Revision():
			a = *old
		case old == nil || *old != a:
			n.applied.Store(new(a)) // inside of View, so that older rules never replace newer ones
			signal(n.changed)
		}
	})
	return a
}

// rebuilding reports whether the replica was rebuilt, and has not reached the revision of a leader yet. Its
// state begins without users and allows everything, so the rules do not go back meanwhile. Afterwards
// they may: the old replica can have had the users of a restore that was never committed.
func (n *nodeRules) rebuilding() bool { return n.caughtUp.Load() != n.rebuilds.Load() }

// endRebuilding ends rebuilding if the state has the revision that a leader has reported. rebuilds is
// the number from before the leader was asked.
func (n *nodeRules) endRebuilding(rebuilds, revision uint64) {
	n.home.group.View(func(s *fsm.View) {
		if s.Access().Rules.Revision() >= revision {
			n.caughtUp.Store(rebuilds)
		}
	})
}

func (n *nodeRules) need(revision uint64) {
	for old := n.needed.Load(); old < revision && !n.needed.CompareAndSwap(old, revision); {
		old = n.needed.Load()
	}
}

// hasUsers reports whether the cluster is known to have users.
func (n *nodeRules) hasUsers() bool { return n.applied.Load().HasUsers() || n.needed.Load() > 0 }

// routeChanged causes a new comparison with the leader.
func (n *nodeRules) routeChanged() {
	n.compared.Store(false)
	signal(n.compare)
}

// usable returns the applied rules, and whether they may be used. A node that has no sign of
// users does not wait for a leader, unless it has further groups. Credentials of a client are such a sign.
func (n *nodeRules) usable(credentials bool) (*access.Rules, bool) {
	confirmed := n.confirmed.Load() // first, because it is set last
	a := n.applied.Load()
	return a.Rules, a.Rules.Revision() >= n.needed.Load() && (confirmed || !a.HasUsers() && !n.o.ExpectUsers && !n.others.Load() && !credentials)
}

// await returns the rules. If they are outdated and there is a leader, it waits for newer
// ones. With an error it returns access.ClosedRules.
func (n *nodeRules) await(ctx context.Context, credentials bool) (rules *access.Rules, err error) {
	rules, usable := n.usable(credentials)
	if !usable {
		pollUntil(ctx, rulesWait, func() bool {
			n.refresh()
			rules, usable = n.usable(credentials)
			route, _ := n.home.route()
			return usable || route == dispatch.NoLeader
		})
	}
	if !usable {
		e := transport.Errorf(api.CodeNoLeader, "node %s has not caught up with a leader, so it does not know the current users yet", n.o.Node)
		e.RetryAfterMs = frames.RetryAfterMillis
		return access.ClosedRules(), e
	}
	return rules, nil
}

// openToAll reports whether clients without credentials are administrators.
func (n *nodeRules) openToAll() bool {
	rules, usable := n.usable(false)
	return usable && rules.May(access.AnonymousUser, access.Admin, "")
}

// pollUntil reports whether done returned true within the limit.
func pollUntil(ctx context.Context, limit time.Duration, done func() bool) bool {
	for end := time.Now().Add(limit); !done(); time.Sleep(rulesPoll) {
		if ctx.Err() != nil || time.Now().After(end) {
			return false
		}
	}
	return true
}

// compareWithLeader finds out from the leader whether this node's rules are outdated.
func (n *nodeRules) compareWithLeader(ctx context.Context) error {
	if n.compared.Load() && !n.hasUsers() {
		return nil // the leader announces the first users
	}
	began, rebuilds := n.now(), n.rebuilds.Load()
	var theirs revisions
	switch route, leader := n.home.route(); route {
	case dispatch.Leads:
		theirs.Leads = true
	case dispatch.Forwards:
		ctx, cancel := context.WithTimeout(ctx, rulesWait)
		defer cancel()
		if err := askNode(ctx, n.o.Peers, leader, requestRevision, &revisions{}, &theirs); err != nil {
			theirs = revisions{Leads: errors.Is(err, api.CodeUnsupported)} // a build without users
		}
	}
	if !theirs.Leads {
		return transport.Errorf(api.CodeNoLeader, "node %s reaches no leader", n.o.Node)
	}
	n.need(theirs.Revoked)
	if !n.confirmed.Load() {
		n.need(theirs.Applied)
	}
	if n.rebuilding() {
		n.endRebuilding(rebuilds, theirs.Applied)
	}
	n.refresh()
	n.confirmed.Store(true)
	n.compared.Store(true)
	n.leaseEnd.Store(began + int64(contentsLease))
	return nil
}

// withholdsContents reports whether a query would reveal contents of messages after contentsLease.
func (n *nodeRules) withholdsContents(q *transport.Query) bool {
	if q.Kind != transport.QueryBrowse || !n.hasUsers() || n.now() < n.leaseEnd.Load() {
		return false
	}
	_, contents := browseTarget(q)
	return contents
}

// compareForControl compares the rules before a control. Admin.Control would wait for a leader, and
// that leader may know that the user has lost the right. So the control waits here instead.
func (n *nodeRules) compareForControl(ctx context.Context, m *transport.Control) error {
	if needsNoLeader(m) {
		return nil
	}
	for {
		err := n.compareWithLeader(ctx)
		if err == nil || m.Kind == transport.ControlCloseConnection {
			return err
		}
		select {
		case <-time.After(frames.RetryAfterMillis * time.Millisecond):
		case <-ctx.Done():
			return err
		}
	}
}

// needsNoLeader reports whether a control continues a backup, or asks for the result of a restore. No
// leader is announced while the followers get a restored backup, which may take long.
func needsNoLeader(m *transport.Control) bool {
	var read transport.BackupRead
	var write transport.RestoreWrite
	switch m.Kind {
	case transport.ControlBackup:
		return read.Decode(m.Body) == nil && read.Offset > 0
	case transport.ControlRestore:
		return write.Decode(m.Body) == nil && write.Offset > 0 && len(write.Data) == 0
	}
	return false
}

// watchLeader compares revisions with the leader regularly. Without a leader, other nodes may know of
// a revocation.
func (n *nodeRules) watchLeader(ctx context.Context) {
	for {
		pause := compareEvery
		if n.compareWithLeader(ctx) != nil {
			pause = rulesEvery
			n.exchangeRevisions(ctx, revisions{}, rulesEvery)
		}
		select {
		case <-time.After(pause):
		case <-n.compare:
		case <-ctx.Done():
			return
		}
	}
}

// announce waits until the connected nodes use this node's rules, so that a new user can log
// in at each of them. A node that is too slow learns that its rules are outdated.
func (n *nodeRules) announce(ctx context.Context) {
	a := n.refresh()
	n.exchangeRevisions(ctx, revisions{Applied: a.Rules.Revision(), Revoked: a.Revoked}, rulesWait)
}

// exchangeRevisions sends revisions to all connected nodes, and notes the revocations that they know.
func (n *nodeRules) exchangeRevisions(ctx context.Context, ours revisions, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var asked sync.WaitGroup
	for _, node := range n.linked() {
		asked.Go(func() {
			var theirs revisions
			if err := askNode(ctx, n.o.Peers, node, requestRevision, &ours, &theirs); err != nil {
				n.o.Logger.Debug("another node has not reported the revision of its users", "peer", node, "err", err)
				return
			}
			n.need(theirs.Revoked)
		})
	}
	asked.Wait()
}

// onRevision answers requestRevision.
func (n *nodeRules) onRevision(ctx context.Context, body []byte) ([]byte, error) {
	var theirs revisions
	if err := transport.Unmarshal(body, &theirs); err != nil {
		return nil, err
	}
	n.need(theirs.Revoked)
	ours := revisions{Leads: n.home.leads()}
	pollUntil(ctx, rulesWait, func() bool {
		a := n.refresh()
		ours.Applied, ours.Revoked = a.Rules.Revision(), a.Revoked
		return ours.Applied >= theirs.Applied
	})
	return ours.AppendTo(nil), nil
}
