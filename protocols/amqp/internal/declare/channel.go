// Package declare answers the AMQP methods that make and remove queues, exchanges and bindings.
//
// It has no rules of queues: package declaration turns a declaration into settings and options, and this
// one turns the errors of the client into RabbitMQ's.
//
// Start at Channel.Handle.
package declare

import (
	"context"
	"errors"
	"math"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Channel serves the classes queue and exchange for one channel. Its calls must not overlap.
type Channel struct {
	link      *channel.Link
	shared    *Shared
	lastQueue string
	created   bool // by the last declaration of a queue
	lastIsOwn bool // lastQueue is new or exclusive, so each of its bindings needs a log entry
}

// NewChannel returns the server of a channel that was just opened.
func NewChannel(link *channel.Link, shared *Shared) *Channel {
	return &Channel{link: link, shared: shared}
}

// LastQueue returns the queue that the channel has declared last, or "". It is what an empty name means.
func (c *Channel) LastQueue() string { return c.lastQueue }

// Created reports whether the last declaration of a queue has created it.
func (c *Channel) Created() bool { return c.created }

// SetLastQueue replaces that queue, for a caller that skips or reorders repeated declarations.
func (c *Channel) SetLastQueue(name string) {
	if name != c.lastQueue {
		c.lastQueue, c.lastIsOwn = name, false
	}
}

// Handle carries out a method of the classes queue and exchange, and answers it. The caller first waits
// for the channel's earlier publishes and settles, which the method could otherwise overtake.
func (c *Channel) Handle(ctx context.Context, method frame.Method) error {
	answer, err := c.Declare(ctx, method)
	if answer != nil {
		c.link.Send(answer)
	}
	return err
}

// Declare is like Handle, but returns the answer. It is nil after an error, and for a method with no-wait.
func (c *Channel) Declare(ctx context.Context, method frame.Method) (answer frame.Method, err error) {
	var noWait bool
	switch m := method.(type) {
	case *frame.QueueDeclare:
		answer, err = c.declareQueue(ctx, m)
		noWait = m.NoWait
	case *frame.QueuePurge:
		answer, err = c.purgeQueue(ctx, m)
		noWait = m.NoWait
	case *frame.QueueDelete:
		answer, err = c.deleteQueue(ctx, m)
		noWait = m.NoWait
	case *frame.QueueBind:
		answer, noWait = &frame.QueueBindOk{}, m.NoWait
		err = c.bind(ctx, request{m.Exchange, declaration.KindQueue, m.Queue, m.RoutingKey, m.Arguments})
	case *frame.QueueUnbind:
		answer = &frame.QueueUnbindOk{}
		err = c.unbind(ctx, request{m.Exchange, declaration.KindQueue, m.Queue, m.RoutingKey, m.Arguments})
	case *frame.ExchangeDeclare:
		answer, noWait = &frame.ExchangeDeclareOk{}, m.NoWait
		err = c.declareExchange(ctx, m)
	case *frame.ExchangeDelete:
		answer, noWait = &frame.ExchangeDeleteOk{}, m.NoWait
		err = c.deleteExchange(ctx, m)
	case *frame.ExchangeBind:
		answer, noWait = &frame.ExchangeBindOk{}, m.NoWait
		err = c.bind(ctx, request{m.Source, declaration.KindExchange, m.Destination, m.RoutingKey, m.Arguments})
	case *frame.ExchangeUnbind:
		answer, noWait = &frame.ExchangeUnbindOk{}, m.NoWait
		err = c.unbind(ctx, request{m.Source, declaration.KindExchange, m.Destination, m.RoutingKey, m.Arguments})
	default:
		return nil, frame.Errorf(frame.CommandInvalid, "a client cannot send %s", method.ID())
	}
	if err != nil || noWait {
		return nil, err
	}
	return answer, nil
}

func (c *Channel) resource(kind declaration.Kind, name string) declaration.Resource {
	return declaration.NewResource(kind, c.link.Vhost, name)
}

func (c *Channel) declarer() declaration.Declarer {
	return declaration.Declarer{Conn: c.link.Client, User: c.user(), QueueType: c.link.QueueType,
		Policies: func() *access.Extras { return c.link.Rules().Extras() }}
}

// errorAbout returns the reply for an error of the client or of a declaration, or nil for nil.
func (c *Channel) errorAbout(r declaration.Resource, err error) error {
	if errors.Is(err, declaration.ErrReserved) {
		return frame.Errorf(frame.AccessRefused, "%s name '%s' contains reserved prefix '%s*'", r.Kind, r.Name, declaration.ReservedPrefix)
	}
	if refusal, ok := errors.AsType[*declaration.Error](err); ok {
		return frame.Errorf(frame.PreconditionFailed, "%v", refusal)
	}
	return c.link.ErrorAbout(err, string(r.Kind), r.Name)
}

// count fits a number of messages into a reply.
func count(n uint64) uint32 { return uint32(min(n, math.MaxUint32)) }
