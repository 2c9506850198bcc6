package amqp

import (
	"errors"
	"time"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
)

// The door ends a connection with its JWT, and the broker does not learn that time. So a renewal needs no new
// pipes, and after an expiry the door can still end the session, which frees its messages and exclusive queues.
// The broker still ends the connections of a removed user.

const (
	// never is a Unix time that also fits into an int64 as milliseconds.
	never = 1 << 40
	// expiryCheck is the longest time between two looks at the clock. A timer does not notice that the clock was
	// set, or that the machine was suspended.
	expiryCheck = 10 * time.Second
)

func hasJWT(p access.Principal) bool { return p.Identity.Issuer != "" }

// timeLeft returns how long the JWT of a principal still lasts.
func timeLeft(p access.Principal) time.Duration { return time.Until(time.Unix(p.Identity.Expires, 0)) }

// withoutExpiry returns the principal for the broker.
func withoutExpiry(p access.Principal) access.Principal {
	if hasJWT(p) {
		p.Identity.Expires = never
	}
	return p
}

// updateSecret lets the connection outlive the token of its login. AMQP has no answer "try later", so a secret
// that cannot be checked now ends the connection with 320, after which libraries connect again.
func (c *connection) updateSecret(secret string) error {
	if c.principal.User == access.AnonymousUser {
		return nil
	}
	who, err := c.peer.loginWithPassword(c.login, secret)
	if err == nil {
		err = c.peer.checkRenewal(c.principal, who)
	}
	if errors.Is(err, errNotReady) {
		return forced(err)
	}
	if e, ok := errors.AsType[*frame.Error](err); ok && e.Code == frame.ConnectionForced {
		return e // the secret may be right
	}
	if err != nil {
		return frame.Errorf(frame.NotAllowed, "New secret was refused: %v", err)
	}
	c.renew(who)
	return nil
}

// renew goes on with another secret of the same user.
func (c *connection) renew(who access.Principal) {
	if !hasJWT(who) {
		c.session.relogin(who)
		return
	}
	select {
	case c.renewals <- who:
	case <-c.ending:
	}
}

// endWithJWT fails the connection when its last JWT expires. It runs until the session is closed, because the
// publishes of a client that has closed or left may still wait.
func (c *connection) endWithJWT() {
	for who := c.principal; timeLeft(who) > 0; {
		select {
		case who = <-c.renewals:
		case <-time.After(min(timeLeft(who), expiryCheck)):
		case <-c.cleanup.Done():
			return
		}
	}
	c.fail(frame.Errorf(frame.ConnectionForced, "the login of user %s has ended: the JWT has expired, so log in with a new one", c.principal.User), 0)
	if !c.blocked.Load() { // blocked publishes would only keep the consumers running
		select {
		case <-time.After(workTimeout):
		case <-c.cleanup.Done():
		}
	}
	c.stopFlush()
}
