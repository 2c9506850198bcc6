// Package declare answers the AMQP methods that make and remove queues, exchanges and bindings.
//
// It has no rules of queues: it turns a declaration into settings and options, and the errors of the
// client into RabbitMQ's. A label keeps each declaration, so a later one is compared with what a program
// has declared, and not with settings that an operator has changed since.
//
// Start at Channel.Handle. declaration.go has the table of arguments, and settings.go their effects.
package declare

import (
	"context"
	"fmt"
	"math"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/door/amqp/channel"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/door/amqp/frame"
	"github.com/ferrymq/ferrymq/internal/vhost"
)

// reservedPrefix begins the names that only the server gives.
const reservedPrefix = "amq."

// Channel serves the classes queue and exchange for one channel. Its calls must not overlap.
type Channel struct {
	link      *channel.Link
	shared    *Shared
	lastQueue string
}

// NewChannel returns the server of a channel that was just opened.
func NewChannel(link *channel.Link, shared *Shared) *Channel {
	return &Channel{link: link, shared: shared}
}

// LastQueue returns the queue that the channel has declared last, or "". It is what an empty name means.
func (c *Channel) LastQueue() string { return c.lastQueue }

// Handle carries out a method of the classes queue and exchange, and answers it. The caller first waits
// for the channel's earlier publishes and settles, which the method could otherwise overtake.
func (c *Channel) Handle(ctx context.Context, method frame.Method) (err error) {
	var answer frame.Method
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
		err = c.bind(ctx, request{m.Exchange, kindQueue, m.Queue, m.RoutingKey, m.Arguments})
	case *frame.QueueUnbind:
		answer = &frame.QueueUnbindOk{}
		err = c.unbind(ctx, request{m.Exchange, kindQueue, m.Queue, m.RoutingKey, m.Arguments})
	case *frame.ExchangeDeclare:
		answer, noWait = &frame.ExchangeDeclareOk{}, m.NoWait
		err = c.declareExchange(ctx, m)
	case *frame.ExchangeDelete:
		answer, noWait = &frame.ExchangeDeleteOk{}, m.NoWait
		err = c.deleteExchange(ctx, m)
	case *frame.ExchangeBind:
		answer, noWait = &frame.ExchangeBindOk{}, m.NoWait
		err = c.bind(ctx, request{m.Source, kindExchange, m.Destination, m.RoutingKey, m.Arguments})
	case *frame.ExchangeUnbind:
		answer, noWait = &frame.ExchangeUnbindOk{}, m.NoWait
		err = c.unbind(ctx, request{m.Source, kindExchange, m.Destination, m.RoutingKey, m.Arguments})
	default:
		return frame.Errorf(frame.CommandInvalid, "a client cannot send %s", method.ID())
	}
	if err == nil && !noWait {
		c.link.Send(answer)
	}
	return err
}

const (
	kindQueue    = "queue"
	kindExchange = "exchange"
)

// resource is a queue or exchange, which need not exist.
type resource struct {
	kind   string
	vhost  vhost.Name
	name   string // as programs know it
	native string
}

func (c *Channel) resource(kind, name string) resource {
	return resource{kind, c.link.Vhost, vhost.Clean(name), c.link.Vhost.Map(name)}
}

// String returns the words by which RabbitMQ's errors name a resource.
func (r resource) String() string {
	return fmt.Sprintf("%s '%s' in vhost '%s'", r.kind, r.name, r.vhost)
}

// labels returns the labels of a new resource.
func (r resource) labels(d declaration) (map[string]string, error) {
	if !utf8.ValidString(r.name) {
		return nil, frame.Errorf(frame.PreconditionFailed, "the name of the %s is not UTF-8", r)
	}
	labels := map[string]string{vhost.DeclarationLabel: d.label()}
	if vhost.IsHashed(r.native) {
		labels[vhost.NameLabel] = r.name
	}
	return labels, nil
}

func (r resource) errReserved() error {
	return frame.Errorf(frame.AccessRefused, "%s name '%s' contains reserved prefix '%s*'", r.kind, r.name, reservedPrefix)
}

// errorAbout returns the reply for an error of the client, or nil for nil.
func (c *Channel) errorAbout(r resource, err error) error {
	return c.link.ErrorAbout(err, r.kind, r.name)
}

// count fits a number of messages into a reply.
func count(n uint64) uint32 { return uint32(min(n, math.MaxUint32)) }
