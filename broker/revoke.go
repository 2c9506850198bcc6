package broker

import (
	"context"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// revoker follows the rules of the state, and closes the connections that they no longer allow.
type revoker struct {
	o        *Options
	rules    *nodeRules
	conns    *connSet
	limits   *userLimits
	failures *loginFailures
}

func (v *revoker) run(ctx context.Context) {
	tick := time.NewTicker(rulesEvery)
	defer tick.Stop()
	usableAt := time.Now()
	for {
		a := v.rules.refresh()
		if _, usable := v.rules.usable(false); usable {
			usableAt = time.Now()
		}
		if v.rules.hasUsers() {
			v.closeLoggedOut(time.Since(usableAt) > rulesWait)
			v.closeRevoked(a.Revoked)
			v.limits.forget(a.Rules)
		}
		v.failures.forget(time.Now())
		v.o.OnRules(a.Rules, v.rules.hasUsers(), v.rules.openToAll())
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
	rules, now := v.rules.applied.Load().Rules, time.Now() // not older than those of any login above
	for _, c := range conns {
		switch {
		case !rules.Valid(c.principal, now):
			c.evict(c.errLoggedOut())
		case outdated && c.principal.User != access.AdminUser:
			c.evict(transport.Errorf(api.CodeNoLeader, "node %s has not applied the last change of users", v.o.Node))
		}
	}
}

// closeRevoked closes the connections whose sessions a change of rights has ended. A client that
// only waits for deliveries would not notice otherwise.
func (v *revoker) closeRevoked(revoked uint64) {
	rep := v.rules.home
	handles := slices.DeleteFunc(rep.handles(), func(h *handle) bool { return !h.Attached() || h.reviewed >= revoked })
	if len(handles) == 0 {
		return
	}
	rep.group.View(func(s *fsm.View) {
		if s.Access().Revoked < revoked {
			return // the replica was rebuilt, and is catching up
		}
		for _, h := range handles {
			// A session that was attached by older rules was attached before that change, so this
			// replica has applied its Open.
			if h.reviewed = revoked; h.revision.Load() < revoked && !s.HasSession(h.Session) {
				h.conn.evict(transport.Errorf(api.CodeSessionExpired, "the rights of user %s have changed", h.conn.principal.User))
			}
		}
	})
}

// errLoggedOut ends a connection. Its code is not CodeDenied, because the client may have a new
// token for its next Hello.
func (c *conn) errLoggedOut() *transport.Error {
	return transport.Errorf(api.CodeSessionExpired, "the login of user %s has ended: the user or the token was removed, the token has expired, or the certificate is refused", c.principal.User)
}

// evict closes the connection in the background. Controls in flight get some time for their
// replies, because one of them may be the change that ends this connection.
func (c *conn) evict(why *transport.Error) {
	if !c.evicted.CompareAndSwap(nil, why) {
		return
	}
	c.b.loops.Go(func() {
		pollUntil(c.ctx, rulesWait+rulesEvery, func() bool { return c.controls.Load() == 0 })
		if err := c.t.Abort(why, closeTimeout); err != nil {
			c.b.log.Debug("close of a connection", "remote", c.remote, "err", err)
		}
	})
}

// useRules makes the reader use the applied rules. An error ends the connection.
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
	c.rights = newRights(rules, c.principal.User)
	return nil
}
