package command

import "github.com/ferrymq/ferrymq/transport/api"

// This file has the commands that move messages: publishing, consuming, settling (ack, nack and the
// like), and requests with their replies. A delivery is named by three numbers: Incarnation is the ID of
// the queue, Place the sequence number of the message there, and Token the fencing token of its lease.
//
// An optional field at the end of a command is written only if it is set, so that other commands keep the
// bytes of older versions. A reader reads it if bytes are left.

// Publish carries Count records (package record) for one queue or topic, each as one
// msgpack binary, back to back.
type Publish struct {
	OpHeader
	// Stop is set for a chained publish, which is not stored if its Predecessor was refused as busy, so that
	// the client can repeat both in order. Stop says which refusals count. A chained publish never has
	// OpHeader.Ordered, so the two share one field of the encoding. Since version 3.
	Stop    api.Stop
	Queue   string // or topic
	Count   uint32
	Records []byte
}

func (*Publish) Kind() Kind { return KindPublish }
func (x *Publish) fields(f *codec) {
	// These three calls stand for f.header, with Stop in the place of Ordered if the publish is chained.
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
	Consumer       uint32 // a number that the client chooses, unique in its session
	Queue          string
	CreditMessages uint32 // how many unsettled messages it may hold; 0: the default; api.NoCredit: none
	CreditBytes    uint32 // the same in bytes
	Concurrency    uint32 // how many messages the client works on at once; its other deliveries are only prefetched
	NoAck          bool   // its deliveries are not settled, and Credit frees their credit
	LeaseMillis    uint32 // 0: the setting of the queue
	Sole           bool   // it locks all other consumers out of the queue; since version 3
	Priority       int64  // consumers with a higher one are served first; since version 11
	Grows          bool   // its client raises the credit when it is used up; since version 11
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
	if x.Sole || x.Priority != 0 || x.Grows || (f.reads && f.in.Left() > 0) {
		f.bool(&x.Sole)
	}
	if x.Priority != 0 || x.Grows || (f.reads && f.in.Left() > 0) {
		f.int(&x.Priority)
	}
	if x.Grows || (f.reads && f.in.Left() > 0) {
		f.bool(&x.Grows)
	}
}

// Take polls a queue once, like ReceiveMessage of SQS. It leases messages to the user of the session,
// without a consumer. Since version 3.
type Take struct {
	OpHeader
	Consumer    uint32 // the consumer number that its deliveries carry
	Queue       string
	MaxMessages uint32 // 0: 1
	MaxBytes    uint32 // 0: the limit
	LeaseMillis uint32
	QueueLease  bool   // the setting of the queue holds in place of LeaseMillis
	Door        string // the protocol through which it came; only shown to operators
	AttemptID   string // by which its user can repeat it in any session; since version 10
}

// VersionRepeatedTakes is the first version with Take.AttemptID.
const VersionRepeatedTakes Version = 10

// RepeatsTakes reports whether a take can be repeated by its attempt ID.
func (v Version) RepeatsTakes() bool { return v >= VersionRepeatedTakes }

func (*Take) Kind() Kind { return KindTake }
func (x *Take) fields(f *codec) {
	f.header(&x.OpHeader)
	f.uint32(&x.Consumer)
	f.text(&x.Queue)
	f.uint32(&x.MaxMessages)
	f.uint32(&x.MaxBytes)
	f.uint32(&x.LeaseMillis)
	f.bool(&x.QueueLease)
	f.text(&x.Door)
	if x.AttemptID != "" || (f.reads && f.in.Left() > 0) {
		f.text(&x.AttemptID)
	}
}

// Cancel ends a consumer.
type Cancel struct {
	OpHeader
	Consumer uint32
	Return   bool // its messages go back to the queue; otherwise it ends with its last lease
}

func (*Cancel) Kind() Kind { return KindCancel }
func (x *Cancel) fields(f *codec) {
	f.header(&x.OpHeader)
	f.uint32(&x.Consumer)
	f.bool(&x.Return)
}

// Credit frees the credit of a consumer without acks, which never settles. Its deliveries are numbered, and
// the client reports how far it has received them. Credit has no operation number, since a repeat does no harm.
type Credit struct {
	Session    api.SessionID
	Connection uint32
	Epoch      uint64
	Consumer   uint32
	Through    uint64 // the number of the last delivery that the client has taken
}

func (*Credit) Kind() Kind { return KindCredit }
func (x *Credit) fields(f *codec) {
	f.session(&x.Session, &x.Connection)
	f.uint(&x.Epoch)
	f.uint32(&x.Consumer)
	f.uint(&x.Through)
}

// Commit settles and publishes in one step: all of it or nothing.
type Commit struct {
	OpHeader
	Settles   []api.SettleItem
	Publishes []CommitPublish
	Replay    *api.ReplayStep // since version 11; it is there only if it is set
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
	if f.extended(x.Replay != nil) {
		if f.reads {
			x.Replay = new(api.ReplayStep)
		}
		f.replayStep(x.Replay)
	}
	for i := range resize(f, &x.Publishes, 3) { // each of the 3 fields takes at least a byte
		p := &x.Publishes[i]
		f.text(&p.Queue)
		f.uint32(&p.Count)
		f.binary(&p.Records)
	}
}

// Request publishes one record that asks for an answer until its deadline attribute.
type Request struct {
	OpHeader
	Queue   string
	NoRetry bool     // if its responder is lost, the request fails instead of going to another one
	Taken   []uint64 // numbers of requests whose answers the client has: they are no longer stored
	Records []byte

	WithinMillis uint32 // how far away the deadline is; 0: only its attribute says it. Only with a Connection
	Polled       bool   // the leader knows of a worker that polls the queue. Since version 4; it is there only if it is set
}

func (*Request) Kind() Kind { return KindRequest }
func (x *Request) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.bool(&x.NoRetry)
	f.numbers(&x.Taken)
	if f.version >= VersionConnections {
		f.uint32(&x.WithinMillis)
		// The records always follow, so a reader cannot go by the bytes that are left. It looks for the value
		// true, with which records never begin.
		if x.Polled || (f.reads && nextIsTrue(f.in)) {
			f.bool(&x.Polled)
		}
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

// Unread ends the lease of a message that could not be sent to its consumer. There are two cases.
// Without a Client, the leader could not read the body, and creates the command (from machine version 2
// on). With a Client, the message is too large for that client, and the client's node creates it.
type Unread struct {
	Incarnation uint64
	Place       uint64
	Token       uint64
	Node        string // that has created the command
	Client      string // from VersionLarge on
	NoMemory    bool   // with a Client: it could read the message, but the node had no memory to send it. See NamesMemoryWaits
}

func (*Unread) Kind() Kind { return KindUnread }
func (x *Unread) fields(f *codec) {
	f.uint(&x.Incarnation)
	f.uint(&x.Place)
	f.uint(&x.Token)
	f.text(&x.Node)
	if x.Client != "" || (f.reads && f.in.Left() > 0) {
		f.text(&x.Client)
		if x.NoMemory || (f.reads && f.in.Left() > 0) {
			f.bool(&x.NoMemory)
		}
	}
}

// NamesMemoryWaits reports whether Unread can have NoMemory.
func (v Version) NamesMemoryWaits() bool { return v >= 5 }
