package main

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

func init() { steps = append(steps, dispatchQuota) }

// dispatchQuota gets the one message that a rate per hour allows at once.
func dispatchQuota(ctx context.Context, c *client.Conn) {
	_, err := c.CreateQueueWithOptions(ctx, "metered", client.QueueSettings{}, client.QueueOptions{DispatchQuota: client.PerHour(1)})
	must(err)
	_, err = c.PublishBatch(ctx, "metered", []client.Message{{Body: []byte("first")}, {Body: []byte("second")}})
	must(err)
	for d, err := range c.Messages(ctx, "metered", client.WithPrefetch(2)) {
		must(err)
		must(d.Ack(ctx))
		break
	}
	time.Sleep(pause)
	_, err = c.Queue(ctx, "metered")
	must(err)
}
