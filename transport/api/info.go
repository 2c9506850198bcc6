package api

import (
	"fmt"
	"strings"
)

// QueueInfo has the settings and the statistics of a queue.
type QueueInfo struct {
	Name          string
	Incarnation   uint64        // ID of the queue; another queue of the same name has another one
	Settings      QueueSettings // including defaults
	Paused        bool
	Ready         uint64
	Leased        uint64
	Parked        uint64 // dead, but the dead-letter queue is full
	Bytes         uint64
	Consumers     uint32
	Published     uint64 // since it was created; for a dead-letter queue: dead letters
	Acked         uint64
	Dead          uint64
	Purged        uint64
	DeadLetter    string // name of its dead-letter queue; "" for a dead-letter queue
	OldestReadyMs int64  `body:"required"` // time when the oldest ready message was enqueued or its delay ended, Unix milliseconds; 0: there is none

	// Added later:

	Scheduled    uint64 // ready at a later time
	Retrying     uint64 // waiting for their next attempt
	Groups       uint64 // message groups with messages, and parked groups
	GroupsParked uint64
	Expired      uint64 // since it was created
	Overflowed   uint64 // messages that were dropped or dead-lettered because the queue was full
	Missed       uint64 // of a subscription: messages that it could not accept
	Duplicates   uint64 // refused by the deduplication window, or because a unique job has their ID
	DedupIDs     uint64 // in the deduplication window now
	Breaker      BreakerInfo

	Topic    string // of a subscription; otherwise ""
	Filter   string
	Required bool
	Session  bool // deleted when its session ends

	ConsumersDetached uint32 // consumers whose client is disconnected; included in Consumers

	Owner   string // of a subscription: the user who made it; "" if the cluster had no users then
	Stopped bool   // the subscription gets no messages, because its owner lacks a right on the topic

	Shard      string // "" in a cluster without further shards
	Durability Durability

	DeadLetterTarget string // see QueueOptions
	DeadLetterOwner  string // the user who set the target or route; "" if it needs no rights

	Polled bool // it had a take or watch in the last minute; only the leader knows, not the state

	Rules              *QueueRules // nil: none
	OwnerDetached      bool        // it is owned by a session that is not connected
	ConsumersCancelled uint32      // consumers that only settle what they hold; included in Consumers

	Delivered uint64 // deliveries since it was created, repeated ones included
	UniqueIDs uint64 // taken by unique jobs now
	Replaced  uint64 // unique jobs that newer ones have replaced

	// Only with a limit of ready messages or bytes:

	UnreadyBytes   uint64 // of the messages that are not ready; included in Bytes; from version 5 on of every AMQP queue
	RefusedLetters uint64 // dead letters that wait for a full target, and take the room of new messages
	RefusedBytes   uint64 // of these letters

	ForwardedLetters uint64 // its messages that are dead letters of other queues
	AMQPName         string // the name for which the hash in Name stands, or ""; a dead-letter queue has that of its queue
	AMQPDeclaration  string // the label with its declaration, cut to MaxListedLabelBytes

	Redelivered uint64 // of Delivered, the repeated deliveries
	Taken       uint64 // of Delivered, those to takes
	Copies      uint64 // of Published, the messages that another queue got first; likewise
	Failed      uint64 // attempts that have failed or were rejected

	Dormant bool // it is auto-delete, has lost its last consumer, and stays for its delayed messages

	UncountedBytes uint64 // the headers of ready messages, if the limit of ready bytes counts only bodies

	History *HistoryInfo // set if it is a history; all counts above are then 0, because it is no backlog
	Replay  *Replay      // the last replay into the queue; nil: none
}

// QueueSummary has the fields of a QueueInfo by which queues are counted, sorted and given their policies.
type QueueSummary struct {
	Name            string
	Incarnation     uint64
	Shard           string
	AMQPName        string
	AMQPDeclaration string
	DeadLetterOwner string
	Exclusive       bool // of the settings

	Ready, Leased, Retrying                                 uint64
	Published, Copies, Delivered, Redelivered, Taken, Acked uint64
	Consumers, ConsumersDetached                            uint32
	ConsumersCancelled                                      uint32 `body:"required"`
}

// Summary returns the summary of a queue.
func (i *QueueInfo) Summary() QueueSummary {
	return QueueSummary{
		Name: i.Name, Incarnation: i.Incarnation, Shard: i.Shard, AMQPName: i.AMQPName, AMQPDeclaration: i.AMQPDeclaration,
		DeadLetterOwner: i.DeadLetterOwner, Exclusive: i.Settings.Exclusive, Ready: i.Ready, Leased: i.Leased, Retrying: i.Retrying,
		Published: i.Published, Copies: i.Copies, Delivered: i.Delivered, Redelivered: i.Redelivered, Taken: i.Taken, Acked: i.Acked,
		Consumers: i.Consumers, ConsumersDetached: i.ConsumersDetached, ConsumersCancelled: i.ConsumersCancelled,
	}
}

// MaxListedLabelBytes keeps a page of queues small, whatever labels they have.
const MaxListedLabelBytes = 1024

// BreakerState is the state of a circuit breaker.
type BreakerState uint8

const (
	BreakerOff      BreakerState = 0 // the queue has no circuit breaker
	BreakerClosed   BreakerState = 1
	BreakerIsOpen   BreakerState = 2
	BreakerHalfOpen BreakerState = 3
)

// BreakerInfo describes the circuit breaker of a queue or of a consumer.
type BreakerInfo struct {
	State      BreakerState
	ByHand     bool   // opened by an operator, who has to close it
	UntilMs    int64  // open: estimated time of the next probe, Unix milliseconds; otherwise 0
	OpenMs     uint32 // the pause between probes
	Outcomes   uint32 // attempts that it has counted; from machine version 6 on, all of them have failed
	Failures   uint32 // included in Outcomes
	Downstream uint32 // consecutive downstream failures
	Probes     uint32 `body:"required"` // half open: leases in this round

	// Added later. While the breaker is open or half open, Outcomes, Failures and Downstream are
	// those that opened it. In machine version 1 all of them are then 0.

	LastError   string // of the last failure since the breaker was closed
	LastErrorMs int64  // Unix milliseconds; 0: none
}

// Cause returns why the breaker opened, and the last error, or "" if that is not known.
func (b BreakerInfo) Cause() string {
	if (b.State != BreakerIsOpen && b.State != BreakerHalfOpen) || b.ByHand || b.Outcomes == 0 {
		return ""
	}
	text := fmt.Sprintf("%d of the last %s failed", b.Failures, Count(b.Outcomes, "attempt"))
	if b.Downstream > 1 {
		text += fmt.Sprintf(", %d in a row because of another service", b.Downstream)
	}
	if b.LastError != "" {
		text += "; last error: " + b.LastError
	}
	return text
}

// TopicInfo has the settings and the statistics of a topic.
type TopicInfo struct {
	Name          string
	Incarnation   uint64 // ID of the topic; another topic of the same name has another one
	Settings      TopicSettings
	Subscriptions uint32
	Published     uint64 // since it was created
	Duplicates    uint64 // refused by the deduplication window
	DedupIDs      uint64 `body:"required"` // in the deduplication window now

	// Added later:

	Shard      string // as in QueueInfo
	Durability Durability
}

// TenantInfo describes a tenant of a fair queue.
type TenantInfo struct {
	Name   string
	Weight uint32 `body:"required"`
}

// MessageState is the state of a message in a queue.
type MessageState uint8

const (
	MessageReady     MessageState = 1
	MessageLeased    MessageState = 2
	MessageParked    MessageState = 3 // dead, but the dead-letter queue is full
	MessageScheduled MessageState = 4 // ready at a later time
	MessageRetrying  MessageState = 5 // waits for its next attempt
)

// MessageStates is a set of states. The empty set matches all states.
type MessageStates uint8

// StatesOf returns the set of the states.
func StatesOf(states ...MessageState) (set MessageStates) {
	for _, s := range states {
		set |= 1 << s
	}
	return set
}

// Has reports whether the set has the state or is empty.
func (m MessageStates) Has(s MessageState) bool { return m == 0 || m&(1<<s) != 0 }

// PolicyChange is a change of policies that may not have reached all queues and exchanges.
type PolicyChange struct {
	Former, Next  []byte   // the policies that differ, for access.ParseExtras
	OwnAlternates []string `body:"required"` // the exchanges that keep the alternate of a former policy
}

// AllExchanges stands for every name in PolicyChange.OwnAlternates.
const AllExchanges = ">"

// NodeWarning is a problem in the setup of a node that an operator should solve.
type NodeWarning struct {
	Node    string
	Kind    string // open, certificate_expires, reload_failed; later versions can add more
	Problem string
	Remedy  string `body:"required"`
}

// HeldQueue is a queue whose publishers had to wait in the last minute, because it is too large for the free
// disk space or memory, or a queue that is Slowed. One with the Name HiddenName stands for all on which the user
// has no right.
type HeldQueue struct {
	Name     string
	AMQPName string   // as in QueueInfo
	Detail   string   // sentences with the cause, and the queue's size, dead letters and consumers
	Remedies []Remedy `body:"required"` // those that lose nothing are first

	// Added later:

	Cause Cause // CauseDisk or CauseMemory; see PublishersWait
	Topic bool  // Name is a topic, whose deduplication IDs have raised the memory alarm

	Slowed string // ExplainPaced if it is paced, ExplainReadyLimit if its length limit waits to trim it, or ""
	Others uint32 // further queues of its shard that are slowed in the same way, and are not listed

	SNS bool // with Topic: it is a topic of SNS, which is also held for its IDs without an alarm

	Target       string // the exchange or queue for which its dead letters wait, if Detail names one
	PublicDetail string // Detail for a user without a right on Target
}

// PublishersWait reports whether the queue is held, and not only slowed.
func (h HeldQueue) PublishersWait() bool { return h.Slowed == "" || h.Cause != CauseNone }

// Title returns the problem and its cause in one line, without a full stop. queue is its subject, such as "queue jobs".
func (h HeldQueue) Title(queue string) (title string) {
	verb := " is"
	if h.Others > 0 {
		queue, verb = queue+" and "+Count(h.Others, "other"), " are"
	}
	switch h.Slowed {
	case "":
		return queue + " is held, so its publishers wait"
	case ExplainReadyLimit:
		title = "the length limit of " + queue + " waits, because dead letters fill the memory"
	default:
		title = queue + verb + " paced, because failed and unacked messages fill the memory"
	}
	if h.PublishersWait() {
		title += ", and publishers wait"
	}
	return title
}

// Remedy is one way to solve a problem.
type Remedy struct {
	Text    string
	Command string // a line for a shell, or ""
	Loss    string `body:"required"` // what the command deletes, or ""
}

// Lines returns the remedy for a terminal. The command has a line of its own, so that it can be pasted.
func (r Remedy) Lines() []string {
	lines := []string{strings.TrimSpace(r.Text + " " + r.Loss)}
	if r.Command != "" {
		lines = append(lines, "  "+r.Command)
	}
	return lines
}

// NodeUsage is a node's use of its machine. A value is 0 if the system does not report it. Nodes
// that share a process, as in `ferry dev`, each report its memory and files.
type NodeUsage struct {
	Node           string
	UptimeMs       uint64
	MemoryBytes    uint64 // live data at the last garbage collection, which the memory alarm watches
	MemoryLimit    uint64 // 0: none
	DiskFree       uint64 // bytes, on the file system of the data directory
	DiskTotal      uint64
	OpenFiles      uint64
	OpenFilesLimit uint64 `body:"required"`

	// Added later:

	DiskFull bool   // the node has no room above --disk-low
	Zone     string // its --zone
}

// HiddenName replaces the name of a queue, topic or exchange on which the user has no right.
const HiddenName = "(hidden)"
