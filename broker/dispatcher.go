package broker

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// mode determines where a dispatcher sends its commands.
type mode uint8

const (
	modeNone    mode = iota // no reachable leader: commands are refused
	modeLead                // this node leads: commands are proposed
	modeForward             // commands are forwarded to the leader
)

// dispatcher sends the commands of clients to the leader of one Raft group. It has a queue
// of commands, and tracks those in flight. The runner goroutine empties the queue; the
// collector goroutine waits for the entries (collect.go).
type dispatcher struct {
	b     *Broker
	group Group
	id    uint32

	wake      chan struct{} // capacity 1: there is work for the runner
	proposals chan proposal // from the runner to the collector; has room for all proposals in flight

	mu            sync.Mutex
	mode          mode
	info          transport.GroupInfo // the last reported leader
	self          bool                // this node leads
	queue         queue
	roomFreed     chan struct{} // closed when the queue has room again; nil if no reader waits
	closed        bool
	inFlight      int   // number of proposals in flight
	largeInFlight int   // number of those with more than smallBytes
	mixedSeen     int64 // broker time of the last turn with other commands than bulk publishes
	holdTill      int64 // broker time until which nothing is proposed after a failure
	clock         clockState
	ledTerm       uint64       // the last term in which this node led
	sent          forwarded    // commands sent to the leader
	own           []ownCommand // commands of the broker itself, to be repeated
	refused       map[*peer]uint64

	// Both are as of the last entry whose answers may have been sent.
	bodyBytes int64 // size of the state's message bodies in memory
	backlog   backlog

	missedBefore *misses // missed messages when this node began to lead; nil: the watch has them

	lagging  atomic.Bool  // the state is far behind the log, at the last check
	slow     atomic.Bool  // writes to the log are slow, at the last check
	relieved atomic.Int64 // broker time of the last transfer of leadership because of an alarm or warning, from or to this node; 0: never

	bodiesFull atomic.Bool // as of the last log line; used by watchPressure
	missed     missWatch
	leases     leaseClock

	backlogLogged bool // as of the last log line; used by watchPressure

	sessions sessions
}

const (
	// ownMax limits the waiting commands of the broker itself. The first entry of a new
	// leader makes them unnecessary anyway.
	ownMax = 1 << 14
	// bulkFactor is how many times larger entries are while all clients publish much.
	bulkFactor = 4
	// joinMax is how long after an entry the next one may wait for more commands.
	joinMax = 5 * time.Millisecond
	// holdNanos is how long a dispatcher waits after a failure. Clients and the broker
	// retry soon after a failure, and a retry should not fail as well.
	holdNanos = int64(20e6)
)

func newDispatcher(b *Broker, g Group) *dispatcher {
	d := &dispatcher{
		b: b, group: g, id: g.ID(),
		wake:      make(chan struct{}, 1),
		proposals: make(chan proposal, b.o.EntriesInFlight+1),
		refused:   map[*peer]uint64{},
		sessions:  newSessions(),
		sent:      forwarded{ops: map[uint64]op{}},
	}
	d.queue = newQueue(b.o.EntryBytes)
	return d
}

func (d *dispatcher) signal() { signal(d.wake) }

// submit queues a command of a local connection's session. It waits while the session has
// too many bytes in the queue or the queue is full. The connection is not read in the
// meantime. If the command is refused, submit returns the refusal and false.
func (d *dispatcher) submit(o op, session api.SessionID, x command.Command) (transport.Result, bool) {
	o.kind = x.Kind()
	key := flowKey{session: session}
	for {
		d.mu.Lock()
		if r, refused := d.refuse(&o); refused {
			d.mu.Unlock()
			return r, false
		}
		if d.hasRoom(key, &o) {
			d.queue.add(key, o, func(b []byte) []byte { return command.Append(b, x) })
			d.mu.Unlock()
			d.signal()
			return transport.Result{}, true
		}
		if d.roomFreed == nil {
			d.roomFreed = make(chan struct{})
		}
		space := d.roomFreed
		d.mu.Unlock()
		select {
		case <-space:
		case <-o.conn.done:
			return refusal(api.CodeShuttingDown, ""), false
		}
	}
}

// hasRoom reports whether a session may queue another command. A full queue still accepts a
// small command of a session that has none there. The caller holds d.mu.
func (d *dispatcher) hasRoom(key flowKey, o *op) bool {
	waiting := d.queue.waiting(key)
	if d.queue.bytes >= d.b.o.SubmitQueueBytes {
		return waiting == 0 && o.cost <= smallBytes
	}
	return waiting < d.b.o.SessionQueueBytes
}

// refuse returns the refusal of a command, if it cannot be accepted now. The caller holds
// d.mu.
func (d *dispatcher) refuse(o *op) (transport.Result, bool) {
	h := o.handle
	switch {
	case d.closed:
		return refusal(api.CodeShuttingDown, "this node is stopping"), true
	case d.mode == modeNone:
		if h != nil {
			h.broken = true
		}
		return refusal(api.CodeNoLeader, "no leader is known"), true
	case h != nil && o.kind == command.KindAttach:
		h.broken = false
	case h != nil && h.broken:
		return refusal(api.CodeNoLeader, "attach again: an operation before this one failed"), true
	}
	if o.needsRoom {
		return d.alarmRefusal()
	}
	return transport.Result{}, false
}

// submitOwn queues a command of the broker itself. It is never refused, and is repeated
// until the state machine has answered it.
func (d *dispatcher) submitOwn(o ownCommand) {
	d.mu.Lock()
	d.addOwn(o)
	d.mu.Unlock()
	d.signal()
}

// addOwn queues o, or keeps it until there is a leader. The caller holds d.mu.
func (d *dispatcher) addOwn(o ownCommand) {
	switch {
	case d.closed:
	case d.mode == modeNone:
		if len(d.own) < ownMax {
			d.own = append(d.own, o)
		}
	case o.kind == command.KindDetachNode: // before the commands of the node's new link
		d.queue.push(op{own: &o, kind: o.kind, since: d.b.now()}, o.command)
	default:
		d.queue.add(flowKey{session: o.session}, op{own: &o, kind: o.kind, since: d.b.now()},
			func(b []byte) []byte { return append(b, o.command...) })
	}
}

// roomMade wakes the readers that wait for room. The caller holds d.mu.
func (d *dispatcher) roomMade() {
	if d.roomFreed != nil {
		close(d.roomFreed)
		d.roomFreed = nil
	}
}

const idleWake = time.Minute // the longest pause of a runner

// proposal is an entry in flight.
type proposal struct {
	batch *batch // nil: the entry only advances the clocks
	wait  func() (fsm.Applied, error)
	since int64
}

// run is the runner goroutine. Only it proposes and forwards commands.
func (d *dispatcher) run() {
	defer close(d.proposals)
	timer := time.NewTimer(idleWake)
	defer timer.Stop()
	for {
		timer.Reset(d.dispatch())
		select {
		case <-d.wake:
		case <-timer.C:
		case <-d.b.ctx.Done():
			d.stop()
			return
		}
	}
}

// dispatch sends everything that can be sent now. It returns how long to wait before the
// next call.
func (d *dispatcher) dispatch() time.Duration {
	for {
		d.mu.Lock()
		switch d.mode {
		case modeLead:
			b, wait := d.nextEntry()
			d.mu.Unlock()
			if wait > 0 {
				return wait
			}
			d.propose(b)
		case modeForward:
			b, first, wait := d.nextSubmit()
			leader := d.info.Leader
			d.mu.Unlock()
			if wait > 0 {
				return wait
			}
			d.forward(leader, b, first)
		default:
			d.mu.Unlock()
			return idleWake
		}
	}
}

// nextEntry returns the next batch to propose. A nil batch without a wait is an entry that
// only advances the clocks. The caller holds d.mu.
func (d *dispatcher) nextEntry() (*batch, time.Duration) {
	now := d.b.now()
	take := func() *batch { return d.queue.takeUpTo(d.entryBytes(now)) }
	switch full := d.b.o.EntriesInFlight; {
	case d.largeInFlight >= full && d.inFlight == d.largeInFlight:
		take = d.queue.takeSmall // a small entry need not wait for large ones
	case d.largeInFlight >= full, d.inFlight > full, d.inFlight == full && d.largeInFlight == 0:
		return nil, idleWake // the collector wakes the runner
	}
	if left := d.holdTill - now; left > 0 {
		return nil, time.Duration(left)
	}
	d.requeueOwn()
	if wait := d.joinWait(now); wait > 0 {
		return nil, wait
	}
	if b := take(); b != nil {
		if d.queue.mixed {
			d.queue.mixed, d.mixedSeen = false, now
		}
		d.roomMade()
		d.inFlight++
		if b.large() {
			d.largeInFlight++
		}
		d.clock.lastEntry = now
		return b, 0
	}
	// An entry in flight also advances the clocks, and its collector wakes the runner.
	if d.inFlight > 0 {
		return nil, idleWake
	}
	if wait := d.tickWait(now); wait > 0 {
		return nil, wait
	}
	d.inFlight++
	d.clock.lastEntry = now
	return nil, 0
}

// joinWait returns how long few commands wait for the entry in flight, so that they share the next
// one with others. Each entry costs every node an fsync, and would wait there for the one before it.
func (d *dispatcher) joinWait(now int64) time.Duration {
	if d.inFlight != 1 || d.queue.bytes == 0 || d.queue.bytes >= d.b.o.EntryBytes/2 {
		return 0
	}
	return joinMax - time.Duration(now-d.clock.lastEntry)
}

// onlyBulk is how long there must have been only bulk publishes before entries become larger.
const onlyBulk = 250 * time.Millisecond

// entryBytes returns the largest size of the next entry. Large entries cost less for each message,
// but consumers and clients that publish little wait for them.
func (d *dispatcher) entryBytes(now int64) int {
	if now-d.mixedSeen > int64(onlyBulk) {
		return bulkFactor * d.b.o.EntryBytes
	}
	return d.b.o.EntryBytes * 3 / 2 // a full batch of a client fits beside the acks of others
}

// requeueOwn queues the waiting commands of the broker itself. The caller holds d.mu.
func (d *dispatcher) requeueOwn() {
	owed := d.own
	d.own = nil
	for _, o := range owed {
		d.addOwn(o)
	}
}

func (d *dispatcher) propose(b *batch) {
	p := proposal{batch: b, since: d.b.now()}
	if b == nil {
		p.wait = d.group.Propose(nil, 0)
	} else {
		d.b.metrics.entryBytes.Observe(float64(len(b.commands)))
		d.b.metrics.entryOps.Observe(float64(len(b.ops)))
		p.wait = d.group.Propose(b.commands, len(b.ops))
	}
	d.proposals <- p
}

// stop refuses the queued commands when the broker closes.
func (d *dispatcher) stop() {
	d.mu.Lock()
	d.closed = true
	failed := failure{code: api.CodeUnknownOutcome, ops: d.sent.takeAll()}
	queued := d.failQueue(api.CodeShuttingDown)
	d.roomMade()
	d.mu.Unlock()
	d.report(failed)
	d.report(queued)
}

// decided subtracts an entry that is no longer in flight. The caller holds d.mu.
func (d *dispatcher) decided(b *batch) {
	d.inFlight--
	if b != nil && b.large() {
		d.largeInFlight--
	}
}

// op is a pending command and the receiver of its result. Exactly one of conn, peer and own
// is set.
type op struct {
	conn   *conn
	handle *handle     // of conn; nil for Open
	stream uint32      // of the request on conn
	event  *AuditEvent // for the audit log, without its outcome; nil for publishing and consuming

	peer   *peer  // the link to the node that forwarded the command
	number uint64 // number that the forwarding node gave the command

	own *ownCommand // a command of the broker itself

	needsRoom bool  // needs room, so it is refused while there is an alarm; only with conn
	bulk      bool  // a publish of a connection that has just published much; only with conn
	terms     terms // for the result; only with conn
	kind      command.Kind
	items     uint32 // number of messages, settles or changed messages
	cost      int32  // bytes that conn counts for the operation
	bytes     int32  // size of the command
	since     int64  // broker time in nanoseconds
}

// frees reports whether the operation frees space or credit and stores nothing.
func (o *op) frees() bool {
	switch o.kind {
	case command.KindSettle, command.KindCredit, command.KindCancel, command.KindEnd, command.KindDetach:
		return true
	}
	return false
}

// ownCommand is a command of the broker itself. It is repeated until the state machine has
// answered it.
type ownCommand struct {
	kind    command.Kind
	session api.SessionID // the session that it concerns; empty for a node
	command []byte
	result  chan transport.Result // capacity 1; if it is set, the command is not repeated
}

// refusal returns the result of an operation that did not reach the state machine or has an
// unknown outcome.
func refusal(code api.Code, detail string) transport.Result {
	r := transport.Result{Code: code, Detail: detail}
	if code.Retryable() {
		r.RetryAfterMs = retryAfterMillis
	}
	return r
}

// resultOf converts a result of the state machine to an answer for a client. Both share the
// items, so neither may change them.
func resultOf(r *fsm.Result) transport.Result {
	return transport.Result{
		Code: r.Code, Cause: r.Cause, RetryAfterMs: r.RetryAfterMs, Index: r.Index,
		Position: r.Position, Value: r.Value, Detail: r.Detail, Items: r.Items,
	}
}

// RaiseVersion proposes a new machine version for a group that this node leads. It does
// nothing if this node no longer leads the group, and does not retry if the entry is lost.
// Only the current leader knows whether every member supports the version.
func (b *Broker) RaiseVersion(group uint32, v command.Version) {
	d := b.dispatchers[group]
	if d == nil {
		return
	}
	d.mu.Lock()
	if d.mode == modeLead && !d.closed {
		d.queue.push(op{kind: command.KindVersion, since: d.b.now()}, command.Append(nil, &command.SetVersion{Version: v}))
	}
	d.mu.Unlock()
	d.signal()
}
