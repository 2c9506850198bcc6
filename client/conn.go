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
	"github.com/ferrymq/ferrymq/transport/route"
)

// A Conn itself sends nothing. For each shard that it uses it has a shardConn, whose manager goroutine dials a node,
// keeps the session attached and sends the operations. The Conn has what these share, and starts and ends them.

// closeTimeout limits how long Close waits for its last frames to be sent.
const closeTimeout = 500 * time.Millisecond

// Conn is a connection to a cluster. It is safe for concurrent use, and one Conn is enough
// for a process. It follows the leader and reconnects automatically. Its session prevents
// that a reconnect publishes or settles a message twice.
//
// In a cluster with shards, a Conn sends each operation to the shard that owns its name. It
// has a network connection and a session for each shard that it uses. A shard without a
// leader does not delay the others. Callbacks keep their order only within a shard.
type Conn struct {
	opts       options
	addrs      []string   // of the URL
	main       *shardConn // to the shard "main"; it exists from the start
	shardConns shardConnSet
	router     router  // knows which shard owns a name
	window     *window // limits the messages in flight
	status     status  // see State
	owner      owner   // the ID and secret of the sessions
	blocks     blocks  // counts the shard connections whose publishes are blocked

	ended context.Context // see Done
	end   context.CancelCauseFunc

	ctx        context.Context // ends with Close
	cancel     context.CancelFunc
	goroutines sync.WaitGroup // all goroutines that run no user code
	closing    sync.Once
	ready      chan struct{} // closed after the first answer of a node
	readyOnce  sync.Once
	refused    chan *Error // capacity 1: every node refused the first connection with a final error

	contact   atomic.Pointer[contact] // nil before the first handshake
	inProcess atomic.Bool             // the node is in this process, and has verified the checksums of its records
	inboxes   inboxes                 // the reply queues of this Conn
	watches   *watches                // the callers that wait for messages to take
	tracing   sync.Mutex              // held while a manager calls the function of WithAnswerFunc
}

// contact is the node with which any shard connection shook hands last. A new shard connection dials it first.
type contact struct {
	addr  string
	user  string
	nodes []transport.NodeInfo

	version int // the machine version that the node has reached; 0: its build does not report one
}

// Dial connects to a cluster. url has the form ferry://host:port,host:port and lists one or
// more nodes. With ferrys:// every connection uses TLS. With WithCredentials, url may be ""
// for the URL in the file. Dial returns after the first node has answered, after all nodes
// have refused the client with a final error, or when ctx ends. If a node does not answer
// within 250 ms, Dial also tries the next one. A reconnect does so after 500 ms.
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
	c := newConn(o, addrs)
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	select {
	case <-c.ready:
		// Without its routes, the first asynchronous publishes would go to the wrong shard. 0 asks for no particular
		// revision, only for the one that the node has named.
		c.router.catchUp(ctx, 0)
		if ctx.Err() == nil || !c.router.lags() { // fail only if the time is up and the routes are still missing
			return c, nil
		}
	case refusal := <-c.refused:
		return nil, join(refusal.about("dial", url), c.Close())
	case <-ctx.Done():
	}
	// The time is up. The outbox knows why nothing could be sent, and shares the window's mutex.
	c.window.mu.Lock()
	reason := c.main.out.reason
	c.window.mu.Unlock()
	return nil, errors.Join(localError(api.CodeTimeout, "dial", url, "", join(ctxError(ctx), reason)), c.Close())
}

// newConn returns a Conn that begins to dial.
func newConn(o options, addrs []string) *Conn {
	c := &Conn{opts: o, addrs: addrs, window: newWindow(&o), ready: make(chan struct{}), refused: make(chan *Error, 1)}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.ended, c.end = context.WithCancelCause(context.Background())
	c.owner.identity = newIdentity()
	if o.session != nil { // WithSession: continue the session of another process
		c.owner.identity = *o.session
	}
	c.watches = newWatches(c)
	c.main = newShardConn(c, route.Main, "")
	// Connect the parts. The router first loads its routes over the connection to the shard "main".
	c.status.report, c.shardConns.conn, c.router.conn, c.router.source = o.stateFunc, c, c, c.main
	c.shardConns.byGroup.Store(&map[uint32]*shardConn{route.Main: c.main})
	c.goroutines.Go(c.main.m.run)
	return c
}

// State returns the current state of the connection. With shards it is Reconnecting while the
// connection for any of them is lost.
func (c *Conn) State() State { return c.status.get() }

// Session returns the ID and secret of the session, for WithSession. They change if the
// session expires. In a cluster with shards they are the same in all shards and do not change
// then: the client opens a new session under the same ID.
func (c *Conn) Session() (id, secret [16]byte) {
	i := c.owner.current()
	return i.id, i.secret
}

// Node returns the name of the connected node, or "" while there is none. With shards it is
// the node of the connection for the shard "main".
func (c *Conn) Node() string { return c.main.nodeName() }

// User returns the user that the last connected node has logged in: "anonymous" without
// credentials, and "" if the node runs a build without users.
func (c *Conn) User() string { return c.contact.Load().user }

// Ping sends a ping to the connected node and returns the round-trip time.
func (c *Conn) Ping(ctx context.Context) (time.Duration, error) {
	start := time.Now()
	// A ping can be sent twice without harm (repeat), and needs no leader (local).
	_, err := c.roundTrip(ctx, &rpc{op: transport.OpPing, name: "ping", repeat: true, local: true})
	return time.Since(start), err
}

// Flush waits until everything that was published and settled before the call is answered
// and its callbacks have returned. For PublishUnconfirmed it only waits until the messages
// are sent.
func (c *Conn) Flush(ctx context.Context) error {
	// seal marks the end of the work so far, so that later publishes and settles do not prolong the wait. over is
	// closed when that work is complete, and is nil if it is already.
	over := c.window.seal()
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
	var consumers []*Consumer
	var err error
	// First all consumers stop starting messages. Then Drain waits for all of them at the same time.
	for _, sc := range c.shardConns.all() {
		stopped, failed := onManager(ctx, sc, func(m *manager) []*Consumer {
			for _, k := range m.consumers {
				k.stop()
			}
			return slices.Collect(maps.Values(m.consumers))
		})
		consumers = append(consumers, stopped...)
		if failed != nil && !errors.Is(failed, ErrOtherShard) { // a deleted shard has nothing left to drain
			err = failed
		}
	}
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
	c.closing.Do(func() {
		c.end(closedError("", "")) // first, so that a caller whose operation fails can ask Err why
		c.shardConns.close()
		c.cancel()
		c.goroutines.Wait()
		c.status.close()
	})
	return nil
}

func closedError(op, resource string) *Error { return errorf(codeClosed, op, resource, "") }

// bounded adds the request timeout to a context without a deadline.
func (c *Conn) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.opts.requestTimeout)
}

// greeted handles the handshake of a shard connection's new link. It runs on that shard connection's manager.
func (c *Conn) greeted(sc *shardConn, to *link) {
	sc.node.Store(new(to.hello.Node))
	c.contact.Store(&contact{addr: to.addr, user: to.hello.Principal, nodes: to.hello.Nodes, version: int(to.hello.MachineVersion)})
	c.router.greeted(sc, &to.hello)
	c.readyOnce.Do(func() { close(c.ready) }) // lets Dial return
}
