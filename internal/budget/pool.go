package budget

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// SmallBytes is the most that an account may hold to get the last eighth of a pool.
	SmallBytes = 64 << 10
	smallPart  = 8
	// StallTime is how long an account may wait for its client before it counts as stalled.
	StallTime = time.Second
	// evictEvery is how often a pool without room looks for stalled accounts.
	evictEvery = StallTime / 4
)

// Pool is the part of a node's memory for one purpose. The more an account holds, the earlier it must wait:
//
//   - The first half is for every account.
//   - Up to seven eighths, an account gets more only while it holds at most SmallBytes, in the order of
//     asking. So each client still has one message under way.
//   - The rest is for accounts that stay within SmallBytes.
//
// If an account of the last two kinds finds no room, stalled accounts shed what they can. Then they are evicted
// until they hold at most half of the pool: see Client. Any goroutine may use a Pool and its accounts.
type Pool struct {
	limit, used atomic.Int64 // changed under mu
	resting     atomic.Int64 // likewise
	evictions   atomic.Int64

	mu        sync.Mutex
	waiters   []*waiter // the oldest first
	queued    bool      // a waiter of the second kind has found no room, and others must not overtake it
	finishing *Account  // may exceed the limit: see Pin
	excess    int64     // the most by which an oversized take may have overdrawn the pool
	evictable map[*Account]struct{}
	evicting  bool // a call of evict is planned
}

type waiter struct {
	account *Account
	bytes   int64
	done    chan bool // capacity 1: whether the bytes were taken
}

// Limit returns the size of the pool in bytes.
func (p *Pool) Limit() int64 { return p.limit.Load() }

// Used returns the bytes that all accounts hold.
func (p *Pool) Used() int64 { return p.used.Load() }

// Resting returns the bytes that Account.Rest has marked.
func (p *Pool) Resting() int64 { return p.resting.Load() }

// Spare returns how many bytes any account could take now. It is 0 once half of the pool is used.
func (p *Pool) Spare() int { return int(min(max(0, p.Limit()/2-p.Used()), 1<<30)) }

// LimitFor returns how full the pool may get with a new account that takes so many bytes.
func (p *Pool) LimitFor(bytes int) int64 {
	if bytes <= SmallBytes {
		return p.Limit()
	}
	return p.Limit() - p.Limit()/smallPart
}

// limitFor returns the limit of a pool that gives so many bytes before its part for small accounts.
func limitFor(bytes int64) int64 { return bytes + bytes/(smallPart-1) }

// Admits returns how many new accounts could each take so many bytes now.
func (p *Pool) Admits(bytes int) int {
	return int(min(max(0, p.LimitFor(bytes)-p.Used())/int64(bytes), 1<<30))
}

// Evictions returns how many accounts were evicted so far.
func (p *Pool) Evictions() int64 { return p.evictions.Load() }

// Waiting returns how many calls wait for room.
func (p *Pool) Waiting() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.waiters)
}

func (p *Pool) setLimit(bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.limit.Store(bytes)
	p.serveWaiters()
}

// serveWaiters gives the waiters their bytes as far as they fit. The mutex is held.
func (p *Pool) serveWaiters() {
	p.queued = false
	p.waiters = slices.DeleteFunc(p.waiters, func(w *waiter) bool {
		taken := w.account.take(w.bytes, true)
		if taken || w.account.closed {
			w.done <- taken
			return true
		}
		return false
	})
}

// planEviction lets evict run soon. The mutex is held.
func (p *Pool) planEviction() {
	if !p.evicting && len(p.evictable) > 0 {
		p.evicting = true
		time.AfterFunc(evictEvery, p.evict)
	}
}

func (p *Pool) evict() {
	stalled := p.stalled()
	for _, a := range stalled {
		if a.client.Shed != nil {
			a.client.Shed()
		}
	}
	for _, a := range p.victims(stalled) {
		p.evictions.Add(1)
		a.client.Evict()
	}
}

// stalled returns the evictable accounts that are stalled.
func (p *Pool) stalled() (list []*Account) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for a := range p.evictable {
		if a.holdsStalled() {
			list = append(list, a)
		}
	}
	return list
}

// holdsStalled reports whether the account is stalled and holds memory. The mutex is held.
func (a *Account) holdsStalled() bool { return a.held > 0 && a.Stalled() >= StallTime }

// victims removes the largest stalled accounts from the evictable ones, and returns them.
func (p *Pool) victims(stalled []*Account) (list []*Account) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.evicting = false
	p.serveWaiters() // plans the next call if one still starves
	stalled = slices.DeleteFunc(stalled, func(a *Account) bool { return !a.holdsStalled() })
	slices.SortFunc(stalled, func(a, b *Account) int { return cmp.Compare(b.held, a.held) })
	var first, last []*Account
	var held int64
	for _, a := range stalled {
		held += a.held
		if a.client.Loses != nil && a.client.Loses() {
			last = append(last, a)
		} else {
			first = append(first, a)
		}
	}
	// Pinned accounts that wait are not stalled, but may hold the whole pool until p.finishing has finished.
	pinnedWait := slices.ContainsFunc(p.waiters, func(w *waiter) bool { return w.account.pinned > 0 })
	tooMuch, nearlyAll := held-p.Limit()/2, p.Limit()-p.Limit()/16
	for _, a := range append(first, last...) {
		due := a.client.Patience == nil || a.Stalled() >= a.client.Patience() || held > nearlyAll
		if (tooMuch > 0 && due) || (a == p.finishing && pinnedWait && (due || p.Used() > nearlyAll)) {
			list, held = append(list, a), held-a.held
			delete(p.evictable, a)
		}
		tooMuch -= a.held // also if it is not due, so that no smaller account is evicted in its place
	}
	return list
}

// Client says how a pool gets the memory of a stalled account back. Its functions may be nil, and must not block.
// Patience and Loses must not use the pool.
type Client struct {
	// Shed gives back the memory that the account can do without.
	Shed func()
	// Evict is called at most once. It must lead to Close, usually by closing the client's connection.
	Evict func()
	// Patience returns how long the account must be stalled before Evict, if that is longer than StallTime. It does
	// not apply while stalled accounts hold more than 15/16 of the pool, because small accounts would starve.
	Patience func() time.Duration
	// Loses reports whether Evict can lose messages. Such accounts are evicted last.
	Loses func() bool
}

// Account counts the bytes that one connection or request holds of a pool.
type Account struct {
	pool   *Pool
	client Client
	since  *atomic.Pointer[time.Time] // of Stall; nil after Resume

	// The mutex of the pool guards the rest.
	held, pinned int64
	resting      int64
	closed       bool
}

// Open returns an empty account, which the caller must close. evict is Client.Evict.
func (p *Pool) Open(evict func()) *Account { return p.OpenFor(Client{Evict: evict}) }

// OpenFor is like Open, with all options.
func (p *Pool) OpenFor(c Client) *Account { return p.open(c, new(atomic.Pointer[time.Time])) }

// OpenBeside is like Open, for a client that has an account in another pool. Both accounts have the same
// Client, and Stall or Resume of one holds for both.
func (p *Pool) OpenBeside(other *Account) *Account { return p.open(other.client, other.since) }

func (p *Pool) open(c Client, since *atomic.Pointer[time.Time]) *Account {
	a := &Account{pool: p, client: c, since: since}
	if c.Evict != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.evictable == nil {
			p.evictable = map[*Account]struct{}{}
		}
		p.evictable[a] = struct{}{}
	}
	return a
}

// Unlimited returns an account that always has room, for memory that another account counts.
func Unlimited() *Account {
	p := new(Pool)
	p.setLimit(plenty)
	return p.Open(nil)
}

// Take takes bytes if they fit now, and reports whether they did.
func (a *Account) Take(bytes int) bool {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	return a.take(int64(bytes), false)
}

// SpareWithin returns the most bytes that TakeSpare would take now.
func (p *Pool) SpareWithin(quarters int) int {
	return int(min(max(0, p.Limit()/4*int64(quarters)-p.Used()), math.MaxInt))
}

// TakeSpare is like Take, for memory that the caller can do without. It uses the pool only up to so many
// quarters, at most three.
func (a *Account) TakeSpare(bytes, quarters int) bool {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	fits := !a.closed && a.pool.Used()+int64(bytes) <= a.pool.Limit()/4*int64(quarters)
	if fits {
		a.add(int64(bytes))
	}
	return fits
}

// take has the rules of Pool. The mutex is held.
func (a *Account) take(bytes int64, waits bool) bool {
	p := a.pool
	limit, moving := p.Limit(), a.held-a.pinned
	after := p.Used() + min(bytes, limit/4)            // so that no size waits for ever
	after -= min(max(p.Resting()-limit/2, 0), limit/2) // see Rest
	switch {
	case a.closed:
		return false
	case after <= limit/2:
	case moving > SmallBytes:
		return false
	case a.held+bytes <= SmallBytes && after <= limit:
	case after <= limit-limit/smallPart && !p.queued:
	case a.pinned > 0 && (p.finishing == a || (p.finishing == nil && p.Used() <= limit+p.excess)):
		p.finishing = a
	default:
		p.queued = p.queued || waits
		p.planEviction()
		return false
	}
	p.excess = max(p.excess, bytes-limit/4)
	a.add(bytes)
	return true
}

func (a *Account) add(bytes int64) {
	if !a.closed {
		a.held += bytes
		a.pool.used.Add(bytes)
	}
}

// Wait waits until it has taken bytes. It returns false if stop or the account is closed first. The bytes
// that the account holds must be given back without the caller's help meanwhile, unless they are pinned.
func (a *Account) Wait(stop <-chan struct{}, bytes int) bool {
	w, taken := a.takeOrQueue(int64(bytes))
	if w == nil {
		return taken
	}
	select {
	case taken := <-w.done:
		return taken
	case <-stop:
	}
	p := a.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.waiters, w)
	if i < 0 {
		return <-w.done
	}
	p.waiters = slices.Delete(p.waiters, i, i+1)
	p.serveWaiters()
	return false
}

func (a *Account) takeOrQueue(bytes int64) (w *waiter, taken bool) {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	if taken = a.take(bytes, true); !taken && !a.closed {
		w = &waiter{a, bytes, make(chan bool, 1)}
		a.pool.waiters = append(a.pool.waiters, w)
	}
	return w, taken
}

// Force counts bytes even if they do not fit. It is for memory that another account has taken and hands over.
func (a *Account) Force(bytes int) {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	a.add(int64(bytes))
	if a.pool.Used() > a.pool.Limit() {
		a.pool.planEviction()
	}
}

// Give returns bytes.
func (a *Account) Give(bytes int) {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	a.add(-int64(bytes))
	a.pool.serveWaiters()
}

// Pin marks held bytes that can be given back only after more were taken, such as a part of a transaction.
// A negative number removes the mark. Accounts with such bytes could wait for each other for ever, so one of
// them at a time may exceed the pool. The caller must limit the sum, which Pin returns.
func (a *Account) Pin(bytes int) int {
	p := a.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if a.pinned += int64(bytes); a.pinned == 0 && p.finishing == a {
		p.finishing = nil
	}
	p.serveWaiters()
	return int(a.pinned)
}

// Rest marks held bytes that stay for as long as their publisher is blocked. A negative number removes the mark. The
// caller tries to keep them within half of the pool, but cannot give up messages that it has read. So that others
// still get their half, these may overdraw the pool by the resting bytes above that, up to half of its size.
func (a *Account) Rest(bytes int) {
	p := a.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if !a.closed {
		a.resting += int64(bytes)
		p.resting.Add(int64(bytes))
		p.serveWaiters()
	}
}

// Pool returns the pool of the account.
func (a *Account) Pool() *Pool { return a.pool }

// Held returns the bytes that the account holds.
func (a *Account) Held() int {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	return int(a.held)
}

// Stall notes that the account waits for its client from now on, to read or to send.
func (a *Account) Stall() { a.since.Store(new(time.Now())) }

// Resume notes that the account no longer waits for its client.
func (a *Account) Resume() { a.since.Store(nil) }

// Stalled returns how long the account has been waiting for its client.
func (a *Account) Stalled() time.Duration {
	if since := a.since.Load(); since != nil {
		return time.Since(*since)
	}
	return 0
}

// Close returns all bytes. Afterwards Take and Wait fail, and the other methods change nothing.
func (a *Account) Close() {
	p := a.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	a.add(-a.held)
	p.resting.Add(-a.resting)
	a.resting, a.closed = 0, true
	delete(p.evictable, a)
	if p.finishing == a {
		p.finishing = nil
	}
	p.serveWaiters()
}
