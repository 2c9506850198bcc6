package door

import (
	"container/list"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/budget"
)

const (
	// slowTime is how long the port must have waited for a caller before it closes the connection
	// in favour of another.
	slowTime = 500 * time.Millisecond
	// roomPoll is the pause of a listener at its limit that has no connection to close yet.
	roomPoll = 10 * time.Millisecond

	// refusedMax limits the connections without memory, which only get the reason.
	refusedMax = 64

	// A socket that closes discards at most lingerBytes, for at most RequestTimeout, and only until its
	// caller has been silent for lingerPause.
	lingerBytes = 8 * MaxBodyBytes
	lingerPause = time.Second
)

// listener limits the connections of the port. At the limit it closes the connection whose caller has
// been silent for the longest time: before a request, within one, or by not reading the answer. It
// never closes one while a door works on its request. Until there is room, new connections wait.
// It does the same if the node lacks memory, but then closes blocked publishers or refuses the new connection instead.
type listener struct {
	net.Listener
	most   int
	budget *budget.Budget
	closed chan struct{}
	once   sync.Once

	mu      sync.Mutex
	open    map[*socket]struct{}
	refused int       // of the open ones
	waiting list.List // of the *socket for which the port waits, the longest first
}

// socket is a connection of a listener.
type socket struct {
	net.Conn
	l       *listener
	refused bool // the node had no memory for it

	lastTake int // memory of its last take that had messages, or 0; used by its requests

	// If the caller is slow, the node's budget closes the socket when others need this memory.
	itself, input, answer *budget.Account

	// The listener's mutex guards the rest.
	element *list.Element // in l.waiting, or nil
	since   time.Time     // of the wait
	closed  bool
}

// socketAddr is the local address of a socket. It leads from a request to its socket, through TLS.
type socketAddr struct {
	net.Addr
	socket *socket
}

func newListener(of net.Listener, most int, b *budget.Budget) *listener {
	return &listener{Listener: of, most: most, budget: b, open: map[*socket]struct{}{}, closed: make(chan struct{})}
}

// Accept implements net.Listener. One goroutine calls it.
func (l *listener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	s := l.newSocket(nc)
	for !l.admit(s, false) {
		if l.closeSlowest() {
			continue
		}
		lacksMemory := l.count() < l.most
		if (lacksMemory && l.budget.Admit("", func() bool { return l.admit(s, false) })) || l.admit(s, true) {
			break
		}
		select {
		case <-time.After(roomPoll):
		case <-l.closed:
			s.closeAccounts()
			nc.Close()
			return nil, net.ErrClosed
		}
	}
	s.awaitCaller()
	return s, nil
}

func (l *listener) newSocket(nc net.Conn) *socket {
	s, b := &socket{Conn: nc, l: l}, l.budget
	s.itself, s.input, s.answer = b.Connections.Open(s.evict), b.Requests.Open(s.evict), b.Deliveries.Open(s.evict)
	return s
}

// admit counts a socket if there is room to serve it, or to refuse it.
func (l *listener) admit(s *socket, refused bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.open) >= l.most || (refused && l.refused >= refusedMax) || (!refused && !s.itself.Take(socketBytes)) {
		return false
	}
	s.refused = refused
	if refused {
		l.refused++
	}
	l.open[s] = struct{}{}
	return true
}

// Close implements net.Listener.
func (l *listener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

func (l *listener) isClosed() bool {
	select {
	case <-l.closed:
		return true
	default:
		return false
	}
}

func (l *listener) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.open)
}

// countByHost returns the number of open connections from each IP address.
func (l *listener) countByHost() map[string]int {
	l.mu.Lock()
	open := slices.Collect(maps.Keys(l.open))
	l.mu.Unlock()
	counts := map[string]int{}
	for _, s := range open {
		host, _, _ := net.SplitHostPort(s.RemoteAddr().String()) // a TCP address has both
		counts[host]++
	}
	return counts
}

// closeSlowest closes the connection that has waited for the longest time, if that is at least slowTime.
func (l *listener) closeSlowest() bool {
	s := l.takeSlowest()
	if s != nil {
		s.Conn.Close()
	}
	return s != nil
}

func (l *listener) takeSlowest() *socket {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e := l.waiting.Front(); e != nil {
		if s := e.Value.(*socket); time.Since(s.since) >= slowTime {
			s.forget()
			return s
		}
	}
	return nil
}

// evict closes the socket, unless a door has begun to work on its request meanwhile.
func (s *socket) evict() {
	s.l.mu.Lock()
	waits := s.element != nil
	if waits {
		s.forget()
	}
	s.l.mu.Unlock()
	if waits {
		s.Conn.Close()
	}
}

func (s *socket) accounts() [3]*budget.Account {
	return [...]*budget.Account{s.itself, s.input, s.answer}
}

func (s *socket) closeAccounts() {
	for _, a := range s.accounts() {
		a.Close()
	}
}

// awaitCaller notes that the port waits for the caller from now on.
func (s *socket) awaitCaller() {
	s.l.mu.Lock()
	defer s.l.mu.Unlock()
	s.stopWaiting()
	if !s.closed {
		s.element, s.since = s.l.waiting.PushBack(s), time.Now()
		for _, a := range s.accounts() {
			a.Stall()
		}
	}
}

// work notes that a door works on a request. It returns false if the connection is closed.
func (s *socket) work() bool {
	s.l.mu.Lock()
	defer s.l.mu.Unlock()
	s.stopWaiting()
	return !s.closed
}

func (s *socket) stopWaiting() {
	if s.element != nil {
		s.l.waiting.Remove(s.element)
		s.element = nil
		for _, a := range s.accounts() {
			a.Resume()
		}
	}
}

func (s *socket) forget() {
	s.stopWaiting()
	if !s.closed {
		s.closed = true
		s.closeAccounts()
		delete(s.l.open, s)
		if s.refused {
			s.l.refused--
		}
	}
}

// LocalAddr implements net.Conn.
func (s *socket) LocalAddr() net.Addr { return socketAddr{s.Conn.LocalAddr(), s} }

// CloseWrite lets the server end a connection so that a caller that still sends can read its refusal.
func (s *socket) CloseWrite() error {
	if half, ok := s.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// Close implements net.Conn.
func (s *socket) Close() error {
	s.linger()
	s.l.mu.Lock()
	s.forget()
	s.l.mu.Unlock()
	return s.Conn.Close()
}

// linger discards what the caller still sends. Closing a socket with unread bytes resets it, and a caller
// that is in the middle of a refused request would then not get the answer. The listener may close the
// socket in favour of another meanwhile.
func (s *socket) linger() {
	s.awaitCaller()
	_ = s.CloseWrite() // if it is closed, so is reading
	end := time.Now().Add(RequestTimeout)
	buffer := make([]byte, 4<<10)
	for left := lingerBytes; left > 0 && time.Now().Before(end) && !s.l.isClosed(); {
		_ = s.SetReadDeadline(time.Now().Add(lingerPause))
		n, err := s.Read(buffer)
		if err != nil {
			return
		}
		left -= n
	}
}
