package broker

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A client logs in once and stays connected, so taking a right away must also reach open connections. The
// revoker checks them after each change of the access rules, and at least every rulesEvery. It closes a
// connection in these cases:
//
//   - Its user, token, password or certificate is no longer valid (closeLoggedOut).
//   - This node's rules have been unusable for longer than rulesWait, so it cannot tell (closeLoggedOut). The
//     built-in administrator stays.
//   - The state machine has ended its session because of a revocation (closeRevoked).
//   - It is an AMQP connection, and its user has lost the permission for a vhost (closeWithoutPermission).
//
// Besides, the reader of each connection switches to the newest rules before each frame (useRules).

// revoker follows the rules of the state, and closes the connections that they no longer allow.
type revoker struct {
	o         *Options
	rules     *accessCache
	shards    *shardSet
	conns     *connSet
	limits    *userLimits
	failures  *loginFailures
	passwords *passwordChecker
}

// run checks all connections after each change of the rules and every rulesEvery, until ctx ends.
func (v *revoker) run(ctx context.Context) {
	tick := time.NewTicker(rulesEvery)
	defer tick.Stop()
	usableAt := time.Now()    // when the rules were last known to be current
	var watched *access.Rules // the last rules that the watches were checked against
	for {
		a := v.rules.refresh()
		if _, usable := v.rules.usable(false); usable { // false: no client's credentials are involved
			usableAt = time.Now()
		}
		// Without users everything is allowed, and there is nothing to take away.
		if v.rules.hasUsers() {
			v.closeLoggedOut(time.Since(usableAt) > rulesWait)
			v.closeRevoked(ctx, a.Revoked) // Revoked is the last revision that took a right away
			// The calls of forget free what is kept for users, passwords and failed logins that no longer matter.
			v.limits.forget(a.Rules)
			if watched != a.Rules {
				v.closeWithoutPermission(watched, a.Rules)
				watched = a.Rules
				v.passwords.forget(v.rules)
				endRevokedWatches(v.conns.all(), watched)
			}
		}
		v.failures.forget(time.Now())
		v.o.OnRules(a.Rules, v.rules.hasUsers(), v.rules.openToAll()) // tells the broker's owner, also without users
		select {
		case <-tick.C:
		case <-v.rules.changed:
		case <-ctx.Done():
			return
		}
	}
}

// closeLoggedOut closes the connections whose user or token is gone. If the rules are outdated,
// that may be true for any user.
func (v *revoker) closeLoggedOut(outdated bool) {
	conns := v.conns.all()
	// The rules are read after the connections. Older rules could lack a new user who has just logged in.
	rules, now := v.rules.applied.Load().Rules, time.Now()
	for _, c := range conns {
		switch {
		case !rules.Valid(c.principal, now):
			c.evict(c.errLoggedOut())
		case outdated && c.principal.User != access.AdminUser:
			c.evict(transport.Errorf(api.CodeNoLeader, "node %s has not applied the last change of users", v.o.Node))
		}
	}
}

// closeWithoutPermission closes the AMQP connections of users who have lost their permission in a vhost.
// closeRevoked could miss them: direct reply-to works without a stored right, so the state machine may have
// no right to take away, and then ends no session. before is nil at the start.
func (v *revoker) closeWithoutPermission(before, now *access.Rules) {
	if before == nil {
		return
	}
	for _, c := range v.conns.all() {
		was, is := before.User(c.principal.User), now.User(c.principal.User)
		// HasPermissionFor takes a name and looks at its vhost. lost passes the name for direct replies in p's
		// vhost.
		lost := func(p access.Permission) bool {
			name := vhost.Name(p.Vhost).Map(vhost.DirectReplyTo)
			return was.HasPermissionFor(name) && !is.HasPermissionFor(name)
		}
		if c.protocol == ProtocolAMQP && was != nil && was.RabbitMQ != nil && slices.ContainsFunc(was.RabbitMQ.Permissions, lost) {
			c.evict(transport.Errorf(api.CodeSessionExpired, "the rights of user %s have changed", c.principal.User))
		}
	}
}

// closeRevoked closes the connections whose sessions a change of rights has ended. A client that
// only waits for deliveries would not notice otherwise.
func (v *revoker) closeRevoked(ctx context.Context, revoked uint64) {
	ctx, cancel := context.WithTimeout(ctx, 2*rulesEvery) // a silent leader must not hold up the next round
	defer cancel()
	var reviews sync.WaitGroup
	for _, sh := range v.shards.all() {
		// A handle needs no review if it is not attached, was reviewed for this revocation already, or was attached
		// under rules that include the revocation.
		handles := slices.DeleteFunc(sh.handles(), func(h *handle) bool {
			return !h.Attached() || max(h.reviewed, h.revision.Load()) >= revoked
		})
		if len(handles) > 0 {
			reviews.Go(func() { review(ctx, sh, handles, revoked) })
		}
	}
	reviews.Wait()
}

// review closes the connections of those handles whose sessions the revocation has ended. revoked is its
// revision.
//
// The handles were attached before the revocation, so a state that has applied it has also applied their
// Open. If such a state lacks a session, the session has ended. If there is no such state yet, the next round
// tries again.
func review(ctx context.Context, sh *shard, handles []*handle, revoked uint64) {
	// states has one element for each handle, or none after an error. s.Revoked is the last revocation that the
	// answering replica has applied.
	states, _ := sh.sessionsOf(ctx, handles, "")
	for i, s := range states {
		if h := handles[i]; s.Revoked >= revoked {
			h.reviewed = revoked
			if !s.Exists && !h.Ended() { // Ended: the client has ended the session itself
				h.conn.evict(transport.Errorf(api.CodeSessionExpired, "the rights of user %s have changed", h.conn.principal.User))
			}
		}
	}
}

// errLoggedOut ends a connection. Its code is not CodeDenied, because the client may have a new
// token for its next Hello.
func (c *conn) errLoggedOut() *transport.Error {
	if id := c.principal.Identity; id.Expires != 0 && time.Now().Unix() >= id.Expires {
		return transport.Errorf(api.CodeSessionExpired, "the login of user %s has ended: the JWT has expired, so log in with a new one", c.principal.User)
	}
	return transport.Errorf(api.CodeSessionExpired, "the login of user %s has ended: the user, token or password was removed, the token has expired, or the certificate is refused", c.principal.User)
}

// evict closes the connection in the background. Controls in flight get some time for their
// replies, because one of them may be the change that ends this connection.
func (c *conn) evict(why *transport.Error) {
	if !c.evicted.CompareAndSwap(nil, why) { // only the first reason counts
		return
	}
	// A change of users is answered after it has waited for the other nodes, and with a layout for the shards.
	wait := rulesWait
	if hasLayout(&c.b.o) {
		wait = shardsWait
	}
	c.b.loops.Go(func() {
		// Wait until no Control, an administrative request, is in flight, but only a little longer than one may take.
		pollUntil(c.ctx, wait+rulesEvery, func() bool { return c.controls.Load() == 0 })
		if err := c.t.Abort(why, closeTimeout); err != nil {
			c.b.log.Debug("close of a connection", "remote", c.remote, "err", err)
		}
	})
}

// useRules makes the goroutine that reads the connection use the newest rules of this node. An error ends the
// connection.
func (c *conn) useRules() error {
	if why := c.evicted.Load(); why != nil {
		return why
	}
	rules := c.b.rules.applied.Load().Rules
	if rules == c.rights.rules {
		return nil
	}
	if !rules.Valid(c.principal, time.Now()) {
		return c.errLoggedOut()
	}
	c.rights = c.rightsUnder(rules)
	return nil
}
