package basic

import (
	"context"
	"sync/atomic"
)

// pending counts operations that are not answered yet. One goroutine at a time may wait for it.
type pending struct {
	count atomic.Int64
	zero  chan struct{} // capacity 1: count has been 0
}

func newPending() *pending { return &pending{zero: make(chan struct{}, 1)} }

func (p *pending) add(n int) { p.count.Add(int64(n)) }

func (p *pending) done(n int) {
	if p.count.Add(-int64(n)) == 0 {
		select {
		case p.zero <- struct{}{}:
		default:
		}
	}
}

func (p *pending) wait(ctx context.Context) error {
	for p.count.Load() > 0 {
		select {
		case <-p.zero:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
