package main

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

func init() { steps = append(steps, exchanges, takes, uniqueJobs, schedules) }

func exchanges(ctx context.Context, c *client.Conn) {
	_, err := c.CreateExchange(ctx, "shop", client.Exchange{Type: client.ExchangeTopic})
	must(err)
	_, err = c.CreateQueueWithOptions(ctx, "tasks", client.QueueSettings{}, client.QueueOptions{
		Labels: map[string]string{"team": "shop"}, MaxReady: new(uint64(10)), DeadLetterTarget: "jobs",
	})
	must(err)
	binding := client.Binding{Source: "shop", Destination: "tasks", Key: "order.#"}
	must(c.Bind(ctx, binding))
	for _, envelope := range []*client.Envelope{nil, {Exchange: "shop", Keys: []string{"order.paid"}}} {
		_, err = c.Route(ctx, client.Route{Exchange: "shop", Keys: []string{"order.paid"}, Message: client.Message{Body: []byte("task"), Envelope: envelope}})
		must(err)
	}
	_, err = c.Route(ctx, client.Route{Exchange: "nowhere", Keys: []string{"key"}})
	refused(err, client.ErrNotFound)
	for _, err := range c.Exchanges(ctx, "") {
		must(err)
	}
	for _, err := range c.Bindings(ctx, client.BindingFilter{Source: "shop"}) {
		must(err)
	}
	must(c.Unbind(ctx, binding))
	must(c.DeleteExchange(ctx, "shop"))
}

func takes(ctx context.Context, c *client.Conn) {
	taken, err := c.Take(ctx, "tasks", client.TakeOptions{Max: 2, Lease: time.Hour, NoWatch: true})
	must(err)
	_, err = c.Settle(ctx, taken[0].Handle.Ack(), taken[1].Handle.Return())
	must(err)
	must(c.Internal().ChangeOptions(ctx, "tasks", client.OptionsChange{SetLabels: map[string]string{"tier": "1"}}))
	_, err = c.QueueLabels(ctx, "tasks")
	must(err)
	_, err = c.TouchQueue(ctx, "tasks")
	must(err)
}

func uniqueJobs(ctx context.Context, c *client.Conn) {
	_, err := c.CreateQueueWithOptions(ctx, "rebuilds", client.QueueSettings{}, client.QueueOptions{Unique: true, DeadLetterTTL: time.Hour})
	must(err)
	for range 2 {
		_, err = c.Publish(ctx, "rebuilds", client.Message{Body: []byte("rebuild 7"), DedupID: "page-7"})
		must(err)
	}
	_, err = c.Queue(ctx, "rebuilds")
	must(err)
}

// The schedule is paused, so that the leader adds no entries of its own.
func schedules(ctx context.Context, c *client.Conn) {
	s := c.Schedules()
	_, err := s.Create(ctx, client.Schedule{Target: "tasks", Name: "nightly", Cron: "0 3 * * *", Zone: "Europe/Berlin", Paused: true})
	must(err)
	_, err = s.Run(ctx, "tasks", "nightly")
	must(err)
	_, err = s.Get(ctx, "tasks", "nightly")
	must(err)
	must(s.Delete(ctx, "tasks", "nightly"))
}
