// Package client is the Go client of FerryMQ.
//
// Dial returns a Conn, which publishes, consumes and administers queues and topics. A Conn
// follows the leader of the cluster and reconnects by itself. Its operations are numbered,
// so the cluster applies each one once, even if the client has to repeat it.
//
// The package uses only the protocol packages of FerryMQ (transport and those below
// it). It does not know how nodes replicate or store messages.
//
// # Where to start reading
//
//   - conn.go has Conn, Dial and Close.
//   - lane.go has the way to one shard; a cluster without further shards needs only one.
//     router.go chooses the lane of a name. layout.go places memory queues, and refuses what
//     would span shards. window.go and status.go have what the lanes share.
//   - manager.go has the goroutine that owns the link and the session of a lane. link.go is the
//     connection to one node. dialer.go and address.go find a node, connect.go moves the link to
//     it, and rest.go delays that for an idle connection.
//   - credentials.go is the credentials file, login.go uses it for TLS and for the login.
//   - session.go numbers the operations, attach.go attaches the session, receive.go handles
//     answers.
//   - outbox.go queues messages, settles and other operations for the manager. sendqueue.go
//     keeps the order of messages, call.go runs Publish and PublishBatch.
//   - consumer.go and delivery.go handle deliveries, lease.go extends leases, prefetch.go
//     decides how many messages a consumer prefetches. receiver.go returns deliveries in batches,
//     and stream.go hands them over as they arrive.
//   - timelimit.go limits the time of a handler, and batchhandler.go runs handlers for batches.
//   - end.go ends the session, and fixed.go has the rules of a Conn that ends with its session.
//   - hook.go has the hooks before a publish and around a handler.
//   - control.go runs all other operations. tx.go, request.go and settle.go have those that
//     settle and publish in one step.
//   - take.go leases messages without a consumer, handle.go names these leases, and
//     settlement.go settles them.
//   - request.go, response.go and inbox.go implement requests and responses. rpc.go has reads
//     and pings, which need no session. watch.go lets takes wait for messages.
//   - admin.go, queueoptions.go, access.go, identity.go, awskeys.go, amend.go, browse.go, redrive.go, connections.go, shard.go and
//     info.go are for operators. schedule.go has recurring messages.
//
// # Goroutines
//
// A Conn has a manager goroutine for each lane, a notifier goroutine that runs the callbacks
// of asynchronous calls, and two goroutines for each link beside those of package transport. A
// consumer has one goroutine for each handler that may run at the same time. Close ends all
// of them, and waits for those that run no user code.
//
// # Facts that surprise
//
//   - An operation gets its number when it is sent for the first time. Before that it can
//     be withdrawn. After that the client can only ask for its outcome, under the same
//     number.
//   - If a caller stops waiting, its operation stays in the session until it is answered.
//     The client reports to the cluster through which number it has all answers, and must
//     not skip an operation.
//   - If a Tx or Reply fails, the client does not repeat its settles separately. Acking a
//     delivery whose reply is lost would lose the reply.
//   - A group sends the response to a request once, and only to an attached session. So the
//     client asks for responses again after every attach, even on the same link.
//   - Delivering a result to a caller may end the caller's context. So callers check for a
//     result once more before they report an unknown outcome.
//   - A consumer may have two numbers at the cluster for a moment, because below machine
//     version 3 its credit cannot be changed. See prefetch.go.
//   - With shards, an expired session is opened again under its ID. A new ID in one shard
//     would hide that session from a process that takes over the Conn with WithSession.
//   - An answer of the state machine is final. A refusal by a node is final only for an
//     operation that was sent once.
package client
