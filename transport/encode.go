package transport

import (
	"errors"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// Frequent operations, encoded by hand, with both functions of a body next to each
// other. A struct is an array of its fields in the order of their declaration. An
// embedded OpHeader is a separate array in the first position.

// decoded returns the first error of the cursor as a FrameError of the body.
func decoded(c *wire.Cursor, body string) error {
	err := c.Done()
	if err == nil {
		return nil
	}
	var w *wire.Error
	if !errors.As(err, &w) {
		return &FrameError{Err: ErrMalformed, Of: body, Detail: err.Error(), Cause: err}
	}
	detail := w.Err.Error()
	if w.Detail != "" {
		detail += ": " + w.Detail
	}
	return &FrameError{Err: ErrMalformed, Offset: int64(w.Offset), Of: body, Detail: detail, Cause: err}
}

// AppendTo appends the encoded header.
func (h OpHeader) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 5)
	b = wire.AppendUint(b, uint64(h.Handle))
	b = wire.AppendUint(b, h.Number)
	b = wire.AppendUint(b, h.AnsweredThrough)
	b = wire.AppendBool(b, h.Ordered)
	return wire.AppendUint(b, h.Predecessor)
}

func (h *OpHeader) read(c *wire.Cursor) {
	more := c.Fields(5)
	h.Handle = c.Uint32()
	h.Number = c.Uint()
	h.AnsweredThrough = c.Uint()
	h.Ordered = c.Bool()
	h.Predecessor = c.Uint()
	c.SkipN(more)
}

// Decode decodes a separate header.
func (h *OpHeader) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	h.read(&c)
	return decoded(&c, "OpHeader")
}

// DecodeOpHeader decodes only the header of an operation's body, which is enough to
// send a result.
func DecodeOpHeader(payload []byte) (h OpHeader, err error) {
	c := wire.NewCursor(payload)
	more := c.Fields(1)
	h.read(&c)
	c.SkipN(more)
	return h, decoded(&c, "OpHeader")
}

// AppendTo appends the encoded body. Records must have Count binaries.
func (p Publish) AppendTo(b []byte) []byte {
	n := 3
	if p.Stop != api.StopNever {
		n = 4
	}
	b = wire.AppendArrayLen(b, n)
	b = p.OpHeader.AppendTo(b)
	b = wire.AppendString(b, p.Queue)
	b = wire.AppendArrayLen(b, int(p.Count))
	b = append(b, p.Records...)
	if n == 4 {
		b = wire.AppendUint(b, uint64(p.Stop))
	}
	return b
}

// Decode decodes the body. Records aliases the payload and has Count binaries. Their
// content is not checked.
func (p *Publish) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(3)
	p.OpHeader.read(&c)
	p.Queue = c.StringMax(api.MaxSystemNameBytes)
	p.Count, p.Records = readBinaries(&c, payload, api.MaxItems)
	p.Stop = api.StopNever
	if more > 0 {
		p.Stop = api.Stop(c.Uint8())
		more--
	}
	c.SkipN(more)
	return decoded(&c, "Publish")
}

// readBinaries returns the elements of an array of binaries, with their msgpack
// headers.
func readBinaries(c *wire.Cursor, payload []byte, limit int) (count uint32, raw []byte) {
	n := c.ArrayLenOf(limit, 2)
	from := c.Offset()
	for range n {
		c.Bytes()
	}
	if c.Err() != nil {
		return 0, nil
	}
	return uint32(n), payload[from:c.Offset():c.Offset()]
}

// EachRecord calls f with each of the count binaries in a Publish's Records or a
// PeerSubmit's Commands, until f returns an error. The binaries alias raw.
func EachRecord(raw []byte, count uint32, f func(record []byte) error) error {
	c := wire.NewCursor(raw)
	for range count {
		record := c.Bytes()
		if c.Err() != nil {
			break
		}
		if err := f(record); err != nil {
			return err
		}
	}
	return decoded(&c, "records")
}

// AppendTo appends the encoded body.
func (s Settle) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 2)
	b = s.OpHeader.AppendTo(b)
	b = wire.AppendArrayLen(b, len(s.Items))
	for i := range s.Items {
		b = s.Items[i].AppendTo(b)
	}
	return b
}

// Decode decodes the body. It reuses the memory of Items.
func (s *Settle) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(2)
	s.OpHeader.read(&c)
	s.Items = resize(s.Items, c.ArrayLenOf(api.MaxItems, settleItemLeast))
	for i := range s.Items {
		s.Items[i].Read(&c)
	}
	c.SkipN(more)
	return decoded(&c, "Settle")
}

// AppendTo appends the encoded body.
func (r Credit) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 3)
	b = wire.AppendUint(b, uint64(r.Handle))
	b = wire.AppendUint(b, uint64(r.Consumer))
	return wire.AppendUint(b, r.Through)
}

// Decode decodes the body.
func (r *Credit) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(3)
	r.Handle = c.Uint32()
	r.Consumer = c.Uint32()
	r.Through = c.Uint()
	c.SkipN(more)
	return decoded(&c, "Credit")
}

// resize returns a slice of length n. It reuses the memory of s if it is large enough.
// The caller overwrites every element.
func resize[T any](s []T, n int) []T {
	if n == 0 {
		return s[:0]
	}
	if cap(s) < n {
		return make([]T, n)
	}
	return s[:n]
}

// Commit settles and publishes messages atomically. It has at most api.MaxItems settles
// and messages, and the messages together have at most the size of a large message.
type Commit struct {
	OpHeader
	Settles   []api.SettleItem
	Publishes []CommitPublish `body:"required"`

	// Added later:

	Replay *api.ReplayStep // of the replay into the one queue of Publishes; needs machine version 11
}

// CommitPublish has the messages of a Commit for one queue or topic, as in Publish. If Queue is "",
// it has routed messages, as in Route.
type CommitPublish struct {
	Queue   string
	Count   uint32
	Records []byte `body:"required"` // Count msgpack binaries; aliases the frame
}

const (
	settleItemLeast    = 8
	commitPublishLeast = 3
)

// AppendTo appends the encoded part. Records must have Count binaries.
func (p CommitPublish) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 2)
	b = wire.AppendString(b, p.Queue)
	b = wire.AppendArrayLen(b, int(p.Count))
	return append(b, p.Records...)
}

func (p *CommitPublish) read(c *wire.Cursor, payload []byte) {
	more := c.Fields(2)
	p.Queue = c.StringMax(api.MaxSystemNameBytes)
	p.Count, p.Records = readBinaries(c, payload, api.MaxItems)
	c.SkipN(more)
}

// AppendTo appends the encoded body.
func (m Commit) AppendTo(b []byte) []byte {
	if m.Replay == nil {
		b = wire.AppendArrayLen(b, 3)
	} else {
		b = wire.AppendArrayLen(b, 4)
	}
	b = m.OpHeader.AppendTo(b)
	b = wire.AppendArrayLen(b, len(m.Settles))
	for i := range m.Settles {
		b = m.Settles[i].AppendTo(b)
	}
	b = wire.AppendArrayLen(b, len(m.Publishes))
	for i := range m.Publishes {
		b = m.Publishes[i].AppendTo(b)
	}
	if m.Replay != nil {
		b = appendBody(b, m.Replay)
	}
	return b
}

// Decode decodes the body. It reuses the memory of Settles and Publishes. The records
// alias the payload.
func (m *Commit) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(3)
	m.OpHeader.read(&c)
	m.Settles = resize(m.Settles, c.ArrayLenOf(api.MaxItems, settleItemLeast))
	for i := range m.Settles {
		m.Settles[i].Read(&c)
	}
	m.Publishes = resize(m.Publishes, c.ArrayLenOf(api.MaxItems, commitPublishLeast))
	for i := range m.Publishes {
		m.Publishes[i].read(&c, payload)
	}
	m.Replay = nil
	if more > 0 {
		m.Replay, more = readReplayStep(&c), more-1
	}
	c.SkipN(more)
	return decoded(&c, "Commit")
}

func readReplayStep(c *wire.Cursor) *api.ReplayStep {
	if c.Nil() {
		return nil
	}
	more := c.Fields(4)
	step := &api.ReplayStep{ID: c.Uint(), From: c.Uint(), To: c.Uint(), Missing: c.Uint()}
	c.SkipN(more)
	return step
}
