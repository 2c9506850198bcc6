package dispatch

import (
	"cmp"
	"maps"
	"slices"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// A node that does not lead forwards the commands of its clients to the leader, in PeerSubmit frames. This file
// has both sides: the sender remembers the unanswered commands (forwarded, answerForwarded), and the leader
// checks and queues them (takeSubmit).
//
// The sender numbers the commands, to match the results. It does not wait for results, so when one command
// fails, later ones are already on their way, and these must not be applied. Therefore a number consists of a
// generation and a count. When the leader fails a command, it refuses all further ones of that generation. The
// sender starts a new generation when it gets the failure.
//
// Example: a node sends 0/7 and 0/8. The entry with 0/7 fails, so the leader refuses 0/8 when it arrives. The
// clients attach again and repeat their commands, which are sent from 1/0 on.

const (
	generationShift = 40 // the bits of a number above these are its generation
	submitHead      = 64 // estimated size of a PeerSubmit without its commands
)

// forwarded holds the commands that were sent to the leader and are not answered. A command is oversized if it
// exceeds an ordinary frame (frames.Oversized). Only one such command is in flight at a time. It does not count
// against the limit of bytes, so that other commands need not wait for it.
type forwarded struct {
	ops       map[uint64]op // by number
	bytes     int           // their total size, without an oversized command
	oversized bool          // one of the commands is oversized
	next      uint64        // number of the next command
}

// add numbers commands that are about to be sent, and returns the first number.
func (f *forwarded) add(ops []op) (first uint64) {
	first = f.next
	for _, o := range ops {
		o.number = f.next
		f.next++
		f.bytes += counted(int(o.bytes))
		f.oversized = f.oversized || frames.Oversized(int(o.bytes))
		f.ops[o.number] = o
	}
	return first
}

// take removes and returns the command with this number.
func (f *forwarded) take(number uint64) (o op, ok bool) {
	o, ok = f.ops[number]
	f.bytes -= counted(int(o.bytes))
	f.oversized = f.oversized && !frames.Oversized(int(o.bytes)) // at most one is in flight
	delete(f.ops, number)
	return o, ok
}

// takeAll removes and returns all commands in order.
func (f *forwarded) takeAll() []op {
	all := slices.SortedFunc(maps.Values(f.ops), func(a, b op) int { return cmp.Compare(a.number, b.number) })
	f.ops, f.bytes, f.oversized = map[uint64]op{}, 0, false
	return all
}

// renew starts the next generation.
func (f *forwarded) renew() { f.next = (f.next>>generationShift + 1) << generationShift }

// forwardedTimes limits the commands from other nodes in the queue, as a multiple of
// SubmitQueueBytes. Above it the leader refuses the commands that grow the backlog, such as
// publishes. It accepts all others, such as acks, because they free space and their senders do not
// retry. These are still bounded, since a node stops sending while ForwardBytes are unanswered.
const forwardedTimes = 4

// prepared is a forwarded command that the leader has refused, or completed with facts that only it has.
type prepared struct {
	refusal *transport.Result
	command []byte // nil: it is unchanged
	fanOut  fanOut
}

// prepareAll returns the refused and the completed commands by their position. The caller must not hold
// d.mu, because an entry may block the state.
func (d *Dispatcher) prepareAll(s *transport.PeerSubmit) (all map[int]prepared) {
	c := wire.NewCursor(s.Commands)
	var copies int64
	for i := range int(s.Count) {
		if p := d.prepare(c.Bytes(), copies); p.refusal != nil || p.command != nil || p.fanOut.memory > 0 {
			copies += p.fanOut.memory
			if all == nil {
				all = map[int]prepared{}
			}
			all[i] = p
		}
	}
	return all
}

// prepare checks or completes one forwarded command. Only those that store messages and a few other kinds
// need that, and no other is decoded. earlier is as for fanOutOf.
func (d *Dispatcher) prepare(content []byte, earlier int64) (p prepared) {
	if len(content) == 0 {
		return p
	}
	kind := command.Kind(content[0])
	others := []command.Kind{command.KindAmend, command.KindUnread, command.KindQueueCreate, command.KindSubscribe, command.KindKeep}
	if !storesMessages(kind) && !slices.Contains(others, kind) {
		return p
	}
	decoded, err := command.Decode(content)
	if err != nil { // the state machine refuses it
		return p
	}
	if storesMessages(kind) {
		p.fanOut, p.refusal = d.checkRoom(decoded, earlier)
	}
	switch x := decoded.(type) {
	case *command.Amend: // a move may need deduplication IDs and priorities, which the leader reads
		if p.refusal = d.moveRefusal(x); p.refusal == nil && d.o.PrepareAmend != nil {
			p.refusal = d.o.PrepareAmend(x)
		}
		if len(x.DedupIDs)+len(x.Priorities) > 0 {
			p.command = command.Append(nil, x)
		}
	case *command.QueueCreate:
		x.Room = d.queueRoom(x.Room)
		p.command = command.Append(nil, x)
	case *command.Subscribe:
		x.Room = d.queueRoom(x.Room)
		p.command = command.Append(nil, x)
	case *command.Keep:
		x.Room = d.o.KeepRoom()
		p.command = command.Append(nil, x)
	case *command.Unread: // without a Client, it claims that the leader could not read a message
		if x.Client == "" {
			p.refusal = new(frames.Refusal(api.CodeMalformed, "only the leader reports an unreadable message"))
		}
	case *command.Request: // only the leader knows whether a worker polls the queue
		x.Polled = d.o.Polled != nil && d.o.Polled(x.Queue)
		if x.Polled {
			p.command = command.Append(nil, x)
		}
	}
	return p
}

// queueRoom returns this leader's room in place of that of the forwarding node.
func (d *Dispatcher) queueRoom(theirs command.QueueRoom) command.QueueRoom {
	if theirs == command.RestoredRoom {
		return theirs
	}
	return d.o.QueueRoom()
}

// takeSubmit queues the commands that another node forwarded to this leader. It never waits
// for space in the queue, because the link also carries results.
func (p *peer) takeSubmit(payload []byte) error {
	var s transport.PeerSubmit
	if err := s.Decode(payload); err != nil {
		return err
	}
	d := p.node.groups()[s.Group]
	if d == nil {
		p.refuseUnserved(&s)
		return nil
	}
	p.noteSubmit(&s)
	g := newGrouping(d)
	// Both may read the state, so they come before the lock. Both are indexed by the position of the command.
	growing, outcomes := d.submitGrowsBacklog(&s), d.prepareAll(&s)
	number := s.First
	var malformed error
	c := wire.NewCursor(s.Commands)
	d.mu.Lock()
	// Generations that were refused before the group had a dispatcher stay refused.
	if lowest, ok := p.unserved[s.Group]; ok {
		d.refused[p] = max(d.refused[p], lowest)
		delete(p.unserved, s.Group)
	}
	for i := range int(s.Count) {
		from := c.Offset()
		content := c.Bytes() // Decode has checked that it is a binary
		o := op{peer: p, number: number}
		number++
		if len(content) == 0 || !p.node.o.MayForward(command.Kind(content[0])) {
			malformed = transport.Errorf(api.CodeMalformed, "command %d of %d", i, s.Count)
			g.peerResult(&o, frames.Refusal(api.CodeMalformed, "this command is not one of a client"))
			continue
		}
		o.Kind, o.Items, o.session = command.Kind(content[0]), messagesOf(content), sessionOf(content)
		command := s.Commands[from:c.Offset()]
		growsBacklog := func() bool {
			if i < len(growing) { // growing is empty if there was no alarm; the command alone then decides
				return growing[i]
			}
			_, may := commandGrowsBacklog(o.Kind, command)
			return may
		}
		if r, refused := p.refuse(d, &o, growsBacklog); refused {
			g.peerResult(&o, r)
			continue
		}
		outcome := outcomes[i]
		switch r, refused := d.copiesRefusal(outcome.fanOut); {
		case outcome.refusal != nil:
			g.peerResult(&o, *outcome.refusal)
			continue
		case refused:
			g.peerResult(&o, r)
			continue
		case outcome.command != nil:
			command = outcome.command
		}
		o.copies = int32(outcome.fanOut.memory)
		d.queue.add(flowKey{peer: p, session: o.session}, o, func(b []byte) []byte { return append(b, command...) })
	}
	d.mu.Unlock()
	d.signal()
	g.flush() // sends the refusals
	return malformed
}

// noteSubmit records how far the sender's replica has applied the log, and whether it takes repeats.
func (p *peer) noteSubmit(s *transport.PeerSubmit) {
	p.takesRepeats.Store(s.Repeats)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.applied[s.Group] = s.Applied
	if len(p.applied) > unservedMax {
		clear(p.applied) // most are of deleted shards
	}
}

// unservedMax limits the groups without a dispatcher whose refusals a link remembers.
const unservedMax = 16 * api.MaxShards

// refuseUnserved answers commands for a group that this node does not serve yet, or no longer. If it
// leads that group soon, it refuses the rest of their generation, too.
func (p *peer) refuseUnserved(s *transport.PeerSubmit) {
	if len(p.unserved) >= unservedMax { // bounds the memory
		clear(p.unserved)
	}
	item := new(Output)
	for i := range uint64(s.Count) {
		item.Results = append(item.Results, transport.PeerResult{Number: s.First + i, Result: frames.Refusal(api.CodeNotLeader, "")})
		p.unserved[s.Group] = max(p.unserved[s.Group], (s.First+i)>>generationShift+1) // the next generation
	}
	p.push(relayJob{group: s.Group, output: item})
}

// messagesOf returns the number of messages of a publish with more than smallBytes. The queue needs that
// number to limit the work of an entry. It returns 0 for other commands, which saves decoding them: the queue
// then estimates the number from their size (itemBytes).
func messagesOf(content []byte) uint32 {
	if len(content) <= smallBytes {
		return 0
	}
	switch decoded, _ := command.Decode(content); x := decoded.(type) {
	case *command.Publish:
		return x.Count
	case *command.Route:
		return x.Count
	}
	return 0
}

// sessionOf returns the session of a client's command, which follows the kind.
func sessionOf(content []byte) (id api.SessionID) {
	c := wire.NewCursor(content[1:])
	copy(id[:], c.Bytes())
	return id
}

// refuse returns the refusal of a forwarded command, if it cannot be accepted. The
// caller holds d.mu.
func (p *peer) refuse(d *Dispatcher, o *op, growsBacklog func() bool) (transport.Result, bool) {
	// This node does not lead, or an earlier command of the generation has failed. In both cases the rest of the
	// generation must be refused too.
	if d.route != Leads || o.number>>generationShift < d.refused[p] {
		d.refused[p] = max(d.refused[p], o.number>>generationShift+1)
		return frames.Refusal(api.CodeNotLeader, ""), true
	}
	if r, pressed := d.alarmRefusal(); pressed && growsBacklog() {
		return r, true
	}
	if d.queue.bytes > forwardedTimes*d.node.part(d.node.o.SubmitQueueBytes) && growsBacklog() {
		r := frames.Refusal(api.CodeBusy, "the leader's queue is full")
		r.Cause = api.CauseOutbox
		return r, true
	}
	return transport.Result{}, false
}

// answerForwarded assigns the leader's results to the forwarded commands.
func (d *Dispatcher) answerForwarded(g *grouping, results []transport.PeerResult) {
	if len(results) == 0 {
		return
	}
	answered := make([]forwardedAnswer, 0, len(results))
	var queued failure
	now := d.node.o.Now()
	d.mu.Lock()
	for i := range results {
		// A command is missing if it has already failed here, for example at a change of the leader.
		if o, ok := d.sent.take(results[i].Number); ok {
			answered = append(answered, forwardedAnswer{o, &results[i].Result})
		}
	}
	// After a failure, start a new generation and pause. The queued commands must not overtake the failed one.
	if d.breakAnswered(answered) {
		d.sent.renew()
		d.holdTill = now + holdNanos
		queued = d.failQueue(api.CodeNotLeader)
	}
	d.mu.Unlock()
	d.signal()
	for i := range answered {
		a := &answered[i]
		if a.op.Receiver == nil { // the broker's own command, for which nobody waits
			continue
		}
		a.result.Code = frames.ToClient(a.result.Code)
		g.answered(&a.op, a.result, now)
	}
	d.report(queued)
}

// forwardedAnswer is the leader's answer to a forwarded command.
type forwardedAnswer struct {
	op     op
	result *transport.Result
}

// isUndecided reports whether the state machine did not answer, so that the operation must
// be sent again. The codes up to 255 are those of the state machine.
func isUndecided(c api.Code) bool { return c > 255 && c.Retryable() }

// breakAnswered breaks the handles of operations that failed at the leader, like
// breakHandles. It reports whether one of them belongs to the current generation; the queue
// must then fail as well. The caller holds d.mu.
func (d *Dispatcher) breakAnswered(list []forwardedAnswer) (broken bool) {
	for i := range list {
		a := &list[i]
		if isUndecided(a.result.Code) {
			broken = broken || a.op.number>>generationShift == d.sent.next>>generationShift
			one := []op{a.op}
			d.breakHandles(one) // its client must attach again
			d.keepOwn(one)      // the broker's own command is repeated
		}
	}
	return broken
}
