package broker

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// adminReserve is the number of connections above ConnectionsMax that administrators can open, to close
// the connections of others.
const adminReserve = 4

// reserve returns by how many connections a full node may exceed its limits to let this client in. Only
// administrators with credentials get a reserve. Programs are often administrators too, so it is limited to
// the protocols that operators use: native, console and management API. The built-in administrator gets twice
// as much, on every protocol but AMQP and SQS.
func (c *conn) reserve() int {
	switch user := c.rights.user; {
	case !user.Admin, user.Name == access.AnonymousUser, c.protocol == ProtocolAMQP, c.protocol == ProtocolSQS:
		return 0
	case user.Name == access.AdminUser: // the Go programs of other administrators cannot lock it out
		return 2 * adminReserve
	case c.protocol == ProtocolTCP, c.protocol == ProtocolConsole, c.protocol == ProtocolManagement:
		return adminReserve
	}
	return 0
}

// drainPoll is how often Drain checks whether only idle clients are left.
const drainPoll = 20 * time.Millisecond

// drainGrace is how long Drain waits for idle clients to follow a GoAway.
const drainGrace = time.Second

// connSet has the connections of the clients, from their preface to their end. It enforces
// Options.ConnectionsMax, and asks the clients to leave when the node stops.
//
// A connection is in sockets from its preface on. It counts against the limit once its Hello is accepted, and
// it is in conns from the answer to its Hello until its reader stops.
type connSet struct {
	o      *Options
	slots  slots          // numbers the TLS connections, so that each gets another delay for its reconnects
	serves sync.WaitGroup // one for each socket
	ended  chan struct{}  // capacity 1: a connection has ended

	mu         sync.Mutex
	conns      map[*conn]struct{} // while their frames are read
	sockets    map[net.Conn]bool  // true after Hello
	helloCount int                // number of connections after Hello
	stopping   bool               // new connections are refused
	draining   bool               // clients are asked to leave
}

func newConnSet(o *Options) *connSet {
	return &connSet{o: o, ended: make(chan struct{}, 1), conns: map[*conn]struct{}{}, sockets: map[net.Conn]bool{}}
}

// addSocket registers a new connection. It returns false if the broker is stopping.
func (s *connSet) addSocket(nc net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		return false
	}
	s.sockets[nc] = false
	s.serves.Add(1)
	return true
}

func (s *connSet) removeSocket(nc net.Conn) {
	s.mu.Lock()
	if s.sockets[nc] {
		s.helloCount--
	}
	delete(s.sockets, nc)
	s.mu.Unlock()
	signal(s.ended)
	s.serves.Done()
}

// acceptHello counts a connection with a valid Hello. It returns an error if there are too
// many connections, even with the client's reserve.
func (s *connSet) acceptHello(nc net.Conn, reserve int) error {
	limit := s.o.ConnectionsMax + reserve
	// At the limit, Admit closes publishers that an alarm blocks, and tries again. They could otherwise keep out
	// the consumer that would end the alarm. "" means a limit of the node, and not that of a user.
	if !s.o.Budget.Admit("", func() bool { return s.countHello(nc, limit) }) {
		return transport.Errorf(api.CodeLimit, "too many connections")
	}
	// The listener closes pending connections when it has too many. This one is no longer pending.
	return transport.HandshakeDone(nc)
}

// countHello counts a connection if there are fewer than limit, and reports whether it did.
func (s *connSet) countHello(nc net.Conn, limit int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.helloCount >= limit {
		return false
	}
	s.sockets[nc] = true
	s.helloCount++
	return true
}

// count returns the number of connections that count against ConnectionsMax.
func (s *connSet) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.helloCount
}

// add registers a connection whose Hello was answered.
func (s *connSet) add(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns[c] = struct{}{}
	if s.draining { // drain began during the Hello
		c.sender.askLeave(s.goAway())
	}
}

func (s *connSet) remove(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
}

// all returns the connections whose frames are read.
func (s *connSet) all() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.conns))
}

// find returns the connection with a number, or nil.
func (s *connSet) find(number uint32) *conn {
	for _, c := range s.all() {
		if c.identity.number == number {
			return c
		}
	}
	return nil
}

func (s *connSet) isDraining() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.draining
}

// drain implements Broker.Drain.
func (s *connSet) drain(ctx context.Context) error {
	s.mu.Lock()
	s.stopping, s.draining = true, true
	conns := slices.Collect(maps.Keys(s.conns))
	s.mu.Unlock()
	away := s.goAway()
	for _, c := range conns {
		c.sender.askLeave(away)
	}
	poll := time.NewTicker(drainPoll)
	defer poll.Stop()
	idleAt := time.Now().Add(drainGrace)
	for {
		left, busy := s.remaining()
		if left == 0 || (!busy && time.Now().After(idleAt)) {
			return nil
		}
		select {
		case <-s.ended:
		case <-poll.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// remaining returns the number of open sockets, and whether any client still waits for an answer or other
// output.
func (s *connSet) remaining() (left int, busy bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		busy = busy || c.sender.busy()
	}
	return len(s.sockets), busy
}

// goAway returns the frame that asks a client to leave, with the other nodes to which it can connect.
func (s *connSet) goAway() transport.GoAway {
	away := transport.GoAway{Message: "node " + s.o.Node + " is leaving"}
	for _, n := range s.o.Peers.Nodes() {
		if n.Node != s.o.Node {
			away.Nodes = append(away.Nodes, n)
		}
	}
	return away
}

// close closes all connections and refuses new ones. It does not wait for their ends.
func (s *connSet) close() {
	s.mu.Lock()
	s.stopping = true
	sockets := slices.Collect(maps.Keys(s.sockets))
	s.mu.Unlock()
	for _, nc := range sockets {
		if err := nc.Close(); err != nil {
			s.o.Logger.Debug("close of a connection", "err", err)
		}
	}
}

// wait waits until all connections have ended. Call close first.
func (s *connSet) wait() { s.serves.Wait() }
