package cli

import (
	"sync"
	"time"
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
