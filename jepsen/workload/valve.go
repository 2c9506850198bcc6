package workload

import (
	"context"
	"net"
	"sync"
	"time"
)

// valve dials the connections of one client, and disturbs their writes on demand. A new
// connection is not disturbed.
type valve struct {
	dial func(ctx context.Context, addr string) (net.Conn, error)

	mu   sync.Mutex
	held context.Context // writes wait until it ends
	open context.CancelFunc
	cut  bool // the next write is the last one of its connection
}

// newValve wraps the network of the environment.
func newValve(e *Env) *valve { return &valve{dial: e.network()} }

// Dial is the dialer for a client.
func (v *valve) Dial(ctx context.Context, addr string) (net.Conn, error) {
	v.release()
	conn, err := v.dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return valveConn{conn, v}, nil
}

// hold makes writes wait until release, for at most this time.
func (v *valve) hold(most time.Duration) {
	v.release()
	v.mu.Lock()
	defer v.mu.Unlock()
	v.held, v.open = context.WithTimeout(context.Background(), most)
}

// cutAfterWrite breaks the connection after its next write, so that the answer is lost.
func (v *valve) cutAfterWrite() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.cut = true
}

// release ends every disturbance.
func (v *valve) release() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.open != nil {
		v.open()
	}
	v.held, v.open, v.cut = nil, nil, false
}

// next returns the disturbances of a write.
func (v *valve) next() (held context.Context, cut bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	cut, v.cut = v.cut, false
	return v.held, cut
}

type valveConn struct {
	net.Conn
	valve *valve
}

func (c valveConn) Write(b []byte) (int, error) {
	held, cut := c.valve.next()
	if held != nil {
		<-held.Done()
	}
	if cut {
		return (&cutConn{Conn: c.Conn, writes: 1, late: true}).Write(b)
	}
	return c.Conn.Write(b)
}
