package basic

import (
	"context"
	"errors"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/door/amqp/channel"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/door/amqp/frame"
	"github.com/ferrymq/ferrymq/internal/vhost"
)

// detachedPause is the time between two attempts at a queue whose owner or sole consumer is detached.
const detachedPause = 500 * time.Millisecond

// source is the queue of a consumer or of a get.
type source struct {
	name   string // as the client knows it
	native string
	quorum bool // its messages get x-delivery-count
}

// sourceOf returns the queue that a method names. The empty name means the one that was declared last.
func sourceOf(link *channel.Link, queues Queues, name string) (source, error) {
	if name = vhost.Clean(name); name == "" {
		name = queues.LastQueue()
	}
	if name == "" {
		return source{}, frame.Errorf(frame.NotFound, "no previously declared queue")
	}
	return source{name: name, native: link.Vhost.Map(name)}, nil
}

// errorOf returns the reply for a consume or take that has failed.
func (s *source) errorOf(link *channel.Link, err error) error {
	if errors.Is(err, client.ErrSoleConsumer) {
		return frame.Errorf(frame.AccessRefused, "queue '%s' in vhost '%s' in exclusive use", s.name, link.Vhost)
	}
	return link.ErrorAbout(err, "queue", s.name)
}

// whileDetached repeats a call while a session without a node locks the queue. That is usually the
// client's own, from before it lost its node, and it expires soon.
func whileDetached(ctx context.Context, call func() error) error {
	for {
		if err := call(); !errors.Is(err, client.ErrOwnerDetached) && !errors.Is(err, client.ErrSoleDetached) {
			return err
		}
		select {
		case <-time.After(detachedPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
