package restore

import (
	"context"
	"errors"
	"math"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// binder gives restored queues their bindings. It creates the missing exchanges through which messages
// reached them, with the bindings to those. An exchange that exists stays as it is, so that a binding
// which was removed since the backup does not return.
type binder struct {
	conn  *client.Conn
	saved fsm.Exchanges
	note  func(format string, args ...any)
}

// bindQueue gives a new queue the bindings that it has in the backup. If this cluster or user cannot have
// one, the messages are restored all the same.
func (x binder) bindQueue(ctx context.Context, queue string) error {
	bindings, _ := x.saved.To(queue, false, nil, math.MaxInt)
	for len(bindings) > 0 {
		b := bindings[0].Binding
		bindings = bindings[1:]
		created, err := x.bind(ctx, b)
		if created {
			before, _ := x.saved.To(b.Source, true, nil, math.MaxInt)
			bindings = append(bindings, before...)
		}
		if isRefusal(err) || errors.Is(err, client.ErrNotFound) {
			x.note("Left out: the binding of %s to the exchange %s with the key %q: %v", b.Destination, b.Source, b.Key, err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// bind adds a binding, and reports whether it had to create the source for that.
func (x binder) bind(ctx context.Context, saved api.Binding) (created bool, err error) {
	b := client.Binding{Source: saved.Source, Destination: saved.Destination, ToExchange: saved.ToExchange, Key: saved.Key, Arguments: saved.Arguments}
	if err := x.conn.Bind(ctx, b); !errors.Is(err, client.ErrNoExchange) {
		return false, err
	}
	source, _ := x.saved.Get(b.Source)
	found, err := x.conn.CreateExchange(ctx, b.Source, client.ExchangeInfoOf(source).Exchange)
	if err != nil {
		return false, err
	}
	return found == client.Created, x.conn.Bind(ctx, b)
}

// isRefusal reports whether an error means that this cluster or user cannot have a part of a queue.
func isRefusal(err error) bool {
	return errors.Is(err, client.ErrUnsupported) || errors.Is(err, client.ErrDenied) || errors.Is(err, client.ErrInvalid) || errors.Is(err, client.ErrTooLarge)
}
