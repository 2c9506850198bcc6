package dispatch

import (
	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport"
)

// A client may be connected to any node, but its results and deliveries arise on the leader. The leader relays
// them to the client's node in PeerEvents frames. This file has both sides:
//
//   - On the leader, relay queues the output of an entry as a job. The link's goroutine (peer.run) sends the jobs
//     in order, and splits a large one into several frames. Output that needs the disk takes a detour (load.go).
//   - On the client's node, takeEvents passes the contents of a frame to the receivers.
//
// A frame without contents means that the leader has started to lead again in the same term (route.go).

const (
	relayFrameBytes = 1 << 20 // limit of a frame between nodes with several items
	relayFrameItems = 4096
)

// relayJob is the output of one entry that waits for the link to another node.
type relayJob struct {
	group      uint32
	dispatcher *Dispatcher // nil: this node does not serve the group, and the output has only refusals
	term       uint64      // the leader's Raft term
	output     *Output
	bytes      int64 // that the records of its deliveries take in memory
	repeats    bool  // it has several deliveries of a record, which a frame needs only once (share.go)
}

// relay queues the output of an entry for another node. If there is no link, the output is
// dropped. The sessions there are detached, and get their messages again when they attach.
// Consumers without acks lose them.
func (d *Dispatcher) relay(node string, item *Output) {
	p := d.node.peer(node)
	if p == nil {
		return
	}
	if item.link != nil && item.link != p {
		item.Results = nil // they answer commands of a former link, whose numbers may now mean other commands
	}
	d.mu.Lock()
	term := d.info.Term
	d.mu.Unlock()
	j := relayJob{group: d.id, dispatcher: d, term: term, output: item}
	p.limitRecords(&j)
	p.push(j)
}

func (p *peer) push(j relayJob) {
	p.waiting.Add(j.bytes)
	p.mu.Lock()
	p.queue = append(p.queue, j)
	p.mu.Unlock()
	signal(p.wake)
}

// run is the link's goroutine. It sends the queued jobs in order, until the link ends.
func (p *peer) run() {
	defer close(p.done)
	defer p.loaders.Wait()
	for {
		p.mu.Lock()
		jobs := p.queue
		p.queue = nil
		p.mu.Unlock()
		for i := range jobs {
			p.divert(&jobs[i]) // takes out the output of sessions that wait for the disk (load.go)
			if err := p.send(&jobs[i]); err != nil {
				p.node.o.Logger.Debug("relay ended", "node", p.name, "err", err)
				<-p.ctx.Done() // PeerDown ends the link
				return
			}
			p.finish(&jobs[i])
		}
		if len(jobs) > 0 { // more may have been queued meanwhile
			continue
		}
		select {
		case <-p.wake:
		case <-p.ctx.Done():
			return
		}
	}
}

// finish frees a job that was sent.
func (p *peer) finish(j *relayJob) {
	p.waiting.Add(-j.bytes)
	j.output.Release()
	*j = relayJob{}
}

// send sends the output of an entry to the node, in one frame unless it is too large.
func (p *peer) send(j *relayJob) error {
	frame := transport.PeerEvents{
		Group: j.group, Term: j.term,
		Results: make([]transport.PeerResult, 0, len(j.output.Results)), Deliveries: make([]transport.PeerDelivery, 0, len(j.output.Deliveries)),
	}
	size, limit := 0, relayFrameBytes // of frame
	inFrame := map[body.ID]bool{}     // its records that may have repeats
	announced := p.takesRepeats.Load()
	// reserve counts n bytes for the next item. If they do not fit, it first sends the frame and begins a new one.
	reserve := func(n int) error {
		items := contents(&frame)
		if items == 0 || (size+n <= limit && items < relayFrameItems) { // an empty frame takes an item of any size
			size += n
			return nil
		}
		err := p.sendEvents(&frame, size)
		clear(frame.Deliveries) // frees their records
		clear(frame.Answers)
		clear(inFrame)
		frame.Results, frame.Deliveries = frame.Results[:0], frame.Deliveries[:0]
		frame.Closed, frame.Answers = frame.Closed[:0], frame.Answers[:0]
		size = n
		return err
	}
	for i := range j.output.Results {
		r := &j.output.Results[i]
		if err := reserve(frames.ResultBytes(&r.Result)); err != nil {
			return err
		}
		frame.Results = append(frame.Results, *r)
	}
	for i := range j.output.Deliveries {
		d := &j.output.Deliveries[i]
		n := d.Size()
		rest := n - d.ref.Len() // without the record
		shares := j.repeats && mayRepeat(d, announced)
		// The frame already has this record, so the delivery joins it without one, even beyond the limit.
		if shares && inFrame[idOf(&d.Delivery)] && size+rest <= transport.LargeFrameMax && contents(&frame) < relayFrameItems {
			size, frame.Deliveries = size+rest, append(frame.Deliveries, d.PeerDelivery)
			continue
		}
		if d.dropped() { // the other node finds the record itself (records.go), so it takes no space here
			n -= int(d.RecordBytes)
		}
		// A loader has reserved the memory for records from files only up to relayFrameBytes.
		limit = relayFrameBytes
		if j.repeats && announced && !d.ref.InFile() {
			limit = repeatFrameBytes
		}
		if err := reserve(n); err != nil {
			return err
		}
		// A delivery whose record cannot be read is left out.
		if d.dropped() || p.read(d.ref, j.dispatcher, d.load) {
			frame.Deliveries = append(frame.Deliveries, d.PeerDelivery)
			if shares {
				inFrame[idOf(&d.Delivery)] = true
			}
		}
		d.drop() // only the frame keeps the record, so it is freed when the frame is sent
	}
	limit = relayFrameBytes
	if j.output.restarted { // such an output has nothing else, so the frame is empty
		return p.sendFrame(&frame, 0) // an empty frame announces the restart
	}
	for _, x := range j.output.Closed {
		if err := reserve(frames.HeadBytes); err != nil {
			return err
		}
		frame.Closed = append(frame.Closed, x)
	}
	for i := range j.output.Answers {
		a := &j.output.Answers[i]
		if err := reserve(a.Size()); err != nil {
			return err
		}
		if p.read(a.ref, j.dispatcher, a.load) {
			frame.Answers = append(frame.Answers, a.PeerAnswer)
		}
		a.Answer.Record = nil // as for a delivery
	}
	return p.sendEvents(&frame, size)
}

// contents returns the number of items in a frame.
func contents(e *transport.PeerEvents) int {
	return len(e.Results) + len(e.Deliveries) + len(e.Closed) + len(e.Answers)
}

// sendEvents is like sendFrame, but skips an empty frame, which would announce a restart of the leader.
func (p *peer) sendEvents(e *transport.PeerEvents, size int) error {
	if contents(e) == 0 {
		return nil
	}
	return p.sendFrame(e, size)
}

func (p *peer) sendFrame(e *transport.PeerEvents, size int) error {
	if err := p.ctx.Err(); err != nil { // after the link's end, p.read skips records, so the frame may have gaps
		return err
	}
	payload := e.AppendTo(transport.FrameBuffer(size + frames.HeadBytes))
	defer transport.FreeFrameBuffer(payload) // Send copies it
	return p.node.o.Send(p.ctx, p.name, transport.Frame{Op: transport.OpPeerEvents, Payload: payload})
}

// takeEvents handles the output of a group's leader for the clients of this node.
func (p *peer) takeEvents(payload []byte) error {
	e := &p.events
	if err := e.Decode(payload); err != nil {
		return err
	}
	d := p.node.groups()[e.Group]
	if d == nil {
		return nil // its shard was deleted meanwhile
	}
	if contents(e) == 0 {
		d.leaderRestarted(p.name)
		return nil
	}
	g := p.grouping
	g.dispatcher = d
	d.answerForwarded(g, e.Results) // results first: that of an Attach binds the handle which the deliveries need
	g.fromLeader(e, len(payload))
	g.flush()
	clear(e.Deliveries) // otherwise their records would live as long as the link
	clear(e.Answers)
	if len(e.Deliveries)+len(e.Answers) > 0 {
		p.slowDown(len(payload)) // pauses if this node's memory for output is used up
	}
	return nil
}
