package broker

import (
	"context"
	"fmt"
	"maps"
	"net"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// userLimits has the usage of each user at this node. A user keeps it without connections, so that
// a new connection does not begin with a new burst.
type userLimits struct {
	mu    sync.Mutex
	users map[string]*usage
}

// usage is shared by the connections of a user.
type usage struct {
	connections int // guarded by userLimits.mu

	mu   sync.Mutex
	rate *publishRate

	placing    chan struct{} // capacity 1: full while a control "place-name" runs
	placements *rate.Limiter
}

// Each control "place-name" can change the layout, which every node and shard must then store.
const (
	placeRate  = 20 // in a second
	placeBurst = 200
)

func newUsage() *usage {
	return &usage{placing: make(chan struct{}, 1), placements: rate.NewLimiter(placeRate, placeBurst)}
}

// awaitPlacement waits for the user's turn to place a name. Unless it fails, the caller must call done.
func (u *usage) awaitPlacement(ctx context.Context) (done func(), _ error) {
	select {
	case u.placing <- struct{}{}:
		if u.placements.Wait(ctx) == nil {
			return func() { <-u.placing }, nil
		}
		<-u.placing
	case <-ctx.Done():
	}
	return nil, transport.Errorf(api.CodeBusy, "a user can place one name at a time, and %d in a second: create memory queues more slowly, "+
		"or assign their prefix to a memory shard", placeRate)
}

// connect counts a connection, or returns why the user cannot have another one.
func (l *userLimits) connect(user *access.User) (*usage, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.users[user.Name]
	if u == nil {
		u = newUsage()
		l.users[user.Name] = u
	}
	if user.Connections > 0 && u.connections >= user.Connections {
		return nil, transport.Errorf(api.CodeLimit, "user %s has reached the limit of %s at this node", user.Name, api.Count(user.Connections, "connection"))
	}
	u.connections++
	return u, nil
}

// disconnect undoes connect. u may be nil.
func (l *userLimits) disconnect(u *usage) {
	if u != nil {
		l.mu.Lock()
		u.connections--
		l.mu.Unlock()
	}
}

// forget removes the users that no longer exist.
func (l *userLimits) forget(rules *access.Rules) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.users, func(name string, u *usage) bool { return u.connections == 0 && rules.User(name) == nil })
}

// An address that has failed failuresMax logins within failuresWindow must wait for the end of that
// time. Each token that exists is counted separately, and all others together. So a service with a
// wrong token does not lock out the services behind the same address.
const (
	failuresMax    = 5
	failuresWindow = 10 * time.Second
	failureKeysMax = 1 << 14 // above it, new addresses are not counted
)

var errTooManyFailures = fmt.Errorf("too many failed logins from this address: check the token or password, and wait %v", failuresWindow)

// loginFailures counts the failed logins with tokens, their keys and passwords.
type loginFailures struct {
	mu     sync.Mutex
	counts map[failureKey]failureCount
}

type failureKey struct {
	host  string
	token access.Principal
}

type failureCount struct {
	n     int
	until time.Time
}

// verify verifies a token unless its address has to wait. With an error, the principal has the user
// that the token names, if that user exists.
func (f *loginFailures) verify(rules *access.Rules, token access.Secret, remote string, now time.Time) (p access.Principal, wait time.Duration, err error) {
	p, _ = access.ParseToken(token)
	_, err = rules.VerifyToken(token, now)
	return f.record(rules, p, remote, now, err)
}

// record counts the outcome of a login with a token, its keys or a password, and returns it. While the address
// has to wait, every login fails.
func (f *loginFailures) record(rules *access.Rules, p access.Principal, remote string, now time.Time, err error) (access.Principal, time.Duration, error) {
	if rules.User(p.User) == nil {
		p = access.Principal{}
	}
	key := failureKey{host: hostOf(remote)}
	if rules.Valid(p, time.Time{}) {
		key.token = p
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	count, counted := f.counts[key]
	if !now.Before(count.until) {
		count = failureCount{until: now.Add(failuresWindow)}
	}
	if count.n >= failuresMax {
		return p, count.until.Sub(now), errTooManyFailures
	}
	if err != nil && (counted || len(f.counts) < failureKeysMax) {
		count.n++
		f.counts[key] = count
	}
	return p, 0, err
}

func (f *loginFailures) forget(now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.counts, func(_ failureKey, c failureCount) bool { return !now.Before(c.until) })
}

func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}

// publishRate limits the messages that one connection or user publishes per second. It does
// not apply to settles. Nil means no limit.
type publishRate struct {
	bucket *rate.Limiter
	of     string // "this connection", or a user
}

func newPublishRate(o *Options) *publishRate {
	if o.PublishRate == 0 {
		return nil
	}
	return &publishRate{bucket: rate.NewLimiter(rate.Limit(o.PublishRate), o.PublishBurst), of: "this connection"}
}

// take takes n messages from the token bucket, or returns a refusal with the necessary
// pause. An operation with more messages than the burst is accepted when the bucket is
// full, and delays the following ones.
func (p *publishRate) take(n int, now time.Time) (transport.Result, bool) {
	if p == nil || n == 0 {
		return transport.Result{}, true
	}
	burst := p.bucket.Burst()
	first := p.bucket.ReserveN(now, min(n, burst))
	if wait := first.DelayFrom(now); wait > 0 {
		first.CancelAt(now)
		r := frames.Refusal(api.CodeBusy, fmt.Sprintf("%s publishes more than %g messages a second", p.of, float64(p.bucket.Limit())))
		r.Cause = api.CauseRate
		r.RetryAfterMs = uint32(max(1, (wait+time.Millisecond-1)/time.Millisecond))
		return r, false
	}
	for n -= burst; n > 0; n -= burst {
		p.bucket.ReserveN(now, min(n, burst))
	}
	return transport.Result{}, true
}
