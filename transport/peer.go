package transport

import (
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// PeerHello is the first frame in both directions of a link between two nodes.
type PeerHello struct {
	Node       string // name of the node
	ServerID   string // ID in Raft's configuration; new with every data directory
	Boot       uint64 // random; new with every start of the process
	ClientAddr string // address for clients
	PeerAddr   string // address for other nodes
	WallMs     int64
	HasState   bool
	Build      string `body:"required"`

	MachineVersion     uint16 // newest machine version that the build supports; 0 means 1
	MachineVersionHeld uint16 // newest machine version that the operator of the node allows; 0: no limit

	Compress bool // if both nodes set it, all further bytes of the link are compressed
}

// PeerClock has the wall clock of the sender. It is sent every few seconds.
type PeerClock struct {
	WallMs int64 `body:"required"`
}

// PeerSubmit has encoded commands (package fsm/command) for a group that the receiver
// leads. The result of command i has the number First+i.
type PeerSubmit struct {
	Group    uint32
	First    uint64
	Count    uint32
	Commands []byte `body:"required"` // Count msgpack binaries; aliases the frame
	Sessions bool   // only results of the same session must be in order
	Applied  uint64 // the last entry in the state of the sender's replica; 0: it has none. Only sent with Sessions
	Repeats  bool   // a PeerEvents for the sender needs the record of a message only in its first delivery
}

// PeerResult is the result of one command.
type PeerResult struct {
	Number uint64 // First+i of its PeerSubmit
	Result Result `body:"required"`
}

// PeerDelivery is a Delivery for a session that is attached through the receiver.
type PeerDelivery struct {
	Session  api.SessionID
	Epoch    uint64
	Delivery Delivery `body:"required"` // without its Handle
	// RecordBytes is the size of a record that the receiver can find again, in its replica or at the
	// leader. Delivery.Record may then be empty.
	RecordBytes uint32
}

// PeerClosed is a Closed for a session that is attached through the receiver.
type PeerClosed struct {
	Session    api.SessionID
	Epoch      uint64
	Closed     Closed `body:"required"` // without its Handle
	Connection uint32 // number of the session's connection with Epoch; 0: the last one
}

// PeerAnswer is an Answer for a session that is attached through the receiver.
type PeerAnswer struct {
	Session api.SessionID
	Epoch   uint64
	Answer  Answer `body:"required"` // without its Handle
}

// PeerEvents has the Events for all connections of a node. An empty one means that a
// new leadership has begun in the same term, which has detached all sessions: clients
// have to attach again.
type PeerEvents struct {
	Group      uint32
	Term       uint64 // term of the sender's leadership
	Results    []PeerResult
	Deliveries []PeerDelivery
	Closed     []PeerClosed `body:"required"`

	// Added later:

	Answers []PeerAnswer
}

// PeerRequest is a request that does not use the log: a read by the leader, joining,
// statistics, a leadership transfer. Kind determines the format of body and reply.
type PeerRequest struct {
	Kind string
	Body []byte `body:"required"`
}

// PeerReply answers a PeerRequest on the same stream.
type PeerReply struct {
	Error *Error
	Body  []byte `body:"required"`
}

// Frequent bodies between nodes, encoded by hand.

const (
	peerResultLeast   = 2 + resultLeast
	peerDeliveryLeast = 20 + deliveryLeast
	peerClosedLeast   = 20 + closedLeast
	peerAnswerLeast   = 20 + answerLeast
)

// AppendTo appends the encoded body. Commands must have Count binaries.
func (p PeerSubmit) AppendTo(b []byte) []byte {
	fields := 3
	switch {
	case p.Repeats:
		fields = 6
	case p.Sessions && p.Applied > 0:
		fields = 5
	case p.Sessions:
		fields = 4
	}
	b = wire.AppendArrayLen(b, fields)
	b = wire.AppendUint(b, uint64(p.Group))
	b = wire.AppendUint(b, p.First)
	b = wire.AppendArrayLen(b, int(p.Count))
	b = append(b, p.Commands...)
	if fields > 3 {
		b = wire.AppendBool(b, p.Sessions)
	}
	if fields > 4 {
		b = wire.AppendUint(b, p.Applied)
	}
	if fields > 5 {
		b = wire.AppendBool(b, true)
	}
	return b
}

// Decode decodes the body. Commands aliases the payload and has Count binaries. Their
// content is not checked.
func (p *PeerSubmit) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(3)
	p.Group = c.Uint32()
	p.First = c.Uint()
	p.Count, p.Commands = readBinaries(&c, payload, CommandsMax)
	p.Sessions, p.Applied, p.Repeats = false, 0, false
	if more >= 1 {
		p.Sessions = c.Bool()
		more--
	}
	if more >= 1 {
		p.Applied = c.Uint()
		more--
	}
	if more >= 1 {
		p.Repeats = c.Bool()
		more--
	}
	c.SkipN(more)
	return decoded(&c, "PeerSubmit")
}

// AppendTo appends the encoded result.
func (r *PeerResult) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 2)
	b = wire.AppendUint(b, r.Number)
	return r.Result.AppendTo(b)
}

func (r *PeerResult) read(c *wire.Cursor) {
	more := c.Fields(2)
	r.Number = c.Uint()
	r.Result.read(c)
	c.SkipN(more)
}

// appendSession appends the first two of three fields: the session and the epoch.
func appendSession(b []byte, id *api.SessionID, epoch uint64) []byte {
	b = wire.AppendArrayLen(b, 3)
	b = wire.AppendBytes(b, id[:])
	return wire.AppendUint(b, epoch)
}

// AppendTo appends the encoded delivery.
func (d *PeerDelivery) AppendTo(b []byte) []byte {
	if d.RecordBytes == 0 {
		return d.Delivery.AppendTo(appendSession(b, &d.Session, d.Epoch))
	}
	b = wire.AppendBytes(wire.AppendArrayLen(b, 4), d.Session[:])
	b = d.Delivery.AppendTo(wire.AppendUint(b, d.Epoch))
	return wire.AppendUint(b, uint64(d.RecordBytes))
}

func (d *PeerDelivery) read(c *wire.Cursor) {
	more := c.Fields(3)
	d.Session = api.ReadSession(c)
	d.Epoch = c.Uint()
	d.Delivery.read(c)
	d.RecordBytes = 0
	if more >= 1 {
		d.RecordBytes = c.Uint32()
		more--
	}
	c.SkipN(more)
}

// AppendTo appends the encoded PeerClosed.
func (x *PeerClosed) AppendTo(b []byte) []byte {
	if x.Connection == 0 {
		return x.Closed.AppendTo(appendSession(b, &x.Session, x.Epoch))
	}
	b = wire.AppendBytes(wire.AppendArrayLen(b, 4), x.Session[:])
	b = x.Closed.AppendTo(wire.AppendUint(b, x.Epoch))
	return wire.AppendUint(b, uint64(x.Connection))
}

func (x *PeerClosed) read(c *wire.Cursor) {
	more := c.Fields(3)
	x.Session = api.ReadSession(c)
	x.Epoch = c.Uint()
	x.Closed.read(c)
	x.Connection = 0
	if more >= 1 {
		x.Connection = c.Uint32()
		more--
	}
	c.SkipN(more)
}

// AppendTo appends the encoded answer.
func (a *PeerAnswer) AppendTo(b []byte) []byte {
	return a.Answer.AppendTo(appendSession(b, &a.Session, a.Epoch))
}

func (a *PeerAnswer) read(c *wire.Cursor) {
	more := c.Fields(3)
	a.Session = api.ReadSession(c)
	a.Epoch = c.Uint()
	a.Answer.read(c)
	c.SkipN(more)
}

// AppendTo appends the encoded body.
func (e *PeerEvents) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 6)
	b = wire.AppendUint(b, uint64(e.Group))
	b = wire.AppendUint(b, e.Term)
	b = wire.AppendArrayLen(b, len(e.Results))
	for i := range e.Results {
		b = e.Results[i].AppendTo(b)
	}
	b = wire.AppendArrayLen(b, len(e.Deliveries))
	for i := range e.Deliveries {
		b = e.Deliveries[i].AppendTo(b)
	}
	b = wire.AppendArrayLen(b, len(e.Closed))
	for i := range e.Closed {
		b = e.Closed[i].AppendTo(b)
	}
	b = wire.AppendArrayLen(b, len(e.Answers))
	for i := range e.Answers {
		b = e.Answers[i].AppendTo(b)
	}
	return b
}

// Decode decodes the body. It reuses the memory of the four lists. The records alias
// the payload.
func (e *PeerEvents) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(5)
	e.Group = c.Uint32()
	e.Term = c.Uint()
	e.Results = resize(e.Results, c.ArrayLenOf(EventsItemsMax, peerResultLeast))
	for i := range e.Results {
		e.Results[i].read(&c)
	}
	e.Deliveries = resize(e.Deliveries, c.ArrayLenOf(EventsItemsMax, peerDeliveryLeast))
	for i := range e.Deliveries {
		e.Deliveries[i].read(&c)
	}
	e.Closed = resize(e.Closed, c.ArrayLenOf(EventsItemsMax, peerClosedLeast))
	for i := range e.Closed {
		e.Closed[i].read(&c)
	}
	answers := 0
	if more >= 1 {
		answers = c.ArrayLenOf(EventsItemsMax, peerAnswerLeast)
		more--
	}
	e.Answers = resize(e.Answers, answers)
	for i := range e.Answers {
		e.Answers[i].read(&c)
	}
	c.SkipN(more)
	return decoded(&c, "PeerEvents")
}
