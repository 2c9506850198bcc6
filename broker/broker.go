package broker

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/broker/internal/audit"
	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Broker serves the clients of a node.
type Broker struct {
	o        Options
	log      *slog.Logger
	metrics  *metrics
	start    time.Time
	replicas replicas
	dispatch *dispatch.Node
	monitor  *monitor

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	loops  sync.WaitGroup // goroutines in the background
	serves sync.WaitGroup // calls of Serve

	rules    nodeRules
	limits   userLimits
	failures loginFailures
	auditLog *audit.Log
	slots    slots // of the encrypted connections

	connsMu    sync.Mutex
	conns      map[*conn]struct{}
	sockets    map[net.Conn]bool // of the connections; true after Hello
	helloCount int               // number of connections after Hello
	draining   bool
	connEnded  chan struct{} // capacity 1: a connection has ended
}

// New starts a broker. It refuses the operations of clients until LeaderChanged reports a
// leader.
func New(o Options) (*Broker, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o = withDefaults(o)
	ctx, cancel := context.WithCancel(context.Background())
	b := &Broker{
		o: o, log: o.Logger, start: time.Now(),
		replicas: replicas{},
		ctx:      ctx, cancel: cancel,
		conns:     map[*conn]struct{}{},
		sockets:   map[net.Conn]bool{},
		connEnded: make(chan struct{}, 1),
		rules:     nodeRules{changed: make(chan struct{}, 1), compare: make(chan struct{}, 1)},
		limits:    userLimits{users: map[string]*usage{}},
		failures:  loginFailures{counts: map[failureKey]failureCount{}},
	}
	b.metrics = newMetrics(b)
	b.auditLog = audit.New(audit.Options{Handler: o.Audit.Handler(), Faults: o.Refusals, Lost: b.metrics.auditLost})
	b.dispatch = dispatch.NewNode(ctx, dispatch.Options{
		Node: o.Node, Logger: o.Logger, Refusals: o.Refusals, Metrics: b.metrics.entries,
		Now: b.now, Send: o.Peers.Send, MayForward: mayForward,
		EntryBytes: o.EntryBytes, EntriesInFlight: o.EntriesInFlight,
		SubmitQueueBytes: o.SubmitQueueBytes, SessionQueueBytes: o.SessionQueueBytes, ForwardBytes: o.ForwardBytes,
		MemoryLimit: o.MemoryLimit, BacklogLimit: o.BacklogLimit,
	})
	b.monitor = &monitor{o: &b.o, log: b.log, now: b.now, replicas: b.replicas, diskFree: b.metrics.diskFree, diskMinimum: b.metrics.diskLow}
	for _, g := range o.Groups {
		rep := &replica{id: g.ID(), group: g}
		rep.dispatcher = b.dispatch.Open(g, dispatch.GroupOptions{
			Alarms:       func() dispatch.Alarms { return b.monitor.alarms(rep) },
			RouteChanged: b.rules.routeChanged,
		})
		b.replicas[rep.id] = rep
	}
	b.rules.home = b.replicas[o.Groups[0].ID()]
	b.rules.refresh()
	b.loops.Go(func() { b.monitor.watchPressure(ctx) })
	b.loops.Go(func() { b.monitor.watchDisk(ctx) })
	b.loops.Go(func() { b.monitor.watchHealth(ctx) })
	for _, rep := range b.replicas {
		rep.setLeader(rep.group.Leader())
	}
	b.loops.Go(b.watchRules)
	b.loops.Go(b.watchLeader)
	return b, nil
}

// Collector returns the metrics of the broker.
func (b *Broker) Collector() prometheus.Collector { return b.metrics }

// QueueMetrics returns the metrics of the busiest queues.
func (b *Broker) QueueMetrics() prometheus.Gatherer { return b.metrics.queues }

// QueueMetricsOf returns the metrics of the queues whose names begin with prefix, at most
// 10,000 in a group.
func (b *Broker) QueueMetricsOf(prefix string) prometheus.Gatherer {
	return newQueueMetrics(b, prefix, prefixQueuesMax)
}

// LeaderChanged reports the leader of a group as far as this node knows. self is true when
// this node leads and has applied the first entry of its term. Call LeaderChanged in the
// order of the changes, from one goroutine for each group, and not before New has returned.
func (b *Broker) LeaderChanged(group uint32, info transport.GroupInfo, self bool) {
	if rep := b.replicas[group]; rep != nil {
		rep.setLeader(info, self)
	}
}

// RaiseVersion proposes a new machine version for a group that this node leads. It does
// nothing if this node no longer leads the group, and does not retry if the entry is lost.
// Only the current leader knows whether every member supports the version.
func (b *Broker) RaiseVersion(group uint32, v command.Version) {
	if rep := b.replicas[group]; rep != nil {
		rep.dispatcher.Propose(&command.SetVersion{Version: v})
	}
}

// PeerUp reports that the link to a node is up. Calls of PeerUp, PeerDown and PeerFrame for
// one node must not overlap.
func (b *Broker) PeerUp(node string) { b.dispatch.PeerUp(node) }

// PeerDown reports that the link to a node is lost. When it returns, the resulting commands
// are queued, so those of a new link come after them.
func (b *Broker) PeerDown(node string) { b.dispatch.PeerDown(node) }

// PeerFrame handles a frame of another node. It keeps the payload.
func (b *Broker) PeerFrame(node string, f transport.Frame) { b.dispatch.PeerFrame(node, f) }

// Alarms returns the names of a group's alarms on this node: backlog, memory, disk, lag.
func (b *Broker) Alarms(group uint32) []string {
	if rep := b.replicas[group]; rep != nil {
		return alarmNames(rep.dispatcher.Status().Alarms)
	}
	return nil
}

// Warnings lists the warnings of a group on this node by name: slow_disk, open_files.
func (b *Broker) Warnings(group uint32) []string {
	if rep := b.replicas[group]; rep != nil {
		return b.monitor.warnings(rep)
	}
	return nil
}

// now returns a monotonic time in nanoseconds since the start of the broker.
func (b *Broker) now() int64 { return int64(time.Since(b.start)) }

// Serve serves a client's connection after its preface was read. It returns when the
// connection is closed.
func (b *Broker) Serve(nc net.Conn, p transport.Preface) {
	b.accept(nc, p, caller{door: DoorTCP, remote: nc.RemoteAddr().String()})
}

func (b *Broker) accept(nc net.Conn, p transport.Preface, from caller) {
	if !b.addConn(nc) {
		b.refuseStopping(nc)
		return
	}
	defer b.removeConn(nc)
	b.serve(nc, p, from)
}

// addConn registers a connection. It returns false if the broker is stopping.
func (b *Broker) addConn(nc net.Conn) bool {
	b.connsMu.Lock()
	defer b.connsMu.Unlock()
	if b.ctx.Err() != nil || b.draining {
		return false
	}
	b.sockets[nc] = false
	b.serves.Add(1)
	return true
}

// adminReserve is the number of connections above ConnectionsMax that only the built-in administrator
// can open, to close the connections of others.
const adminReserve = 4

// acceptHello counts a connection with a valid Hello. It returns an error if there are too
// many connections.
func (b *Broker) acceptHello(nc net.Conn, user string) error {
	limit := b.o.ConnectionsMax
	if user == access.AdminUser {
		limit += adminReserve
	}
	b.connsMu.Lock()
	defer b.connsMu.Unlock()
	if b.helloCount >= limit {
		return transport.Errorf(api.CodeLimit, "too many connections")
	}
	if err := transport.HandshakeDone(nc); err != nil {
		return err
	}
	b.sockets[nc] = true
	b.helloCount++
	return nil
}

func (b *Broker) removeConn(nc net.Conn) {
	b.connsMu.Lock()
	if b.sockets[nc] {
		b.helloCount--
	}
	delete(b.sockets, nc)
	b.connsMu.Unlock()
	signal(b.connEnded)
	b.serves.Done()
}

// drainPoll is how often Drain checks whether only idle clients are left.
const drainPoll = 20 * time.Millisecond

// drainGrace is how long Drain waits for idle clients to follow a GoAway.
const drainGrace = time.Second

// Drain asks all clients to connect to another node, and refuses new ones. It returns when
// all have left, when only idle clients remain after drainGrace, or when ctx ends.
// Operations that have arrived are completed.
func (b *Broker) Drain(ctx context.Context) error {
	b.connsMu.Lock()
	b.draining = true
	conns := make([]*conn, 0, len(b.conns))
	for c := range b.conns {
		conns = append(conns, c)
	}
	b.connsMu.Unlock()
	away := b.goAway()
	for _, c := range conns {
		c.sender.askLeave(away)
	}
	poll := time.NewTicker(drainPoll)
	defer poll.Stop()
	idleAt := time.Now().Add(drainGrace)
	for {
		left, busy := b.remaining()
		if left == 0 || !busy && time.Now().After(idleAt) {
			return nil
		}
		select {
		case <-b.connEnded:
		case <-poll.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (b *Broker) remaining() (left int, busy bool) {
	b.connsMu.Lock()
	defer b.connsMu.Unlock()
	for c := range b.conns {
		busy = busy || c.sender.busy()
	}
	return len(b.sockets), busy
}

func (b *Broker) goAway() transport.GoAway {
	away := transport.GoAway{Message: "node " + b.o.Node + " is leaving"}
	for _, n := range b.o.Peers.Nodes() {
		if n.Node != b.o.Node {
			away.Nodes = append(away.Nodes, n)
		}
	}
	return away
}

// Close closes all connections and stops the broker. It waits for proposals in flight, so
// close the groups first, which decides them. The callbacks may still be called afterwards
// and have no effect.
func (b *Broker) Close() error {
	b.connsMu.Lock()
	b.cancel()
	for nc := range b.sockets {
		if err := nc.Close(); err != nil {
			b.log.Debug("close of a connection", "err", err)
		}
	}
	b.connsMu.Unlock()
	b.dispatch.Close()
	b.serves.Wait()
	b.loops.Wait()
	b.auditLog.Close()
	return nil
}

// Group is the part of a Raft group that the broker needs.
type Group interface {
	ID() uint32

	// Leader returns the leader as far as this node knows. self is true only while this
	// node leads and has applied the first entry of its term.
	Leader() (info transport.GroupInfo, self bool)

	// Propose replicates count encoded commands as one entry with the leader's clocks. With
	// count 0 the entry only advances the clocks. Propose copies the commands, so the
	// caller may reuse their memory. The returned function must be called. It blocks until
	// the entry is applied here, or its outcome is otherwise decided. Its error is a
	// *transport.Error: CodeUnknownOutcome means that the entry may have been applied,
	// every other code that it was not. Entries are appended in the order of the calls,
	// which must come from one goroutine.
	Propose(commands []byte, count int) func() (fsm.Applied, error)

	// View calls f with this node's state, between two entries. f must be fast and must
	// not keep references to the state.
	View(f func(*fsm.View))

	// Verify returns when this node is still the leader and has applied everything that was
	// committed before the call. A following View is linearizable.
	Verify(ctx context.Context) error

	// Lag returns how many entries of the log are not applied on this node yet.
	Lag() uint64

	// SlowLog reports whether the writes to this node's log are so slow that another node
	// should lead. It also returns the median duration of the last writes.
	SlowLog() (slow bool, median time.Duration)

	// Now returns the clocks that the next entry would have.
	Now() command.Clock
}

// Peers is the connection to the other nodes.
type Peers interface {
	// Send queues a frame. Frames to one node keep their order. Send blocks while the
	// link's outbox is full. An error means that the link is down; frames that were queued
	// before may be lost.
	Send(ctx context.Context, node string, f transport.Frame) error

	// Request sends a request to a node and returns the answer. The error is a
	// *transport.Error.
	Request(ctx context.Context, node, kind string, body []byte) ([]byte, error)

	// Nodes returns the known nodes, including this one.
	Nodes() []transport.NodeInfo
}

// Admin administers the cluster. The errors are *transport.Error.
type Admin interface {
	// Status describes the groups as their leaders see them. If stale is set, it describes
	// them as this node sees them.
	Status(ctx context.Context, stale bool) (transport.ClusterInfo, error)

	// Control changes the members or the leader of a group. It forwards the change to the
	// node that must perform it.
	Control(ctx context.Context, c transport.Control) (transport.QueryReply, error)
}

// signal wakes the goroutine that receives from c, which must have capacity 1.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
