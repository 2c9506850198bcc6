package broker

import (
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// handle is a session that is attached through a connection. An Attach with another epoch
// creates a new handle with the same number.
type handle struct {
	conn       *conn
	dispatcher *dispatcher
	number     uint32
	session    api.SessionID
	epoch      uint64

	connection atomic.Uint32 // see command.Attach; 0: no number yet
	attached   atomic.Bool   // an Attach was accepted

	revision atomic.Uint64 // of the rules at its first Attach
	reviewed uint64        // the last revocation that it was checked for; used by watchRules

	work      workload // messages that the client has handled
	leases    sentLeases
	lastToken uint64 // of the newest lease that was sent; the connection's sender owns it

	chains chainSupport

	broken bool // an operation failed outside of the state machine; guarded by dispatcher.mu

	replaced atomic.Bool // a later attachment replaced the handle: it gets no deliveries
	ended    atomic.Bool // the session has ended
}

// sessions holds the handles of a dispatcher. The deliveries of a session go to the handle
// whose Attach was applied last.
type sessions struct {
	mu      sync.Mutex
	handles map[*handle]struct{}
	bound   map[api.SessionID]*handle
	former  map[api.SessionID]*handle // replaced by another epoch, but still connected
}

func newSessions() sessions {
	return sessions{
		handles: map[*handle]struct{}{},
		bound:   map[api.SessionID]*handle{},
		former:  map[api.SessionID]*handle{},
	}
}

// add registers a handle, so that it is notified of leader changes.
func (s *sessions) add(h *handle) {
	s.mu.Lock()
	s.handles[h] = struct{}{}
	s.mu.Unlock()
}

// bind directs the deliveries of the session to h.
func (s *sessions) bind(h *handle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, alive := s.handles[h]; !alive {
		return // the connection has ended; the Detach follows this entry
	}
	old := s.bound[h.session]
	if old == h {
		return
	}
	if old != nil {
		if old.epoch > h.epoch {
			return
		}
		old.replaced.Store(true)
		s.former[h.session] = old
	}
	s.bound[h.session] = h
}

// find returns the handle for an effect. Two connections may have the same epoch.
// connection is the number of the handle's connection, or 0 for the last one that attached.
func (s *sessions) find(session api.SessionID, epoch uint64, connection uint32) *handle {
	for _, h := range [...]*handle{s.bound[session], s.former[session]} {
		if h != nil && h.epoch == epoch && (connection == 0 || h.connection.Load() == connection) {
			return h
		}
	}
	return nil
}

// drawConnection gives the handle a random connection number, if the machine version
// supports it.
func (h *handle) drawConnection() {
	if h.connection.Load() != 0 {
		return
	}
	var version command.Version
	h.dispatcher.group.View(func(s *fsm.View) { version = s.Version() })
	if version >= command.VersionConnections {
		h.connection.Store(1 + rand.Uint32N(math.MaxUint32))
	}
}

// unbind stops the deliveries to h.
func (s *sessions) unbind(h *handle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drop(h)
}

// remove removes h because its connection has ended or another handle replaced it.
func (s *sessions) remove(h *handle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.handles, h)
	s.drop(h)
}

func (s *sessions) drop(h *handle) {
	if s.bound[h.session] == h {
		delete(s.bound, h.session)
	}
	if s.former[h.session] == h {
		delete(s.former, h.session)
	}
	h.replaced.Store(true)
}

// all returns the handles whose clients must attach again after a leader change.
func (s *sessions) all() []*handle {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := make([]*handle, 0, len(s.handles))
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
