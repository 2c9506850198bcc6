package access

import (
	"bytes"
	"cmp"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// A password is another kind of token: it has an ID and a proof, and the cluster stores only the hash of
// the proof. The proof is the SHA-256 of a salt and of the digest that a scheme makes of the password.
// RabbitMQ's schemes use only the beginning of the salt. The rest is random, so that an imported file is
// not enough to make a login for the console.

// MaxPasswordBytes limits a new password.
const MaxPasswordBytes = 1024

const (
	saltBytes       = 20
	rabbitSaltBytes = 4
	ownScheme       = "pbkdf2"
	ownRounds       = 600_000 // as OWASP recommends; another number needs another scheme
)

// ErrPassword is the reason why a login with a name and a password fails.
var ErrPassword = errors.New("unknown name, or wrong password or token: see ferry user password")

var schemes = map[string]func(salt, password []byte) (digest []byte){
	ownScheme: func(salt, password []byte) []byte {
		sum := sha256.Sum256(password) // PBKDF2 alone ignores zero bytes at the end
		key, err := pbkdf2.Key(sha256.New, string(sum[:]), salt, ownRounds, sha256.Size)
		if err != nil {
			panic(err) // it refuses only sizes, and those are constant
		}
		return key
	},
	"rabbit_password_hashing_sha256": func(salt, password []byte) []byte {
		sum := sha256.Sum256(slices.Concat(salt[:rabbitSaltBytes], password))
		return sum[:]
	},
	"rabbit_password_hashing_sha512": func(salt, password []byte) []byte {
		sum := sha512.Sum512(slices.Concat(salt[:rabbitSaltBytes], password))
		return sum[:]
	},
}

// Password is the part of a password that the cluster stores.
type Password struct {
	Login string // the name that a client gives, which need not be a valid name of a user
	User  string
	Hash  string // "scheme$salt$hash", the last two hexadecimal
	Scope Scope
}

// Scope says where a password logs in. An import limits it, so that a user can do no more than in RabbitMQ.
type Scope uint8

// The scopes, from the widest.
const (
	ScopeAll        Scope = iota // also the console and the native protocol
	ScopeManagement              // AMQP, the management API and metrics
	ScopeAMQP
)

// NewPassword hashes a password, which takes about 0.1 s.
func NewPassword(login, user string, password Secret) (Password, error) {
	text := password.Reveal()
	if text == "" || len(text) > MaxPasswordBytes {
		return Password{}, fmt.Errorf("a password has 1 to %d bytes", MaxPasswordBytes)
	}
	salt := newSalt(nil)
	return passwordOf(login, user, ownScheme, salt, schemes[ownScheme](salt, []byte(text)))
}

// RabbitPassword converts the fields hashing_algorithm and password_hash of a user of RabbitMQ.
func RabbitPassword(login, user, algorithm string, hash Secret) (Password, error) {
	if schemes[algorithm] == nil || algorithm == ownScheme {
		return Password{}, errors.New("the password is hashed with neither SHA-256 nor SHA-512: set it with ferry user password")
	}
	data, err := base64.StdEncoding.DecodeString(hash.Reveal())
	if err != nil || len(data) < rabbitSaltBytes || len(data) != rabbitSaltBytes+len(schemes[algorithm](data, nil)) {
		return Password{}, errors.New("the hash of the password is not the base64 of a salt and a digest: set it with ferry user password")
	}
	return passwordOf(login, user, algorithm, newSalt(data[:rabbitSaltBytes]), data[rabbitSaltBytes:])
}

func newSalt(beginning []byte) []byte {
	salt := make([]byte, saltBytes)
	rand.Read(salt[copy(salt, beginning):])
	return salt
}

func passwordOf(login, user, scheme string, salt, digest []byte) (Password, error) {
	proof := sha256.Sum256(slices.Concat(salt, digest))
	p := Password{Login: login, User: user, Hash: scheme + "$" + hex.EncodeToString(salt) + "$" + hashOf(proof[:])}
	return p, p.validate()
}

func (p Password) parts() (scheme, salt, hash string) {
	scheme, rest, _ := strings.Cut(p.Hash, "$")
	salt, hash, _ = strings.Cut(rest, "$")
	return scheme, salt, hash
}

func (p Password) validate() error {
	switch scheme, salt, hash := p.parts(); {
	case p.User == AdminUser || p.User == AnonymousUser:
		return fmt.Errorf("the user %s cannot have a password: give the login name to another user", p.User)
	case p.Scope > ScopeAMQP:
		return errors.New("its password has an unknown scope")
	case schemes[scheme] == nil || !isHex(salt, saltBytes) || !isHex(hash, sha256.Size):
		return errors.New("the hash of its password has an unknown format")
	}
	return cmp.Or(checkName(p.Login), CheckUserName(p.User))
}

// Principal returns the principal that logs in with the password. A new password has a new ID, so the
// connections of the old one end.
func (p Password) Principal() Principal {
	return Principal{User: p.User, Token: hashOf([]byte(p.Login + "$" + p.Hash))[:2*tokenIDBytes]}
}

// Prove returns the proof for Rules.SignProof, or zero if the password is wrong. It may be as slow as
// NewPassword. An empty password is always wrong, as in RabbitMQ.
func (p Password) Prove(password Secret) Secret {
	if password.IsZero() || p.validate() != nil {
		return Secret{}
	}
	scheme, saltText, hash := p.parts()
	salt, _ := hex.DecodeString(saltText) // validate has checked it
	proof := sha256.Sum256(slices.Concat(salt, schemes[scheme](salt, []byte(password.Reveal()))))
	if subtle.ConstantTimeCompare([]byte(hashOf(proof[:])), []byte(hash)) != 1 {
		return Secret{}
	}
	return NewSecret(string(proof[:]))
}

// Matches reports whether the password is right.
func (p Password) Matches(password Secret) bool { return !p.Prove(password).IsZero() }

// IsFrom reports whether RabbitPassword has made the password of these fields.
func (p Password) IsFrom(algorithm string, hash Secret) bool {
	_, saltText, _ := p.parts()
	salt, _ := hex.DecodeString(saltText) // passwordOf refuses a wrong one
	data, err := base64.StdEncoding.DecodeString(hash.Reveal())
	if err != nil || len(data) < rabbitSaltBytes || !bytes.HasPrefix(salt, data[:rabbitSaltBytes]) {
		return false
	}
	made, err := passwordOf(p.Login, p.User, algorithm, salt, data[rabbitSaltBytes:])
	return err == nil && made.Hash == p.Hash
}

// SlowHash returns a hash from which a secret is as hard to guess as from that of NewPassword. It takes the
// salt of an earlier result, if there is one, so the two are equal if the secrets are.
func SlowHash(secret Secret, earlier string) string {
	_, saltText, _ := Password{Hash: earlier}.parts()
	salt, err := hex.DecodeString(saltText)
	if err != nil || len(salt) != saltBytes {
		salt = newSalt(nil)
	}
	return fmt.Sprintf("%s$%x$%x", ownScheme, salt, schemes[ownScheme](salt, []byte(secret.Reveal())))
}

// UserFor returns a name for the user of a login name: the same if that is possible, and otherwise a
// similar one that ends with a hash.
func UserFor(login string) string {
	if CheckUserName(login) == nil && login != AdminUser && login != AnonymousUser && login != DevUser {
		return login
	}
	stem := strings.Map(func(c rune) rune {
		if isWord(string(c)) {
			return c
		}
		return '_'
	}, login)
	end := "-" + hashOf([]byte(login))[:8]
	return stem[:min(len(stem), MaxUserNameBytes-len(end))] + end
}

// Password returns the password of a login name, or nil. The caller must not change it.
func (r *Rules) Password(login string) *Password { return r.logins[login] }

// ByPassword reports whether a principal has logged in with a password that still exists.
func (r *Rules) ByPassword(p Principal) bool { return r.passwords[p] != nil }

// LoginName returns the login name of a principal's password, or else the name of the user.
func (r *Rules) LoginName(p Principal) string {
	if password := r.passwords[p]; password != nil {
		return password.Login
	}
	return p.User
}

// token returns the token or password of a principal, or nil.
func (r *Rules) token(p Principal) *Token {
	if password := r.passwords[p]; password != nil {
		_, _, hash := password.parts()
		return &Token{ID: p.Token, Hash: hash}
	}
	return r.users[p.User].token(p.Token)
}
