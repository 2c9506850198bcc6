package basic

import (
	"errors"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/message"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// source is the queue of a consumer or of a get.
type source struct {
	name     string // as the client knows it
	native   string
	counting message.Counting

	timeout ackTimeout
}

// sourceOf returns the queue that a method names. The empty name means the one that was declared last.
func sourceOf(link *channel.Link, queues Queues, name string) (source, error) {
	if name = vhost.Clean(name); name == "" {
		name = queues.LastQueue()
	}
	if name == "" {
		return source{}, channel.ErrNoLastQueue
	}
	return source{name: name, native: link.Vhost.Map(name)}, nil
}

func (s *source) contentOf(m *client.Message, attempt, failures int) message.Content {
	return message.ContentOf(m, s.name, s.native, s.counting, attempt, failures)
}

// errorOf returns the reply for a consume or take that has failed.
func (s *source) errorOf(link *channel.Link, err error) error {
	if errors.Is(err, client.ErrSoleConsumer) {
		return frame.Errorf(frame.AccessRefused, "queue '%s' in vhost '%s' in exclusive use", s.name, link.Vhost)
	}
	return link.ErrorAbout(err, "queue", s.name)
}
