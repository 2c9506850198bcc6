package main

import (
	"context"
	"fmt"
	"log"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

// This file sorts before those of older releases, so its steps are the first after those of main.go.
func init() { steps = append(steps, hashing, prefixes) }

func hashing(ctx context.Context, c *client.Conn) {
	_, err := c.CreateExchange(ctx, "by-header", client.Exchange{Type: client.ExchangeConsistentHash, HashHeader: "customer"})
	must(err)
	_, err = c.Exchange(ctx, "by-header")
	must(err)
	_, err = c.CreateExchange(ctx, "parts", client.Exchange{Type: client.ExchangeConsistentHash})
	must(err)
	for _, weight := range []string{"1", "2"} {
		must(c.CreateQueue(ctx, "part-"+weight, client.QueueSettings{}))
		binding := client.Binding{Source: "parts", Destination: "part-" + weight, Key: weight}
		must(c.Bind(ctx, binding))
		must(c.Internal().Rebind(ctx, binding))
	}
	for n := range 6 {
		key := fmt.Sprint("customer-", n)
		_, err = c.Route(ctx, client.Route{Exchange: "parts", Keys: []string{key}, Message: client.Message{Body: []byte(key), CorrelationID: key}})
		must(err)
	}
	for _, queue := range []string{"part-1", "part-2"} {
		_, err = c.Queue(ctx, queue)
		must(err)
		for m, err := range c.BrowseMessages(ctx, queue, client.Filter{SenderID: "customer-3"}) {
			must(err)
			log.Printf("found in %s: %s", queue, m.Message.Body)
		}
	}
}

func prefixes(ctx context.Context, c *client.Conn) {
	_, err := c.ChangeAccess(ctx, func(d *access.Document) error {
		d.Users = append(d.Users, access.User{Name: "app", Publish: []string{"app-**"}, Manage: []string{"bind:app-**"}})
		return nil
	})
	must(err)
	_, err = c.Access(ctx)
	must(err)
}
