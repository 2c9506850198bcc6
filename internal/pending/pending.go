// Package pending counts calls in progress.
package pending

import (
	"context"
	"fmt"
	"sync"
)

// Calls counts calls that have no result yet. Unlike with a sync.WaitGroup, calls may
// begin during a wait, and a wait can have a deadline.
type Calls struct {
	mu    sync.Mutex
	count int
	none  chan struct{} // closed when count becomes 0; nil while no goroutine waits
}

// Begin counts a call.
func (c *Calls) Begin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count++
}

// End is called once for each Begin.
func (c *Calls) End() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count--
	if c.count == 0 && c.none != nil {
		close(c.none)
		c.none = nil
	}
}

// Any reports whether a call is in progress.
func (c *Calls) Any() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.count > 0
}

// Wait returns at the first moment without calls in progress, or with an error when ctx
// ends.
func (c *Calls) Wait(ctx context.Context) error {
	c.mu.Lock()
	if c.count == 0 {
		c.mu.Unlock()
		return nil
	}
	if c.none == nil {
		c.none = make(chan struct{})
	}
	none := c.none
	c.mu.Unlock()
	select {
	case <-none:
		return nil
	case <-ctx.Done():
		c.mu.Lock()
		defer c.mu.Unlock()
		return fmt.Errorf("%d calls have no result: %w", c.count, ctx.Err())
	}
}
