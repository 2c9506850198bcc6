// Package broker serves clients: it turns their frames into commands for the Raft groups,
// and sends the results and deliveries back. It is a part of the server and no library for
// users, so its exported names may change.
//
// The state machine (package fsm) has the queues and applies the commands on every node.
// The broker never changes a queue itself. It does not know Raft or how nodes find each
// other; the interfaces in cluster.go are its connection to both.
//
// Start reading at broker.go, which makes the parts, and at the table in operations.go. It has
// the decoder, right, audit event and forwarding of every operation. A new operation needs a row
// there and a decoder.
//
// Terms that all files use:
//
//   - A shard is one Raft group with its queues. The shard "main" always exists, and stores the users.
//   - The layout says which shards exist and which names each owns. A cluster without one has only main.
//   - The catalog is each node's copy of the layout and the users, in a cluster with a layout.
//   - The access rules, or just rules, are the users with their rights, passwords, vhosts and policies
//     (access.Rules). Each change raises their revision.
//   - The machine version of a shard says which commands all of its nodes understand.
//   - An operation of a client becomes a command in the log. A query only reads; a stale query may be
//     answered by a replica that is behind. A control is an administrative request.
//   - A lease is a delivered message that its client has not settled (acked, nacked or rejected) yet. A
//     take fetches messages once, without a lasting consumer. A watch waits until there are some to take.
//   - A session is a client's state in a shard, such as its consumers and leases. A handle is a session
//     that is attached through a connection (attach.go).
//   - A record is an encoded message. A message above 1 MiB is large, and not every client can read it.
//   - A View reads the state of a replica. No entry is applied meanwhile, so it must be short.
//   - A protocol server (AMQP, HTTP, SQS and others) runs in the same process, and is a client of the
//     broker through a pipe.
//   - Broker time is monotonic, in nanoseconds since the start of the broker.
//
// The way of an operation:
//
//   - conn (conn.go, hello.go) reads the frames of one client. connSet has all connections.
//     memory.go has what a connection takes from the node's budget. connset.go admits connections, and
//     terms.go and reconnect.go tell a client how it may publish and when to return.
//   - intake (intake.go) decodes a frame into a command, checks the right and the rates, and submits it. The
//     decoders are in publish.go, routing.go, request.go, commit.go, settle.go, consume.go, manage.go,
//     queueoptions.go, exchanges.go, schedules.go and amend.go. records.go and envelope.go check messages,
//     policies.go checks policies, queueroom.go limits the number of queues, and pairs.go lets two commands
//     share a sync.
//   - Package internal/dispatch takes the command to the leader of its group, and returns results
//     and deliveries. A shard (shard.go) has the dispatcher of a group, on every node. A replica
//     (replica.go) adds the parts that need the state on this node.
//   - sender (sender.go, events.go) turns those into frames.
//
// Beside it:
//
//   - queries (query*.go, lists.go, explain*.go, connections.go) asks the shards and nodes that a query
//     needs. read.go, browse.go, trace.go and sessions.go read a replica's state, and package internal/trace has
//     the history of messages. routes.go tells clients of the layout. control.go performs controls, and
//     peerrequests.go lists what other nodes may ask.
//   - uses.go, workload.go, leasestarts.go and leasedsince.go show who uses a queue, and how fast. limituse.go
//     shows the use of limits, identity.go a client's own user, and exchangekeys.go the keys of an SNS topic.
//   - held*.go, pacedqueues.go, requeueloop.go and drops.go tell the operator of queues in trouble.
//   - metrics.go, queuemetrics.go and messagetimes.go have the metrics, options.go the options, and aliases.go the
//     exported names of internal types.
//   - watch.go checks a watch, and package internal/watch lets it wait at the leader.
//   - Package internal/deadletter moves dead letters to the targets of their queues.
//   - Package internal/scheduler publishes the messages of due schedules.
//   - monitor (monitor.go, warning.go, relieve.go) finds alarms and warnings, and moves leadership
//     to a healthier node.
//   - For users: login.go finds the user of a connection, rights.go checks rights, visible.go
//     filters replies, accessCache (accesscache.go) has the rules, comparer (compare.go) keeps them current,
//     revoker closes connections, users.go changes the users, and limits.go limits them. audit.go
//     describes what they did, and package internal/audit writes it. passwords.go, jwt.go, identitylogin.go and
//     awskeys.go have the other kinds of login, and revoke.go the revoker.
//   - version.go checks the machine version, and rewrite.go keeps a client from erasing settings that it does not know.
//
// A connection has three goroutines. The reader is the caller of Serve, and owns the intake. The
// sender builds Events frames. The writer belongs to package transport. Each query, control or watch
// in flight has one more.
package broker
