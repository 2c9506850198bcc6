package cli

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport"
)

// idleness measures how long no message has come. The time counts only while the
// consumer is attached to the queue's leader: otherwise even a full queue sends
// nothing.
type idleness struct {
	idle    time.Duration // while attached: the queue counts as empty after it
	timeout time.Duration // while not attached: the cluster counts as unavailable after it
	changed chan struct{} // has a value after a change of attached

	mu       sync.Mutex
	attached bool
	since    time.Time // of the last message or change of attached
	asked    time.Time // when the leader was asked, the last time that it answered
}

func newIdleness(idle, timeout time.Duration) *idleness {
	return &idleness{idle: idle, timeout: timeout, changed: make(chan struct{}, 1), since: time.Now()}
}

// setAttached is called by the client, and does not block.
func (i *idleness) setAttached(attached bool) {
	i.mu.Lock()
	i.attached, i.since = attached, time.Now()
	i.mu.Unlock()
	select {
	case i.changed <- struct{}{}:
	default:
	}
}

func (i *idleness) came() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.since = time.Now()
}

// left returns how long to wait for a message, or for a leader if the consumer is
// not attached.
func (i *idleness) left() (left time.Duration, attached bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	wait := i.idle
	if !i.attached {
		wait = i.timeout
	}
	return time.Until(i.since.Add(wait)), i.attached
}

// lastLook is the time for deliveries that the leader sent with its answer.
const lastLook = 100 * time.Millisecond

// check returns how long to wait for a message before the next check, or 0 if the queue is idle.
func (i *idleness) check(ctx context.Context, conn *client.Conn, queue string) (wait time.Duration, err error) {
	switch left, attached := i.left(); {
	case left > 0:
		return left, nil
	case !attached:
		return 0, fmt.Errorf("not attached to the queue's leader for %v, so messages may wait: %w", i.timeout, errUnavailable)
	case i.leaderAnswered():
		return 0, nil
	}
	// A leader that hangs or was just cut off sends no deliveries either.
	ctx, cancel := context.WithTimeout(ctx, i.timeout)
	defer cancel()
	began := time.Now()
	q, err := conn.Queue(ctx, queue)
	if err == nil && q.Delivered > 0 { // nodes that do not count them have no large messages
		err = conn.Internal().AwaitDeliveries(ctx, queue)
	}
	if i.mayBeBehindLarge(err) && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return lastLook, nil
	}
	if err != nil {
		return 0, fmt.Errorf("check whether messages wait: %w", err)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.asked = began
	return lastLook, nil // deliveries that were delayed like the answer come first
}

// leaderAnswered reports whether the leader has answered since the last message or change of attached.
func (i *idleness) leaderAnswered() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.asked.After(i.since)
}

// mayBeBehindLarge reports whether a large message can explain a missing answer. A consumer does not stay
// attached to a node that sends nothing.
func (i *idleness) mayBeBehindLarge(err error) bool {
	left, attached := i.left()
	return attached && -left < transport.LargeFrameTime && errors.Is(err, client.ErrTimeout) && !errors.Is(err, client.ErrNoLeader)
}
