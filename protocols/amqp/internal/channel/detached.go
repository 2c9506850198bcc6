package channel

import (
	"context"
	"errors"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

const (
	detachedPause = 500 * time.Millisecond // between two attempts
	detachedWait  = 2 * time.Minute        // outlasts the session of an AMQP connection, but not every native one
)

// WhileDetached repeats a call while a session without a node owns the queue or is its sole consumer. That
// is usually the client's own, from before it lost its node, and it expires soon. If it does not, the
// error is that for a session with a node.
func WhileDetached(ctx context.Context, call func() error) error { return Claim(ctx, false, call) }

// Claim is WhileDetached for a call that may ask for exclusive use. If it does, the first refusal is not
// final: a client can notice the loss of its node before the leader does.
func Claim(ctx context.Context, exclusive bool, call func() error) error {
	for begin, first := time.Now(), true; ; first = false {
		var locked error
		switch err := call(); {
		case errors.Is(err, client.ErrOwnerDetached):
			locked = client.ErrLocked
		case errors.Is(err, client.ErrSoleDetached):
			locked = client.ErrSoleConsumer
		case exclusive && first && (errors.Is(err, client.ErrLocked) || errors.Is(err, client.ErrSoleConsumer)):
			locked = err
		default:
			return err
		}
		if time.Since(begin) > detachedWait {
			return locked
		}
		select {
		case <-time.After(detachedPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
