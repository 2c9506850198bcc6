package broker

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Each node checks rights against its own copy of the access rules (accesscache.go), which can be behind the
// cluster. So a user whose rights were revoked could go on at a node that has missed the change. To prevent
// that, a node compares the revision of its rules with that of a leader: before the first client after a
// start, once a second, and before it passes on a query or control. Operations need no comparison, because
// the state machine ends the sessions of such a user (fsm/access.go).
//
// How it compares depends on whether the cluster has a layout of shards:
//
//   - Without one, it asks the leader of the shard main for its revisions, and waits until its own replica
//     has them (withMain). If that replica is paused, the leader sends the rules too.
//   - With one, the catalog fetches newer rules from the leader of any shard (catalogs). So the other shards
//     do not depend on main.
//
// In the other direction, the leader that has changed the rules tells the other nodes (announce).

const (
	// requestRevision is the kind of PeerRequest in which two nodes exchange their revisions.
	requestRevision = "access-revision"

	compareEvery = time.Second

	// contentsLease is how long after a comparison with its leader the node returns contents of the
	// messages of a shard. A node that is cut off cannot learn of a revocation.
	contentsLease = 2 * time.Second

	// shardsWait is how long a change of users waits until all shards have applied it.
	shardsWait = 2 * time.Second
)

// comparer compares the rules of this node with those of others.
type comparer struct {
	o      *Options
	rules  *accessCache
	shards *shardSet
	now    func() int64
	linked func() []string // returns the nodes whose links are up

	// compared is set by a comparison with main's leader, and cleared when a leader or the link to it changes.
	compared atomic.Bool
	wake     chan struct{} // capacity 1: wakes run
}

// revisions is the body of requestRevision and of its reply.
type revisions struct {
	Applied uint64 // the revision of the sender's rules; the receiver of a request waits until it has it
	Revoked uint64 // the last revision that took a right away, see fsm.Access
	Leads   bool   `body:"required"` // the sender of a reply leads main

	WithoutUsers bool // the sender has no users, although Applied is above 0: vhosts and policies raise it too

	UsersFrom uint64 // asks for Users if they have at least this revision; 0: does not ask
	Users     []byte // as in command.Copy
}

func (r *revisions) AppendTo(dst []byte) []byte { return append(dst, transport.Marshal(r)...) }

// routeChanged causes a new comparison.
func (c *comparer) routeChanged() {
	c.compared.Store(false)
	signal(c.wake)
}

// run compares regularly with main's leader. If there is none, it asks all connected nodes, which may know of
// a revocation. With a layout the catalog does all that by itself, and run only hastens the first comparison.
func (c *comparer) run(ctx context.Context) {
	for {
		pause := compareEvery
		switch {
		case hasLayout(c.o):
			if !c.rules.isConfirmed() {
				c.withLeaders(ctx, c.shards.all())
			}
		case c.withMain(ctx) != nil:
			pause = rulesEvery                       // no leader has answered, so try again sooner
			c.exchange(ctx, revisions{}, rulesEvery) // empty revisions only ask, and announce nothing
		}
		select {
		case <-time.After(pause):
		case <-c.wake:
		case <-ctx.Done():
			return
		}
	}
}

// withLeaders compares the rules with the leaders of shards, and renews the contentsLease of each shard for
// which that succeeds. It returns the failures by group.
func (c *comparer) withLeaders(ctx context.Context, shards []*shard) (failed map[uint32]error) {
	if len(shards) == 0 {
		return nil
	}
	// The lease counts from before the question: a revocation may have happened since the answer was sent.
	began := c.now()
	var errs []error
	if hasLayout(c.o) {
		errs = c.catalogs(ctx, shards)
	} else {
		errs = slices.Repeat([]error{c.withMain(ctx)}, len(shards)) // main's answer counts for all
	}
	failed = map[uint32]error{}
	for i, sh := range shards {
		if errs[i] != nil {
			failed[sh.id] = errs[i]
		} else {
			sh.leaseEnd.Store(began + int64(contentsLease))
		}
	}
	return failed
}

// catalogs compares the catalog with the leader of each shard, and asks no node twice.
// It returns an error or nil for each shard, in the same order.
func (c *comparer) catalogs(ctx context.Context, shards []*shard) []error {
	ctx, cancel := context.WithTimeout(ctx, rulesWait)
	defer cancel()
	errs := make([]error, len(shards))
	led := map[string][]int{} // by leader: the indexes of its shards in shards and errs
	for i, sh := range shards {
		var leader string
		if leader, errs[i] = sh.leader(); errs[i] == nil {
			led[leader] = append(led[leader], i)
		}
	}
	var asked sync.WaitGroup
	for leader, indexes := range led {
		asked.Go(func() {
			if err := c.o.Catalog.Compare(ctx, leader); err != nil {
				for _, i := range indexes {
					errs[i] = errSilentLeader(c.o, shards[i].id, leader, err)
				}
			}
		})
	}
	asked.Wait()
	return errs
}

func errSilentLeader(o *Options, group uint32, leader string, why error) error {
	if errors.Is(why, context.DeadlineExceeded) || errors.Is(why, api.CodeTimeout) {
		return transport.Errorf(api.CodeNoLeader, "the leader %s of shard %s does not answer in time", leader, layoutOf(o).NameOf(group))
	}
	return transport.Errorf(api.CodeNoLeader, "the leader %s of shard %s does not answer: %v", leader, layoutOf(o).NameOf(group), why)
}

// withMain finds out from main's leader whether the rules of a node without a layout are outdated.
func (c *comparer) withMain(ctx context.Context) error {
	ours := revisions{UsersFrom: c.rules.wanted()} // not 0 only if the replica is paused, or catches up after a pause
	// Without users there is no right to revoke, so one comparison with each leader is enough, unless this node
	// needs the rules themselves from it.
	if c.compared.Load() && !c.rules.hasUsers() && ours.UsersFrom == 0 {
		return nil // the leader announces the first users
	}
	// rebuilds counts how often main's replica here was replaced. It is read before the question, so that confirm
	// does not count the answer for a replica that was replaced meanwhile.
	began, rebuilds := c.now(), c.rules.rebuilds.Load()
	var theirs revisions
	switch route, leader := c.shards.main.route(); route {
	case dispatch.Leads:
		theirs.Leads = true // this node is the leader, so no other node has newer rules
	case dispatch.Forwards:
		ctx, cancel := context.WithTimeout(ctx, rulesWait)
		defer cancel()
		if err := askNode(ctx, c.o.Peers, leader, requestRevision, &ours, &theirs); err != nil {
			theirs = revisions{}
		}
	}
	if !theirs.Leads {
		return transport.Errorf(api.CodeNoLeader, "node %s reaches no leader", c.o.Node)
	}
	c.rules.confirm(theirs, rebuilds)
	c.compared.Store(true)
	c.shards.main.leaseEnd.Store(began + int64(contentsLease))
	return nil
}

// withholdsContents reports whether a query would reveal contents of messages, in a cluster with users,
// although the contentsLease of one of its shards has run out.
func (c *comparer) withholdsContents(q *transport.Query, shards []*shard) bool {
	contents := isScheduleQuery(q.Kind) || searchesSenderID(q)
	if q.Kind == transport.QueryBrowse {
		_, contents = browseTarget(q)
	}
	return contents && c.rules.hasUsers() && slices.ContainsFunc(shards, func(sh *shard) bool { return c.now() >= sh.leaseEnd.Load() })
}

// forControl compares the rules before a control. Admin.Control would wait for a leader, and that
// leader may know that the user has lost the right. So the control waits here instead.
func (c *comparer) forControl(ctx context.Context, m *transport.Control) error {
	if needsNoLeader(m) {
		return nil
	}
	for {
		shards := c.concernedBy(m)
		failed := c.withLeaders(ctx, shards)
		if len(failed) < len(shards) { // one leader is enough, because each has the rules
			return nil
		}
		err := failed[shards[0].id]
		if m.Kind == transport.ControlCloseConnection { // Admin.Control is not involved, so this one fails at once
			return err
		}
		select {
		case <-time.After(frames.RetryAfterMillis * time.Millisecond):
		case <-ctx.Done():
			return err
		}
	}
}

// concernedBy returns the shards of which one must have a leader for a control.
func (c *comparer) concernedBy(m *transport.Control) []*shard {
	switch sh := c.shards.get(m.Group); {
	case m.Kind == transport.ControlCloseConnection, leavesOutMain(m):
		return c.shards.all()
	case m.Kind == controlTransfer && sh != nil: // moves the leadership of that shard
		return []*shard{sh}
	}
	return []*shard{c.shards.main}
}

// leavesOutMain reports whether a control is for a backup without the shard main. Like a browse, it
// shows only the contents of shards whose leaders were compared with.
func leavesOutMain(m *transport.Control) bool {
	var read transport.BackupRead
	return m.Kind == transport.ControlBackup && read.Decode(m.Body) == nil && slices.Contains(read.Without, api.MainShard)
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
		return write.Decode(m.Body) == nil && write.Offset > 0 && len(write.Data) == 0 // empty pieces ask for the result
	}
	return false
}

// announce is called after a change of the rules. It waits until the connected nodes use the new rules, so
// that a new user can log in at each of them. Without a layout, a node that is too slow learns that its rules
// are outdated.
//
// With a layout it also waits for the shards, whose copies of the rules decide about sessions and
// subscriptions. If the change took a right away and some shards have not applied it, the error names them.
// revoked is fsm.Access.Revoked from before the change.
func (c *comparer) announce(ctx context.Context, revoked uint64) error {
	a := c.rules.newest()
	if !hasLayout(c.o) {
		c.exchange(ctx, revisions{Applied: a.Rules.Revision(), Revoked: a.Revoked}, rulesWait)
		return nil
	}
	// Send the new catalog to the connected nodes, while waiting for the shards.
	var spreading sync.WaitGroup
	defer spreading.Wait()
	spreading.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, rulesWait)
		defer cancel()
		c.o.Catalog.Spread(ctx)
	})
	waiting, cancel := context.WithTimeout(ctx, shardsWait)
	defer cancel()
	behind := c.o.Catalog.AwaitUsers(waiting, a.Rules.Revision())
	// The change took a right away if it has moved Revoked. If a client repeats a change, Revoked has moved
	// before, and is still the newest revision.
	revokes := a.Revoked != revoked || a.Revoked == a.Rules.Revision()
	if len(behind) == 0 || !revokes {
		return nil
	}
	return transport.Errorf(api.CodeUnknownOutcome, "the users were changed, but the old rights may still hold in %s: "+
		"the change is applied there as soon as a leader learns of it, see ferry cluster status", namedShards(behind))
}

// namedShards returns "shard a" or "shards a, b".
func namedShards(names []string) string {
	if len(names) == 1 {
		return "shard " + names[0]
	}
	return "shards " + strings.Join(names, ", ")
}

// exchange sends revisions to all connected nodes, and notes the revocations that they know.
func (c *comparer) exchange(ctx context.Context, ours revisions, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var asked sync.WaitGroup
	for _, node := range c.linked() {
		asked.Go(func() {
			var theirs revisions
			if err := askNode(ctx, c.o.Peers, node, requestRevision, &ours, &theirs); err != nil {
				c.o.Logger.Debug("another node has not reported the revision of its users", "peer", node, "err", err)
				return
			}
			c.rules.need(theirs.Revoked) // rules below this revision now count as outdated
		})
	}
	asked.Wait()
}

// onRevision answers requestRevision.
func (c *comparer) onRevision(ctx context.Context, body []byte) ([]byte, error) {
	var theirs revisions
	if err := transport.Unmarshal(body, &theirs); err != nil {
		return nil, err
	}
	c.rules.need(theirs.Revoked)
	ours := revisions{Leads: c.shards.main.leads()}
	// Delay the reply until this node has the sender's revision. That is how announce waits for the nodes.
	pollUntil(ctx, rulesWait, func() bool {
		// A paused replica will not get that revision from the log in time, so fetch the rules from the leader.
		if from := c.rules.wanted(); from > 0 && from <= theirs.Applied {
			_ = c.withMain(ctx) // the next round tries again
		}
		a := c.rules.newest()
		if theirs.UsersFrom > 0 {
			// CopyFor encodes what is newer than a layout revision and a rules revision. So UsersFrom-1 gives the
			// rules only if they have at least the revision UsersFrom. Only the rules of the result are used.
			ours.Users = fsm.Catalog{Layout: layout.None(), Access: a}.CopyFor(0, theirs.UsersFrom-1).Access
		}
		ours.Applied, ours.Revoked, ours.WithoutUsers = a.Rules.Revision(), a.Revoked, a.Rules.Revision() > 0 && !a.HasUsers()
		return ours.Applied >= theirs.Applied
	})
	return ours.AppendTo(nil), nil
}
