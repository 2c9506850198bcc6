package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// shardConn is the part of a Conn that talks to one shard. Each shard is a Raft group with its own
// leader, and may fail by itself. So each has its own outbox, in which callers queue operations, and
// its own manager, the goroutine that sends them over its link (the network connection to one node) and
// session (which numbers them, so that none is applied twice). A shard connection follows
// the leader of its shard, and waits for no other shard connection.
//
// This file has its start and end, the ways to run a function on its manager, and the set of all shard
// connections of a Conn.
type shardConn struct {
	conn  *Conn
	group uint32 // the number of the shard's Raft group
	shard string // name; "" for main
	out   *outbox
	m     *manager

	ctx    context.Context // ends with the manager
	cancel context.CancelFunc
	stop   chan struct{}          // closed by end
	endErr *Error                 // why it ends; set before stop is closed
	node   atomic.Pointer[string] // see nodeName
	state  State                  // guarded by the mutex of the Conn's status

	blockedBy atomic.Uint32 // an api.Cause: see Internal.BlockedBy
	late      sync.Map      // from lateKey to chan []byte: the takes that wait for the body of a large message

	attemptAsks chan struct{} // has an element for each running call of askForAttempt
}

// newShardConn returns a shard connection whose manager does not run yet.
func newShardConn(c *Conn, group uint32, shard string) *shardConn {
	sc := &shardConn{
		conn: c, group: group, shard: shard, out: newOutbox(&c.opts, c.window),
		stop: make(chan struct{}), attemptAsks: make(chan struct{}, maxAttemptAsks),
	}
	sc.ctx, sc.cancel = context.WithCancel(c.ctx)
	sc.node.Store(new(""))
	sc.m = newManager(sc)
	return sc
}

func (sc *shardConn) isMain() bool { return sc.group == route.Main }

// nodeName returns the name of the linked node, or "".
func (sc *shardConn) nodeName() string { return *sc.node.Load() }

// named adds the name of the shard to an error, which may be nil.
func (sc *shardConn) named(err error) error {
	if err == nil || sc.isMain() {
		return err
	}
	return fmt.Errorf("shard %s: %w", sc.shard, err)
}

// end makes the manager end everything with err, and stop. It is called once.
func (sc *shardConn) end(err *Error) {
	sc.endErr = err
	close(sc.stop)
}

// endedError returns the error for an operation after the manager has ended.
func (sc *shardConn) endedError(op, resource string) *Error { return sc.endErr.about(op, resource) }

// do runs f on the manager's goroutine, and does not wait for it.
func (sc *shardConn) do(ctx context.Context, f func(*manager)) error {
	select {
	case sc.m.calls <- f:
		return nil
	case <-sc.m.done:
		return sc.endedError("", "")
	case <-ctx.Done():
		return localError(api.CodeTimeout, "", "", "", ctxError(ctx))
	}
}

// onManager runs f on the goroutine of the shard connection's manager and returns its result.
func onManager[T any](ctx context.Context, sc *shardConn, f func(*manager) T) (result T, err error) {
	answer := make(chan T, 1)
	if err := sc.do(ctx, func(m *manager) { answer <- f(m) }); err != nil {
		return result, err
	}
	select {
	case result = <-answer:
		return result, nil
	case <-sc.m.done:
		select { // f may have answered just before the manager ended
		case result = <-answer:
			return result, nil
		default:
			return result, sc.endedError("", "")
		}
	}
}

// shutdown ends the session and the link. It runs on the manager's goroutine.
func (m *manager) shutdown() {
	err := m.shardConn.endErr
	m.shardConn.cancel()
	// A dial in progress ends with the context, but may have made a link already.
	if m.dialer.dialing {
		if d := <-m.dialer.dialed; d.link != nil {
			m.closeLink(d.link)
		}
	}
	if l := m.link; l != nil {
		s := m.session
		// Only an attached session can be ended. It is attached in phaseLive. With WithFixedSession, the first
		// Attach is sent right behind the Open, so the session may be attached before either is answered.
		mayBeAttached := m.phase == phaseLive || (m.phase == phaseAttach && !s.opened)
		if mayBeAttached && m.opts.session == nil { // a session from WithSession outlives the Conn
			end := transport.End{Handle: s.handle}
			m.sendFrame(transport.OpEnd, m.newStream(), 0, end.AppendTo)
		}
		m.closeLink(l)
		m.link = nil
	}
	if err.misrouted() { // the shard was deleted (see endDeleted), so it had no queues any more
		for _, k := range m.consumers {
			// A consumer whose first attach is unanswered (started is set) is left to get err from endSession.
			if k.started == nil {
				k.end(errorf(api.CodeNotFound, "consume", k.queue, ""))
			}
		}
	}
	m.endSession(err)
	m.rpcs.end(err)
	m.shardConn.node.Store(new(""))
	if err.misrouted() {
		m.conn.status.set(m.shardConn, Connected, nil) // a deleted shard must not keep the Conn Reconnecting
	}
}

// closeLink closes the link after its queued frames are sent.
func (m *manager) closeLink(l *link) {
	l.cancel()
	if err := errors.Join(l.conn.CloseAfterFlush(closeTimeout), l.close()); err != nil {
		m.opts.logger.Debug("closing a link", "node", l.hello.Node, "error", err)
	}
}

// shardConnSet has the shard connections of a Conn, at most one for each shard. The shard connection of main exists from Dial
// until Close. The others are opened at their first use, and end with their shard.
type shardConnSet struct {
	conn    *Conn
	byGroup atomic.Pointer[map[uint32]*shardConn] // replaced under the mutex
	refusal atomic.Pointer[Error]                 // of the session in any shard connection; it holds for all

	mu     sync.Mutex
	closed bool
}

func (s *shardConnSet) all() map[uint32]*shardConn { return *s.byGroup.Load() }

// get returns the shard connection of a shard, and opens it if necessary. It returns nil if the routes have no
// such shard, or if the Conn is closed.
func (s *shardConnSet) get(group uint32) *shardConn {
	if sc := s.all()[group]; sc != nil {
		return sc
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	shard, exists := s.conn.router.current().shard(group)
	// Look again under the mutex: another goroutine may have opened it. Otherwise sc is nil here.
	if sc := s.all()[group]; sc != nil || !exists || s.closed {
		return sc
	}
	sc := newShardConn(s.conn, group, shard.name)
	sc.state = Connected               // the Conn stays Connected, unless this connection fails to connect
	sc.out.copyLimits(s.conn.main.out) // use the limits that main has learned, until a node names them
	if err := s.refusal.Load(); err != nil {
		sc.m.refuse(err)
	}
	next := maps.Clone(s.all())
	// Readers use the map without the mutex, so a changed copy replaces it.
	next[group] = sc
	s.byGroup.Store(&next)
	s.conn.goroutines.Go(sc.m.run)
	return sc
}

// linked returns a shard connection that has a link to another node than avoid: the preferred one if possible.
// Otherwise it returns one with a link to avoid. If none has a link, it returns preferred, or main if preferred
// has ended.
func (s *shardConnSet) linked(preferred *shardConn, avoid string) *shardConn {
	if isClosed(preferred.stop) {
		preferred = s.conn.main
	}
	best := preferred
	for _, sc := range s.all() {
		// A connection has a link if it has a node name. Replace best while it has none, or the avoided one.
		if node := best.nodeName(); sc.nodeName() != "" && (node == "" || node == avoid) {
			best = sc
		}
	}
	return best
}

// follow ends the shard connections of the shards that the routes no longer have. With WithSession it opens the
// shard connections of all others, because the former holder of the session must be fenced in each.
func (s *shardConnSet) follow(r *routes) {
	s.endDeleted(r)
	if s.conn.opts.session != nil && r != nil {
		for group := range r.shards {
			s.get(group)
		}
	}
}

// endDeleted ends the connections to the shards that r lacks. Once s.close has begun, it ends none: s.close ends
// them all, and a connection may be ended only once.
func (s *shardConnSet) endDeleted(r *routes) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := maps.Clone(s.all())
	for group, sc := range next {
		if _, exists := r.shard(group); !exists && !sc.isMain() && !s.closed {
			err := errorf(api.CodeUnsupported, "", "", "shard %s was deleted", sc.shard)
			err.Cause = api.CauseOtherShard // makes it misrouted, so that calls are repeated with new routes
			sc.end(err)
			delete(next, group)
		}
	}
	s.byGroup.Store(&next)
}

// refuse ends the sessions of all shard connections, after one was refused. It reports whether this is
// the first refusal.
func (s *shardConnSet) refuse(err *Error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.refusal.CompareAndSwap(nil, err) {
		return false
	}
	for _, sc := range s.all() {
		signal(sc.out.wake) // each manager reads refusal when it wakes
	}
	return true
}

// spawn runs f on a goroutine that Close waits for. It returns false if the Conn is closed.
func (s *shardConnSet) spawn(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.conn.goroutines.Go(f)
	}
	return !s.closed
}

// close ends all shard connections and waits for their managers. It is called once.
func (s *shardConnSet) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	for _, sc := range s.all() {
		sc.end(closedError("", ""))
	}
	for _, sc := range s.all() {
		<-sc.m.done
	}
}
