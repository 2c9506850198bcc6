package api

// DropReason is why a message has ended without an ack, or was accepted and not stored. A dead letter is
// not dropped while a queue has it. Snapshots store a count for each reason, in this order, so a new
// one needs a new machine version.
type DropReason uint8

const (
	DropExpired DropReason = iota + 1
	DropOverflow
	DropRejected
	DropReplaced
	DropResponderLost
	DropPurged
	DropQueueDeleted
	DropQueueUnused
	DropDamaged

	// For these reasons a new message, or the copy of a dead letter, is not stored:

	DropFull
	DropDuplicate
	DropUnroutable
	DropMissed
	DropStopped
	DropNoRoute
	DropCircle
	DropNoQueue // since machine version 11

	// DropReasons is the number of reasons, and the last one.
	DropReasons = DropNoQueue
)

// dropReasons describes each reason. Those that no setting or command has asked for have a remedy.
var dropReasons = [DropReasons + 1]struct{ name, text, remedy string }{
	{"unknown", "a newer version of FerryMQ knows the reason", ""},

	DropExpired:       {"expired", "the time to live has ended", ""},
	DropOverflow:      {"overflow", "the queue was full, and does not keep what it pushes out", ""},
	DropRejected:      {"rejected", "rejected in a queue that keeps no dead letters", ""},
	DropReplaced:      {"replaced", "a newer unique job has the same ID", ""},
	DropResponderLost: {"responder_lost", "the responder was lost, and the request allows no retry", ""},
	DropPurged:        {"purged", "purged or deleted by a user", ""},
	DropQueueDeleted:  {"queue_deleted", "a user has deleted the queue or its topic", ""},
	DropQueueUnused:   {"queue_unused", "the queue has ended with its session, its last consumer or its time", ""},
	DropFull:          {"full", "the queue was full, and drops new messages", ""},
	DropDuplicate:     {"duplicate", "an earlier message has the same deduplication ID", ""},
	DropUnroutable:    {"unroutable", "no binding or subscription matches", ""},
	DropNoQueue:       {"no_queue", "the queue of an SNS subscription does not exist", ""},

	DropDamaged: {"damaged", "a recovery has found no intact copy",
		"Publish the messages again, or take them from a backup."},
	DropMissed: {"missed", "the subscription had no room",
		"Start more consumers, raise the limits of the subscription, or make it required."},
	DropStopped: {"stopped", "a binding, alternate or subscription is stopped, because its owner lacks a right",
		"Give the right back, or bind or subscribe again as a user who has it."},
	DropNoRoute: {"no_route", "the dead-letter exchange leads to no queue",
		"Create the dead-letter exchange, and bind a queue to it with the key of the letters."},
	DropCircle: {"circle", "the dead-letter exchange leads only back to queues in which the letter has died",
		"Let the dead-letter exchange lead to a queue outside the circle."},
}

// known returns 0 for a reason of a newer build.
func (r DropReason) known() DropReason {
	if r > DropReasons {
		return 0
	}
	return r
}

// String returns the name of the reason, as metrics and logs have it.
func (r DropReason) String() string { return dropReasons[r.known()].name }

// Text describes the reason.
func (r DropReason) Text() string { return dropReasons[r.known()].text }

// Remedy returns a sentence that says what to do, or "" if the drop was asked for.
func (r DropReason) Remedy() string { return dropReasons[r.known()].remedy }

// Asked reports whether a setting or a command has asked for the drop. All others are logged, and raise an alert.
func (r DropReason) Asked() bool { return r.Remedy() == "" }

// DropInfo counts the messages that were dropped for one reason.
type DropInfo struct {
	Name     string // of the queue, or of the topic or exchange if the message has not reached a queue
	Reason   DropReason
	Messages uint64
	LastMs   int64 `body:"required"` // time of the last drop, Unix milliseconds
}
