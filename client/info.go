package client

import (
	"context"
	"encoding/hex"
	"iter"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the descriptions that reads return: of queues, circuit breakers, topics and the
// cluster, and the reasons why a queue does not deliver. Each is converted from its form on the wire by
// a function such as queueInfoFrom. A machine version is the version of the cluster's state machine
// (see machineversion.go): some fields are filled only from a certain version on.

// QueueInfo has the settings and counters of a queue or subscription.
type QueueInfo struct {
	Name        string
	Incarnation uint64        // tells the queue from an earlier one with the same name
	Settings    QueueSettings // defaults filled in
	Paused      bool
	Ready       uint64
	Leased      uint64
	Scheduled   uint64 // waiting for their delivery time
	Retrying    uint64 // waiting for their next attempt
	Parked      uint64 // dead, but the dead-letter queue is full
	Bytes       uint64
	Consumers   int    // including detached ones
	Published   uint64 // total since the queue was created, as are the counters below it down to Duplicates
	Acked       uint64
	Dead        uint64
	Purged      uint64
	Expired     uint64
	Overflowed  uint64    // dropped or dead-lettered because the queue was full
	Missed      uint64    // messages of the topic that a subscription did not get because it was full
	Duplicates  uint64    // dropped because the deduplication window or a unique job had their DedupID
	DeadLetter  string    // name of the dead-letter queue; "" for a dead-letter queue
	OldestReady time.Time // when the oldest ready message was enqueued, or its delay ended; zero if there is none

	DeadLetterTarget string // see QueueOptions; "(hidden)" if the user has no right on it
	DeadLetterOwner  string // the user who set the target or route; "" if it needs no rights

	Rules         QueueRules // the other options; a name on which the user has no right is "(hidden)"
	OwnerDetached bool       // the queue is owned by a session that is not connected
	// Dormant says that an auto-delete queue has lost its last consumer, and stays for its delayed messages. Until it
	// is created again, it has no bindings, and a publish or a consumer gets ErrNotFound.
	Dormant bool

	ConsumersCancelled int // Consumers that get no more messages, and end when they have settled theirs

	// Delivered counts the deliveries since the queue was created, repeated ones included.
	Delivered uint64
	// Redelivered counts the repeated deliveries among Delivered.
	Redelivered uint64
	// Taken counts the deliveries by Take among Delivered.
	Taken uint64
	// Copies counts the messages among Published that another queue got first: further copies from an exchange
	// or topic, dead letters and moved messages.
	Copies uint64
	// Failed counts the attempts that have failed: by a nack with a failure, a reject, or a lease or consumer that
	// was lost during the work.
	Failed uint64

	UniqueIDs uint64 // DedupIDs that unique jobs have now
	Replaced  uint64 // unique jobs that newer ones have replaced, since the queue was created

	// ForwardedLetters is the number of its messages that are dead letters of other queues. They came to it
	// as a dead-letter target or through a dead-letter exchange.
	ForwardedLetters uint64
	// AMQPName is the name by which AMQP programs know the queue, if Name has a hash at its end in place of that
	// name. Otherwise it is "". A dead-letter queue has that of its queue.
	AMQPName string
	// AMQPDeclaration has the first 1,024 bytes of the label "amqp.declaration", which says in JSON how the queue was
	// declared by AMQP.
	AMQPDeclaration string

	Polled bool // a client has called Take in the last minute; such clients are not among the Consumers

	Groups       uint64 // message groups with messages, and parked ones
	GroupsParked uint64 // stopped until ResumeGroup
	DedupIDs     uint64 // in the deduplication window now
	Breaker      BreakerInfo

	Topic    string // of a subscription; Topic and Filter are "" for other queues
	Filter   string
	Required bool
	Owner    string // the user who subscribed last; "" if the cluster had no users then
	Stopped  bool   // it gets no messages, because Owner lacks a right on the topic
	Session  bool   // the subscription ends with the session that created it

	// ConsumersDetached is the number of Consumers whose client is not connected. It
	// crashed or lost its connection, and may return until its session expires.
	ConsumersDetached int

	Shard      string     // that owns it; "" in a cluster without further shards
	Durability Durability // the same as in Settings

	// History is set if the queue is a history (see Conn.Keep). All counts above are then 0.
	History *HistoryInfo
	// Replay is the last replay into the queue, or nil.
	Replay *ReplayInfo

	// These are for ReadyBytes and Limits. unreadyBytes is the part of Bytes that is not ready. The refused letters are
	// dead letters that wait for a full target, and meanwhile take the room of new messages.
	unreadyBytes, refusedLetters, refusedBytes uint64
	uncountedBytes                             uint64 // the ready bytes that their limit does not count
}

// ReadyBytes returns the part of Bytes that ready messages have. While the queue has other messages too, that
// is known only with a limit of ready messages or bytes, and for an AMQP queue.
func (q QueueInfo) ReadyBytes() (bytes uint64, known bool) {
	// unreadyBytes is also 0 if the node does not report it. So 0 is trusted only if all messages are ready.
	return q.Bytes - q.unreadyBytes, q.unreadyBytes > 0 || q.Leased+q.Scheduled+q.Retrying+q.Parked == 0
}

// QueueLimit is a limit of a queue, how much of it is used, and what the queue does when it is reached.
type QueueLimit = api.QueueLimit

// Limits returns the limits that the queue has.
func (q QueueInfo) Limits() []QueueLimit {
	return api.QueueLimits(
		api.QueueSettings{MaxMessages: q.Settings.MaxMessages, MaxBytes: q.Settings.MaxBytes, Overflow: api.Overflow(q.Settings.Overflow)},
		api.QueueOptions{DeadLetterTarget: q.DeadLetterTarget, Rules: q.Rules},
		api.QueueUse{
			Messages: q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked, Bytes: q.Bytes,
			Ready: q.Ready, ReadyBytes: q.Bytes - q.unreadyBytes - q.uncountedBytes,
			RefusedLetters: q.refusedLetters, RefusedBytes: q.refusedBytes,
		})
}

// BreakerState is the state of a circuit breaker.
type BreakerState uint8

const (
	BreakerOff      = BreakerState(api.BreakerOff) // the queue has no circuit breaker
	BreakerClosed   = BreakerState(api.BreakerClosed)
	BreakerOpen     = BreakerState(api.BreakerIsOpen)   // a pause between two probes, in which no messages are delivered
	BreakerHalfOpen = BreakerState(api.BreakerHalfOpen) // the next message is a probe; it may wait for one for any time
)

func (s BreakerState) String() string { return api.NameOf(s, "off", "closed", "open", "half-open") }

// BreakerInfo describes the circuit breaker of a queue or of a consumer. Ten failures without an ack open it, and
// so do five Downstream errors in a row. It then delivers a probe after each pause, and any ack closes it.
type BreakerInfo struct {
	State      BreakerState
	ByHand     bool          // opened with OpenBreaker; stays open until CloseBreaker
	Until      time.Time     // open: estimated time of the next probe; otherwise zero
	OpenFor    time.Duration // the pause between probes
	Outcomes   int           // attempts that it has counted since the last ack
	Failures   int           // failed attempts among them, which is all of them
	Downstream int           // consecutive Downstream errors
	Probes     int           // half-open: messages delivered since the pause

	// Cause says in words why the breaker opened, with the last error. It is "" while the
	// breaker is closed, and for one that was opened with OpenBreaker. Outcomes, Failures and
	// Downstream are then those that opened it.
	Cause       string
	LastError   string    // of the last failure since it was closed
	LastErrorAt time.Time // zero if there was none
}

func breakerInfoFrom(b api.BreakerInfo) BreakerInfo {
	return BreakerInfo{
		State: BreakerState(b.State), ByHand: b.ByHand, Until: timeOf(b.UntilMs), OpenFor: millis(b.OpenMs),
		Outcomes: int(b.Outcomes), Failures: int(b.Failures), Downstream: int(b.Downstream), Probes: int(b.Probes),
		Cause: b.Cause(), LastError: b.LastError, LastErrorAt: timeOf(b.LastErrorMs),
	}
}

// TopicInfo has the settings and counters of a topic.
type TopicInfo struct {
	Name          string
	Incarnation   uint64
	Settings      TopicSettings
	Subscriptions int
	Published     uint64 // total since the topic was created
	Duplicates    uint64 // dropped because the deduplication window had their DedupID
	DedupIDs      uint64 // in the deduplication window now

	Shard      string     // that owns it; "" in a cluster without further shards
	Durability Durability // the same as in Settings
}

func queueInfoFrom(q api.QueueInfo) QueueInfo {
	settings := SettingsOf(q.Settings)
	settings.Durability = q.Durability
	return QueueInfo{
		Name: q.Name, Incarnation: q.Incarnation, Settings: settings, Shard: q.Shard, Durability: q.Durability,
		Paused: q.Paused, Ready: q.Ready, Leased: q.Leased, Scheduled: q.Scheduled,
		Retrying: q.Retrying, Parked: q.Parked, Bytes: q.Bytes, Consumers: int(q.Consumers),
		Published: q.Published, Acked: q.Acked, Dead: q.Dead, Purged: q.Purged,
		Expired: q.Expired, Overflowed: q.Overflowed, Missed: q.Missed, Duplicates: q.Duplicates,
		DeadLetter: q.DeadLetter, OldestReady: timeOf(q.OldestReadyMs),
		DeadLetterTarget: q.DeadLetterTarget, DeadLetterOwner: q.DeadLetterOwner, Polled: q.Polled,
		ForwardedLetters: q.ForwardedLetters, AMQPName: q.AMQPName, AMQPDeclaration: q.AMQPDeclaration,
		Redelivered: q.Redelivered, Taken: q.Taken, Copies: q.Copies, Failed: q.Failed,
		Rules: q.Rules.OrNone(), OwnerDetached: q.OwnerDetached, Dormant: q.Dormant, ConsumersCancelled: int(q.ConsumersCancelled),
		Groups: q.Groups, GroupsParked: q.GroupsParked, DedupIDs: q.DedupIDs, UniqueIDs: q.UniqueIDs, Replaced: q.Replaced,
		Breaker: breakerInfoFrom(q.Breaker),
		Topic:   q.Topic, Filter: q.Filter, Required: q.Required, Session: q.Session, Owner: q.Owner, Stopped: q.Stopped,
		ConsumersDetached: int(q.ConsumersDetached), Delivered: q.Delivered,
		History: historyInfoFrom(q.Name, q.History), Replay: replayInfoFrom(q.Name, q.Replay),
		unreadyBytes: q.UnreadyBytes, refusedLetters: q.RefusedLetters, refusedBytes: q.RefusedBytes, uncountedBytes: q.UncountedBytes,
	}
}

func topicInfoFrom(t api.TopicInfo) TopicInfo {
	settings := TopicSettingsOf(t.Settings)
	settings.Durability = t.Durability
	return TopicInfo{
		Name: t.Name, Incarnation: t.Incarnation, Settings: settings, Shard: t.Shard, Durability: t.Durability,
		Subscriptions: int(t.Subscriptions), Published: t.Published, Duplicates: t.Duplicates, DedupIDs: t.DedupIDs,
	}
}

// timeOf converts Unix milliseconds to a time. 0 becomes the zero time.
func timeOf(ms int64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}

// ClusterInfo describes the cluster, as seen by its leader or, with Stale, by the connected
// node.
type ClusterInfo struct {
	ClusterID string // hex
	Node      string // the node that answered
	Groups    []GroupInfo
	Warnings  []NodeWarning // with Stale, only those of the connected node
	Usage     []NodeUsage   // of the same nodes
}

// NodeUsage is the uptime of a node, and its use of memory, disk and open files.
type NodeUsage = api.NodeUsage

// NodeWarning is a problem in the setup of a node, such as a certificate that expires soon.
type NodeWarning = api.NodeWarning

// GroupInfo describes the Raft group of a shard.
type GroupInfo struct {
	Group        uint32
	Leader       string // name of the node; "" if unknown
	Term         uint64
	CommitIndex  uint64
	AppliedIndex uint64
	Digest       string // hex digest of the state at AppliedIndex
	Members      []MemberInfo
	// Alarms are the reasons why the leader refuses to store messages: "backlog", "memory",
	// "disk" or "lag". Later versions may add others. With Stale they are those of the connected
	// node, which refuses messages only while it leads.
	Alarms []string
	// Warnings are the reasons why the leader tries to move leadership to another node:
	// "slow_disk" or "open_files". Later versions may add others. The leader still accepts
	// messages. With Stale they are those of the connected node.
	Warnings []string
	// FailureTolerance is how many more voters can fail before the group loses its
	// majority. It is also 0 if the majority is lost, or no leader answers.
	FailureTolerance int
	Voters           int
	HealthyVoters    int

	// MachineVersion is the active version of the state machine. VersionNote says why it is
	// not the newest one, or which node is refused because of it.
	MachineVersion int
	VersionNote    string

	Shard string // its name; "" in a cluster without further shards
	Fault string // why this is not the status from the shard's leader, or ""

	// Held has the largest queues whose publishers had to wait in the last minute. Only the leader knows them.
	Held []api.HeldQueue
}

// MemberInfo describes a replica of a group.
type MemberInfo struct {
	Node        string
	ServerID    string
	Addr        string // for other nodes
	ClientAddr  string // for clients
	Voter       bool
	Leader      bool
	Healthy     bool
	LastIndex   uint64
	LastContact time.Duration // time since the last contact with the leader; negative: unknown

	Build          string // "": unknown
	MachineVersion int    // newest version that the build supports; 0: unknown
	Unfit          string // why a member that answers is not healthy, or ""
	Lost           bool   // its node is connected, but runs without this replica
}

func clusterInfoFrom(c transport.ClusterInfo) ClusterInfo {
	info := ClusterInfo{ClusterID: hex.EncodeToString(c.ClusterID[:]), Node: c.Node, Warnings: c.Warnings, Usage: c.Usage}
	for _, g := range c.Groups {
		voters, healthy := g.Voters()
		group := GroupInfo{
			Group: g.Group, Leader: g.Leader, Term: g.Term,
			CommitIndex: g.CommitIndex, AppliedIndex: g.AppliedIndex, Digest: g.Digest, Alarms: g.Alarms, Warnings: g.Warnings,
			FailureTolerance: g.FailureTolerance(), Voters: voters, HealthyVoters: healthy,
			MachineVersion: int(g.MachineVersion), VersionNote: g.VersionNote,
			Shard: g.Shard, Fault: g.Fault, Held: g.Held,
		}
		// The members' health counts only if the leader has reported it.
		if g.Leader == "" || g.Fault != "" {
			group.FailureTolerance = 0
		}
		for _, m := range g.Members {
			group.Members = append(group.Members, MemberInfo{
				Node: m.Node, ServerID: m.ServerID, Addr: m.Addr, ClientAddr: m.ClientAddr,
				Voter: m.Voter, Leader: m.Leader, Healthy: m.Healthy, LastIndex: m.LastIndex,
				LastContact: time.Duration(m.LastContactMs) * time.Millisecond,
				Build:       m.Build, MachineVersion: int(m.MachineVersion), Unfit: m.Unfit, Lost: m.Lost,
			})
		}
		info.Groups = append(info.Groups, group)
	}
	return info
}

// Explanation lists the reasons why a queue delivers no messages, or fewer than it could.
type Explanation struct {
	Queue   string
	Reasons []Reasoned // most important first; empty if nothing stops deliveries
}

// Reasoned is one reason of an Explanation.
type Reasoned struct {
	Kind  string    // one of the Explain constants of package transport/api, for example "no_credit"; later versions may add others
	Text  string    // in words
	Count uint64    // number of messages, consumers or groups that it concerns; 0 if not applicable
	Until time.Time // when it is expected to end; zero if that is unknown or needs an action
	Name  string    // the queue, message group, node or consumer ("session/number") that it concerns, or ""
	// TakesBytes is set for the kinds "missed" and "topic_refuses". It is the size of the
	// largest message that the subscription accepts now, or -1 if it accepts none. The
	// subscription is the queue itself or the one in Name.
	TakesBytes int64
	// Remedy is set for the kind "requeue_loop". It has the advice and the command with which Text ends.
	Remedy api.Remedy
}

// Explain returns the reasons why a queue delivers no messages to its consumers.
func (c *Conn) Explain(ctx context.Context, queue string, opts ...ReadOption) (Explanation, error) {
	var reply transport.ExplainReply
	err := c.query(ctx, "explain", transport.Query{Kind: transport.QueryExplain, Name: queue}, &reply, opts)
	if err != nil {
		return Explanation{}, err
	}
	e := Explanation{Queue: reply.Queue}
	for _, r := range reply.Reasons {
		e.Reasons = append(e.Reasons, Reasoned{Kind: r.Kind, Text: r.Text, Count: r.Count, Until: timeOf(r.AtMs), Name: r.Name, TakesBytes: r.TakesBytes, Remedy: r.Remedy})
	}
	return e, nil
}

// TenantInfo describes a tenant of a fair queue.
type TenantInfo struct {
	Name   string // "" for the messages without a tenant
	Weight int    // messages that it gets before the next tenant is served
}

// Tenants lists the tenants of a queue whose weight is above 1, ordered by name. If it
// fails, the last pair has the error.
func (c *Conn) Tenants(ctx context.Context, queue string, opts ...ReadOption) iter.Seq2[TenantInfo, error] {
	q := transport.Query{Kind: transport.QueryTenants, Name: queue}
	// The first function reads one page. The second converts a tenant, and returns the name behind which the next
	// page begins.
	return paged(q, func(q transport.Query) ([]api.TenantInfo, bool, error) {
		var list transport.TenantList
		err := c.query(ctx, "list tenants", q, &list, opts)
		return list.Tenants, list.More, err
	}, func(t api.TenantInfo) (TenantInfo, string) { return TenantInfo{t.Name, int(t.Weight)}, t.Name })
}
