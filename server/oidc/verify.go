// Package oidc verifies the JWTs of OpenID Connect issuers, and maps their claims to the name of a user. Claims
// never carry rights, and the broker checks that the user exists.
//
// A token never decides which address is contacted, and no error repeats a token.
//
// Start reading at Verifier.Verify, then keys.go.
package oidc

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/json" // it minds case, and refuses repeated keys
	josejwt "github.com/go-jose/go-jose/v4/jwt"

	"github.com/ferrymq/ferrymq/internal/text/jwt"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// Leeway is how long a JWT is still accepted after its end, because clocks differ.
	Leeway = 5 * time.Second
	// earlyLeeway is longer, because a node whose clock is behind would refuse every new JWT.
	earlyLeeway = time.Minute
	// nameBytesMax is OpenID Connect's limit of a subject. It also applies to the name.
	nameBytesMax = 255
)

// algorithms are all asymmetric: with a symmetric one, the public key could sign.
var algorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
}

// Verifier has the issuers of a node. All goroutines may use it.
type Verifier struct {
	issuers []*issuer
}

// New reads the files that the settings name, and the keys that were saved in dir. It contacts nothing.
func New(all []Settings, dir string, log *slog.Logger) (*Verifier, error) {
	v := &Verifier{}
	for _, s := range all {
		i, err := newIssuer(s, dir, log)
		if err != nil {
			return nil, fmt.Errorf("issuer %s: %w", s.Issuer, err)
		}
		v.issuers = append(v.issuers, i)
	}
	return v, nil
}

// Run keeps the keys current until ctx ends.
func (v *Verifier) Run(ctx context.Context) {
	var all sync.WaitGroup
	for _, i := range v.issuers {
		all.Go(func() { i.run(ctx) })
	}
	all.Wait()
}

// Verify returns the principal of a JWT. The error is a *transport.Error if the JWT cannot be judged now.
// With another error, the principal has the identity if the signature was right.
func (v *Verifier) Verify(ctx context.Context, secret access.Secret) (access.Principal, error) {
	t, err := parse(secret)
	if err != nil {
		return access.Principal{}, err
	}
	for _, i := range v.issuers {
		if i.Issuer == t.Issuer {
			if p, err := i.verify(ctx, t, i.Audience); err != nil {
				return p, err
			}
			return i.admit(t, &i.unnamed)
		}
	}
	return access.Principal{}, fmt.Errorf("%w: %.200q is no --oidc-issuer of this node", jwt.ErrForeign, t.Issuer)
}

// SettingsFor encodes the settings that decide who gets a principal's user: the issuer, its audience, and its rules
// up to the last for that user. It returns nil if the issuer has no such rule.
func (v *Verifier) SettingsFor(p access.Principal) []byte {
	for _, i := range v.issuers {
		for last, r := range slices.Backward(i.rules) {
			if i.Issuer == p.Identity.Issuer && r.User == p.User {
				return fmt.Appendf(nil, "%q %q %q", i.Issuer, i.Audience, i.Users[:last+1])
			}
		}
	}
	return nil
}

// token is a JWT that has not been verified.
type token struct {
	josejwt.Claims
	all    claims
	secret access.Secret
}

func parse(secret access.Secret) (*token, error) {
	text := secret.Reveal()
	if err := jwt.CheckSize(text); err != nil {
		return nil, err
	}
	t := &token{secret: secret}
	_, rest, _ := strings.Cut(text, ".")
	middle, _, _ := strings.Cut(rest, ".")
	payload, err := base64.RawURLEncoding.DecodeString(middle)
	if err != nil || json.Unmarshal(payload, &t.Claims) != nil || json.Unmarshal(payload, &t.all) != nil {
		return nil, fmt.Errorf("%w, because its claims are malformed", jwt.ErrForeign)
	}
	return t, nil
}

// verify checks all of a JWT but the rules. The principal has no user, and has the identity if the signature was right.
func (i *issuer) verify(ctx context.Context, t *token, audience string) (p access.Principal, _ error) {
	if t.Issuer != i.Issuer {
		return p, fmt.Errorf("%w: %.200q", jwt.ErrForeign, t.Issuer)
	}
	if err := i.checkSignature(ctx, t); err != nil {
		return p, err
	}
	if t.Subject == "" || len(t.Subject) > nameBytesMax {
		return p, fmt.Errorf("the JWT needs a subject (sub) of 1 to %d bytes", nameBytesMax)
	}
	p.Identity, _ = i.identity(t)
	return p, t.check(audience, time.Now())
}

// identity returns the person of a JWT, and false if the claim for the name is set but gives none.
func (i *issuer) identity(t *token) (_ access.Identity, named bool) {
	id := access.Identity{Issuer: i.Issuer, Subject: t.Subject, Name: t.Subject}
	if name, _ := t.all.find(i.NameClaim).(string); name != "" && len(name) <= nameBytesMax {
		id.Name = name
		return id, true
	}
	return id, i.NameClaim == ""
}

// userFor returns the user of the first rule that matches, or "". passed has the earlier rules for other users.
func (i *issuer) userFor(c claims) (user string, passed []Rule) {
	for n, r := range i.rules {
		if r.matches(c) {
			return r.User, slices.DeleteFunc(slices.Clone(i.rules[:n]), func(earlier Rule) bool { return earlier.User == r.User })
		}
	}
	return "", nil
}

// admit returns the principal of a verified JWT. It warns of a missing name only once, because the JWTs of
// programs seldom have one.
func (i *issuer) admit(t *token, unnamed *sync.Once) (access.Principal, error) {
	id, named := i.identity(t)
	if !named {
		unnamed.Do(func() {
			i.log.Warn("a JWT has no name in the claim of --oidc-name-claim, so its subject is shown: let the issuer add the claim to the token, or choose another",
				"subject", t.Subject, "received", t.all.describe([]string{i.NameClaim}))
		})
	}
	id.Expires = t.Expiry.Time().Add(Leeway).Unix()
	refuse := func(reason string) (access.Principal, error) {
		return access.Principal{Identity: id}, &jwt.UnmatchedError{Reason: reason + " (the audit log has its claims)", Claims: t.all.describe(i.claimNames())}
	}
	user, passed := i.userFor(t.all)
	for _, r := range passed {
		if why := r.doubt(t.all); why != "" {
			return refuse(fmt.Sprintf("a rule of --oidc-user cannot be checked for the JWT of %q, so no later rule counts: %s", id.Name, why))
		}
	}
	if user != "" {
		return access.Principal{User: user, Identity: id}, nil
	}
	reason := fmt.Sprintf("no rule of --oidc-user matches the JWT of %q", id.Name)
	if slices.ContainsFunc(i.rules, func(r Rule) bool { return r.Claim == "email" && t.all["email"] == r.Value }) {
		reason += ", because email_verified is not true"
	}
	return refuse(reason)
}

// claimNames returns the claims that the rules and the person's name depend on.
func (i *issuer) claimNames() (names []string) {
	for _, r := range i.rules {
		names = append(names, r.Claim)
	}
	if slices.Contains(names, "email") {
		names = append(names, "email_verified")
	}
	if i.NameClaim != "" {
		names = append(names, i.NameClaim)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (t *token) check(audience string, now time.Time) error {
	switch {
	case !t.Audience.Contains(audience):
		return fmt.Errorf("the JWT has the audience %.200q, and needs %q", strings.Join(t.Audience, " "), audience)
	case t.Expiry == nil:
		return errors.New("the JWT has no expiry (exp)")
	case !now.Before(t.Expiry.Time().Add(Leeway)):
		return fmt.Errorf("the JWT expired at %s", t.Expiry.Time().UTC().Format(time.RFC3339))
	case now.Add(earlyLeeway).Before(t.NotBefore.Time()):
		return fmt.Errorf("the JWT is not valid before %s: check the clocks", t.NotBefore.Time().UTC().Format(time.RFC3339))
	}
	return nil
}

func (i *issuer) checkSignature(ctx context.Context, t *token) error {
	signed, err := jose.ParseSignedCompact(t.secret.Reveal(), algorithms)
	if wrong, ok := errors.AsType[*jose.ErrUnexpectedSignatureAlgorithm](err); ok {
		return fmt.Errorf("the JWT has the algorithm %.20q, and needs an asymmetric one such as RS256", wrong.Got)
	} else if err != nil {
		return errors.New("the JWT is malformed")
	}
	before := i.state.Load()
	if before.usable().verifies(signed) {
		return nil
	}
	s := i.refresh(ctx, before)
	fetched := s != before
	switch id := signed.Signatures[0].Header.KeyID; {
	case fetched && s.usable().verifies(signed):
		return nil
	case s.usable().has(id):
		return errors.New("the JWT has a wrong signature")
	case s.withdrawn.has(id):
		return fmt.Errorf("the issuer has withdrawn the key %.100q of the JWT", id)
	// The keys prove nothing about a JWT that may be newer than they are.
	case s.err == nil && (fetched || (t.IssuedAt != nil && t.IssuedAt.Time().Add(Leeway).Before(s.Fetched))):
		return fmt.Errorf("the signature of the JWT matches no key of its issuer: the key %.100q is unknown or withdrawn", id)
	}
	return transport.Errorf(api.CodeBusy, "the JWT cannot be checked now, because this node lacks the current keys of %s: try again", i.Issuer)
}
