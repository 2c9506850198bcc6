package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// State is the state of a Conn.
type State int32

const (
	Connecting   State = iota // no node has answered yet
	Connected                 // to a node
	Reconnecting              // after a lost connection
	Closed
)

func (s State) String() string {
	switch s {
	case Connecting:
		return "connecting"
	case Connected:
		return "connected"
	case Reconnecting:
		return "reconnecting"
	case Closed:
		return "closed"
	}
	return "unknown"
}

// closeTimeout limits how long Close waits for its last frames to be sent.
const closeTimeout = 500 * time.Millisecond

// Conn is a connection to a cluster. It is safe for concurrent use, and one Conn is enough
// for a process. It follows the leader and reconnects automatically. Its session prevents
// that a reconnect publishes or settles a message twice.
type Conn struct {
	opts options
	out  *outbox
	m    *manager

	ctx        context.Context // ends with Close
	cancel     context.CancelFunc
	goroutines sync.WaitGroup // all goroutines that run no user code
	closing    sync.Once
	ready      chan struct{} // closed after the first answer of a node
	readyOnce  sync.Once
	refused    chan *Error // capacity 1: every node refused the first connection with a final error

	state atomic.Int32
	node  atomic.Pointer[string]
	user  atomic.Pointer[string]
	owner atomic.Pointer[identity]

	inboxes inboxes
}

// Dial connects to a cluster. url has the form ferry://host:port,host:port and lists one or
// more nodes. With ferrys:// every connection uses TLS. With WithCredentials, url may be ""
// for the URL in the file. Dial returns after the first node has answered, after all nodes
// have refused the client with a final error, or when ctx ends.
func Dial(ctx context.Context, url string, opts ...Option) (*Conn, error) {
	var o options
	for _, opt := range opts {
		opt(&o)
	}
	o.fillDefaults()
	if err := o.validate(); err != nil {
		return nil, localError(api.CodeInvalid, "dial", shownURL(url), "", err)
	}
	url, addrs, err := o.resolve(url)
	if err != nil {
		return nil, err
	}
	c := &Conn{opts: o, out: newOutbox(&o), ready: make(chan struct{}), refused: make(chan *Error, 1)}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	id := newIdentity()
	if o.session != nil {
		id = *o.session
	}
	c.owner.Store(&id)
	c.linked("")
	c.m = newManager(c, addrs)
	c.goroutines.Go(c.m.run)
	go c.out.notify() // runs user code, so Close does not wait for it; it ends with the outbox

	ctx, cancel := c.bounded(ctx)
	defer cancel()
	select {
	case <-c.ready:
		return c, nil
	case refusal := <-c.refused:
		return nil, join(refusal.about("dial", url), c.Close())
	case <-ctx.Done():
	}
	c.out.mu.Lock()
	reason := c.out.reason
	c.out.mu.Unlock()
	return nil, errors.Join(localError(api.CodeTimeout, "dial", url, "", join(ctxError(ctx), reason)), c.Close())
}

// State returns the current state of the connection.
func (c *Conn) State() State { return State(c.state.Load()) }

// Session returns the ID and secret of the session, for WithSession. They change if the
// session expires.
func (c *Conn) Session() (id, secret [16]byte) {
	i := c.owner.Load()
	return i.id, i.secret
}

// Node returns the name of the connected node, or "" while there is none.
func (c *Conn) Node() string { return *c.node.Load() }

// User returns the user that the last connected node has logged in: "anonymous" without
// credentials, and "" if the node runs a build without users.
func (c *Conn) User() string { return *c.user.Load() }

// Ping sends a ping to the connected node and returns the round-trip time.
func (c *Conn) Ping(ctx context.Context) (time.Duration, error) {
	start := time.Now()
	_, err := c.roundTrip(ctx, &rpc{op: transport.OpPing, name: "ping", repeat: true, local: true})
	return time.Since(start), err
}

// Flush waits until everything that was published and settled before the call is answered
// and its callbacks have returned. For PublishUnconfirmed it only waits until the messages
// are sent.
func (c *Conn) Flush(ctx context.Context) error {
	over := c.out.seal()
	if over == nil {
		return nil
	}
	select {
	case <-over:
		return nil
	case <-ctx.Done():
		return localError(api.CodeUnknownOutcome, "flush", "", "", ctxError(ctx))
	}
}

// Drain stops the consumers, waits for their handlers and for unanswered publishes and
// settles, and then closes the connection. It also closes the connection if ctx ends first.
// If ctx has no deadline, Drain waits for the cluster at most for the request timeout.
func (c *Conn) Drain(ctx context.Context) error {
	consumers, err := onManager(ctx, c, func(m *manager) []*Consumer {
		for _, k := range m.consumers {
			k.stop()
		}
		return slices.Collect(maps.Values(m.consumers))
	})
	errs := make([]error, len(consumers))
	var stops sync.WaitGroup
	for i, k := range consumers {
		stops.Go(func() { errs[i] = k.Stop(ctx) })
	}
	stops.Wait()
	err = errors.Join(append(errs, err)...)
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	return errors.Join(err, c.Flush(ctx), c.Close())
}

// Close closes the connection. It also ends the session, unless WithSession was used, and
// leased messages return to their queues. Unanswered operations fail with ErrClosed; those
// that may have been applied also with ErrUnknownOutcome. Close waits neither for handlers
// nor for callbacks. It may be called more than once.
func (c *Conn) Close() error {
	c.closing.Do(func() { close(c.m.stop) })
	c.goroutines.Wait()
	return nil
}

// shutdown ends the session and the link. It runs on the manager's goroutine.
func (m *manager) shutdown() {
	err := closedError("", "")
	m.conn.cancel()
	if m.dialer.dialing {
		if d := <-m.dialer.dialed; d.link != nil {
			m.conn.closeLink(d.link)
		}
	}
	if l := m.link; l != nil {
		if s := m.session; m.phase == phaseLive && m.opts.session == nil {
			end := transport.End{Handle: s.handle}
			m.sendFrame(transport.OpEnd, m.newStream(), 0, end.AppendTo)
		}
		m.conn.closeLink(l)
		m.link = nil
	}
	m.endSession(err)
	m.rpcs.end(err)
	m.conn.linked("")
	m.conn.setState(Closed, nil)
}

// closeLink closes the link after its queued frames are sent.
func (c *Conn) closeLink(l *link) {
	l.cancel()
	if err := errors.Join(l.conn.CloseAfterFlush(closeTimeout), l.close()); err != nil {
		c.opts.logger.Debug("closing a link", "node", l.hello.Node, "error", err)
	}
}

func (c *Conn) do(ctx context.Context, f func(*manager)) error {
	select {
	case c.m.calls <- f:
		return nil
	case <-c.m.done:
		return closedError("", "")
	case <-ctx.Done():
		return localError(api.CodeTimeout, "", "", "", ctxError(ctx))
	}
}

// onManager runs f on the manager's goroutine and returns its result.
func onManager[T any](ctx context.Context, c *Conn, f func(*manager) T) (result T, err error) {
	answer := make(chan T, 1)
	if err := c.do(ctx, func(m *manager) { answer <- f(m) }); err != nil {
		return result, err
	}
	select {
	case result = <-answer:
		return result, nil
	case <-c.m.done:
		return result, closedError("", "")
	}
}

func closedError(op, resource string) *Error { return errorf(codeClosed, op, resource, "") }

// bounded adds the request timeout to a context without a deadline.
func (c *Conn) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.opts.requestTimeout)
}

// Only the manager calls the following methods.

func (c *Conn) setState(s State, err error) {
	if State(c.state.Swap(int32(s))) != s || err != nil {
		c.opts.stateFunc(s, err)
	}
}

func (c *Conn) linked(node string) {
	c.node.Store(&node)
	if node != "" {
		c.readyOnce.Do(func() { close(c.ready) })
	}
}

func (c *Conn) identity() identity { return *c.owner.Load() }

func (c *Conn) renewIdentity() identity {
	id := newIdentity()
	c.owner.Store(&id)
	return id
}
