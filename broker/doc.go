// Package broker serves clients: it turns their frames into commands for the Raft groups,
// and sends the results and deliveries back.
//
// The state machine (package fsm) has the queues and applies the commands on every node.
// The broker never changes a queue itself. It does not know Raft or how nodes find each
// other; the interfaces in broker.go are its connection to both.
//
// Start reading at broker.go, which has the exported methods. Then conn.go handles one
// client, dispatcher.go sends the commands of a group to its leader, queue.go decides whose
// commands are next, and collect.go returns the output of the log entries.
//
// For users: login.go finds the user of a connection, rights.go lists what each request needs,
// visible.go filters replies, rules.go keeps the rules current, revoke.go closes connections,
// users.go changes the users, limits.go limits them, and audit.go writes what they did.
//
// Goroutines:
//
//   - A connection has three. The reader is the caller of Serve; it decodes frames and
//     submits commands. The sender builds Events frames. The writer belongs to package
//     transport.
//   - A dispatcher has two. The runner proposes or forwards batches in order. The collector
//     waits for the entries in order and sends their output.
//   - A link to another node has one, which sends PeerEvents frames.
//
// Invariants:
//
//   - The operations of a session keep their order. If one is refused outside of the state
//     machine, all later ones are refused as well, until the client attaches again.
//   - A handle is bound to its session by the result of its Attach, before the effects of
//     the same entry are sent. A higher epoch replaces it.
//   - Only the runner of a dispatcher calls Group.Propose.
package broker
