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
//   - Running acked messages again: [Conn.Keep] and [Conn.Replay].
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

// The package speaks only the protocol of package transport, and knows nothing of replication or storage. Its files:
//
//   - conn.go, options.go, url.go, errors.go: Conn, Dial and Close, with their options and errors.
//   - message.go, envelope.go, name.go, settings.go: messages, names and settings, and their checks.
//   - internal.go: Internal, which has the calls for our own servers and commands.
//   - shardconn.go, router.go: the connection to one shard, and the choice of a name's shard.
//   - layout.go: placing memory queues, and refusing operations that span shards.
//   - window.go, status.go: state that all shard connections share.
//   - manager.go: the goroutine that owns a shard's connection and session.
//   - dialer.go, address.go, connect.go, link.go: finding a node and connecting to it.
//   - silence.go, rest.go: noticing a frozen leader; delaying the reconnect of an idle client.
//   - credentials.go, login.go, lockout.go: credentials, TLS and login.
//   - session.go, attach.go, receive.go: numbering operations, attaching the session, handling answers.
//   - end.go, fixed.go, ahead.go: ending the session; a Conn that ends with its session, and its first operation.
//   - publish.go, route.go, batch.go, held.go, notify.go: publishing, in frames, to held queues, and with callbacks.
//   - call.go, outbox.go, sendqueue.go, repeat.go: publishing in order, and repeating after busy.
//   - consumer.go, delivery.go, lease.go, prefetch.go: consumers, lease renewal and prefetch.
//   - consume.go, stop.go, grouporder.go: starting and stopping handlers, and the order of their groups.
//   - receiver.go, stream.go: deliveries without a handler, in batches or as they arrive.
//   - timelimit.go, batchhandler.go, hook.go: time limits, batch handlers and hooks.
//   - take.go, handle.go, settlement.go, watch.go: leasing messages without a consumer, and long polling.
//   - tx.go, settle.go: settling and publishing in one step.
//   - request.go, response.go, inbox.go: request and reply.
//   - control.go: all other numbered operations.
//   - rpc.go, query.go: reads and pings, which need no session.
//   - admin.go, queuelist.go, ifmissing.go, queueoptions.go, queuechange.go, topic.go, exchange.go, schedule.go:
//     managing queues, topics, exchanges and schedules.
//   - amend.go, browse.go, browseids.go, redrive.go: managing messages.
//   - history.go, replay.go: keeping acked messages, and publishing them again.
//   - timeline.go, drops.go, uses.go, totals.go: what happened to messages, and who uses a queue.
//   - access.go, identity.go, awskeys.go, connections.go, cluster.go, shard.go, info.go, vhosts.go, backup.go,
//     machineversion.go: managing users and the cluster.
//
// A Conn has one manager for each shard, and one notifier that runs the callbacks of asynchronous calls. Each
// connection to a node has two goroutines beside those of transport. A consumer has one goroutine for each
// handler that may run at the same time. Close ends them all, and waits for those that run no user code.
//
// A change must preserve these rules:
//
//   - An operation gets its number when it is first sent. Before that, it can be withdrawn. After that, the client
//     can only ask for its outcome, under the same number.
//   - If a caller stops waiting, its operation stays in the session until it is answered. The client tells the
//     cluster up to which number it has all answers, so it must not skip one.
//   - An answer of the state machine is final. A refusal by a node is final only if the operation was sent once.
//   - If a Tx or Reply fails, the client does not repeat its acks separately. That would ack a request whose reply
//     was lost.
//   - A shard sends the response to a request once, and only to an attached session. So the client asks for
//     responses again after every attach, even on the same connection.
//   - Delivering a result may end the caller's context. So a caller checks for a result once more before it
//     reports an unknown outcome.
//   - With shards, an expired session is opened again under the same ID.
