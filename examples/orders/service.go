// Package orders is an example: the services of a shop, which share nothing but
// a FerryMQ cluster. Each file can be copied alone.
//
// Start reading in queues.go, then checkout.go. The package in harness runs the
// services as processes, kills some of them and audits the result.
package orders

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// service is a running service: its connection and its consumers.
type service struct {
	conn      *client.Conn
	providers Providers
	consumers []*client.Consumer
}

// services by name. Several processes may run the same one.
var services = map[string]func(*service) error{
	"checkout":  (*service).checkout,
	"pricing":   (*service).pricing,
	"payment":   (*service).payment,
	"inventory": (*service).inventory,
	"shipping":  (*service).shipping,
	"notify":    (*service).notify,
	"loyalty":   (*service).loyalty,
}

// Concurrency is how many messages a consumer handles at the same time.
const Concurrency = 8

// StopTime is how long a service may finish its handlers after ctx has ended.
const StopTime = 5 * time.Second

// Run runs a service until ctx ends. If the process is killed instead, the
// cluster delivers its messages to another consumer.
func Run(ctx context.Context, name, url string, providers Providers) error {
	start := services[name]
	if start == nil {
		return fmt.Errorf("no service %q", name)
	}
	conn, err := client.Dial(ctx, url, client.WithName(name))
	if err != nil {
		return err
	}
	s := &service{conn: conn, providers: providers}
	if err := start(s); err != nil {
		return errors.Join(err, conn.Close())
	}
	log.Printf("%s: started", name)
	ended := make(chan error, len(s.consumers))
	for _, c := range s.consumers {
		go func() {
			<-c.Done()
			ended <- c.Err()
		}()
	}
	select {
	case <-ctx.Done():
	case err = <-ended: // its queue was deleted, for example
	}
	stopping, cancel := context.WithTimeout(context.Background(), StopTime)
	defer cancel()
	return errors.Join(err, conn.Drain(stopping)) // finishes handlers, returns prefetched messages
}

// consume starts a consumer that logs the errors of its handler.
func (s *service) consume(queue string, h client.Handler, opts ...client.ConsumeOption) error {
	opts = append(opts, client.WithErrorFunc(func(err error) { log.Printf("%s: %v", queue, err) }))
	c, err := s.conn.Consume(context.Background(), queue, func(ctx context.Context, d *client.Delivery) error {
		err := h(ctx, d)
		if err != nil {
			log.Printf("%s: order %s, attempt %d: %v", queue, d.CorrelationID, d.Attempt, err)
		}
		return err
	}, opts...)
	s.consumers = append(s.consumers, c)
	return err
}

// commit ends a step: all of tx is done, or nothing. A failed commit is no failure
// of the order, so Downstream keeps it from counting towards the failure limit.
func commit(ctx context.Context, tx *client.Tx) error {
	_, err := tx.Commit(ctx)
	return client.Downstream(err)
}

// refuse dead-letters an order and publishes the event in the same commit.
func refuse(ctx context.Context, tx *client.Tx, d *client.Delivery, o Order, reason string) error {
	tx.Reject(d, reason)
	tx.Publish(Events, o.event("order.refused"))
	return commit(ctx, tx)
}
