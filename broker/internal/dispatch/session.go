package dispatch

import (
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A session lives in the replicated state and outlasts connections. A client that reconnects attaches it again,
// and the epoch of the Attach says which attempt is the newer. A Handle is one such attachment on this node. The
// state machine addresses deliveries by session and epoch, and this file finds the handle for them.
//
// A handle is added before its Attach is submitted, and bound to its session when the Attach is applied. An Attach
// with the same or a higher epoch replaces it. The replaced handle stays known as the former one, so that it still
// gets the effects that name it, such as the notice that it was replaced.

// Handle is a session that is attached through a Receiver, which stands for the client's connection. An Attach with
// another epoch needs a new Handle. The exported fields must not change after Dispatcher.AddHandle.
type Handle struct {
	Receiver Receiver
	Number   uint32 // by which the client names it
	Session  api.SessionID
	Epoch    uint64
	Owner    any // only kept for the receiver

	dispatcher *Dispatcher
	connection atomic.Uint32 // tells apart two connections that attach with the same epoch; 0: none
	attached   atomic.Bool
	replaced   atomic.Bool
	ended      atomic.Bool

	bulkUntil int64 // time until which it counts as publishing much; used by Submit
	broken    bool  // an operation failed outside of the state machine; guarded by Dispatcher.mu
}

// AddHandle registers a handle before its first Attach. Only one goroutine at a time may submit
// its commands. Call its Remove or Detach in the end.
func (d *Dispatcher) AddHandle(h *Handle) {
	h.dispatcher = d
	d.sessions.mu.Lock()
	defer d.sessions.mu.Unlock()
	d.sessions.handles[h] = struct{}{}
}

// Handles returns the handles that have not ended and are not replaced.
func (d *Dispatcher) Handles() []*Handle { return d.sessions.all() }

// HandleOf returns the handle that gets the deliveries of a session, or nil.
func (d *Dispatcher) HandleOf(session api.SessionID) *Handle {
	d.sessions.mu.Lock()
	defer d.sessions.mu.Unlock()
	return d.sessions.bound[session]
}

// Attached reports whether an Attach of the handle was accepted.
func (h *Handle) Attached() bool { return h.attached.Load() }

// Replaced reports whether the handle gets no more deliveries, because it was removed or a later
// Attach has taken its session.
func (h *Handle) Replaced() bool { return h.replaced.Load() }

// Ended reports whether the client has ended the session.
func (h *Handle) Ended() bool { return h.ended.Load() }

// Connection returns the number of the connection, see command.Attach; 0: it has none yet.
func (h *Handle) Connection() uint32 { return h.connection.Load() }

// DrawConnection gives the handle a random connection number.
func (h *Handle) DrawConnection() { h.connection.Store(1 + rand.Uint32N(math.MaxUint32)) } // never 0

// Remove removes the handle, because another one replaces it or its session has ended.
func (h *Handle) Remove() { h.dispatcher.sessions.remove(h) }

// Detach removes the handle and detaches its session, because the client is gone.
func (h *Handle) Detach(cause command.DetachCause) {
	h.Remove()
	if d := h.dispatcher; !h.Ended() { // an ended session has nothing to detach
		d.submitOwn(newOwn(h.Session, &command.Detach{
			Session: h.Session, Connection: h.Connection(), Epoch: h.Epoch, Node: d.node.o.Node, Cause: cause,
		}))
	}
}

// End ends the session without a request of its client. It does not wait for that.
func (h *Handle) End() {
	h.dispatcher.submitOwn(newOwn(h.Session, &command.End{Session: h.Session, Connection: h.Connection(), Epoch: h.Epoch}))
}

// publishesMuch reports whether a request is a publish of more than smallBytes, or a publish that arrives (Since)
// within onlyBulk after one. The runner, which packs the queued commands into log entries, makes larger entries
// while there are only such publishes.
func (h *Handle) publishesMuch(q *Request) bool {
	if q.Kind != command.KindPublish && q.Kind != command.KindRoute { // a Route publishes through an exchange
		return false
	}
	if q.Cost > smallBytes {
		h.bulkUntil = q.Since + int64(onlyBulk)
	}
	return q.Since < h.bulkUntil
}

// sessions holds the handles of a dispatcher. The deliveries of a session go to the handle
// whose Attach was applied last.
type sessions struct {
	mu      sync.Mutex
	handles map[*Handle]struct{}      // all that were added and not removed
	bound   map[api.SessionID]*Handle // the handle that gets the session's deliveries
	former  map[api.SessionID]*Handle // replaced by another epoch, but still connected
}

func newSessions() sessions {
	return sessions{
		handles: map[*Handle]struct{}{},
		bound:   map[api.SessionID]*Handle{},
		former:  map[api.SessionID]*Handle{},
	}
}

// bind directs the deliveries of the session to h.
func (s *sessions) bind(h *Handle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, alive := s.handles[h]; !alive {
		return // the connection has ended; the Detach follows this entry
	}
	old := s.bound[h.Session]
	if old == h { // the same handle has attached again, for example after a change of the leader
		return
	}
	if old != nil {
		if old.Epoch > h.Epoch { // a newer attachment keeps the session
			return
		}
		old.replaced.Store(true)
		s.former[h.Session] = old
	}
	s.bound[h.Session] = h
}

// find returns the handle for an effect. Two connections may have the same epoch.
// connection is the number of the handle's connection, or 0 for the last one that attached.
// The caller holds s.mu.
func (s *sessions) find(session api.SessionID, epoch uint64, connection uint32) *Handle {
	for _, h := range [...]*Handle{s.bound[session], s.former[session]} {
		if h != nil && h.Epoch == epoch && (connection == 0 || h.connection.Load() == connection) {
			return h
		}
	}
	return nil
}

// unbind stops the deliveries to h when its End is applied. Unlike remove, it leaves h in handles.
func (s *sessions) unbind(h *Handle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drop(h)
}

// remove removes h because its connection has ended or another handle replaced it.
func (s *sessions) remove(h *Handle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.handles, h)
	s.drop(h)
}

// drop makes sure that find no longer returns h, and marks h as replaced. The caller holds s.mu.
func (s *sessions) drop(h *Handle) {
	if s.bound[h.Session] == h {
		delete(s.bound, h.Session)
	}
	if s.former[h.Session] == h {
		delete(s.former, h.Session)
	}
	h.replaced.Store(true)
}

// all returns the handles whose clients must attach again after a leader change.
func (s *sessions) all() []*Handle {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := make([]*Handle, 0, len(s.handles))
	for h := range s.handles {
		if !h.ended.Load() && !h.replaced.Load() {
			list = append(list, h)
		}
	}
	return list
}

func (s *sessions) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.bound)
}
