package transport

import (
	"strconv"
)

// Op is the type of a frame. The numbers are part of the protocol and never get another
// meaning.
type Op uint16

// Ops that a client sends. The ops from 16 to 47, except Credit and Await, are
// operations: each has a number and gets one result, in an Events frame, on the stream
// that it was sent on.
const (
	OpHello    Op = 1 // Hello; answered by HelloOK
	OpPing     Op = 3 // empty; answered by Pong on the same stream
	OpOpen     Op = 5 // Open: create the session in a group
	OpAttach   Op = 6 // Attach: attach the session to this connection
	OpEnd      Op = 7 // End: end the session and requeue its messages
	OpReattach Op = 8 // sent by the server: Reattach, "attach again in this group, with the same epoch"

	OpPublish   Op = 16 // Publish
	OpSettle    Op = 17 // Settle
	OpConsume   Op = 18 // Consume
	OpCancel    Op = 19 // Cancel
	OpCredit    Op = 20 // Credit: not an operation, never answered
	OpCommit    Op = 21 // Commit
	OpAmend     Op = 22 // Amend
	OpRequest   Op = 23 // Request
	OpReply     Op = 24 // Reply
	OpAwait     Op = 25 // Await: not an operation, answered by a Result
	OpTake      Op = 26 // Take
	OpRoute     Op = 27 // Route
	OpSetCredit Op = 28 // SetCredit

	OpQueueTouch Op = 29 // QueueTouch
	OpSchedule   Op = 30 // Schedule

	OpQueueChange  Op = 31 // QueueChange
	OpQueueCreate  Op = 32 // QueueCreate
	OpQueueUpdate  Op = 33 // QueueUpdate
	OpQueueDelete  Op = 34 // QueueDelete
	OpQueuePurge   Op = 35 // QueuePurge
	OpQueuePause   Op = 36 // QueuePause
	OpQueueBreaker Op = 37 // QueueBreaker
	OpGroupResume  Op = 38 // GroupResume
	OpTenantWeight Op = 39 // TenantWeight
	OpTopicCreate  Op = 40 // TopicCreate
	OpTopicDelete  Op = 41 // TopicDelete
	OpSubscribe    Op = 42 // Subscribe
	OpQueueOptions Op = 43 // QueueOptions

	OpExchangeCreate Op = 44 // ExchangeCreate
	OpExchangeDelete Op = 45 // ExchangeDelete
	OpBind           Op = 46 // Bind
	OpUnbind         Op = 47 // Unbind

	OpQuery   Op = 48 // Query; answered by QueryReply or Error
	OpControl Op = 49 // Control (membership, leadership); answered by QueryReply or Error
	OpWatch   Op = 50 // Watch; answered by QueryReply or Error

	OpExchangeRelabel Op = 51 // ExchangeRelabel
	OpKeep            Op = 52 // Keep
	OpReplay          Op = 53 // Replay
)

// Ops a server sends to a client.
const (
	OpHelloOK    Op = 2
	OpPong       Op = 4
	OpEvents     Op = 64 // Events: all results and deliveries of one log entry for this connection
	OpError      Op = 65 // Error: for one stream; stream 0 is the connection, which is then closed
	OpGoAway     Op = 66 // GoAway: this node is stopping; has the other nodes
	OpQueryReply Op = 67 // QueryReply
	OpLayout     Op = 68 // LayoutChanged; only for a client whose Hello has Routes
)

// Ops on the link between two nodes.
const (
	OpPeerHello   Op = 128 // PeerHello, first frame in both directions
	OpPeerClock   Op = 129 // PeerClock: the sender's wall clock
	OpPeerSubmit  Op = 130 // PeerSubmit: commands for a group that the receiver leads
	OpPeerEvents  Op = 131 // PeerEvents: results of commands, and deliveries for sessions that are attached through the receiver
	OpPeerRequest Op = 133 // PeerRequest: a read, a join, statistics; answered by PeerReply on its stream
	OpPeerReply   Op = 134 // PeerReply

	OpPeerWatch      Op = 135 // PeerWatch: the Watch of a client, for a group that the receiver leads
	OpPeerWatchReply Op = 136 // PeerWatchReply
)

var opNames = map[Op]string{
	OpHello: "Hello", OpHelloOK: "HelloOK", OpPing: "Ping", OpPong: "Pong",
	OpOpen: "Open", OpAttach: "Attach", OpEnd: "End", OpReattach: "Reattach",
	OpPublish: "Publish", OpSettle: "Settle", OpConsume: "Consume", OpCancel: "Cancel",
	OpSetCredit: "SetCredit",
	OpCredit:    "Credit", OpQueueCreate: "QueueCreate", OpQueueUpdate: "QueueUpdate",
	OpQueueDelete: "QueueDelete", OpQueuePurge: "QueuePurge", OpQueuePause: "QueuePause",
	OpCommit: "Commit", OpAmend: "Amend", OpRequest: "Request", OpReply: "Reply", OpAwait: "Await", OpTake: "Take",
	OpQueueBreaker: "QueueBreaker", OpGroupResume: "GroupResume", OpTenantWeight: "TenantWeight",
	OpTopicCreate: "TopicCreate", OpTopicDelete: "TopicDelete", OpSubscribe: "Subscribe", OpQueueOptions: "QueueOptions",
	OpExchangeCreate: "ExchangeCreate", OpExchangeDelete: "ExchangeDelete", OpBind: "Bind", OpUnbind: "Unbind",
	OpQueueTouch: "QueueTouch", OpQueueChange: "QueueChange",
	OpQuery: "Query", OpControl: "Control", OpEvents: "Events", OpError: "Error",
	OpGoAway: "GoAway", OpQueryReply: "QueryReply", OpLayout: "Layout", OpPeerHello: "PeerHello",
	OpPeerClock: "PeerClock", OpPeerSubmit: "PeerSubmit", OpPeerEvents: "PeerEvents",
	OpPeerRequest: "PeerRequest", OpPeerReply: "PeerReply",
	OpWatch: "Watch", OpPeerWatch: "PeerWatch", OpPeerWatchReply: "PeerWatchReply",
	OpRoute: "Route", OpSchedule: "Schedule", OpExchangeRelabel: "ExchangeRelabel", OpKeep: "Keep", OpReplay: "Replay",
}

// String returns the name of the op, as in the documentation.
func (o Op) String() string {
	if name, ok := opNames[o]; ok {
		return name
	}
	return "op " + strconv.Itoa(int(o))
}
