package main

import (
	"context"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

func init() { steps = append(steps, ifMissing, edits, users) }

func ifMissing(ctx context.Context, c *client.Conn) {
	for _, limit := range []uint64{0, 0, 7} {
		_, err := c.CreateQueueIfMissing(ctx, "optional", client.QueueSettings{MaxMessages: limit})
		must(err)
		_, err = c.CreateTopicIfMissing(ctx, "news", client.TopicSettings{})
		must(err)
		_, err = c.SubscribeIfMissing(ctx, client.Subscription{Topic: "news", Queue: "reader"})
		must(err)
	}
	refused(c.CreateQueue(ctx, "optional", client.QueueSettings{MaxMessages: 7}), client.ErrOtherSettings)
}

func edits(ctx context.Context, c *client.Conn) {
	_, err := c.Publish(ctx, "optional", client.Message{Body: []byte("tpyo")})
	must(err)
	for m, err := range c.BrowseMessages(ctx, "optional", client.Filter{}) {
		must(err)
		_, err = c.EditMessage(ctx, "optional", m.MessageRef, client.Message{Body: []byte("typo")})
		must(err)
	}
	for _, err := range c.Consumers(ctx, "optional") {
		must(err)
	}
}

func users(ctx context.Context, c *client.Conn) {
	_, err := c.ChangeAccess(ctx, func(d *access.Document) error {
		d.Users = append(d.Users, access.User{Name: "billing", Publish: []string{"orders.>"}, PublishRate: 500})
		return nil
	})
	must(err)
	_, err = c.ChangeAccess(ctx, func(d *access.Document) error {
		d.Remove("billing")
		return nil
	})
	must(err)
	_, err = c.Access(ctx)
	must(err)
}
