package main

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

func init() { steps = append(steps, limitedTenant, keptAlternates) }

// limitedTenant takes as many messages as one tenant may have leased, and rejects one.
func limitedTenant(ctx context.Context, c *client.Conn) {
	options := client.QueueOptions{DropDeadLetters: true, KeepRejected: true, TenantMaxLeased: 1}
	_, err := c.CreateQueueWithOptions(ctx, "exports", client.QueueSettings{Fair: true}, options)
	must(err)
	_, err = c.PublishBatch(ctx, "exports", []client.Message{{Body: []byte("first"), Tenant: "acme"}, {Body: []byte("second"), Tenant: "acme"}})
	must(err)
	for d, err := range c.Messages(ctx, "exports", client.WithPrefetch(2)) {
		must(err)
		must(c.PauseQueue(ctx, "exports"))
		must(d.Reject(ctx, "no such file"))
		break
	}
	time.Sleep(pause)
	_, err = c.TouchQueue(ctx, "exports")
	must(err)
}

func keptAlternates(ctx context.Context, c *client.Conn) {
	_, err := c.Internal().ChangeExtrasKeepingAlternates(ctx, []string{"front"}, func(_ *access.Document, x *access.Extras) error {
		x.Policies = append(x.Policies, access.Policy{Vhost: "/shop", Name: "keep", Pattern: "^exports", ApplyTo: "queues",
			Definition: []byte(`{"keep-rejected":true,"fair":true,"tenant-max-leased":1}`)})
		return nil
	})
	must(err)
}
