package transport

import (
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// The bodies of frames. Each body is a msgpack array of its fields in the order of
// their declaration. A decoder ignores additional elements, so fields can be added at
// the end. The tag `body:"required"` marks the last field that every released build
// sends. Later fields may be missing, and are zero then. Frequent bodies (Publish,
// Settle, Commit, Amend, Request, Reply, Credit, Events and the Peer bodies that
// contain them) are encoded by hand, all others by the msgpack library.
//
// More bodies are in encode.go, request.go, operator.go, settings.go and browse.go.

// Secret proves that a session belongs to a client. The client generates it at random.
type Secret [16]byte

// Hello is the first frame of a client.
type Hello struct {
	VersionMin  uint16
	VersionMax  uint16
	Client      string // name and version of the client library; for information only
	Name        string // name of the application; for information only
	FrameMax    uint32 // largest payload that the client accepts, in bytes
	HeartbeatMs uint32 // proposal of the client; HelloOK has the actual value
	TLS         bool   // refuse the client with CodeUnsupported unless the connection is encrypted
	Auth        string // AuthToken, AuthPassword, or "" for a certificate or no credentials
	AuthData    []byte // the token, or the name and the password
	Compression string `body:"required"` // reserved: any value except "" is refused

	// Added later:

	Routes    bool // the client finds the shard of each name by itself, and wants OpLayout
	Envelopes bool // the client reads records of version 2; for others the node converts them
	// MachineVersion is the newest one whose settings the client knows; 0 up to version 4. The node refuses
	// a change that would erase a later setting.
	MachineVersion uint16
}

// HelloOK has the settings of the connection.
type HelloOK struct {
	Version     uint16
	ClusterID   [16]byte
	Node        string // name of this node
	FrameMax    uint32
	MessageMax  uint32 // bytes of a message, including its headers
	MessagesMax uint32 // messages in a frame
	WindowMax   uint32 // pending operations of a session in a group
	HeartbeatMs uint32 // either side may close the connection after three intervals without data
	Groups      []GroupInfo
	Nodes       []NodeInfo `body:"required"`

	// Added later:

	Principal string // the user that the client is logged in as
	// ReconnectDelayMs is an additional pause before the client connects again without work.
	ReconnectDelayMs uint32
	// Layout is the revision of the layout; 0: there is only the shard "main". Groups has all
	// shards for a client that routes, and only the shard of its user for any other.
	Layout uint64
	// MachineVersion is the active machine version, as far as this node has applied the log. It is at
	// least 1, and may rise while the connection lasts.
	MachineVersion uint16
}

// GroupInfo has the leader of a group, as far as this node knows.
type GroupInfo struct {
	Group      uint32
	Leader     string // name of the node; "" if unknown
	LeaderAddr string // the leader's client address
	Term       uint64 `body:"required"`
}

// NodeInfo is a node that clients can connect to.
type NodeInfo struct {
	Node       string
	ClientAddr string `body:"required"`
}

// Open creates the session in a group. The client sends it before the first operation
// in that group, and repeats it until it gets a result.
type Open struct {
	Group        uint32
	Session      api.SessionID
	Secret       Secret
	IdleExpiryMs uint32 `body:"required"` // 0 means 1 h
}

// Attach attaches the session to this connection. The client chooses the handle, which
// must be unique on the connection. Operations use it in place of session and group.
type Attach struct {
	Handle  uint32
	Group   uint32
	Session api.SessionID
	Secret  Secret
	Epoch   uint64
	Resume  bool     // the user resumes the session in another process, so a higher epoch is allowed
	Tokens  []uint64 `body:"required"` // leases that the client still has; all other messages are delivered again
}

// End ends the session. Its messages are requeued.
type End struct {
	Handle uint32 `body:"required"`
}

// Reattach informs a client that the group has a new leader.
type Reattach struct {
	Handle uint32
	Group  GroupInfo `body:"required"`
}

// OpHeader is the first field of every operation.
type OpHeader struct {
	Handle          uint32
	Number          uint64 // from 1, increases by one for each operation of the session in the group
	AnsweredThrough uint64
	Ordered         bool
	Predecessor     uint64 `body:"required"` // with Ordered: number of the last accepted ordered operation, or 0; with Publish.Stop: number of the publish that it follows, or 0
}

// Publish publishes messages to one queue or topic. Each record (package record) is one
// msgpack binary. Records are never encoded again.
type Publish struct {
	OpHeader
	Queue   string
	Count   uint32
	Records []byte `body:"required"` // Count msgpack binaries; aliases the frame

	// Added later; sent only if it is set:

	Stop api.Stop // makes it a chained publish; only after a Result with Chains
}

// Settle settles deliveries. Each item has its own result.
type Settle struct {
	OpHeader
	Items []api.SettleItem `body:"required"`
}

// Consume attaches a consumer. The client chooses its number, which must be unique for
// the session in the group. Repeating a Consume with the same settings returns CodeOK.
type Consume struct {
	OpHeader
	Consumer       uint32
	Queue          string
	CreditMessages uint32 // 0 means 32, and api.NoCredit none
	CreditBytes    uint32 // 0 means 8 MiB
	Concurrency    uint32 // number of concurrent handlers, 0 means 1; determines which leases count as started
	NoAck          bool   // at-most-once
	LeaseMs        uint32 `body:"required"` // 0: the setting of the queue
	Sole           bool   // no other consumer may run beside it
	Priority       int64  // consumers with a higher one are served first; ignored below machine version 11
	Grows          bool   // its client raises the credit when it is used up; ignored below machine version 11
}

// AppendTo appends the encoded body. Without the last two fields, it has the bytes of earlier releases.
func (c Consume) AppendTo(b []byte) []byte {
	fields := 9
	if c.Priority != 0 || c.Grows {
		fields += 2
	}
	b = wire.AppendArrayLen(b, fields)
	b = c.OpHeader.AppendTo(b)
	b = wire.AppendUint(b, uint64(c.Consumer))
	b = wire.AppendString(b, c.Queue)
	b = wire.AppendUint(b, uint64(c.CreditMessages))
	b = wire.AppendUint(b, uint64(c.CreditBytes))
	b = wire.AppendUint(b, uint64(c.Concurrency))
	b = wire.AppendBool(b, c.NoAck)
	b = wire.AppendUint(b, uint64(c.LeaseMs))
	b = wire.AppendBool(b, c.Sole)
	if c.Priority != 0 || c.Grows {
		b = wire.AppendBool(wire.AppendInt(b, c.Priority), c.Grows)
	}
	return b
}

// Cancel detaches a consumer.
type Cancel struct {
	OpHeader
	Consumer uint32
	Return   bool `body:"required"` // requeue its unsettled messages without counting an attempt; otherwise it ends when they are settled
}

// Credit reports how many deliveries a consumer without acks has handled.
type Credit struct {
	Handle   uint32
	Consumer uint32
	Through  uint64 `body:"required"`
}

type QueueCreate struct {
	OpHeader
	Queue      string
	Settings   api.QueueSettings `body:"required"`
	IfMissing  bool              // if the queue exists: CodeDuplicate, with CauseSettings if its settings differ
	Durability api.Durability    // must be that of the shard
	Options    *api.QueueOptions // nil: none
}

type QueueUpdate struct {
	OpHeader
	Queue    string
	Settings api.QueueSettings `body:"required"`
}

type QueueDelete struct {
	OpHeader
	Queue    string
	IfEmpty  bool
	IfUnused bool `body:"required"`

	// From machine version 3 on:

	OnlyReady bool // the conditions and the result count only ready messages, and consumers that are not cancelled
	Force     bool // also if another session owns it; needs the right admin

	// From machine version 6 on:

	IfNoneWaiting bool // only if each of its messages is ready or leased, and it has no dead letters
}

type QueuePurge struct {
	OpHeader
	Queue string `body:"required"`
	Taken bool   // also taken messages; CodeOK with CauseEntry: some are left

	DedupIDs bool // also the deduplication window
}

type QueuePause struct {
	OpHeader
	Queue  string
	Paused bool `body:"required"`
}

// Result is the result of an operation, an Open, Attach, End or Await.
type Result struct {
	Stream       uint32 // stream of the request
	Code         api.Code
	Cause        api.Cause
	RetryAfterMs uint32
	Index        uint64 // log entry in which the operation was applied
	Position     uint32 // position of the first message in that entry; message i of a publish has Position+i
	Value        uint64 // Attach: last processed operation number; CodeFenced: the current epoch; purge and GroupResume: number of messages; Consume, creates and Subscribe: ID of the queue or topic; publish to a topic: number of queues that got a message; Await: 1 if there is an answer; Take: see api.TakeOutcomeOf
	Detail       string
	Items        []api.Verdict `body:"required"` // one for each message, settle item or amended message; empty if all have the result Code

	// Added later, in results of Attach, Publish, Route and Commit; sent only if one of them is set:

	Chains bool   // the group takes chained publishes
	Burst  uint32 // most messages in one operation that the publish rates allow; 0: no limit

	// Only between nodes, and sent only if it is set:

	Temporary bool // the operation has changed only a queue that ends with its session
}

// Delivery delivers a message to a consumer.
type Delivery struct {
	Handle      uint32
	Consumer    uint32
	Incarnation uint64 // ID of the queue
	Place       uint64 // sequence number in the queue
	Token       uint64 // fencing token of the lease; 0 without acks
	Number      uint64 // delivery number; only without acks
	Group       uint32 // Group, Index and Position are the message ID
	Index       uint64
	Position    uint32
	Attempt     uint32 // 1 for the first delivery
	Failures    uint32
	LeaseMs     uint32     // duration of the lease
	EnqueuedMs  int64      // Unix milliseconds, from the log entry
	Death       *api.Death // only for a dead letter
	Record      []byte     `body:"required"` // aliases the frame

	// Added later; sent only up to the last one that is true:

	Request bool // the message expects a Reply
	Moved   bool // from another queue, for example as a dead letter

	// Sharers is never sent. In Events that stay in the process, it says how many deliveries of an entry at this node have
	// the record, if that is large and they are several.
	Sharers uint16
}

// Closed informs a client that the server has detached a consumer.
type Closed struct {
	Handle   uint32
	Consumer uint32
	Code     api.Code `body:"required"` // CodeNotFound: the queue was deleted; CodeFenced; CodeSessionExpired; CodeOK: all deliveries of a Take were sent
}

// Events has all results and deliveries of one log entry for one connection.
type Events struct {
	Results    []Result
	Deliveries []Delivery
	Closed     []Closed `body:"required"`

	// Added later:

	Answers []Answer
}

// Error is an error of one stream.
type Error struct {
	Code         api.Code
	Message      string
	Retryable    bool
	RetryAfterMs uint32
	Leader       *GroupInfo `body:"required"`
}

// GoAway informs a client that the node is stopping.
type GoAway struct {
	Message string
	Nodes   []NodeInfo `body:"required"`
}

// Query reads the state of a group. Kind determines the format of the body and of the
// reply, which are msgpack.
type Query struct {
	Kind  string // one of the Query constants below
	Group uint32
	Name  string // name of a queue or topic, or a prefix
	After string // for paging: return only names greater than this
	Limit uint32
	Stale bool `body:"required"` // allow an answer from this node's own, possibly older state

	// Added later:

	Body    []byte // BrowseQuery, TraceQuery, TimelineQuery, or empty
	Partial bool   // a list of queues or topics may lack the shards that do not answer

	WithQueue bool     // for "labels": set LabelList.Queue
	Session   [16]byte // with WithQueue: the session for LabelList.SkipTouch
}

// Values of Query.Kind, with the type of the QueryReply's body.
const (
	QueryQueues        = "queues"        // QueueList: queues whose names begin with Name
	QueryQueue         = "queue"         // QueueInfo
	QueryTopics        = "topics"        // TopicList: topics whose names begin with Name
	QueryTopic         = "topic"         // TopicInfo
	QuerySubscriptions = "subscriptions" // QueueList: subscriptions of the topic Name
	QueryTenants       = "tenants"       // TenantList: tenants of the queue Name that have a weight
	QueryBrowse        = "browse"        // BrowseReply
	QueryExplain       = "explain"       // ExplainReply: for the queue Name
	QueryTrace         = "trace"         // TraceReply
	QueryTimeline      = "timeline"      // TraceReply
	QueryConsumers     = "consumers"     // ConsumerList: consumers of the queue Name, or of all queues; After is the last ID in decimal
	QueryConnections   = "connections"   // ConnectionList: clients of all nodes, or only those of the user Name; After is the last one's node, a slash and its number
	QueryCluster       = "cluster"       // ClusterInfo
	QueryNodes         = "nodes"         // []NodeInfo
)

// Control changes the members or the leader of a group, or copies its whole state.
type Control struct {
	Kind  string // "transfer-leader", "remove", "find-server", "backup", "restore", "close-connection", "set-access", "set-certificates"
	Group uint32
	Node  string `body:"required"` // name of a node, or "" for any with transfer-leader; remove and find-server also accept a server ID

	// Added later:

	Body []byte // BackupRead, RestoreWrite, ConnectionClose, AccessDocument, or empty
}

// ControlReply is the body of the reply to "remove" and "find-server".
type ControlReply struct {
	ServerID string // the server that was removed, or that "remove" would remove
}

// QueryReply answers a Query or a Control.
type QueryReply struct {
	Index uint64 // last log entry that the answer includes
	Stale bool
	Body  []byte `body:"required"`

	// Added later:

	Unapplied uint64   // entries in the log of the answering node that its state does not include yet; 0 unless Stale
	Group     uint32   // that has answered a query about one name or message
	Missing   []string // with Query.Partial: the shards that the list lacks
}

// ClusterInfo is the reply to the query "cluster".
type ClusterInfo struct {
	ClusterID [16]byte
	Node      string        // the node that answers
	Groups    []GroupStatus `body:"required"`

	// Added later:

	Warnings []api.NodeWarning // of all nodes that answer; if stale, of this one
	Usage    []api.NodeUsage   // of the same nodes, except those with an older build
}

// GroupStatus is the status of a group, as its leader or another node sees it.
type GroupStatus struct {
	Group        uint32
	Leader       string
	Term         uint64
	CommitIndex  uint64
	AppliedIndex uint64
	Digest       string       // hexadecimal; digest of the state at AppliedIndex
	Members      []MemberInfo `body:"required"`

	// Added later:

	Alarms []string // reasons why this node, as the leader, refuses publishes: backlog, memory, disk, lag

	MachineVersion uint16 // active machine version; 0 means 1
	VersionNote    string // why it is not the newest version, or which node is refused because of it

	Warnings []string // reasons why another node should lead, although no publishes are refused: slow_disk, open_files
	Shard    string   // name of the shard; "" in a cluster without further shards
	Fault    string   // why this is not the status from the leader, in a cluster with shards; or ""

	Held []api.HeldQueue // the largest held queues; only the leader knows them
}

// Voters returns the number of voters, and how many of them are healthy.
func (g GroupStatus) Voters() (voters, healthy int) {
	for _, m := range g.Members {
		if m.Voter {
			voters++
			if m.Healthy {
				healthy++
			}
		}
	}
	return voters, healthy
}

// FailureTolerance returns how many more voters may fail before the group cannot commit
// entries. It also returns 0 if the group cannot commit now.
func (g GroupStatus) FailureTolerance() int {
	voters, healthy := g.Voters()
	return max(0, healthy-voters/2-1)
}

// MemberInfo is one server of a group.
type MemberInfo struct {
	Node          string
	ServerID      string
	Addr          string
	ClientAddr    string
	Voter         bool
	Leader        bool
	Healthy       bool
	LastIndex     uint64
	LastContactMs int64 `body:"required"` // -1 means unknown

	Build          string // "" while the node is not connected
	MachineVersion uint16 // newest version that the build supports; 0 means unknown
	Unfit          string // why a member that answers is not healthy, or ""
	Lost           bool   // its node is connected, but runs without this replica
}
