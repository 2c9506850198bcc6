package amqp

import (
	"io"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The door learns that a worker is busy only when its socket takes no more, in the middle of a message. AMQP
// cannot take that message back. But it is leased until it is written, also without acks, so the cluster has
// its body. When others need the memory, the writer sheds the body, and loads it again once the client reads.
// Messages that have not reached the writer are shed by package basic, which gives them back to the cluster.
//
// Sending the next message only after an ack would stop a consumer that collects a batch before it acks.

const (
	// partBytes is the size of the writes of a shared body, and so what a busy worker holds after shedding.
	partBytes = 32 << 10
	// reloadPause follows a failure to load a body, as during an election.
	reloadPause = 250 * time.Millisecond
)

var errBodyGone = frame.Errorf(frame.ConnectionForced,
	"a message was deleted or became unreadable while the client paused in the middle of it: connect again")

var parts = sync.Pool{New: func() any { return new([partBytes]byte) }}

// sharedBody is a body that the writer does not copy into a batch.
type sharedBody struct {
	channel uint16
	size    int
	reload  func(*budget.Account) []byte // see reloadBody; nil if the body cannot be shed
	bytes   []byte                       // nil while it is shed; guarded by the writer's mutex
}

func (ch *openChannel) shareBody(body []byte, leased *client.MessageID) *sharedBody {
	b := &sharedBody{channel: ch.number, size: len(body), bytes: body}
	if leased != nil {
		id := api.MessageID(*leased)
		b.reload = func(a *budget.Account) []byte { return ch.conn.reloadBody(a, id, b.size) }
	}
	return b
}

// reloadBody waits until an account has the memory of a body, and returns the body. Otherwise it fails the
// connection and returns nil.
func (c *connection) reloadBody(a *budget.Account, id api.MessageID, size int) []byte {
	for tries := client.FixedSessionOutage / reloadPause; tries > 0 && c.cleanup.Err() == nil && a.Wait(c.cleanup.Done(), size); tries-- {
		body, err := c.port.o.Node.LeasedBody(c.cleanup, id, size)
		if len(body) == size {
			return body
		}
		a.Give(size)
		if err == nil {
			break
		}
		time.Sleep(reloadPause)
	}
	if c.cleanup.Err() == nil {
		c.fail(errBodyGone, 0)
	}
	return nil
}

func (w *writer) accountOf(b *sharedBody) *budget.Account {
	if channel.IsLarge(b.size) {
		return w.large
	}
	return w.memory
}

// shedBodies frees the bodies that can be loaded again.
func (w *writer) shedBodies() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, b := range w.bodies {
		if b.reload != nil {
			w.free(b)
		}
	}
}

// free gives the memory of a body back, unless it is shed. The mutex is held.
func (w *writer) free(b *sharedBody) {
	if b.bytes != nil {
		w.accountOf(b).Give(b.size)
		b.bytes = nil
	}
}

// writeBody writes the oldest shared body, and frees it.
func (w *writer) writeBody(to io.Writer, b *sharedBody) error {
	part := parts.Get().(*[partBytes]byte)
	defer parts.Put(part)
	w.memory.Force(partBytes)
	defer w.memory.Give(partBytes)
	frameMax := min(w.frameMax, partBytes)
	step := partBytes / frameMax * (frameMax - frame.Overhead)
	for done := 0; done < b.size; done += step {
		if done%writeBytes < step {
			w.memory.Stall()
		}
		body, n := w.bytesOf(b), min(step, b.size-done)
		if body == nil {
			return errBodyGone
		}
		if err := w.writePart(to, frame.AppendBody(part[:0], b.channel, body[done:done+n], frameMax), n); err != nil {
			return err
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.free(b)
	w.bodies[0], w.bodies = nil, w.bodies[1:]
	return nil
}

// bytesOf returns a body, which it loads again if necessary, or nil if that fails.
func (w *writer) bytesOf(b *sharedBody) []byte {
	w.mu.Lock()
	body := b.bytes
	w.mu.Unlock()
	if body != nil {
		return body
	}
	// The writer's own account must not wait, because only the writer empties it. It stays stalled meanwhile,
	// so that its later bodies can be shed for this one.
	waiting := w.accountOf(b).Pool().Open(nil)
	defer waiting.Close()
	w.memory.Stall()
	body = b.reload(waiting)
	w.memory.Stall()

	w.mu.Lock()
	defer w.mu.Unlock()
	w.accountOf(b).Force(len(body))
	b.bytes = body
	return body
}
