package dispatch

import (
	"slices"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The leader sends the output for all clients of another node through one goroutine (relay.go). If that goroutine
// waited for the disk, all these clients would wait. But the leader has to read some records, the stored contents
// of messages, from files: those that the other node cannot find in its own replica. These are responses, messages
// without acks, and messages that the replica lacks.
//
// So a session with such a record gets a loader: a goroutine that reads the records and sends the session's output.
//
//   - While a session has a loader, all its output goes through it, so that the output stays in order.
//   - The loader ends when it has nothing left, and the link's goroutine takes over again.
//
// A link reads only two records at a time, because more would take IOPS from the log. Letting the other node ask
// for them would cost a round trip for each.

// linkReadsMax limits the reads for a link at the same time. More would take the disk's IOPS from the log.
const linkReadsMax = 2

// loadKey identifies a loader. A key in peer.loading means that the loader runs.
type loadKey struct {
	group   uint32
	session api.SessionID
}

// divert moves a job's output for the sessions that have or need a loader to their loaders. The link's goroutine
// calls it after it has sent the earlier jobs.
func (p *peer) divert(j *relayJob) {
	o := j.output
	p.mu.Lock()
	defer p.mu.Unlock()
	// Start a loader for each session that needs one. It cannot look for its jobs before p.mu is released, and by then
	// they are queued.
	o.eachInFile(func(session api.SessionID, _ int) {
		key := loadKey{j.group, session}
		if _, ok := p.loading[key]; !ok {
			p.loading[key] = nil
			p.loaders.Go(func() { p.runLoader(key) })
		}
	})
	// Nothing moves if no loader runs. A job without a dispatcher has only the refusals for a group that this node
	// does not serve, and these name no sessions.
	if len(p.loading) == 0 || j.dispatcher == nil {
		return
	}
	parts := map[loadKey]*Output{}
	o.split(func(session api.SessionID) *Output {
		key := loadKey{j.group, session}
		if _, ok := p.loading[key]; ok && parts[key] == nil {
			parts[key] = outputs.Get().(*Output)
		}
		return parts[key] // nil for a session without a loader: its output stays in j
	})
	// Each part becomes a job of its loader, and takes along its share of the bytes that wait for the link.
	for key, part := range parts {
		moved := *j
		moved.output, moved.bytes = part, 0
		for i := range part.Deliveries {
			moved.bytes += int64(part.Deliveries[i].ref.InMemory())
		}
		moved.bytes = min(moved.bytes, j.bytes) // the job has counted a record with repeats only once
		j.bytes -= moved.bytes
		p.loading[key] = append(p.loading[key], moved)
	}
}

// eachInFile visits the records that are in files.
func (o *Output) eachInFile(visit func(session api.SessionID, bytes int)) {
	for i := range o.Deliveries {
		if d := &o.Deliveries[i]; d.ref.InFile() {
			visit(d.Session, d.ref.Len())
		}
	}
	for i := range o.Answers {
		if a := &o.Answers[i]; a.ref.InFile() {
			visit(a.Session, a.ref.Len())
		}
	}
}

// split moves the output of each session to the Output that partOf returns for it, unless that is nil.
func (o *Output) split(partOf func(api.SessionID) *Output) {
	kept := o.Results[:0]
	for i, r := range o.Results { // o.sessions[i] is the session of result i
		if part := partOf(o.sessions[i]); part != nil {
			part.Results = append(part.Results, r)
		} else {
			kept = append(kept, r)
		}
	}
	clear(o.Results[len(kept):])
	o.Results, o.sessions = kept, o.sessions[:0] // the sessions are not needed after the split
	o.Deliveries = slices.DeleteFunc(o.Deliveries, func(d Delivery) bool {
		part := partOf(d.Session)
		if part != nil {
			part.Deliveries = append(part.Deliveries, d)
		}
		return part != nil
	})
	o.Closed = slices.DeleteFunc(o.Closed, func(x transport.PeerClosed) bool {
		part := partOf(x.Session)
		if part != nil {
			part.Closed = append(part.Closed, x)
		}
		return part != nil
	})
	o.Answers = slices.DeleteFunc(o.Answers, func(a Answer) bool {
		part := partOf(a.Session)
		if part != nil {
			part.Answers = append(part.Answers, a)
		}
		return part != nil
	})
}

// runLoader is the goroutine of a loader. It sends its jobs in order until none is left.
func (p *peer) runLoader(key loadKey) {
	for jobs := p.takeLoading(key); len(jobs) > 0; jobs = p.takeLoading(key) {
		for i := range jobs {
			if p.sendLoaded(&jobs[i]) != nil {
				return // the link is down; the key stays, so that no later output is sent
			}
			p.finish(&jobs[i])
		}
	}
}

// takeLoading returns the next jobs of a loader. If there are none, the link's goroutine takes over again.
func (p *peer) takeLoading(key loadKey) []relayJob {
	p.mu.Lock()
	defer p.mu.Unlock()
	jobs := p.loading[key]
	p.loading[key] = nil
	if len(jobs) == 0 {
		delete(p.loading, key)
	}
	return jobs
}

// sendLoaded is like send, but first waits for the memory of the records that one frame can have.
func (p *peer) sendLoaded(j *relayJob) error {
	all, frame := 0, relayFrameBytes // bytes of all records in files, and the most that one frame can have
	j.output.eachInFile(func(_ api.SessionID, bytes int) { all, frame = all+bytes, max(frame, bytes) })
	// Only linkReadsMax loaders of a link may hold much memory at once, so that a slow link leaves some for the others.
	if all > quantumBytes {
		p.largeLoads <- struct{}{}
		defer func() { <-p.largeLoads }()
	}
	if all > 0 {
		a := p.node.o.Reads.Open(nil) // an account in the node's memory budget for reads
		defer a.Close()
		if !a.Wait(p.ctx.Done(), 2*min(all, frame)) { // each record is in memory twice: as loaded, and in the frame
			return transport.ErrClosed
		}
	}
	return p.send(j)
}

// read calls the function that loads a record. The loaders take turns for each record in a file, so that a single
// message does not wait for another session's backlog. It returns false if the link has ended.
func (p *peer) read(ref body.Ref, from *Dispatcher, load func(*Dispatcher) bool) bool {
	if !ref.InFile() {
		return load(from)
	}
	p.reads <- struct{}{} // waits until fewer than linkReadsMax reads run
	defer func() { <-p.reads }()
	return p.ctx.Err() == nil && load(from)
}
