package amqp

import (
	"bytes"
	"sync"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// commandBytes is about the memory that a waiting command takes besides its frames.
const commandBytes = 256

// command is one thing for a channel to do: a method of the client, or else a step of the door.
type command struct {
	method           frame.Method
	properties, body []byte // of a publish
	size             int    // of the method's frame
	step             func()
	repeatable       *repeatable // of a declaration in a streak
	sentBefore       uint64      // of such a declaration: the streak's earlier publishes straight to its queue
	owedBy           *streak     // nil unless the command is owed: see repeats.go
}

// isQuick reports whether the command waits for no answer of the broker. The reader uses the methods and
// bytes of such commands again.
func (c *command) isQuick() bool {
	switch c.method.(type) {
	case *frame.BasicPublish, *frame.BasicAck, *frame.BasicNack, *frame.BasicReject:
		return true
	}
	return false
}

// copied returns a command that shares nothing with the reader.
func (c command) copied() command {
	switch m := c.method.(type) {
	case *frame.BasicPublish:
		c.method, c.properties = new(*m), bytes.Clone(c.properties)
		if !channel.IsLarge(len(c.body)) {
			c.body = bytes.Clone(c.body)
		}
	case *frame.BasicAck:
		c.method = new(*m)
	case *frame.BasicNack:
		c.method = new(*m)
	case *frame.BasicReject:
		c.method = new(*m)
	}
	return c
}

func (c *command) bytes() int64 {
	return int64(commandBytes + c.size + len(c.properties) + len(c.body))
}

// commandQueue lets one goroutine at a time run the commands of a channel or link, in their order.
type commandQueue[C any] struct {
	mu      sync.Mutex
	busy    bool // a goroutine has the turn
	waiting []C
}

// takeTurn reports whether the queue was idle. The caller then has the turn.
func (q *commandQueue[C]) takeTurn() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	idle := !q.busy
	q.busy = true
	return idle
}

// push adds a command, and reports whether the caller has got the turn.
func (q *commandQueue[C]) push(c C) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	idle := !q.busy
	q.busy, q.waiting = true, append(q.waiting, c)
	return idle
}

// next returns the waiting commands. If there are none, it ends the caller's turn.
func (q *commandQueue[C]) next() []C {
	q.mu.Lock()
	defer q.mu.Unlock()
	waiting := q.waiting
	q.busy, q.waiting = len(waiting) > 0, nil
	return waiting
}
