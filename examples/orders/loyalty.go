package orders

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// Loyalty is the subscription of a service that is added when the shop has run for a while.
const Loyalty = "loyalty"

// KeepEvents keeps the events of the last week, also after all subscribers have acked them.
func KeepEvents(ctx context.Context, c *client.Conn) error {
	return c.Keep(ctx, Events, client.HistorySettings{For: 7 * 24 * time.Hour, MaxBytes: 128 << 20, MaxMemory: 16 << 20})
}

// loyalty rewards every order, also those from before its first start. It subscribes, and then
// replays the history up to that moment. So it gets each order once: old ones by the replay,
// and new ones by the subscription.
func (s *service) loyalty() error {
	ctx := context.Background()
	_, err := s.conn.SubscribeIfMissing(ctx, client.Subscription{Topic: Events, Queue: Loyalty, Filter: "order.created", Required: true})
	if err != nil {
		return err
	}
	q, err := s.conn.Queue(ctx, Loyalty)
	if err == nil && q.Replay == nil { // only once: the cluster finishes the replay, even if this process is killed
		_, err = s.conn.StartReplay(ctx, Events, client.ReplayOptions{To: Loyalty, UntilSubscribed: true, Rate: 200})
	}
	if err != nil {
		return err
	}
	return s.consume(Loyalty, s.reward, client.WithConcurrency(Concurrency))
}

// reward is an ordinary handler. It need not know whether an order is replayed.
func (s *service) reward(ctx context.Context, d *client.Delivery) error {
	o, err := Read[Order](d.Message)
	if err != nil {
		return client.Permanent(err)
	}
	tx := s.conn.NewTx()
	tx.Ack(d)
	tx.Publish(Ledger, entry(Rewarded, d, o))
	return commit(ctx, tx)
}
