package broker

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// This node numbers the commands that it forwards to a group's leader, to assign the
// results. A number consists of a generation and a count. When the leader fails a command,
// it refuses all others of the same generation. This node starts a new generation when it
// gets the failure. So no command that was already sent can be applied after an earlier one
// has failed.
const (
	generationShift = 40
	submitHead      = 64 // estimated size of a PeerSubmit without its commands
)

// forwarded holds the commands that were sent to the leader and are not answered.
type forwarded struct {
	ops   map[uint64]op // by number
	bytes int
	next  uint64 // number of the next command
}

func (f *forwarded) add(ops []op) (first uint64) {
	first = f.next
	for _, o := range ops {
		o.number = f.next
		f.next++
		f.bytes += int(o.bytes)
		f.ops[o.number] = o
	}
	return first
}

// take removes and returns the command with this number.
func (f *forwarded) take(number uint64) (o op, ok bool) {
	o, ok = f.ops[number]
	f.bytes -= int(o.bytes)
	delete(f.ops, number)
	return o, ok
}

// takeAll removes and returns all commands in order.
func (f *forwarded) takeAll() []op {
	all := slices.SortedFunc(maps.Values(f.ops), func(a, b op) int { return cmp.Compare(a.number, b.number) })
	f.ops, f.bytes = map[uint64]op{}, 0
	return all
}

func (f *forwarded) renew() { f.next = (f.next>>generationShift + 1) << generationShift }

// nextSubmit returns the next batch to forward. The caller holds d.mu.
func (d *dispatcher) nextSubmit() (b *batch, first uint64, wait time.Duration) {
	take := d.queue.take
	switch full := d.b.o.ForwardBytes; {
	case d.sent.bytes >= full:
		return nil, 0, idleWake // an answer wakes the runner
	case d.sent.bytes >= full/2:
		take = d.queue.takeSmall // leave the rest of the limit for small batches
	}
	if left := d.holdTill - d.b.now(); left > 0 {
		return nil, 0, time.Duration(left)
	}
	d.requeueOwn()
	if b = take(); b == nil {
		return nil, 0, idleWake
	}
	d.roomMade()
	return b, d.sent.add(b.ops), 0
}

// forward sends a batch to the leader. It blocks while the link's outbox is full. The
// dispatcher's queue then fills up, and the readers of the connections wait.
func (d *dispatcher) forward(leader string, b *batch, first uint64) {
	s := transport.PeerSubmit{Group: d.id, First: first, Count: uint32(len(b.ops)), Commands: b.commands, Sessions: true}
	frame := transport.Frame{Op: transport.OpPeerSubmit, Payload: s.AppendTo(make([]byte, 0, len(s.Commands)+submitHead))}
	d.mu.Lock()
	d.queue.free(b) // sent has its operations, and the frame has its commands
	d.mu.Unlock()
	if err := d.b.o.Peers.Send(d.b.ctx, leader, frame); err != nil {
		d.b.log.Debug("commands not forwarded", "group", d.id, "leader", leader, "err", err)
		d.lostLeader(leader)
	}
}

// lostLeader fails all commands that were sent to the leader or wait for it, because the
// link is lost.
func (d *dispatcher) lostLeader(leader string) {
	d.mu.Lock()
	if d.mode != modeForward || d.info.Leader != leader {
		d.mu.Unlock()
		return
	}
	sent := d.failSent()
	queued := d.failQueue(api.CodeNoLeader)
	// PeerDown is called later. Until then this node's own commands would be sent, and
	// fail, again and again.
	d.holdTill = d.b.now() + holdNanos
	d.mu.Unlock()
	d.report(sent)
	d.report(queued)
}

// failSent fails all commands that were sent to the leader. The caller holds d.mu, and
// passes the result to report after it has released the lock.
func (d *dispatcher) failSent() failure {
	f := failure{code: api.CodeUnknownOutcome, ops: d.sent.takeAll()}
	d.sent.renew()
	d.breakHandles(f.ops)
	d.keepOwn(f.ops)
	return f
}

// forwardedTimes limits the commands from other nodes in the queue, as a multiple of
// SubmitQueueBytes. Above it the leader refuses publishes, and commits that need room. The
// nodes limit what they send by ForwardBytes. All other commands are accepted, because they
// free space and their senders do not retry.
const forwardedTimes = 4

// takeSubmit queues the commands that another node forwarded to this leader. It never waits
// for room, because the link also carries results.
func (p *peer) takeSubmit(payload []byte) error {
	var s transport.PeerSubmit
	if err := s.Decode(payload); err != nil {
		return err
	}
	d := p.b.dispatchers[s.Group]
	if d == nil {
		return transport.Errorf(api.CodeNotFound, "group %d", s.Group)
	}
	g := newGrouping(d)
	growing := d.submitNeedsRoom(&s)
	number := s.First
	var malformed error
	now := p.b.now()
	key := flowKey{peer: p}
	c := wire.NewCursor(s.Commands)
	d.mu.Lock()
	for i := range int(s.Count) {
		from := c.Offset()
		content := c.Bytes() // Decode has checked that it is a binary
		o := op{peer: p, number: number, since: now}
		number++
		if len(content) == 0 || !mayForward(command.Kind(content[0])) {
			malformed = transport.Errorf(api.CodeMalformed, "command %d of %d", i, s.Count)
			g.peerResult(&o, refusal(api.CodeMalformed, "this command is not one of a client"))
			continue
		}
		o.kind = command.Kind(content[0])
		command := s.Commands[from:c.Offset()]
		needsRoom := func() bool {
			if i < len(growing) {
				return growing[i]
			}
			_, may := commandNeedsRoom(o.kind, command)
			return may
		}
		if r, refused := d.refusePeer(&o, needsRoom); refused {
			g.peerResult(&o, r)
			continue
		}
		if s.Sessions {
			key.session = sessionOf(content)
		}
		d.queue.add(key, o, func(b []byte) []byte { return append(b, command...) })
	}
	d.mu.Unlock()
	d.signal()
	g.flush()
	return malformed
}

// sessionOf returns the session of a client's command, which follows the kind.
func sessionOf(content []byte) (id api.SessionID) {
	c := wire.NewCursor(content[1:])
	copy(id[:], c.Bytes())
	return id
}

// refusePeer returns the refusal of a forwarded command, if it cannot be accepted. The
// caller holds d.mu.
func (d *dispatcher) refusePeer(o *op, needsRoom func() bool) (transport.Result, bool) {
	if d.mode != modeLead || o.number>>generationShift < d.refused[o.peer] {
		d.refused[o.peer] = max(d.refused[o.peer], o.number>>generationShift+1)
		return refusal(api.CodeNotLeader, ""), true
	}
	if r, pressed := d.alarmRefusal(); pressed && needsRoom() {
		return r, true
	}
	if d.queue.bytes > forwardedTimes*d.b.o.SubmitQueueBytes && needsRoom() {
		r := refusal(api.CodeBusy, "the leader's queue is full")
		r.Cause = api.CauseOutbox
		return r, true
	}
	return transport.Result{}, false
}

// LeaderChanged reports the leader of a group as far as this node knows. self is true when
// this node leads and has applied the first entry of its term. Call LeaderChanged in the
// order of the changes, from one goroutine for each group, and not before New has returned.
func (b *Broker) LeaderChanged(group uint32, info transport.GroupInfo, self bool) {
	if d := b.dispatchers[group]; d != nil {
		d.leaderChanged(info, self)
	}
}

// leaderChanged sets the leader. A new leader reads the figures from the state, because
// those of its last term are outdated.
func (d *dispatcher) leaderChanged(info transport.GroupInfo, self bool) {
	var now figures
	if self {
		now = d.figuresNow() // without d.mu, because an entry may block the state
	}
	d.reroute(func() {
		if self && !d.self {
			d.bodyBytes, d.missedBefore = now.bodies, &now.missed
			d.backlog = backlog{}
			d.backlog.update(now.backlog, d.b.o.BacklogLimit)
		}
		d.info, d.self = info, self
	})
}

// figures are what a new leader reads from the state.
type figures struct {
	bodies  int64 // bytes of message bodies in memory
	backlog int64 // memory of the messages besides their bodies
	missed  misses
}

func (d *dispatcher) figuresNow() (f figures) {
	d.group.View(func(s *fsm.View) {
		f.bodies, f.backlog = int64(s.Bodies().Held()), int64(s.MessageMemory())
		f.missed.update(s.MissedTotal(), s.MissedCounts())
	})
	return f
}

// reroute applies a change and then decides where the commands of the group go. If that is
// another node, it fails all commands in flight in order, and asks the clients to attach
// again.
func (d *dispatcher) reroute(change func()) {
	d.mu.Lock()
	before, leader, term := d.mode, d.info.Leader, d.info.Term
	change()
	d.mode = d.modeNow()
	if d.mode == before && d.info.Leader == leader && d.info.Term == term {
		d.mu.Unlock()
		return
	}
	d.resetRoute()
}

// leaderRestarted handles the report that the leader started to lead again in the same
// term. The first entry of such a leader detaches every session.
func (d *dispatcher) leaderRestarted(leader string) {
	d.mu.Lock()
	if d.mode != modeForward || d.info.Leader != leader {
		d.mu.Unlock()
		return
	}
	d.resetRoute()
}

// resetRoute fails all commands in flight and asks the clients to attach again. Until they
// do, their operations are refused. An entry in flight may be lost, and later operations of
// its sessions must not be applied before it. The caller holds d.mu; resetRoute unlocks it.
func (d *dispatcher) resetRoute() {
	sent := d.failSent()
	queued := d.failQueue(api.CodeNotLeader)
	handles := d.sessions.all()
	for _, h := range handles {
		h.broken = true
	}
	// Entries for existing links stay, because frames that were sent before the failure may
	// still arrive.
	maps.DeleteFunc(d.refused, func(p *peer, _ uint64) bool { return p.ctx.Err() != nil })
	d.holdTill = 0
	restarted := false
	if d.mode == modeLead {
		// The deadlines of the state are unknown until the first entry of this term.
		d.clock = clockUnknown
		restarted = d.ledTerm == d.info.Term
		d.ledTerm = d.info.Term
	}
	mode, info := d.mode, d.info
	d.b.rules.routeChanged()
	d.roomMade()
	d.mu.Unlock()
	d.report(sent)
	d.report(queued)
	if restarted {
		d.announceRestart()
	}
	d.b.log.Info("route changed", "group", d.id, "leader", info.Leader, "term", info.Term, "leads", mode == modeLead)
	if mode == modeNone {
		// Clients that only wait for deliveries would not notice otherwise.
		info.Leader, info.LeaderAddr = "", ""
	}
	for _, h := range handles {
		h.conn.askReattach(h.number, info)
	}
	d.signal()
}

// announceRestart reports to the other nodes that this node started to lead again in the
// same term. They cannot detect it, because neither the leader nor the term has changed.
func (d *dispatcher) announceRestart() {
	for _, p := range d.b.allPeers() {
		d.b.relay(d, p.name, &output{restarted: true})
	}
}

// modeNow returns the mode for the current leader and links. The caller holds d.mu.
func (d *dispatcher) modeNow() mode {
	switch {
	case d.closed:
		return modeNone
	case d.self:
		return modeLead
	case d.info.Leader == "" || d.info.Leader == d.b.o.Node:
		return modeNone
	case d.b.peerIsUp(d.info.Leader):
		return modeForward
	}
	return modeNone
}
