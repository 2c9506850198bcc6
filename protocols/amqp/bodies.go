package amqp

import (
	"io"
	"sync"
	"sync/atomic"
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
// So the writer never waits with a body in its hands. It gives the socket as much as that takes at once, straight
// from the body. Then it waits with the copy of a small part.
//
// Sending the next message only after an ack would stop a consumer that collects a batch before it acks.

const (
	// partBytes is the size of the writes that may wait, and so what a busy worker holds after shedding.
	partBytes = 32 << 10
	// partsMax limits the slices of a write. A frame has three.
	partsMax = 32
	// reloadPause follows a failure to load a body, as during an election.
	reloadPause = 250 * time.Millisecond
)

var errBodyGone = frame.Errorf(frame.ConnectionForced,
	"a message was deleted or became unreadable while the client paused in the middle of it: connect again")

var parts = sync.Pool{New: func() any { return new([partBytes]byte) }}

// sharedBody is a body that the writer does not copy into a batch.
type sharedBody struct {
	frames frame.Layout
	size   int
	reload func(*budget.Account) []byte // see reloadBody; nil if the body cannot be shed
	bytes  []byte                       // nil while it is shed; guarded by the writer's mutex
}

// sharesBody reports whether the writer takes a body as it is. For leased, see channel.Sender.
func sharesBody(body []byte, leased *client.MessageID) bool {
	return channel.IsLarge(len(body)) || (leased != nil && len(body) > budget.SmallBytes)
}

// sendShared is like writer.add, for a message whose body is shared.
func (c *connection) sendShared(muted *atomic.Bool, frames frame.Layout, body []byte, leased *client.MessageID, written func()) bool {
	b := &sharedBody{frames: frames, size: len(body), bytes: body}
	if leased != nil {
		id := api.MessageID(*leased)
		b.reload = func(a *budget.Account) []byte { return c.reloadBody(a, id, b.size) }
	}
	return c.out.add(muted, mark{written: written, body: b}, func(b []byte) []byte { return b })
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

// writeBody writes the oldest shared body with its method and header, and frees it.
func (w *writer) writeBody(to io.Writer, b *sharedBody) error {
	w.memory.Stall()
	for done, seen := 0, 0; done < b.frames.Len(); {
		n, rest, err := w.writeAtOnce(b, done)
		if err == nil && rest != nil {
			err = w.writeCopy(to, rest)
		}
		if err != nil {
			return err
		}
		if done += n + len(rest); done-seen >= writeBytes {
			seen = done
			w.memory.Stall()
		}
	}
	w.memory.Give(b.frames.HeadLen())
	w.mu.Lock()
	defer w.mu.Unlock()
	w.free(b)
	w.bodies[0], w.bodies = nil, w.bodies[1:]
	return nil
}

// writeAtOnce writes what the socket takes without waiting, of the bytes that follow done. If it takes nothing,
// next is a copy of the next part.
func (w *writer) writeAtOnce(b *sharedBody, done int) (written int, next []byte, _ error) {
	body := w.bytesOf(b)
	if body == nil {
		return 0, nil, errBodyGone
	}
	rest := b.frames.AppendParts(make([][]byte, 0, partsMax), body, done)
	if written = w.writeNow(rest...); written > 0 {
		return written, nil, nil
	}
	next = parts.Get().(*[partBytes]byte)[:0]
	for _, part := range rest {
		next = append(next, part[:min(len(part), partBytes-len(next))]...)
	}
	return 0, next, nil
}

// writeCopy writes and frees a part that writeAtOnce has copied.
func (w *writer) writeCopy(to io.Writer, part []byte) error {
	defer parts.Put((*[partBytes]byte)(part[:partBytes]))
	w.memory.Force(partBytes)
	defer w.memory.Give(partBytes)
	return w.writePart(to, part)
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
