// Package dispatch takes commands to the leader of their Raft group, and brings results and
// deliveries back.
//
// It owns the commands that wait or are in flight, the links to the other nodes, and the
// knowledge of which handle gets the deliveries of a session. It never reads the frame of a
// client, checks a right or answers a query, and it knows a client only as a Receiver.
//
// A Node opens a Dispatcher for each group. Commands go in by Dispatcher.Submit, results come
// out by a Receiver, and Dispatcher.Status returns everything else.
//
// Terms:
//
//   - A command is one operation for the state machine. An entry of the Raft log holds a batch of commands.
//   - A session is a client's identity in the state. A Handle is its attachment through one connection.
//   - An effect is what an entry sends besides results: a delivery, a response, or the end of a consumer.
//   - A record is the stored content of a message. A settle is an ack, nack, reject or extend.
//   - The Token of a delivery identifies its lease. It is 0 if the consumer does not ack.
//   - A link, or peer, is the connection to another node.
//   - A command or record is oversized if it exceeds an ordinary frame. Only a large message causes that.
//   - The machine version of a group says which features all its nodes have.
//
// Start reading at node.go and dispatcher.go. Then submit.go queues a command, queue.go decides
// whose commands are next, runner.go proposes them, collect.go waits for the entry, and
// output.go sorts its results. Between nodes, forward.go has the way to the leader and
// relay.go the way back. route.go and failure.go handle a change of leader and a lost entry.
// records.go limits the memory of deliveries that wait, and share.go lets those of a broadcast share their record.
// groupcommit.go lets many clients share an entry.
// window.go decides how many bytes are in flight. hold.go and alarm.go refuse messages when room is short.
// backlog.go, fanout.go and workers.go tell them what a command adds, and whether a worker sends it.
// session.go attaches sessions, own.go has the broker's own commands, and tick.go moves the clocks.
// pace.go slows the queues whose failures, leases or trims fill the memory.
//
// Goroutines:
//
//   - A Dispatcher has three. The runner proposes or forwards batches in order. The collector
//     waits for the entries in order and passes on their output. The third finds the workers of held queues.
//   - A link to another node has one, which sends PeerEvents frames. It never reads a file: a
//     session whose output needs that gets a goroutine of its own, see load.go.
//
// Invariants:
//
//   - The operations of a session keep their order. If one fails outside of the state
//     machine, all later ones are refused, until the client attaches again.
//   - A handle is bound to its session by the result of its Attach, before the effects of
//     the same entry are sent. A higher epoch replaces it.
//   - Only the runner calls Group.Propose.
//   - Group.View is never called with the mutex of a Dispatcher, because an entry may block
//     the state. Nor is that mutex locked inside a View, because Group.Now may read the state.
package dispatch
