package amqpdiff

// Deliberate differences from RabbitMQ, in the words of docs/reference/amqp.md.
const (
	ackAfterDelete    = "never affects a new queue with the same name"
	atomicCommit      = "A commit is one step"
	automaticPrefetch = "A prefetch never limits a consumer with automatic acks"
	countedFailures   = "counts towards the limit"
	deadLetterOrder   = "in the order of their nacks"
	droppedPriority   = "`drop-head` drops the oldest message, whatever its priority"
	exactLimit        = "`reject-publish` is exact"
	failedCommit      = "A commit fails with 406 if a queue is full, or if it acks a message of a deleted queue"
	quorumPriority    = "0 to 31, as in RabbitMQ 4.3"
	requeuedPosition  = "keeps the message's position in the queue"
	requeuedWhenFull  = "returns to a full queue"
	routedAtCommit    = "A transaction routes its messages at the commit"
	singleCancel      = "stays active until it has settled its messages"
	singleGet         = "`basic.get` finds none"
)

// Listed returns the differences that a comparison with RabbitMQ avoids. A test finds each in the manual.
func Listed() []string {
	return []string{
		ackAfterDelete, atomicCommit, automaticPrefetch, countedFailures, deadLetterOrder, droppedPriority, exactLimit,
		failedCommit, quorumPriority, requeuedPosition, requeuedWhenFull, routedAtCommit, singleCancel, singleGet,
	}
}

// limitWaits is a change since the last release, in the words of docs/operations/upgrade.md.
const limitWaits = "can stay above its length limit"

// Changed returns the changes that a comparison with the last release avoids. A test finds each in the upgrade notes.
func Changed() []string { return []string{limitWaits} }
