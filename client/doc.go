// Package client is the Go client of FerryMQ. It publishes and consumes messages, and
// administers queues and topics. To try the examples, start a broker with "ferry dev".
//
// # Connecting
//
// One [Conn] is enough for a process. It is safe for concurrent use, follows the leader of the
// cluster and reconnects by itself.
//
//	conn, err := client.Dial(ctx, "ferry://127.0.0.1:7700")
//	if err != nil {
//		return err
//	}
//	defer conn.Close()
//
// For a cluster, list several nodes: "ferry://a,b,c". [WithCredentials] adds TLS and authentication.
//
// # Publishing
//
// Create a queue, and publish to it. [Conn.Publish] returns when the cluster has stored the message.
//
//	_, err = conn.CreateQueueIfMissing(ctx, "orders", client.QueueSettings{})
//	...
//	receipt, err := conn.Publish(ctx, "orders", client.Message{Body: []byte("two chairs")})
//
// A [Message] can have a delay, a priority, and a group key that keeps related messages in order.
// For more throughput, use [Conn.PublishBatch] or [Conn.PublishAsync].
//
// If the connection breaks, the client repeats the publish, and the cluster stores it once. Check
// for two errors with [errors.Is]:
//
//   - [ErrBusy] is backpressure, such as a queue that stayed full. Nothing was stored.
//   - [ErrUnknownOutcome] means that the message may or may not be stored. To publish it again without
//     a duplicate, give it a DedupID, and give the queue a deduplication window.
//
// # Consuming
//
// [Conn.Consume] calls a handler for each message, in the background:
//
//	consumer, err := conn.Consume(ctx, "orders", func(ctx context.Context, d *client.Delivery) error {
//		return ship(ctx, d.Body)
//	}, client.WithConcurrency(8))
//
// If the handler returns nil, the message is acknowledged. After an error it is retried, by default
// with exponential backoff, and after ten failures it moves to the dead-letter queue "orders.dlq".
// Wrap the error with [Permanent] to move it there at once, or with [RetryAfter] to choose the delay.
//
// Delivery is at least once: if a process dies before its acknowledgement, the message is delivered
// again. So make handlers idempotent, for example by recording d.ID with their work.
//
// To shut down gracefully, call [Conn.Drain]. It stops the consumers, waits for their handlers and
// closes the connection.
//
// # Other features
//
//   - Publish-subscribe: [Conn.CreateTopic] and [Conn.Subscribe].
//   - Request and reply: [Conn.Request] and [Conn.Respond].
//   - Acknowledging and publishing in one transaction: [Conn.NewTx].
//   - Consuming in a loop or in batches: [Conn.Messages] and [Conn.ConsumeBatches].
//   - Polling without a consumer: [Conn.Take] and [Conn.Settle].
//   - Passing messages on to another system: [Conn.Stream] and [Conn.NewReceiver].
//   - The properties of messages from AMQP: [WithEnvelopes].
//   - Recurring messages: [Conn.Schedules].
//   - Administration: [Conn.ChangeQueue], [Conn.Browse] and [Conn.Redrive].
//   - A broker inside a test: [github.com/ferrymq/ferrymq/ferrytest].
package client

// The code of this package uses these terms:
//
//   - A shard is a part of the cluster with its own Raft group and leader. It owns some of the names of queues, topics
//     and exchanges. The layout says which, and the routes are the client's copy of it. A cluster without a layout
//     has only the shard "main".
//   - A shardConn is the part of a Conn for one shard. Its manager is the goroutine that owns its link and session.
//   - A link is the network connection to one node. A session outlasts links: it numbers the operations, so that the
//     cluster applies each once, and holds the consumers and leases. It is attached to one link at a time.
//   - A fixed session (WithFixedSession) is never replaced after it expires. Gateways for other protocols use it.
//   - The outbox holds the operations that wait for the manager. The window limits the messages in flight.
//   - To settle is to ack, nack or reject a delivery. Credit is how much the cluster may send a consumer ahead.
//   - The machine version is the feature level of the cluster's state machine. It rises once all nodes support it.
