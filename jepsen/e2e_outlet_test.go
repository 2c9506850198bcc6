//go:build linux && e2e

package jepsen

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// outletMax is the limit of the last queue of a pipeline.
	outletMax = 16
	// outletStall is the number of messages between two pauses of the outlet.
	outletStall = 200
)

// outlet consumes the last queue of a pipeline. It regularly pauses until a commit
// was refused because that queue is full.
type outlet struct {
	over chan struct{} // closed at the end of the test
	full chan struct{} // a commit was refused

	refused, stalls atomic.Int64

	mu   sync.Mutex
	came map[client.MessageID]string
}

func newOutlet() *outlet {
	return &outlet{over: make(chan struct{}), full: make(chan struct{}, 1), came: map[client.MessageID]string{}}
}

// answered is called with each response. A busy response without an index comes from
// a node, not from the queue, and has another reason.
func (o *outlet) answered(a *client.Answer) {
	if a.Op != "commit" || a.Code != api.CodeBusy || a.Index == 0 {
		return
	}
	o.refused.Add(1)
	select {
	case o.full <- struct{}{}:
	default:
	}
}

func (o *outlet) handle(ctx context.Context, d *client.Delivery) error {
	o.mu.Lock()
	o.came[d.ID] = string(d.Body)
	stall := len(o.came)%outletStall == 0
	o.mu.Unlock()
	if !stall {
		return nil
	}
	select {
	case <-o.full: // from before this pause
	default:
	}
	select {
	case <-o.full:
		o.stalls.Add(1)
	case <-o.over:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return nil
}

// texts returns the text of each message, once. A message may have come more than
// once, because a consumer may have been lost before it settled the message.
func (o *outlet) texts() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Values(o.came))
}
