package amqp

import (
	"container/list"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/internal/budget"
)

const (
	// slowLogin is how long a socket may take to log in before it is closed in favour of another.
	slowLogin = 500 * time.Millisecond
	// roomPoll is the pause of a port at its limit whose sockets are not slow yet.
	roomPoll = 10 * time.Millisecond
	// poolPerStranger is the size that the pool of connections must have for each socket that has not logged in.
	// These then need about an eighth of it. They take nothing from it, or they could keep clients out.
	poolPerStranger = 96 << 10
)

// sockets limits the sockets of a port. At the limit it closes the oldest that has not logged in, so that
// silent sockets cannot keep clients out. It never closes one that has, or whose login the node is checking.
type sockets struct {
	most   int
	memory *budget.Pool

	mu        sync.Mutex
	open      int
	strangers list.List // of the *socket that have not logged in, the oldest first
}

// socket is an admitted connection. The mutex of its owner guards stranger and released.
type socket struct {
	net.Conn
	owner    *sockets
	since    time.Time
	stranger *list.Element
	released bool
	checking atomic.Bool // it has sent a login, which the node has not refused
}

// admit waits for room, and returns nil if all sockets have logged in or ctx has ended.
func (ss *sockets) admit(ctx context.Context, nc net.Conn) *socket {
	for ctx.Err() == nil {
		switch s, oldest := ss.add(nc); {
		case oldest == nil:
			return s
		case oldest.leaveIfSlow():
			oldest.release()
		default:
			time.Sleep(roomPoll)
		}
	}
	return nil
}

// add returns a new socket. At the limit it returns the oldest that has not logged in instead, if any.
// It prefers one whose login is not being checked.
func (ss *sockets) add(nc net.Conn) (added, oldest *socket) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.open < ss.most && int64(ss.strangers.Len()) <= ss.memory.Limit()/poolPerStranger {
		ss.open++
		added = &socket{Conn: nc, owner: ss, since: time.Now()}
		added.stranger = ss.strangers.PushBack(added)
	} else if e := ss.strangers.Front(); e != nil {
		for e.Value.(*socket).checking.Load() && e.Next() != nil {
			e = e.Next()
		}
		oldest = e.Value.(*socket)
	}
	return added, oldest
}

func (ss *sockets) count() int {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	return ss.open
}

func (s *socket) leaveIfSlow() bool {
	return time.Since(s.since) >= slowLogin && !s.checking.Load() && s.leaveStrangers()
}

// leaveStrangers is called after a login, or to close the socket. It returns true only for the first call.
func (s *socket) leaveStrangers() bool {
	s.owner.mu.Lock()
	defer s.owner.mu.Unlock()
	if s.stranger == nil {
		return false
	}
	s.owner.strangers.Remove(s.stranger)
	s.stranger = nil
	return true
}

// release closes the socket and makes room for another. It may be called more than once.
func (s *socket) release() {
	s.leaveStrangers()
	_ = s.Close() // fails the second time
	s.owner.mu.Lock()
	defer s.owner.mu.Unlock()
	if !s.released {
		s.released = true
		s.owner.open--
	}
}
