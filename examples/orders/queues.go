package orders

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// Queues of the shop. An order goes from queue to queue:
//
//	checkout → (topic orders) → payment → inventory → shipping
//	                          ↘ email, push
const (
	Checkout  = "checkout"  // orders from customers
	Prices    = "prices"    // requests for a price
	Events    = "orders"    // topic: order.created, order.shipped, order.refused
	Payment   = "payment"   // subscription to order.created
	Email     = "email"     // subscription to all events
	Push      = "push"      // the same, for phones
	Inventory = "inventory" // paid orders
	Shipping  = "shipping"  // orders whose goods are reserved
	Refunds   = "refunds"   // payments to give back
	Ledger    = "ledger"    // every step of every order, for the audit
)

// StockOf returns the queue of an item's stock card.
func StockOf(item string) string { return "stock-" + item }

// soon is the retry policy of steps that may succeed after a moment.
var soon = client.RetryPolicy{Kind: client.RetryExponential, Base: 200 * time.Millisecond, Max: 2 * time.Second}

// Declare creates the queues, the topic and the subscriptions that do not exist
// yet. A service can call it at every start: it does not change existing ones.
func Declare(ctx context.Context, c *client.Conn, paymentsPerSecond int) error {
	queues := map[string]client.QueueSettings{
		// A customer who got no answer sends the order again. The deduplication
		// window drops the second one.
		Checkout:  {FailureLimit: 3, Retry: soon, Dedup: 10 * time.Minute, DedupCapacity: 100_000},
		Prices:    {},
		Inventory: {Retry: soon},
		Shipping:  {FailureLimit: 8, Retry: soon},
		Refunds:   {FailureLimit: client.FailureLimitUnlimited, Retry: soon},
		Ledger:    {},
	}
	for item := range PriceList {
		queues[StockOf(item)] = client.QueueSettings{FailureLimit: client.FailureLimitUnlimited, Lease: 10 * time.Second}
	}
	for name, settings := range queues {
		if _, err := c.CreateQueueIfMissing(ctx, name, settings); err != nil {
			return err
		}
	}
	if _, err := c.CreateTopicIfMissing(ctx, Events, client.TopicSettings{}); err != nil {
		return err
	}
	for _, s := range []client.Subscription{
		// The payment provider accepts a limited rate of calls. A load spike waits
		// in the queue. Required: an order that this queue cannot take is refused.
		{Queue: Payment, Filter: "order.created", Required: true, Settings: client.QueueSettings{
			Retry: soon, DispatchRate: paymentsPerSecond,
		}},
		// The circuit breaker stops deliveries while the e-mail provider is down.
		{Queue: Email, Filter: "order.*", Required: true, Settings: client.QueueSettings{
			Breaker: true, FailureLimit: client.FailureLimitUnlimited, Retry: soon, GroupFailure: client.GroupSkip,
		}},
		// Old notifications are worth nothing: a full queue drops the oldest.
		{Queue: Push, Filter: "order.*", Settings: client.QueueSettings{MaxMessages: 10_000}},
	} {
		s.Topic = Events
		if _, err := c.SubscribeIfMissing(ctx, s); err != nil {
			return err
		}
	}
	return nil
}
