//go:build linux && e2e

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// latecomer commits each message too late at its first attempt: the commit is held
// back on the connection until the lease has expired and the message was delivered
// to the same session again. Only the token of the commit is stale, and the client
// could not know that when it sent the commit.
type latecomer struct {
	*scene
	queue     string
	pass      func(*client.Conn, *client.Delivery) error
	conn      *client.Conn
	link      heldLink
	second    chan string   // messages that were delivered a second time
	committed chan struct{} // the first commit has a result
	passed    chan string   // messages with a successful commit
	stale     atomic.Int64  // commits refused because of a stale token
}

func (s *scene) latecomer(queue string, pass func(*client.Conn, *client.Delivery) error, opts ...client.Option) *latecomer {
	s.t.Helper()
	l := &latecomer{scene: s, queue: queue, pass: pass,
		second: make(chan string, 1), committed: make(chan struct{}, 1), passed: make(chan string, 1)}
	l.conn = s.connect(2, append(opts, client.WithDialer(l.link.dial))...)
	s.consume(l.conn, queue, func(ctx context.Context, d *client.Delivery) error {
		if d.Attempt == 1 {
			return l.first(d)
		}
		if d.Attempt == 2 {
			l.second <- string(d.Body)
			select {
			case <-l.committed:
			case <-l.ctx.Done():
			}
		}
		return l.again(d, pass(l.conn, d))
	}, client.WithConcurrency(3), client.WithPrefetch(3), client.WithAutoExtend(false))
	return l
}

// first commits while the connection is held. If a leader dies meanwhile, the
// session has to attach again on the same connection before its leases continue:
// then the commit may arrive in time.
func (l *latecomer) first(d *client.Delivery) error {
	l.link.hold()
	answer := make(chan error, 1)
	go func() { answer <- l.pass(l.conn, d) }()
	deaths, second := l.deaths(), false
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !second && len(answer) == 0 && l.deaths() == deaths && l.ctx.Err() == nil {
		select {
		case <-l.second:
			second = true
		case <-tick.C:
		}
	}
	l.link.release()
	err := <-answer
	switch {
	case !second:
	case err == nil:
		l.t.Errorf("%s was committed with the token of a lease that was over, and another begun", d.Body)
	case errors.Is(err, client.ErrLeaseLost):
		l.stale.Add(1)
	}
	l.committed <- struct{}{}
	return l.again(d, err)
}

// again records a message whose commit succeeded.
func (l *latecomer) again(d *client.Delivery, err error) error {
	if err == nil {
		l.passed <- string(d.Body)
	}
	return err
}

// produce publishes one message at a time, and waits for its commit.
func (l *latecomer) produce(producer *client.Conn, sent *ledger, enough func() bool) {
	for i := range l.work(20, enough) {
		for len(l.committed) > 0 {
			<-l.committed
		}
		for len(l.second) > 0 {
			<-l.second
		}
		text := fmt.Sprintf("late-%d", i)
		_, err := producer.Publish(l.ctx, l.queue, client.Message{Body: []byte(text)})
		sent.note(text, err)
		if err != nil {
			continue
		}
		select {
		case got := <-l.passed:
			require.Equal(l.t, text, got)
		case <-l.ctx.Done():
			l.t.Errorf("waiting for %s: %v", text, l.ctx.Err())
		}
	}
}

// heldLink is a client's connection to its node. While it is held, writes wait. A
// new connection is not held.
type heldLink struct {
	mu   sync.Mutex
	free chan struct{} // closed by release; nil while it is free
}

func (h *heldLink) hold() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.free == nil {
		h.free = make(chan struct{})
	}
}

func (h *heldLink) release() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.free != nil {
		close(h.free)
		h.free = nil
	}
}

func (h *heldLink) dial(ctx context.Context, addr string) (net.Conn, error) {
	h.release()
	c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return heldConn{c, h}, nil
}

type heldConn struct {
	net.Conn
	link *heldLink
}

func (c heldConn) Write(b []byte) (int, error) {
	c.link.mu.Lock()
	free := c.link.free
	c.link.mu.Unlock()
	if free != nil {
		<-free
	}
	return c.Conn.Write(b)
}
