package api

import (
	"encoding/binary"
	"strconv"
	"uuid"

	"github.com/ferrymq/ferrymq/transport/wire"
)

// SessionID identifies a session. The client generates it at random.
type SessionID [16]byte

// ReadSession decodes a SessionID.
func ReadSession(c *wire.Cursor) (id SessionID) {
	from := c.Offset()
	v := c.BytesMax(len(id))
	if c.Err() == nil && len(v) != len(id) {
		c.Fail(from, wire.ErrTooShort, "want 16 bytes")
	}
	copy(id[:], v)
	return id
}

// MessageID identifies a message. It is the position at which the message entered the
// log, and never changes.
type MessageID struct {
	Group    uint32
	Index    uint64
	Position uint32
}

// Text returns "group-index-position".
func (id MessageID) Text() string {
	b := make([]byte, 0, 48) // without fmt, because a replay calls this for each message
	b = append(strconv.AppendUint(b, uint64(id.Group), 10), '-')
	b = append(strconv.AppendUint(b, id.Index, 10), '-')
	return string(strconv.AppendUint(b, uint64(id.Position), 10))
}

// UUID returns the ID as SQS shows it.
func (id MessageID) UUID() string {
	var u uuid.UUID
	binary.BigEndian.PutUint32(u[:], id.Group)
	binary.BigEndian.PutUint64(u[4:], id.Index)
	binary.BigEndian.PutUint32(u[12:], id.Position)
	return u.String()
}

// Action is the action of a SettleItem.
type Action uint8

const (
	ActionAck    Action = 1
	ActionNack   Action = 2 // requeue at the same position, for another attempt
	ActionReject Action = 3 // move to the dead-letter queue
	ActionExtend Action = 4 // renew the lease

	// ActionForward removes a dead letter that is not leased; Token is the index of its ID. Only the
	// leader's forwarder uses it, and nodes refuse it from clients.
	ActionForward Action = 5
	// ActionHold is like ActionForward, but keeps a letter that its target has refused. From now on the
	// letter counts against the limits of the queue in which it died. It needs machine version 4.
	ActionHold Action = 6
)

// Reason is the reason of a nack.
type Reason uint8

const (
	ReasonMessage    Reason = 1 // the message failed
	ReasonDownstream Reason = 2 // a downstream service failed; no failure of the message
	ReasonShutdown   Reason = 3 // the consumer shuts down; no failure. A request without retry fails, because work on it may have begun
	ReasonUnstarted  Reason = 4 // work on the message has not begun; no failure
	// ReasonAbandoned says that an AMQP worker has closed its channel during its first job. That is a failure only in
	// a queue that counts deliveries as RabbitMQ does, or keeps an order. Below machine version 8 it always is.
	ReasonAbandoned Reason = 5
	// ReasonLeft is like ReasonAbandoned for a further consumer of the channel, and is a failure in no queue.
	// Below machine version 9 it is ReasonShutdown.
	ReasonLeft Reason = 6
	// ReasonReleased says that an AMQP 1.0 worker has returned the message without blaming it. Some libraries do so
	// after an exception, and others while they close. Since machine version 11.
	ReasonReleased Reason = 7

	// LastReason is the highest reason.
	LastReason = ReasonReleased
)

// SettleItem settles one delivery.
type SettleItem struct {
	Incarnation uint64 // ID of the queue
	Place       uint64 // sequence number in the queue
	Token       uint64
	Action      Action
	Reason      Reason // of a nack
	DelayMs     uint32 // of a nack: delay until the next attempt, at most 86,400,000; 0: the retry policy of the queue. Of an extend of a taken lease: its new length; 0: the lease of the queue
	Error       string `body:"required"` // of a nack or reject; at most 1,024 bytes are stored
}

// Verdict is the result of one item of an operation: a message, a settle item or an
// amended message.
type Verdict struct {
	Code         Code
	Cause        Cause
	RetryAfterMs uint32 `body:"required"`

	// Added later; sent only if not zero:

	FirstIndex    uint64 // CodeDuplicate, and from machine version 3 on CodeConflict: with FirstPosition, the ID of the first message; 0: unknown. CodeOK: that of the unique job that was replaced
	FirstPosition uint32
}

// Death describes why a message is in a dead-letter queue.
type Death struct {
	Queue    string
	Reason   string // one of the Death constants below
	Attempts uint32
	Failures uint32
	Error    string // of the last failure
	AtMs     int64  `body:"required"`

	// Added later:

	History   []Attempt // the last 16 attempts, oldest first
	Forgotten uint32    // number of older attempts
}

// Values of Death.Reason.
const (
	DeathFailures = "failures"
	DeathRejected = "rejected"
	DeathExpired  = "expired"
	DeathOverflow = "overflow" // removed to make room for a newer message
	DeathGroup    = "group"    // the head of its message group was dead-lettered
)

// DeathReasons has all values of Death.Reason. Snapshots store a count for each, in this
// order, so a new one needs a new machine version.
var DeathReasons = [...]string{DeathFailures, DeathRejected, DeathExpired, DeathOverflow, DeathGroup}

// Attempt is a lease of a message that ended without an ack.
type Attempt struct {
	AtMs     int64 // when the lease ended, Unix milliseconds
	Session  SessionID
	Consumer uint32
	Token    uint64
	Error    string `body:"required"`

	// From machine version 5 on:

	Queue string // of the attempt, if the message was moved to another queue since
}

// AmendAction is the action of an Amend.
type AmendAction uint8

const (
	AmendDelete   AmendAction = 1 // delete; not for a leased message
	AmendMove     AmendAction = 2 // move to another queue; the message keeps its ID; not for a leased message
	AmendRequeue  AmendAction = 3 // make it ready now, at the end of the queue; ends its lease
	AmendSchedule AmendAction = 4 // make it ready at another time; not for a leased message
	AmendEdit     AmendAction = 5 // replace the record of one message, which gets a new ID; not for a leased message
)

// AmendItem identifies a message by its sequence number and its ID. Both must match, so
// that no other message with the same sequence number is changed.
type AmendItem struct {
	Place    uint64
	Index    uint64
	Position uint32 `body:"required"`
}

// BreakerAction is the action of a QueueBreaker.
type BreakerAction uint8

const (
	BreakerOpen  BreakerAction = 1 // until an operator closes it
	BreakerClose BreakerAction = 2 // and those of its consumers, and forget their failures
)

// AppendTo appends the encoded item.
func (a AmendItem) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 3)
	b = wire.AppendUint(b, a.Place)
	b = wire.AppendUint(b, a.Index)
	return wire.AppendUint(b, uint64(a.Position))
}

// Read decodes the item.
func (a *AmendItem) Read(c *wire.Cursor) {
	more := c.Fields(3)
	a.Place = c.Uint()
	a.Index = c.Uint()
	a.Position = c.Uint32()
	c.SkipN(more)
}

// AppendTo appends the encoded item.
func (s SettleItem) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 7)
	b = wire.AppendUint(b, s.Incarnation)
	b = wire.AppendUint(b, s.Place)
	b = wire.AppendUint(b, s.Token)
	b = wire.AppendUint(b, uint64(s.Action))
	b = wire.AppendUint(b, uint64(s.Reason))
	b = wire.AppendUint(b, uint64(s.DelayMs))
	return wire.AppendString(b, s.Error)
}

// Read decodes the item.
func (s *SettleItem) Read(c *wire.Cursor) {
	more := c.Fields(7)
	s.Incarnation = c.Uint()
	s.Place = c.Uint()
	s.Token = c.Uint()
	s.Action = Action(c.Uint8())
	s.Reason = Reason(c.Uint8())
	s.DelayMs = c.Uint32()
	s.Error = c.String()
	c.SkipN(more)
}

// AppendTo appends the encoded result.
func (v Verdict) AppendTo(b []byte) []byte {
	n := 3
	if v.FirstIndex != 0 {
		n = 5
	}
	b = wire.AppendArrayLen(b, n)
	b = wire.AppendUint(b, uint64(v.Code))
	b = wire.AppendUint(b, uint64(v.Cause))
	b = wire.AppendUint(b, uint64(v.RetryAfterMs))
	if v.FirstIndex != 0 {
		b = wire.AppendUint(b, v.FirstIndex)
		b = wire.AppendUint(b, uint64(v.FirstPosition))
	}
	return b
}

// Read decodes the result.
func (v *Verdict) Read(c *wire.Cursor) {
	more := c.Fields(3)
	v.Code = Code(c.Uint16())
	v.Cause = Cause(c.Uint8())
	v.RetryAfterMs = c.Uint32()
	if more >= 2 {
		v.FirstIndex = c.Uint()
		v.FirstPosition = c.Uint32()
		more -= 2
	}
	c.SkipN(more)
}

// AppendTo appends the encoded attempt.
func (a *Attempt) AppendTo(b []byte) []byte {
	fields := 5
	if a.Queue != "" {
		fields++
	}
	b = wire.AppendArrayLen(b, fields)
	b = wire.AppendInt(b, a.AtMs)
	b = wire.AppendBytes(b, a.Session[:])
	b = wire.AppendUint(b, uint64(a.Consumer))
	b = wire.AppendUint(b, a.Token)
	b = wire.AppendString(b, a.Error)
	if a.Queue != "" {
		b = wire.AppendString(b, a.Queue)
	}
	return b
}

func (a *Attempt) read(c *wire.Cursor) {
	more := c.Fields(5)
	a.AtMs = c.Int()
	a.Session = ReadSession(c)
	a.Consumer = c.Uint32()
	a.Token = c.Uint()
	a.Error = c.String()
	if more > 0 {
		a.Queue = c.StringMax(MaxSystemNameBytes)
		more--
	}
	c.SkipN(more)
}

// AppendTo appends the encoded Death.
func (d *Death) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 8)
	b = wire.AppendString(b, d.Queue)
	b = wire.AppendString(b, d.Reason)
	b = wire.AppendUint(b, uint64(d.Attempts))
	b = wire.AppendUint(b, uint64(d.Failures))
	b = wire.AppendString(b, d.Error)
	b = wire.AppendInt(b, d.AtMs)
	b = wire.AppendArrayLen(b, len(d.History))
	for i := range d.History {
		b = d.History[i].AppendTo(b)
	}
	return wire.AppendUint(b, uint64(d.Forgotten))
}

// Read decodes the Death, with its history if it has one.
func (d *Death) Read(c *wire.Cursor) {
	more := c.Fields(6)
	d.Queue = c.StringMax(MaxSystemNameBytes)
	d.Reason = c.String()
	d.Attempts = c.Uint32()
	d.Failures = c.Uint32()
	d.Error = c.String()
	d.AtMs = c.Int()
	if more >= 2 {
		d.readHistory(c)
		more -= 2
	}
	c.SkipN(more)
}

const (
	historyMax   = 1 << 16 // attempts that a reader accepts; later builds may store more than MaxHistory
	attemptLeast = 22      // size of the shortest attempt in bytes, with 18 for its session
)

func (d *Death) readHistory(c *wire.Cursor) {
	if n := c.ArrayLenOf(historyMax, attemptLeast); n > 0 {
		d.History = make([]Attempt, n)
	}
	for i := range d.History {
		d.History[i].read(c)
	}
	d.Forgotten = c.Uint32()
}
