// Package chans has the signals, pauses and locks that the packages of cluster build from channels.
package chans

import (
	"context"
	"time"
)

// Signal sends a value to a channel with a buffer of one, unless it already has a value.
func Signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Pause waits for d, and returns false if ctx ends first.
func Pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Mutex is a lock that may be held for long, as for I/O. Unlike with a sync.Mutex, the clock of a
// synctest bubble goes on while a goroutine waits for it.
type Mutex chan struct{}

// NewMutex returns an unlocked Mutex.
func NewMutex() Mutex { return make(Mutex, 1) }

// Lock waits for the lock.
func (m Mutex) Lock() { m <- struct{}{} }

// Unlock releases the lock. Any goroutine may call it.
func (m Mutex) Unlock() { <-m }

// LockWithin is like Lock, but gives up when ctx ends.
func (m Mutex) LockWithin(ctx context.Context) error {
	select {
	case m <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
