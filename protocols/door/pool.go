package door

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// idleTime is how long a connection to the broker stays open without a request.
	idleTime = time.Minute
	// sessionExpiry is how long the cluster keeps the sessions of a lost node. They hold no leases.
	sessionExpiry = time.Minute
	// drainTime is how long a connection that is closed may send the leases that it returns.
	drainTime = time.Second
)

// Caller identifies the requests that share a connection to the broker.
type Caller struct {
	Handler   string
	Principal access.Principal
	Host      string // IP address of the program
}

// key returns the Caller without the end of its JWT. All JWTs of a subject share the connection of the one that
// ends last. Otherwise a program that gets a JWT for each request would use up its user's connections.
func (c Caller) key() Caller {
	c.Principal.Identity.Expires = 0
	return c
}

// pool has a connection for each Caller, because a connection for each request would cost three more
// log entries. The broker limits their number, as it does for all clients.
type pool struct {
	connect func(context.Context, Caller, ...client.Option) (*client.Conn, error)
	memory  *budget.Budget
	ctx     context.Context // ends with close
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu    sync.Mutex
	conns map[Caller]*sharedConn // by Caller.key
}

// sharedConn is a connection of the pool. Its goroutine dials it, and closes it after end.
type sharedConn struct {
	ready   chan struct{} // closed when conn or err is set
	conn    *client.Conn
	err     error
	end     context.CancelFunc
	closed  chan struct{} // closed when its goroutine has finished
	expires int64         // of its JWT, or 0

	users    int         // guarded by the pool's mutex, as are idle and replaced
	idle     *time.Timer // runs while there are no users
	replaced bool        // by the connection of a later JWT; it ends with its last user
}

func newPool(connect func(context.Context, Caller, ...client.Option) (*client.Conn, error), memory *budget.Budget) *pool {
	p := &pool{connect: connect, memory: memory, conns: map[Caller]*sharedConn{}}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

var errStopping = Problemf(api.CodeShuttingDown, "the node is stopping")

// get returns the connection of a caller, which is valid until release is called.
func (p *pool) get(ctx context.Context, who Caller) (conn *client.Conn, release func(), err error) {
	s := p.use(who)
	if s == nil {
		return nil, nil, errStopping
	}
	release = func() { p.release(s) }
	select {
	case <-s.ready:
		if err = s.err; err == nil {
			return s.conn, release, nil
		}
	case <-ctx.Done():
		err = Problemf(api.CodeTimeout, "the node has not answered in time: nothing was done")
	}
	release()
	return nil, nil, err
}

// use counts a user of a connection, which it opens if necessary. It returns nil after close.
func (p *pool) use(who Caller) *sharedConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil {
		return nil
	}
	s, expires := p.conns[who.key()], who.Principal.Identity.Expires
	if s == nil || s.expires < expires {
		var closing <-chan struct{}
		if s != nil {
			s.replaced = true
			if s.users == 0 {
				s.idle.Stop()
				s.end()
				closing = s.closed
			}
		}
		ctx, end := context.WithCancel(p.ctx)
		s = &sharedConn{ready: make(chan struct{}), end: end, closed: make(chan struct{}), expires: expires}
		s.idle = time.AfterFunc(idleTime, func() { p.remove(who, s, true) })
		p.conns[who.key()] = s
		p.running.Go(func() {
			defer close(s.closed)
			if closing != nil {
				<-closing // so that the two do not count against the limit together
			}
			p.run(ctx, who, s)
		})
	}
	if s.users++; s.users == 1 {
		s.idle.Stop()
	}
	return s
}

func (p *pool) release(s *sharedConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch s.users--; {
	case s.users > 0:
	case s.replaced:
		s.end()
	default:
		s.idle.Reset(idleTime)
	}
}

// remove ends a connection, so that the next request gets a new one.
func (p *pool) remove(who Caller, s *sharedConn, onlyIdle bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if onlyIdle && s.users > 0 {
		return
	}
	if p.conns[who.key()] == s {
		delete(p.conns, who.key())
	}
	s.end()
}

func (p *pool) run(ctx context.Context, who Caller, s *sharedConn) {
	// Without this, the client of a user or token that is gone would dial until its calls time out.
	endIfDenied := func(_ client.State, err error) {
		if errors.Is(err, client.ErrDenied) {
			p.remove(who, s, false)
		}
	}
	account := p.memory.Connections.Open(nil)
	defer account.Close()
	if s.err = errNoConnection; p.memory.AdmitBytes(account, callerBytes) || await(ctx, account, callerBytes) {
		s.conn, s.err = p.connect(ctx, who, client.WithoutRetryBusy(), client.WithRequestTimeout(RequestTimeout),
			client.WithSessionExpiry(sessionExpiry), client.WithStateFunc(endIfDenied))
	}
	if s.err != nil {
		p.remove(who, s, false)
		close(s.ready)
		return
	}
	close(s.ready)
	<-ctx.Done()
	last, cancel := context.WithTimeout(context.Background(), drainTime)
	defer cancel()
	_ = s.conn.Drain(last) // a lease that was not returned runs out
}

// size returns the number of connections.
func (p *pool) size() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.conns)
}

// close closes all connections and waits for them.
func (p *pool) close() {
	p.mu.Lock()
	p.cancel()
	p.mu.Unlock()
	p.running.Wait()
}
