package access

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"time"
)

// A login replaces a token for a limited time, in a cookie of the console. It is "user.id.data".
// The data is the end of the login and the first hash of the token, encrypted with a key that is
// derived from the stored hash. So every node can verify a login, and it ends with its token.
// The document is not enough to make a login, because it lacks the first hash. A login is not
// enough to extend itself, or to get the token.

const loginBytes = 12 + 8 + sha256.Size + 16 // nonce, end, first hash, tag

// SignLogin verifies a token, and returns a login that is valid until the given time.
func (r *Rules) SignLogin(token Secret, now, until time.Time) (Secret, error) {
	p, err := r.VerifyToken(token, now)
	if err != nil {
		return Secret{}, err
	}
	return r.SignProof(p, NewSecret(string(proofOf(token))), until)
}

// SignProof is like SignLogin for the result of Password.Prove.
func (r *Rules) SignProof(p Principal, proof Secret, until time.Time) (Secret, error) {
	c, err := r.loginCipher(p)
	if err != nil {
		return Secret{}, err
	}
	plain := append(binary.BigEndian.AppendUint64(nil, uint64(until.UnixMilli())), proof.Reveal()...)
	return NewSecret(p.User + "." + p.Token + "." + textEncoding.EncodeToString(c.Seal(nil, nil, plain, nil))), nil
}

// VerifyLogin returns the principal of a login, or ErrLogin.
func (r *Rules) VerifyLogin(login Secret, now time.Time) (Principal, error) {
	p, data, ok := split(login, loginBytes)
	if !ok {
		return Principal{}, ErrLogin
	}
	c, err := r.loginCipher(p)
	if err != nil {
		return Principal{}, ErrLogin
	}
	plain, err := c.Open(nil, nil, data, nil)
	if err != nil || now.UnixMilli() >= int64(binary.BigEndian.Uint64(plain)) || r.verifyProof(p, plain[8:], now) != nil {
		return Principal{}, ErrLogin
	}
	return p, nil
}

func (r *Rules) loginCipher(p Principal) (cipher.AEAD, error) {
	t := r.token(p)
	if t == nil {
		return nil, ErrUnknown
	}
	key := sha256.Sum256([]byte("ferry login." + p.User + "." + t.ID + "." + t.Hash))
	block, err := aes.NewCipher(key[:])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}
