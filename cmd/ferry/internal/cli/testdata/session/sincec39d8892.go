package main

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

func init() { steps = append(steps, repeatedTake, reusedID) }

// repeatedTake gets the same message twice by an attempt ID.
func repeatedTake(ctx context.Context, c *client.Conn) {
	must(c.CreateQueue(ctx, "repeated", client.QueueSettings{}))
	_, err := c.PublishBatch(ctx, "repeated", []client.Message{{Body: []byte("first")}, {Body: []byte("second")}})
	must(err)
	for range 2 {
		_, err = c.Take(ctx, "repeated", client.TakeOptions{AttemptID: "attempt-1", Lease: time.Hour})
		must(err)
	}
	_, err = c.Queue(ctx, "repeated")
	must(err)
}

// reusedID routes two different messages with one deduplication ID.
func reusedID(ctx context.Context, c *client.Conn) {
	must(c.CreateQueue(ctx, "once", client.QueueSettings{Dedup: time.Hour, DedupCapacity: 10}))
	_, err := c.Route(ctx, client.Route{Keys: []string{"once"}, Message: client.Message{Body: []byte("first"), DedupID: "id"}})
	must(err)
	_, err = c.Route(ctx, client.Route{Keys: []string{"once"}, Message: client.Message{Body: []byte("other"), DedupID: "id"}})
	refused(err, client.ErrRefused)
}
