package access

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"
)

// Reasons why a login fails. None contains a part of the credentials.
var (
	ErrMalformed = errors.New("the token is malformed: expected USER.ID.SECRET, as ferry user add makes it")
	ErrUnknown   = errors.New("unknown user, or wrong or removed token")
	ErrExpired   = errors.New("the token has expired")
	ErrLogin     = errors.New("the login is invalid or has ended")
)

const (
	tokenIDBytes     = 4
	tokenSecretBytes = 32
)

var textEncoding = base64.RawURLEncoding.Strict()

// Token is the part of a token that the cluster stores.
type Token struct {
	ID      string    `json:"id"`
	Hash    string    `json:"hash"` // SHA-256 of the SHA-256 of the whole token, hexadecimal
	Created time.Time `json:"created,omitzero"`
	Expires time.Time `json:"expires,omitzero"` // zero: never
}

// NewToken returns a random token for a user: the part for the document, and the secret for the
// client. expires may be zero.
func NewToken(user string, now, expires time.Time) (Token, Secret) {
	var random [tokenIDBytes + tokenSecretBytes]byte
	rand.Read(random[:])
	id := hex.EncodeToString(random[:tokenIDBytes])
	secret := NewSecret(user + "." + id + "." + textEncoding.EncodeToString(random[tokenIDBytes:]))
	return Token{
		ID: id, Hash: hashOf(proofOf(secret)),
		Created: now.UTC().Truncate(time.Second), Expires: expires.UTC().Truncate(time.Millisecond),
	}, secret
}

// proofOf returns the first hash of a token. A login contains it, and the document does not.
func proofOf(token Secret) []byte {
	sum := sha256.Sum256([]byte(token.Reveal()))
	return sum[:]
}

func hashOf(proof []byte) string {
	sum := sha256.Sum256(proof)
	return hex.EncodeToString(sum[:])
}

// Expired reports whether the token has ended.
func (t Token) Expired(now time.Time) bool { return !t.Expires.IsZero() && !now.Before(t.Expires) }

func (t *Token) validate() error {
	switch {
	case !isHex(t.ID, tokenIDBytes):
		return fmt.Errorf("its id is not %d of 0-9 a-f", 2*tokenIDBytes)
	case !isHex(t.Hash, sha256.Size):
		return fmt.Errorf("its hash is not %d of 0-9 a-f", 2*sha256.Size)
	}
	for _, at := range []time.Time{t.Created, t.Expires} {
		if _, err := at.MarshalText(); err != nil {
			return fmt.Errorf("invalid time %v", at)
		}
	}
	return nil
}

func isHex(text string, bytes int) bool {
	return len(text) == 2*bytes && strings.Trim(text, "0123456789abcdef") == ""
}

// token returns a token of the user, or nil. u may be nil.
func (u *User) token(id string) *Token {
	for i := 0; u != nil && i < len(u.Tokens); i++ {
		if u.Tokens[i].ID == id {
			return &u.Tokens[i]
		}
	}
	return nil
}

// ParseToken returns the user and the ID that a token names. It does not verify the token.
func ParseToken(token Secret) (Principal, error) {
	p, _, ok := split(token, tokenSecretBytes)
	if !ok {
		return Principal{}, ErrMalformed
	}
	return p, nil
}

// split splits "user.id.data", where data has the given size.
func split(s Secret, size int) (p Principal, data []byte, ok bool) {
	user, rest, _ := strings.Cut(s.Reveal(), ".")
	id, rest, _ := strings.Cut(rest, ".")
	if CheckUserName(user) != nil || !isHex(id, tokenIDBytes) || len(rest) != textEncoding.EncodedLen(size) {
		return Principal{}, nil, false
	}
	data, err := textEncoding.DecodeString(rest)
	// The copies do not keep the secret in memory.
	return Principal{User: strings.Clone(user), Token: strings.Clone(id)}, data, err == nil && len(data) == size
}

// VerifyToken returns the principal of a token.
func (r *Rules) VerifyToken(token Secret, now time.Time) (Principal, error) {
	p, err := ParseToken(token)
	if err == nil {
		err = r.verifyProof(p, proofOf(token), now)
	}
	if err != nil {
		return Principal{}, err
	}
	return p, nil
}

func (r *Rules) verifyProof(p Principal, proof []byte, now time.Time) error {
	hash := hashOf(proof)
	switch t := r.token(p); {
	case t == nil || subtle.ConstantTimeCompare([]byte(hash), []byte(t.Hash)) != 1:
		return ErrUnknown
	case t.Expired(now):
		return ErrExpired
	}
	return nil
}

// Valid reports whether the user of a principal still exists, and its token, password, certificate or
// identity is still accepted.
func (r *Rules) Valid(p Principal, now time.Time) bool {
	if p.Identity != (Identity{}) && now.Unix() >= p.Identity.Expires {
		return false
	}
	u := r.users[p.User]
	if p.Token == "" {
		return u != nil && !(p.Certificate && r.RefusesCertificates(p.User))
	}
	t := r.token(p)
	return t != nil && !t.Expired(now)
}
