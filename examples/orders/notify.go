package orders

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/client"
)

// notify informs customers, by e-mail and on their phones.
func (s *service) notify() error {
	return errors.Join(
		s.consume(Email, s.mail, client.WithConcurrency(4), client.WithPrefetch(8)),
		// At most once: a notification that comes twice is worse than none.
		s.consume(Push, s.push, client.WithConcurrency(4), client.WithoutAcks()))
}

// mail returns Downstream when the provider is down. After five such errors in a
// row the queue's circuit breaker opens: it delivers only a probe now and then,
// until one is acked.
func (s *service) mail(ctx context.Context, d *client.Delivery) error {
	o, err := Read[Order](d.Message)
	if err != nil {
		return client.Permanent(err)
	}
	return client.Downstream(s.providers.call(ctx, "mail", Call{Key: d.ID.String(), Subject: d.Subject, Order: o}))
}

func (s *service) push(ctx context.Context, d *client.Delivery) error {
	o, err := Read[Order](d.Message)
	if err != nil {
		return err
	}
	return s.providers.call(ctx, "push", Call{Key: d.ID.String(), Subject: d.Subject, Order: o})
}
