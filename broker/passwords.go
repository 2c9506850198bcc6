package broker

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"maps"
	"runtime"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// NamedSecret is a name with a password, as in AMQP and in HTTP's Basic. The password may also be a
// token of the named user.
type NamedSecret struct {
	Name         string
	Secret       access.Secret
	Confidential bool // no other machine can have read it
}

const (
	// guest is RabbitMQ's default for both name and password. Unless the name has a password, the pair
	// stands for the anonymous user.
	guest = "guest"

	hashWait = 5 * time.Second // how long a login waits for its turn to hash
)

// These errors repeat neither the password nor the name, which may be a misplaced password.
var (
	errPlainToken    = errors.New("except on loopback, a token is accepted only with TLS")
	errPlainPassword = errors.New("except on loopback, a password is accepted only with TLS, or by a node with --passwords-without-tls")
	errNoGuest       = errors.New("this cluster has no anonymous user, so guest cannot log in: use the name of a user, with a password or a token")
)

func (s *NamedSecret) isGuest() bool {
	return s != nil && s.Name == guest && s.Secret.Reveal() == guest
}

// passwordChecker verifies names with passwords. Hashing is slow, and some programs connect for each
// message. So it remembers the right passwords by a fast hash, under a key that only this process has.
type passwordChecker struct {
	failures   *loginFailures
	withoutTLS bool
	key        string
	hashing    chan struct{} // has an element for each running hash

	mu    sync.Mutex
	known map[access.Password]knownPassword
}

type knownPassword struct {
	mac   []byte
	proof access.Secret
}

func newPasswordChecker(f *loginFailures, withoutTLS bool) *passwordChecker {
	return &passwordChecker{
		failures: f, withoutTLS: withoutTLS, key: rand.Text(),
		hashing: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/4)), known: map[access.Password]knownPassword{},
	}
}

// verify is like loginFailures.verify. Its error is CodeBusy if it could not decide.
func (c *passwordChecker) verify(rules *access.Rules, s *NamedSecret, remote string) (p access.Principal, wait time.Duration, _ error) {
	stored := rules.Password(s.Name)
	of, err := access.ParseToken(s.Secret)
	switch isToken := err == nil && of.User == s.Name; {
	case rules.OnlyAnonymous(), s.isGuest() && stored == nil:
		if p.User = access.AnonymousUser; rules.User(p.User) == nil {
			return p, 0, errNoGuest
		}
		return p, 0, nil
	case isToken && !s.Confidential:
		return p, 0, errPlainToken
	case isToken:
		return c.failures.verify(rules, s.Secret, remote, time.Now())
	case !s.Confidential && !c.withoutTLS:
		return p, 0, errPlainPassword
	case stored == nil:
		return c.failures.record(rules, p, remote, time.Now(), access.ErrPassword)
	}
	return c.verifyPassword(rules, stored, s.Secret, remote)
}

func (c *passwordChecker) verifyPassword(rules *access.Rules, stored *access.Password, password access.Secret, remote string) (access.Principal, time.Duration, error) {
	p := stored.Principal()
	mustHash := func() bool {
		_, wait, _ := c.failures.record(rules, p, remote, time.Now(), nil)
		return wait == 0 && c.recall(stored).mac == nil
	}
	if mustHash() {
		select {
		case c.hashing <- struct{}{}:
			defer func() { <-c.hashing }() // after a failure is counted
		case <-time.After(hashWait):
			return p, 0, transport.Errorf(api.CodeBusy, "the node checks too many passwords: try again")
		}
		if mustHash() { // other logins may have ended meanwhile
			c.learn(stored, password)
		}
	}
	var err error
	if !hmac.Equal(c.recall(stored).mac, c.macOf(password)) {
		err = access.ErrPassword
	}
	return c.failures.record(rules, p, remote, time.Now(), err)
}

// checkScope returns why a right password does not log in at a door, or nil.
func checkScope(p *access.Password, door Door) error {
	if p.Scope == access.ScopeAll || door == DoorAMQP || door == DoorManagement && p.Scope == access.ScopeManagement {
		return nil
	}
	return errors.New("this login would allow more here than its tags and permissions did in RabbitMQ: add another with ferry user password USER --login NAME")
}

func (c *passwordChecker) macOf(password access.Secret) []byte {
	mac := hmac.New(sha256.New, []byte(c.key))
	mac.Write([]byte(password.Reveal()))
	return mac.Sum(nil)
}

// learn hashes a password, and remembers it if it is right.
func (c *passwordChecker) learn(stored *access.Password, password access.Secret) {
	if proof := stored.Prove(password); !proof.IsZero() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.known[*stored] = knownPassword{c.macOf(password), proof}
	}
}

// recall returns what learn has remembered, or the zero value.
func (c *passwordChecker) recall(stored *access.Password) knownPassword {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.known[*stored]
}

// forget removes the passwords that the node's rules no longer have.
func (c *passwordChecker) forget(n *nodeRules) {
	c.mu.Lock()
	defer c.mu.Unlock()
	rules := n.applied.Load().Rules // not older than those of any known password
	maps.DeleteFunc(c.known, func(p access.Password, _ knownPassword) bool {
		stored := rules.Password(p.Login)
		return stored == nil || *stored != p
	})
}

// logsInAs reports whether the user can log in with a name.
func (r rights) logsInAs(name string) bool {
	if stored := r.rules.Password(name); stored != nil {
		return stored.User == r.user.Name
	}
	return r.user.Name == access.AnonymousUser && (r.rules.OnlyAnonymous() || name == guest && r.rules.User(guest) == nil)
}
