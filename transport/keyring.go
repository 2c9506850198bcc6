package transport

import "sync/atomic"

// Keyring has the cluster keys with which links are proven. They can change while it is in use.
type Keyring struct {
	keys atomic.Pointer[[][]byte]
}

// NewKeyring returns a keyring with the keys, see Set. Without keys it returns nil.
func NewKeyring(keys ...[]byte) *Keyring {
	if len(keys) == 0 {
		return nil
	}
	r := new(Keyring)
	r.Set(keys...)
	return r
}

// Set replaces the keys for new links. There must be at least one. An acceptor proves the first
// key. A dialer accepts the proof of any key, and answers with that key.
func (r *Keyring) Set(keys ...[]byte) { r.keys.Store(&keys) }

func (r *Keyring) all() [][]byte { return *r.keys.Load() }
