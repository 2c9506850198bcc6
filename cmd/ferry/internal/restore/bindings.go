package restore

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/snstopic/subscription"
	"github.com/ferrymq/ferrymq/transport/api"
)

// binder gives restored queues their bindings. It creates the missing exchanges through which messages
// reached them, with the bindings to those. An exchange that exists stays as it is, so that a binding
// which was removed since the backup does not return.
type binder struct {
	conn  *client.Conn
	saved fsm.Exchanges
	note  func(format string, args ...any)

	incomplete resources // has the new exchanges until the binder turns to their bindings
}

// walkSources visits the exchanges that bind may create for a destination, and their sources if visit returns true.
func (x binder) walkSources(destination string, isExchange bool, visit func(exchange string) bool) {
	bindings, _ := x.saved.To(destination, isExchange, nil, math.MaxInt)
	for _, b := range bindings {
		for _, e := range x.withAlternates(b.Binding.Source) {
			if visit(e.Name) {
				x.walkSources(e.Name, true, visit)
			}
		}
	}
}

// bindQueue gives a new queue the bindings that it has in the backup. If this cluster or user cannot have
// one, the messages are restored all the same.
func (x binder) bindQueue(ctx context.Context, queue string) error {
	bindings, _ := x.saved.To(queue, false, nil, math.MaxInt)
	for len(bindings) > 0 {
		b := bindings[0].Binding
		bindings = bindings[1:]
		created, err := x.bind(ctx, b)
		for _, exchange := range created {
			before, _ := x.saved.To(exchange, true, nil, math.MaxInt)
			bindings = append(bindings, before...)
		}
		if isRefusal(err) || errors.Is(err, client.ErrNotFound) || errors.Is(err, client.ErrOtherDurability) {
			x.note("Left out: the binding of %s to the exchange %s with the key %q: %v", b.Destination, b.Source, b.Key, err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// bind adds a binding, and returns the exchanges that it or an interrupted restore has created for that.
func (x binder) bind(ctx context.Context, saved api.Binding) (created []string, err error) {
	b := client.Binding{Source: saved.Source, Destination: saved.Destination, ToExchange: saved.ToExchange, Key: saved.Key, Arguments: saved.Arguments}
	err = x.store(ctx, b)
	if resumes := err == nil && x.incomplete[resource{kindExchange, b.Source}]; !resumes && !errors.Is(err, client.ErrNoExchange) {
		return nil, err
	}
	for _, e := range slices.Backward(x.withAlternates(b.Source)) {
		found, err := x.conn.CreateExchange(ctx, e.Name, client.ExchangeInfoOf(e).Exchange)
		if err != nil {
			return created, err
		}
		if x.incomplete.take(kindExchange, e.Name) || found == client.Created {
			created = append(created, e.Name)
		}
	}
	return created, x.store(ctx, b)
}

// store adds a binding. A subscription of SNS may have outlived its queue in the cluster, and then keeps its attributes.
func (x binder) store(ctx context.Context, b client.Binding) error {
	if !subscription.Is(&b) {
		return x.conn.Bind(ctx, b)
	}
	for other := range x.saved.FromKey(b.Source, b.Key) { // the backup may have several revisions
		if other.Key != b.Key {
			break
		}
		if other.Destination == b.Destination && !other.ToExchange && snstopic.Compare(other.Arguments, b.Arguments) > 0 {
			b.Arguments = other.Arguments
		}
	}
	return subscription.Change(ctx, x.conn, b.Source, b.Key, func(old *subscription.Subscription) (*client.Binding, error) {
		if old != nil {
			return new(old.Renewed()), nil
		}
		return &b, nil
	})
}

// withAlternates returns a saved exchange. One in memory is followed by its alternates, which get into its
// shard only when they are created.
func (x binder) withAlternates(name string) (chain []api.ExchangeInfo) {
	seen := map[string]bool{}
	for e, ok := x.saved.Get(name); ok && !seen[e.Name]; e, ok = x.saved.Get(e.Exchange.Alternate) {
		chain, seen[e.Name] = append(chain, e), true
		if e.Durability == api.DurabilityDisk {
			break
		}
	}
	return chain
}

// isRefusal reports whether an error means that this cluster or user cannot have a part of a queue.
func isRefusal(err error) bool {
	return errors.Is(err, client.ErrUnsupported) || errors.Is(err, client.ErrDenied) || errors.Is(err, client.ErrInvalid) || errors.Is(err, client.ErrTooLarge)
}
