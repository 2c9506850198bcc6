package main

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

func init() { steps = append(steps, waitingRetry, summaries, keptRoutes) }

// waitingRetry fails a message, which holds up its queue.
func waitingRetry(ctx context.Context, c *client.Conn) {
	settings := client.QueueSettings{Exclusive: true, Breaker: true, Retry: client.RetryPolicy{Kind: client.RetryFixed, Base: time.Minute}}
	_, err := c.CreateQueueWithOptions(ctx, "journal", settings, client.QueueOptions{WaitForRetry: true})
	must(err)
	_, err = c.PublishBatch(ctx, "journal", []client.Message{{Body: []byte("first")}, {Body: []byte("second")}})
	must(err)
	for d, err := range c.Messages(ctx, "journal", client.WithPrefetch(1)) {
		must(err)
		must(d.Nack(ctx, client.WithError("no connection")))
		break
	}
	time.Sleep(pause)
	refused(c.DeleteQueue(ctx, "journal", client.IfNoneWaiting()), client.ErrInUse)
	_, err = c.Queue(ctx, "journal")
	must(err)
}

func summaries(ctx context.Context, c *client.Conn) {
	_, err := c.Route(ctx, client.Route{Keys: []string{"journal"}, Message: client.Message{Body: []byte("third")}})
	must(err)
	for _, err := range c.Internal().BuiltInExchanges(ctx, "") {
		must(err)
	}
	for _, err := range c.Internal().SelectQueues(ctx, "jo", func(q *client.QueueInfo) (bool, error) { return q.Settings.Exclusive, nil }) {
		must(err)
	}
	_, err = c.Internal().HiddenTotals(ctx)
	must(err)
}

func keptRoutes(ctx context.Context, c *client.Conn) {
	_, err := c.Internal().ChangeExtrasKeepingRoutes(ctx, func(d *access.Document, x *access.Extras) error {
		d.Remove("app")
		x.Policies = append(x.Policies, access.Policy{Vhost: "/shop", Name: "protect", Pattern: ".*", ApplyTo: "queues", Operator: true,
			Definition: []byte(`{"drop-dead-letters":false,"dedup-window":"1h","dedup-capacity":100}`)})
		return nil
	})
	must(err)
	_, err = c.Extras(ctx)
	must(err)
}
