package transport

import (
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// Take leases messages to the user of the session. api.TakeOutcomeOf reads the value of its result.
// The messages follow as deliveries for Consumer, and then a Closed with api.CodeOK. Until then the
// operation is unanswered: if the client repeats it, it gets the leases that still exist.
type Take struct {
	OpHeader
	Consumer    uint32 // no consumer and no other unanswered take of the session may have this number
	Queue       string
	MaxMessages uint32 // 0 means 1
	MaxBytes    uint32 // 0 means 8 MiB
	LeaseMs     uint32 // 0 to 24 h
	QueueLease  bool   `body:"required"` // the setting of the queue holds in place of LeaseMs

	// Added later:

	AttemptID string // a take of the same user and queue with this ID gets the same leases; ignored below machine version 10
}

// AppendTo appends the encoded body.
func (t Take) AppendTo(b []byte) []byte {
	fields := 7
	if t.AttemptID != "" {
		fields++
	}
	b = wire.AppendArrayLen(b, fields)
	b = t.OpHeader.AppendTo(b)
	b = wire.AppendUint(b, uint64(t.Consumer))
	b = wire.AppendString(b, t.Queue)
	b = wire.AppendUint(b, uint64(t.MaxMessages))
	b = wire.AppendUint(b, uint64(t.MaxBytes))
	b = wire.AppendUint(b, uint64(t.LeaseMs))
	b = wire.AppendBool(b, t.QueueLease)
	if t.AttemptID != "" {
		b = wire.AppendString(b, t.AttemptID)
	}
	return b
}

// Decode decodes the body.
func (t *Take) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(7)
	t.OpHeader.read(&c)
	t.Consumer = c.Uint32()
	t.Queue = c.StringMax(api.MaxSystemNameBytes)
	t.MaxMessages = c.Uint32()
	t.MaxBytes = c.Uint32()
	t.LeaseMs = c.Uint32()
	t.QueueLease = c.Bool()
	t.AttemptID = ""
	if more > 0 {
		t.AttemptID = c.StringMax(api.MaxAttemptIDBytes)
		more--
	}
	c.SkipN(more)
	return decoded(&c, "Take")
}
