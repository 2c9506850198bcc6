package amqp

import (
	"errors"
	"net"
	"os"
	"time"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
)

// Limits above which a connection is not read.
const (
	// unwrittenMax is reached only by answers and returned messages: see deliveriesMax.
	unwrittenMax = 32 << 20
	// queuedMax limits the commands that wait behind a method of their channel, and queuedMin does while
	// memory is scarce.
	queuedMax = 4 << 20
	queuedMin = 16 << 10
)

// patientReader fails if its socket is silent for some time. The time starts with each read, so it
// does not run while the door itself does not read.
type patientReader struct {
	nc       net.Conn
	patience time.Duration   // 0: the deadline of the socket stays as it is
	inflow   *channel.Inflow // nil during the handshake
}

func (r *patientReader) Read(b []byte) (int, error) {
	if r.patience > 0 {
		_ = r.nc.SetReadDeadline(time.Now().Add(r.patience)) // if it is closed, reading fails
	}
	if r.inflow != nil {
		return r.inflow.Read(r.nc, b)
	}
	return r.nc.Read(b)
}

// loseReading handles an error of the socket.
func (c *connection) loseReading(err error) {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.logEnd("missed heartbeats from the client, whose interval is " + (c.patience / 2).String())
		c.unanswered.Store(true)
	}
	c.lose()
}

// awaitRoom waits while the client asks for more than it reads, or than its channels have done.
func (c *connection) awaitRoom() {
	if !c.hasRoom() {
		c.port.metrics.stalled.Inc()
		c.out.progress.await(c.ending, c.hasRoom)
		c.port.metrics.stalled.Dec()
	}
	c.awaitDeliveries()
	c.changes.await(c.ending, func() bool {
		queued := c.queued.Load()
		return queued <= queuedMin || (queued <= queuedMax && c.MayReadAhead())
	})
}

func (c *connection) addQueued(bytes int64) {
	c.queued.Add(bytes)
	c.shared.Inflow.Add(int(bytes), 0)
}

func (c *connection) hasRoom() bool { return c.out.Unwritten() <= unwrittenMax }
