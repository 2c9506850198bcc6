package main

import (
	"context"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

func init() { steps = append(steps, changes, extras) }

func changes(ctx context.Context, c *client.Conn) {
	_, err := c.CreateQueueWithOptions(ctx, "pages", client.QueueSettings{}, client.QueueOptions{Unique: true, MinAge: time.Hour})
	must(err)
	must(c.ChangeQueue(ctx, "pages", client.QueueChange{
		Settings:      client.QueueSettings{Lease: time.Minute},
		OptionsChange: client.OptionsChange{SetLabels: map[string]string{"team": "web"}},
	}))
	for _, id := range []string{"page-1", "page-2"} {
		_, err = c.Publish(ctx, "pages", client.Message{Body: []byte("render"), DedupID: id})
		must(err)
	}
	_, err = c.CancelJob(ctx, "pages", "page-1")
	must(err)
	time.Sleep(pause) // drops are listed in the order of their times
	_, err = c.Internal().PurgeQueueAndDedupIDs(ctx, "pages")
	must(err)
	_, err = c.Drops(ctx, "pages")
	must(err)
	_, err = c.Queue(ctx, "pages")
	must(err)
}

func extras(ctx context.Context, c *client.Conn) {
	_, err := c.ChangeExtras(ctx, func(d *access.Document, x *access.Extras) error {
		d.Users = append(d.Users, access.User{Name: "orders", Publish: []string{access.DefaultVhost}})
		x.Passwords = []access.Password{{Login: "svc.orders", User: "orders", Hash: "pbkdf2$" + strings.Repeat("0", 40) + "$" + strings.Repeat("0", 64)}}
		x.Vhosts = []access.Vhost{{Name: "/shop", DefaultQueueType: "quorum"}}
		x.Policies = []access.Policy{{Vhost: "/shop", Name: "short", Pattern: "^jobs", ApplyTo: "queues", Definition: []byte(`{"max-length":5}`)}}
		return nil
	})
	must(err)
	_, err = c.Extras(ctx)
	must(err)
}
