package broker

import (
	"errors"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/jwt"
	"github.com/ferrymq/ferrymq/transport/access"
)

// IsJWT reports whether a secret has the shape of a JWT, and this node has an issuer.
func (b *Broker) IsJWT(secret access.Secret) bool {
	return b.o.VerifyJWT != nil && jwt.Is(secret.Reveal())
}

// verifyJWT returns the principal of a JWT. Failures do not count against the address: a signature cannot be
// guessed, and behind a proxy a few expired JWTs would lock out everyone.
func (b *Broker) verifyJWT(rules *access.Rules, token access.Secret) (access.Principal, error) {
	p, err := b.o.VerifyJWT(b.ctx, token)
	if err == nil && rules.User(p.User) == nil {
		err = fmt.Errorf("the user %s of the JWT does not exist: see ferry user add", p.User)
	}
	return p, err
}

// verifyNamedJWT checks a JWT in the place of a password, and ignores the name. Unless the JWT names one of the
// node's issuers, it may be a password after all.
func (b *Broker) verifyNamedJWT(rules *access.Rules, s *NamedSecret, remote string) (access.Principal, time.Duration, error) {
	p, err := b.verifyJWT(rules, s.Secret)
	switch {
	case errors.Is(err, jwt.ErrForeign):
		p, wait, asPassword := b.passwords.verify(rules, s, remote)
		if asPassword != nil && !isUndecided(asPassword) {
			asPassword = fmt.Errorf("%w; taken as a password: %w", err, asPassword)
		}
		return p, wait, asPassword
	case !s.Confidential && !b.o.TokensWithoutTLS: // the same for a right and a wrong JWT
		return access.Principal{}, 0, errPlainToken
	}
	return p, 0, err
}
