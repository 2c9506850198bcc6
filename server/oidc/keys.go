package oidc

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/ferrymq/ferrymq/internal/sys/wholefile"
)

// One goroutine for each issuer fetches its keys, and publishes them as a state. A login with a known key only
// reads that state.

const (
	fetchEvery = 15 * time.Minute
	fetchPause = 10 * time.Second // at least, between two fetches; also the interval for a file, and after a failure
	loginWait  = 3 * time.Second  // for a fetch, which then goes on without the login
	staleAfter = time.Hour
	dropAfter  = 24 * time.Hour

	keysMax = 100
	// waitersMax limits the logins that wait for one issuer, because they occupy places that other logins need.
	waitersMax = 16
)

type issuer struct {
	Settings
	rules  []Rule
	client *http.Client
	saved  string // the file with the last state
	log    *slog.Logger

	state   atomic.Pointer[state]
	wanted  chan struct{} // asks for a fetch
	waiters chan struct{} // has an element for each waiting login
	unnamed sync.Once     // see admit
}

// state is what a node knows of an issuer. It never changes. The exported fields are saved.
type state struct {
	Keys      keySet    `json:"keys"`
	Endpoints endpoints `json:"endpoints"`
	Fetched   time.Time `json:"fetched"`

	withdrawn keySet
	tried     time.Time     // the end of the last fetch; zero before the first
	err       error         // of the last fetch
	replaced  chan struct{} // closed when there is a newer state
}

func (s *state) usable() keySet {
	if time.Since(s.Fetched) >= dropAfter {
		return nil
	}
	return s.Keys
}

func newIssuer(s Settings, dir string, log *slog.Logger) (_ *issuer, err error) {
	i := &issuer{
		Settings: s, log: log.With("issuer", s.Issuer),
		saved:  filepath.Join(dir, fmt.Sprintf("oidc-keys-%.8x.json", sha256.Sum256([]byte(s.Issuer)))),
		wanted: make(chan struct{}, 1), waiters: make(chan struct{}, waitersMax),
	}
	for _, text := range s.Users {
		r, err := ParseRule(text)
		if err != nil {
			return nil, fmt.Errorf("--oidc-user: %w", err)
		}
		i.rules = append(i.rules, r)
	}
	if i.client, err = newClient(s.CA); err != nil {
		return nil, err
	}
	if _, err := i.clientSecret(); err != nil {
		return nil, err
	}
	first := &state{}
	if s.Keys != "" {
		if first, err = i.readKeys(); err != nil {
			return nil, err
		}
	} else if err := readJSON(i.saved, first); err != nil && !errors.Is(err, fs.ErrNotExist) {
		i.log.Warn("could not read the saved keys of an issuer", "error", err)
		first = &state{}
	}
	first.replaced = make(chan struct{})
	i.state.Store(first)
	return i, nil
}

func (i *issuer) run(ctx context.Context) {
	for ctx.Err() == nil {
		pause := fetchEvery
		if !i.update(ctx) || i.Keys != "" {
			pause = fetchPause
		}
		i.sleep(ctx, pause)
	}
}

// sleep waits for a time, or until a login may have the fetch that it wants.
func (i *issuer) sleep(ctx context.Context, pause time.Duration) {
	for end := time.After(pause); ; {
		select {
		case <-i.wanted:
			if time.Since(i.state.Load().tried) < fetchPause {
				continue // the last fetch has answered this login
			}
		case <-end:
		case <-ctx.Done():
		}
		return
	}
}

// update fetches the keys, and reports whether that worked. Otherwise the old keys stay.
func (i *issuer) update(ctx context.Context) bool {
	old := i.state.Load()
	next, err := i.fetch(ctx)
	if err != nil {
		next = new(*old)
	} else {
		gone := slices.DeleteFunc(slices.Concat(old.Keys, old.withdrawn), func(k jose.JSONWebKey) bool { return next.Keys.has(k.KeyID) })
		next.withdrawn = gone[:min(len(gone), keysMax)]
	}
	next.tried, next.err, next.replaced = time.Now(), err, make(chan struct{})
	i.state.Store(next)
	close(old.replaced)

	switch {
	case err != nil && old.err == nil && ctx.Err() == nil:
		i.log.Warn("could not get the keys of an issuer", "known_keys", len(next.usable()), "error", err)
	case err == nil && (old.err != nil || old.tried.IsZero()):
		i.log.Info("got the keys of an issuer", "keys", len(next.Keys))
	}
	if err == nil && i.Keys == "" {
		i.save(next)
	}
	return err == nil
}

func (i *issuer) save(s *state) {
	data, err := json.Marshal(s)
	if err == nil {
		err = wholefile.Write(i.saved, data, 0o600)
	}
	if err != nil {
		i.log.Warn("could not save the keys of an issuer", "error", err)
	}
}

// refresh asks for a newer state than s, and returns the newest. It does not wait for an issuer that is down, or
// has just been asked.
func (i *issuer) refresh(ctx context.Context, s *state) *state {
	if s.err != nil || time.Since(s.tried) < fetchPause {
		return i.state.Load()
	}
	select {
	case i.wanted <- struct{}{}:
	default:
	}
	select {
	case i.waiters <- struct{}{}:
		select {
		case <-s.replaced:
		case <-time.After(loginWait):
		case <-ctx.Done():
		}
		<-i.waiters
	default:
	}
	return i.state.Load()
}

// Status says how current the keys of an issuer are.
type Status struct {
	Issuer  string
	Fetched time.Time // zero: never
	Problem string    // "" unless the keys are stale or missing
}

// Statuses returns the status of each issuer.
func (v *Verifier) Statuses() (all []Status) {
	for _, i := range v.issuers {
		s := i.state.Load()
		status := Status{Issuer: i.Issuer, Fetched: s.Fetched}
		switch none := len(s.usable()) == 0; {
		case s.tried.IsZero():
		case none && s.err == nil:
			status.Problem = fmt.Sprintf("the issuer %s has no public key for signatures, so its JWTs cannot log in", i.Issuer)
		case none:
			status.Problem = fmt.Sprintf("this node has no keys of the issuer %s, so its JWTs cannot log in (%v)", i.Issuer, s.err)
		case s.err != nil && time.Since(s.Fetched) >= staleAfter:
			status.Problem = fmt.Sprintf("this node cannot refresh the keys of the issuer %s, and uses the old ones until %s (%v)",
				i.Issuer, s.Fetched.Add(dropAfter).UTC().Format(time.RFC3339), s.err)
		}
		all = append(all, status)
	}
	return all
}

// keySet has public keys for signatures.
type keySet []jose.JSONWebKey

// UnmarshalJSON skips the keys of other types and uses, so that they do not spoil the rest.
func (set *keySet) UnmarshalJSON(data []byte) error {
	var all []json.RawMessage
	if err := json.Unmarshal(data, &all); err != nil {
		return err
	}
	if len(all) > keysMax {
		return fmt.Errorf("%d keys, at most %d", len(all), keysMax)
	}
	*set = keySet{}
	for _, text := range all {
		var k jose.JSONWebKey
		if k.UnmarshalJSON(text) == nil && k.IsPublic() && k.Valid() && (k.Use == "" || k.Use == "sig") {
			*set = append(*set, jose.JSONWebKey{Key: k.Key, KeyID: k.KeyID, Algorithm: k.Algorithm})
		}
	}
	return nil
}

func (set keySet) has(id string) bool {
	return id != "" && slices.ContainsFunc(set, func(k jose.JSONWebKey) bool { return k.KeyID == id })
}

// verifies reports whether one of the keys has made a signature. Both the JWT and a key may lack an ID.
func (set keySet) verifies(signed *jose.JSONWebSignature) bool {
	h := signed.Signatures[0].Header
	fits := func(a, b string) bool { return a == "" || b == "" || a == b }
	return slices.ContainsFunc(set, func(k jose.JSONWebKey) bool {
		if !fits(k.KeyID, h.KeyID) || !fits(k.Algorithm, h.Algorithm) {
			return false
		}
		_, err := signed.Verify(k.Key)
		return err == nil
	})
}
