// Package basic serves the classes basic, confirm and tx of an AMQP channel. It translates them to
// calls of the connection's client.Conn, and has no rule of a queue. A link of AMQP 1.0 is a channel too.
//
// # Where to start reading
//
//   - channel.go has Channel, which gives each method to one of the parts below.
//   - Package message turns a publish into a client.Route. publisher.go sends it, and reports confirms
//     and returns.
//   - consume.go starts and cancels consumers. credit.go decides how much the cluster sends them.
//   - deliverer.go sends their messages, and tags.go keeps
//     those that are unacked. handback.go returns those that wait too long for a channel's prefetch,
//     and shed.go frees the memory of waiting ones when the node needs it.
//   - settler.go acks and returns messages. get.go does so for those of basic.get. autoack.go
//     decides when a message that was sent without acks is acked.
//   - rejects.go tells the rejects of a consumer that stops from failures.
//   - close.go returns the messages of a channel that ends, and decides which of them count a failure.
//   - timeout.go closes the channel when a message stays unacked for too long.
//   - tx.go is the transaction.
//   - link.go has the credit and the outcomes of a link.
//   - source.go finds the queue that a method names, and limituse.go tells the operator of full consumers.
//     pending.go and lists.go are helpers.
//
// # Order
//
// The client sorts its operations by kind, so this package restores the order of a channel. A settle
// waits for the publishes before it, and is dropped if one of them fails: otherwise a job could be
// acked without its successor. A method with an answer waits for both. Only basic.get is sent behind
// the acks of earlier gets without waiting for them, unless it has met a message group. A publish waits only
// for the settle of a message with its deduplication ID (jobs.go).
//
// # Goroutines
//
// A channel has none of its own. The client's callbacks and the connection's writer call into it, and
// a short goroutine runs for a batch of confirms, of credit changes or of settles of gets, and for a check
// of timeouts. The mutexes are taken in the order publisher, deliverer, settler, and then those of
// credit, gets and jobs.
package basic
