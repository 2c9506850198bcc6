// Package command has the commands of the state machine and their bytes in the log.
//
// It owns the form of an entry (entry.go) and of each command: command.go has the structs
// with their fields in order, codec.go writes and reads them. It does not know the effects
// of a command, which are in package fsm.
//
// Bytes never change within a machine version. New fields come with a new version.
package command

import (
	"github.com/ferrymq/ferrymq/transport/api"
)

// Kind of a command.
type Kind uint8

const (
	KindLeader       Kind = 1
	KindDetachNode   Kind = 2
	KindOpen         Kind = 3
	KindAttach       Kind = 4
	KindDetach       Kind = 5
	KindEnd          Kind = 6
	KindPublish      Kind = 7
	KindSettle       Kind = 8
	KindConsume      Kind = 9
	KindCancel       Kind = 10
	KindCredit       Kind = 11
	KindQueueCreate  Kind = 12
	KindQueueUpdate  Kind = 13
	KindQueueDelete  Kind = 14
	KindQueuePurge   Kind = 15
	KindQueuePause   Kind = 16
	KindVersion      Kind = 17
	KindCheckpoint   Kind = 18
	KindCommit       Kind = 19
	KindAmend        Kind = 20
	KindBreaker      Kind = 21
	KindGroupResume  Kind = 22
	KindTenantWeight Kind = 23
	KindTopicCreate  Kind = 24
	KindTopicDelete  Kind = 25
	KindSubscribe    Kind = 26
	KindRequest      Kind = 27
	KindReply        Kind = 28
	KindAwait        Kind = 29
	KindUnread       Kind = 30
	KindAccessSet    Kind = 31
	KindCertificates Kind = 32
)

// table has every command: its name in dumps of the log, and a new one.
var table = [...]struct {
	name string
	new  func() Command
}{
	KindLeader:       {"leader", func() Command { return new(Leader) }},
	KindDetachNode:   {"detachnode", func() Command { return new(DetachNode) }},
	KindOpen:         {"open", func() Command { return new(Open) }},
	KindAttach:       {"attach", func() Command { return new(Attach) }},
	KindDetach:       {"detach", func() Command { return new(Detach) }},
	KindEnd:          {"end", func() Command { return new(End) }},
	KindPublish:      {"publish", func() Command { return new(Publish) }},
	KindSettle:       {"settle", func() Command { return new(Settle) }},
	KindConsume:      {"consume", func() Command { return new(Consume) }},
	KindCancel:       {"cancel", func() Command { return new(Cancel) }},
	KindCredit:       {"credit", func() Command { return new(Credit) }},
	KindQueueCreate:  {"queuecreate", func() Command { return new(QueueCreate) }},
	KindQueueUpdate:  {"queueupdate", func() Command { return new(QueueUpdate) }},
	KindQueueDelete:  {"queuedelete", func() Command { return new(QueueDelete) }},
	KindQueuePurge:   {"queuepurge", func() Command { return new(QueuePurge) }},
	KindQueuePause:   {"queuepause", func() Command { return new(QueuePause) }},
	KindVersion:      {"version", func() Command { return new(SetVersion) }},
	KindCheckpoint:   {"checkpoint", func() Command { return new(Checkpoint) }},
	KindCommit:       {"commit", func() Command { return new(Commit) }},
	KindAmend:        {"amend", func() Command { return new(Amend) }},
	KindBreaker:      {"breaker", func() Command { return new(Breaker) }},
	KindGroupResume:  {"groupresume", func() Command { return new(GroupResume) }},
	KindTenantWeight: {"tenantweight", func() Command { return new(TenantWeight) }},
	KindTopicCreate:  {"topiccreate", func() Command { return new(TopicCreate) }},
	KindTopicDelete:  {"topicdelete", func() Command { return new(TopicDelete) }},
	KindSubscribe:    {"subscribe", func() Command { return new(Subscribe) }},
	KindRequest:      {"request", func() Command { return new(Request) }},
	KindReply:        {"reply", func() Command { return new(Reply) }},
	KindAwait:        {"await", func() Command { return new(Await) }},
	KindUnread:       {"unread", func() Command { return new(Unread) }},
	KindAccessSet:    {"accessset", func() Command { return new(AccessSet) }},
	KindCertificates: {"certificates", func() Command { return new(Certificates) }},
}

// Kinds is the number of kinds; the first is 1.
const Kinds = len(table) - 1

// String returns the name of the kind, "" if there is no such kind.
func (k Kind) String() string {
	if int(k) < len(table) {
		return table[k].name
	}
	return ""
}

// Command is a pointer to one of the structs below.
type Command interface {
	Kind() Kind
	fields(*codec)
}

// SecretHash is the SHA-256 of a session's secret, the only form that enters the log.
type SecretHash [32]byte

// OpHeader numbers an operation of a client.
type OpHeader struct {
	Session         api.SessionID
	Connection      uint32 // as in Attach
	Epoch           uint64
	Number          uint64
	AnsweredThrough uint64
	Ordered         bool
	Predecessor     uint64
}

// Header returns the header of a numbered operation.
func (h *OpHeader) Header() *OpHeader { return h }

// Leader is the first command of a new leader. It detaches every attached session.
type Leader struct{ Node string }

func (*Leader) Kind() Kind        { return KindLeader }
func (x *Leader) fields(f *codec) { f.text(&x.Node) }

// DetachNode detaches the sessions attached through a node whose link was lost.
type DetachNode struct{ Node string }

func (*DetachNode) Kind() Kind        { return KindDetachNode }
func (x *DetachNode) fields(f *codec) { f.text(&x.Node) }

// Open makes a session's record.
type Open struct {
	Session          api.SessionID
	Secret           SecretHash
	Principal        string // the user; "" without credentials
	IdleExpiryMillis uint32 // 0: an hour
}

func (*Open) Kind() Kind { return KindOpen }
func (x *Open) fields(f *codec) {
	f.fixed(x.Session[:])
	f.fixed(x.Secret[:])
	f.text(&x.Principal)
	f.uint32(&x.IdleExpiryMillis)
}

// Attach binds a session to a connection at a node. Connection is a number that the node
// draws for it at random, and that every command of the session carries which comes over
// it. 0 is none: nodes draw one from version 2 on.
type Attach struct {
	Session    api.SessionID
	Connection uint32
	Again      bool // the connection had the session before; only with a number
	Secret     SecretHash
	Epoch      uint64
	Node       string
	Resume     bool
	Tokens     []uint64 // held by the client; ascending

	// Only with a Connection, in a cluster with users:

	Revision  uint64 // of the rules by which the node has let the client in
	Principal string // as in Open
}

func (*Attach) Kind() Kind { return KindAttach }
func (x *Attach) fields(f *codec) {
	f.session(&x.Session, &x.Connection)
	f.fixed(x.Secret[:])
	f.uint(&x.Epoch)
	f.text(&x.Node)
	f.bool(&x.Resume)
	f.numbers(&x.Tokens)
	if f.version >= VersionConnections {
		f.bool(&x.Again)
		if x.Revision > 0 || f.reads && f.in.Left() > 0 {
			f.uint(&x.Revision)
			f.text(&x.Principal)
		}
	}
}

// DetachCause decides how long a detached session keeps its leases.
type DetachCause uint8

const (
	DetachConnection DetachCause = 1 // its connection broke: 5 s
	DetachNodeLost   DetachCause = 2 // its node or the leader was lost: 30 s
)

// Detach acts only if epoch and node are both current.
type Detach struct {
	Session    api.SessionID
	Connection uint32
	Epoch      uint64
	Node       string
	Cause      DetachCause
}

func (*Detach) Kind() Kind { return KindDetach }
func (x *Detach) fields(f *codec) {
	f.session(&x.Session, &x.Connection)
	f.uint(&x.Epoch)
	f.text(&x.Node)
	small(f, &x.Cause)
}

// End gives a session up.
type End struct {
	Session    api.SessionID
	Connection uint32
	Epoch      uint64
}

func (*End) Kind() Kind { return KindEnd }
func (x *End) fields(f *codec) {
	f.session(&x.Session, &x.Connection)
	f.uint(&x.Epoch)
}

// Publish carries Count records (package record) for one queue or topic, each as one
// msgpack binary, back to back.
type Publish struct {
	OpHeader
	Stop    api.Stop // of a chained publish, which follows Predecessor and is not Ordered; since version 3
	Queue   string   // or topic
	Count   uint32
	Records []byte
}

func (*Publish) Kind() Kind { return KindPublish }
func (x *Publish) fields(f *codec) {
	f.numbering(&x.OpHeader)
	f.orderOrStop(&x.Ordered, &x.Stop)
	f.uint(&x.Predecessor)
	f.text(&x.Queue)
	f.uint32(&x.Count)
	f.rest(&x.Records)
}

// Settle settles deliveries. Each has its own result.
type Settle struct {
	OpHeader
	Items []api.SettleItem
}

func (*Settle) Kind() Kind { return KindSettle }
func (x *Settle) fields(f *codec) {
	f.header(&x.OpHeader)
	f.settles(&x.Items)
}

// Consume attaches a consumer.
type Consume struct {
	OpHeader
	Consumer       uint32
	Queue          string
	CreditMessages uint32
	CreditBytes    uint32
	Concurrency    uint32
	NoAck          bool
	LeaseMillis    uint32
}

func (*Consume) Kind() Kind { return KindConsume }
func (x *Consume) fields(f *codec) {
	f.header(&x.OpHeader)
	f.uint32(&x.Consumer)
	f.text(&x.Queue)
	f.uint32(&x.CreditMessages)
	f.uint32(&x.CreditBytes)
	f.uint32(&x.Concurrency)
	f.bool(&x.NoAck)
	f.uint32(&x.LeaseMillis)
}

// Cancel ends a consumer.
type Cancel struct {
	OpHeader
	Consumer uint32
	Return   bool
}

func (*Cancel) Kind() Kind { return KindCancel }
func (x *Cancel) fields(f *codec) {
	f.header(&x.OpHeader)
	f.uint32(&x.Consumer)
	f.bool(&x.Return)
}

// Credit says how many of its assignments a consumer without acks has taken.
type Credit struct {
	Session    api.SessionID
	Connection uint32
	Epoch      uint64
	Consumer   uint32
	Through    uint64
}

func (*Credit) Kind() Kind { return KindCredit }
func (x *Credit) fields(f *codec) {
	f.session(&x.Session, &x.Connection)
	f.uint(&x.Epoch)
	f.uint32(&x.Consumer)
	f.uint(&x.Through)
}

// QueueCreate makes a queue and its dead-letter queue.
type QueueCreate struct {
	OpHeader
	Queue     string
	Settings  api.QueueSettings
	IfMissing bool // an existing queue is accepted with other settings, too. Only with a Connection
}

func (*QueueCreate) Kind() Kind { return KindQueueCreate }
func (x *QueueCreate) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.settings(&x.Settings)
	f.ifMissing(&x.IfMissing)
}

// QueueUpdate replaces the settings of a queue.
type QueueUpdate struct {
	OpHeader
	Queue    string
	Settings api.QueueSettings
}

func (*QueueUpdate) Kind() Kind { return KindQueueUpdate }
func (x *QueueUpdate) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.settings(&x.Settings)
}

// QueueDelete deletes a queue and its dead-letter queue.
type QueueDelete struct {
	OpHeader
	Queue    string
	IfEmpty  bool
	IfUnused bool
}

func (*QueueDelete) Kind() Kind { return KindQueueDelete }
func (x *QueueDelete) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.bool(&x.IfEmpty)
	f.bool(&x.IfUnused)
}

// QueuePurge deletes the messages of a queue that no consumer holds.
type QueuePurge struct {
	OpHeader
	Queue string
}

func (*QueuePurge) Kind() Kind { return KindQueuePurge }
func (x *QueuePurge) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
}

// QueuePause stops deliveries from a queue, or starts them again.
type QueuePause struct {
	OpHeader
	Queue  string
	Paused bool
}

func (*QueuePause) Kind() Kind { return KindQueuePause }
func (x *QueuePause) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.bool(&x.Paused)
}

// SetVersion raises the active version.
type SetVersion struct{ Version Version }

func (*SetVersion) Kind() Kind        { return KindVersion }
func (x *SetVersion) fields(f *codec) { f.versionField(&x.Version) }

// Checkpoint asks every replica for the hash of its whole state at this entry.
type Checkpoint struct{}

func (*Checkpoint) Kind() Kind    { return KindCheckpoint }
func (*Checkpoint) fields(*codec) {}

// Commit settles and publishes in one step: all of it or nothing.
type Commit struct {
	OpHeader
	Settles   []api.SettleItem
	Publishes []CommitPublish
}

// CommitPublish has the messages of a Commit for one queue or topic, as in Publish.
type CommitPublish struct {
	Queue   string
	Count   uint32
	Records []byte
}

func (*Commit) Kind() Kind { return KindCommit }
func (x *Commit) fields(f *codec) {
	f.header(&x.OpHeader)
	f.settles(&x.Settles)
	for i := range resize(f, &x.Publishes, 3) {
		p := &x.Publishes[i]
		f.text(&p.Queue)
		f.uint32(&p.Count)
		f.binary(&p.Records)
	}
}

// Amend does one thing to messages of a queue. Each has its own result.
type Amend struct {
	OpHeader
	Queue    string
	Action   api.AmendAction
	To       string // AmendMove: the queue, or "" for the one that a dead letter came from
	AtMillis int64  // AmendSchedule: wall clock; at or before the state's is now
	Reset    bool   // AmendMove: forget attempts, failures and history
	Items    []api.AmendItem
	Record   []byte // AmendEdit: the new record
}

func (*Amend) Kind() Kind { return KindAmend }
func (x *Amend) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	small(f, &x.Action)
	f.text(&x.To)
	f.int(&x.AtMillis)
	f.bool(&x.Reset)
	for i := range resize(f, &x.Items, 3) {
		it := &x.Items[i]
		f.uint(&it.Place)
		f.uint(&it.Index)
		f.uint32(&it.Position)
	}
	if x.Action == api.AmendEdit {
		f.rest(&x.Record)
	}
}

// Breaker opens or closes a queue's circuit breaker by hand.
type Breaker struct {
	OpHeader
	Queue  string
	Action api.BreakerAction
}

func (*Breaker) Kind() Kind { return KindBreaker }
func (x *Breaker) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	small(f, &x.Action)
}

// GroupResume resumes a parked message group.
type GroupResume struct {
	OpHeader
	Queue string
	Group string
}

func (*GroupResume) Kind() Kind { return KindGroupResume }
func (x *GroupResume) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.text(&x.Group)
}

// TenantWeight sets how many messages a tenant of a fair queue gets in a round; 0 is 1.
type TenantWeight struct {
	OpHeader
	Queue  string
	Tenant string
	Weight uint32
}

func (*TenantWeight) Kind() Kind { return KindTenantWeight }
func (x *TenantWeight) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.text(&x.Tenant)
	f.uint32(&x.Weight)
}

// TopicCreate makes a topic.
type TopicCreate struct {
	OpHeader
	Topic     string
	Settings  api.TopicSettings
	IfMissing bool // as of QueueCreate
}

func (*TopicCreate) Kind() Kind { return KindTopicCreate }
func (x *TopicCreate) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Topic)
	f.topicSettings(&x.Settings)
	f.ifMissing(&x.IfMissing)
}

// TopicDelete deletes the topic and its subscriptions with their messages.
type TopicDelete struct {
	OpHeader
	Topic    string
	IfUnused bool // only without subscriptions
}

func (*TopicDelete) Kind() Kind { return KindTopicDelete }
func (x *TopicDelete) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Topic)
	f.bool(&x.IfUnused)
}

// Subscribe creates a subscription: a queue that gets the messages of the topic whose
// subject matches its filter.
type Subscribe struct {
	OpHeader
	Topic    string
	Queue    string
	Filter   string
	Required bool // a publish is refused while this subscription is full
	Session  bool // deleted when the session ends
	Settings api.QueueSettings

	IfMissing bool // as of QueueCreate
}

func (*Subscribe) Kind() Kind { return KindSubscribe }
func (x *Subscribe) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Topic)
	f.text(&x.Queue)
	f.text(&x.Filter)
	f.bool(&x.Required)
	f.bool(&x.Session)
	f.settings(&x.Settings)
	f.ifMissing(&x.IfMissing)
}

// Request publishes one record that asks for an answer until its deadline attribute.
type Request struct {
	OpHeader
	Queue   string
	NoRetry bool     // if its responder is lost, this is the answer
	Taken   []uint64 // numbers of requests whose answers the client has: they are no longer stored
	Records []byte

	WithinMillis uint32 // how far away the deadline is; 0: only its attribute says it. Only with a Connection
}

func (*Request) Kind() Kind { return KindRequest }
func (x *Request) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.bool(&x.NoRetry)
	f.numbers(&x.Taken)
	if f.version >= VersionConnections {
		f.uint32(&x.WithinMillis)
	}
	f.rest(&x.Records)
}

// Reply settles a request's delivery with its answer, a record.
type Reply struct {
	OpHeader
	Incarnation uint64
	Place       uint64
	Token       uint64
	Records     []byte
}

func (*Reply) Kind() Kind { return KindReply }
func (x *Reply) fields(f *codec) {
	f.header(&x.OpHeader)
	f.uint(&x.Incarnation)
	f.uint(&x.Place)
	f.uint(&x.Token)
	f.rest(&x.Records)
}

// Await asks again for the answer to a request, by its operation number.
type Await struct {
	Session    api.SessionID
	Connection uint32
	Epoch      uint64
	Number     uint64
}

func (*Await) Kind() Kind { return KindAwait }
func (x *Await) fields(f *codec) {
	f.session(&x.Session, &x.Connection)
	f.uint(&x.Epoch)
	f.uint(&x.Number)
}

// Unread ends the lease of a message whose body the leader could not read, so that it was not
// sent to the consumer. Only the leader creates this command, from machine version 2 on.
type Unread struct {
	Incarnation uint64
	Place       uint64
	Token       uint64
	Node        string // the leader
}

func (*Unread) Kind() Kind { return KindUnread }
func (x *Unread) fields(f *codec) {
	f.uint(&x.Incarnation)
	f.uint(&x.Place)
	f.uint(&x.Token)
	f.text(&x.Node)
}

// AccessSet replaces the users if they are still at the given revision. Only the leader creates
// this command, from machine version 2 on.
type AccessSet struct {
	Revision uint64
	Document []byte // see package access
}

func (*AccessSet) Kind() Kind { return KindAccessSet }
func (x *AccessSet) fields(f *codec) {
	f.uint(&x.Revision)
	f.binary(&x.Document)
}

// Certificates allows or refuses the certificates of a user. Only the leader creates this command,
// from machine version 3 on.
type Certificates struct {
	User    string
	Allowed bool
}

func (*Certificates) Kind() Kind { return KindCertificates }
func (x *Certificates) fields(f *codec) {
	f.text(&x.User)
	f.bool(&x.Allowed)
}
