package api

import "strconv"

// Code is the result of an operation or the reason of an error. Codes below 256 are
// results of the state machine and the same on every replica. All others are errors
// outside of it.
type Code uint16

const (
	CodeOK             Code = 0
	CodeDuplicate      Code = 1  // success: the message was already stored
	CodeDropped        Code = 2  // discarded by the overflow policy of the queue
	CodeAlreadyDone    Code = 3  // at or below answered_through, so the client does not need the result
	CodeLeaseLost      Code = 4  // the token is no longer valid for the message; Cause has the reason
	CodeBusy           Code = 5  // retry after RetryAfterMs; Cause has the full resource
	CodeConflict       Code = 6  // it exists with other settings
	CodeNotFound       Code = 7  // no such queue, consumer or message
	CodeOvertaken      Code = 8  // certainly not applied: an operation with a later number was processed first
	CodeOutOfOrder     Code = 9  // the predecessor is not the last accepted operation
	CodeSessionExpired Code = 10 // the group does not have the session
	CodeFenced         Code = 11 // another connection with a higher epoch uses the session; do not retry
	CodeTooLarge       Code = 12
	CodeInvalid        Code = 13 // Detail has the mistake
	CodeUnsupported    Code = 14 // known, but not supported by the active machine version
	CodeDenied         Code = 15 // wrong session secret, or no permission
	CodeInUse          Code = 16 // delete with if-unused or if-empty; amend of a leased message
	CodeNoResponders   Code = 17 // request: the queue has no consumers; the message was not stored
	CodeResponderLost  Code = 18 // request without retry: the lease of the message ended before it was settled
	CodeExpired        Code = 19 // request: no answer before the deadline
	CodeDeadLettered   Code = 20 // request: the message failed too often, was rejected or was removed
	CodeUnroutable     Code = 21 // route: the keys lead to no queue
	CodeRefused        Code = 22 // route: a queue did not take the message, and Cause may say why; the other queues have it

	CodeUnknownOutcome Code = 256 // it may have been applied or not; retry with the same number
	CodeNoLeader       Code = 257 // no leader is known; not applied
	CodeNotLeader      Code = 258 // only between nodes; users do not see it
	CodeMalformed      Code = 259 // the frame could not be decoded; Detail has the offset
	CodeVersion        Code = 260 // no common protocol version
	CodeHandshake      Code = 261 // a frame before Hello, a late Hello, a wrong cluster or a failed proof
	CodeShuttingDown   Code = 262
	CodeTimeout        Code = 263 // the deadline passed before the operation was sent; not applied
	CodeLimit          Code = 264 // a limit of the connection or the node: frame size, handles or connections
	CodeInternal       Code = 265
)

// Cause is the reason of a CodeBusy, CodeLeaseLost or CodeConflict.
type Cause uint8

const (
	CauseNone         Cause = 0
	CauseMessages     Cause = 1  // busy: the message limit of the queue
	CauseBytes        Cause = 2  // busy: the byte limit of the queue
	CauseWindow       Cause = 3  // busy: too many pending operations
	CauseMemory       Cause = 4  // busy: the memory limit of the node
	CauseDisk         Cause = 5  // busy: the disk of the node is full
	CauseOutbox       Cause = 6  // busy: a buffer between nodes is full
	CauseSessions     Cause = 7  // busy: too many sessions, queues or consumers in the group
	CauseDedup        Cause = 8  // busy: the deduplication window is full
	CauseRate         Cause = 9  // busy: the connection publishes too fast
	CauseRequests     Cause = 10 // busy: the session has too many pending requests
	CauseLag          Cause = 11 // busy: the state machine of the group is too far behind its log
	CauseTenants      Cause = 12 // busy: too many tenants in the queue
	CauseGroups       Cause = 13 // busy: too many message groups in the queue
	CauseRoom         Cause = 14 // busy: the queue needs to drop more old messages than one log entry may; some were dropped
	CauseEntry        Cause = 15 // busy: the work limit of one log entry
	CauseExpired      Cause = 16 // lease_lost: the lease expired
	CauseSettled      Cause = 17 // lease_lost: the message was already settled
	CauseSessionEnded Cause = 18 // lease_lost: the session ended
	CauseQueueGone    Cause = 19 // lease_lost: the queue was deleted
	CauseNotHolder    Cause = 20 // lease_lost: another consumer has the message
	CauseUnknownToken Cause = 21 // lease_lost: the token was never used, or its message was settled long ago
	CauseRequeued     Cause = 22 // lease_lost: an operator requeued the message
	CauseSettings     Cause = 23 // conflict, duplicate: it exists with other settings
	CauseFilter       Cause = 24 // conflict: the subscription has another filter, or another value of required or session
	CauseOtherTopic   Cause = 25 // conflict: the subscription belongs to another topic
	CausePlainQueue   Cause = 26 // conflict: the queue is not a subscription
	CauseUnreadable   Cause = 27 // lease_lost: the message could not be read from disk, and was not delivered

	CauseOtherShard Cause = 28 // unsupported: another shard owns the name; Value has the revision of the layout
	CauseDurability Cause = 29 // conflict: the shard that owns the name has another durability
	CauseLayout     Cause = 30 // busy: the shard is not open yet, or the name is being given to another shard

	CauseLocked        Cause = 31 // in_use: another session owns the queue
	CauseOwnerDetached Cause = 32 // in_use: the same, and that session is not connected
	CauseNoExchange    Cause = 33 // not_found: it is an exchange that is missing

	CauseSoleConsumer Cause = 34 // in_use: a sole consumer and another one cannot share a queue
	CauseSoleDetached Cause = 35 // busy: the same, but the consumers that are in the way have no connection

	CauseIDTaken Cause = 36 // conflict: the queue has unique jobs, and another message in it has the deduplication ID

	CauseTooLarge Cause = 37 // lease_lost: the client cannot read large messages, so this one was not delivered

	CauseWaiting Cause = 38 // in_use: the queue has dead letters, or messages that are neither ready nor leased

	CauseIDReused Cause = 39 // refused: a queue has stored an earlier message with this deduplication ID and other content

	CauseSNSTopic Cause = 40 // denied: the exchange is a topic of SNS, which takes messages only through SNS

	CauseHistoryShard Cause = 41 // invalid: the name of a history belongs to another shard than its source
)

// CodeNames maps each code to its name.
var CodeNames = map[Code]string{
	CodeOK: "ok", CodeDuplicate: "duplicate", CodeDropped: "dropped",
	CodeAlreadyDone: "already_done", CodeLeaseLost: "lease_lost", CodeBusy: "busy",
	CodeConflict: "conflict", CodeNotFound: "not_found", CodeOvertaken: "overtaken",
	CodeOutOfOrder: "out_of_order", CodeSessionExpired: "session_expired", CodeFenced: "fenced",
	CodeTooLarge: "too_large", CodeInvalid: "invalid", CodeUnsupported: "unsupported",
	CodeDenied: "denied", CodeInUse: "in_use", CodeNoResponders: "no_responders",
	CodeResponderLost: "responder_lost", CodeExpired: "expired", CodeDeadLettered: "dead_lettered",
	CodeUnroutable: "unroutable", CodeRefused: "refused",
	CodeUnknownOutcome: "unknown_outcome", CodeNoLeader: "no_leader", CodeNotLeader: "not_leader",
	CodeMalformed: "malformed", CodeVersion: "version", CodeHandshake: "handshake",
	CodeShuttingDown: "shutting_down", CodeTimeout: "timeout", CodeLimit: "limit",
	CodeInternal: "internal",
}

// CauseNames maps each cause to its name.
var CauseNames = map[Cause]string{
	CauseNone: "none", CauseMessages: "messages", CauseBytes: "bytes", CauseWindow: "window",
	CauseMemory: "memory", CauseDisk: "disk", CauseOutbox: "outbox", CauseSessions: "sessions",
	CauseDedup: "dedup", CauseRate: "rate", CauseRequests: "requests", CauseLag: "lag",
	CauseTenants: "tenants", CauseGroups: "groups", CauseRoom: "room", CauseEntry: "entry",
	CauseExpired: "expired", CauseSettled: "settled", CauseSessionEnded: "session_ended",
	CauseQueueGone: "queue_gone", CauseNotHolder: "not_holder", CauseUnknownToken: "unknown_token",
	CauseRequeued: "requeued",
	CauseSettings: "settings", CauseFilter: "filter", CauseOtherTopic: "other_topic", CausePlainQueue: "plain_queue",
	CauseUnreadable: "unreadable",
	CauseLocked:     "locked", CauseOwnerDetached: "owner_detached",
	CauseOtherShard: "other_shard", CauseDurability: "durability", CauseLayout: "layout",
	CauseSoleConsumer: "sole_consumer", CauseSoleDetached: "sole_detached",
	CauseNoExchange: "no_exchange", CauseIDTaken: "id_taken", CauseTooLarge: "too_large", CauseWaiting: "waiting",
	CauseIDReused: "id_reused", CauseSNSTopic: "sns_topic", CauseHistoryShard: "history_shard",
}

// String returns the name of the code, as in the documentation.
func (c Code) String() string {
	if name, ok := CodeNames[c]; ok {
		return name
	}
	return "code " + strconv.Itoa(int(c))
}

// String returns the name of the cause, as in the documentation.
func (c Cause) String() string {
	if name, ok := CauseNames[c]; ok {
		return name
	}
	return "cause " + strconv.Itoa(int(c))
}

// Error implements error, so that errors.Is(err, CodeBusy) works.
func (c Code) Error() string { return c.String() }

// Retryable reports whether the same request may succeed later. After CodeBusy, an
// operation needs a new number. After the other codes, it keeps its number and is
// repeated after the next attach.
func (c Code) Retryable() bool {
	switch c {
	case CodeBusy, CodeUnknownOutcome, CodeNoLeader, CodeNotLeader, CodeShuttingDown, CodeTimeout:
		return true
	}
	return false
}

// Accepted reports whether the code means success.
func (c Code) Accepted() bool {
	return c == CodeOK || c == CodeDuplicate || c == CodeDropped
}
