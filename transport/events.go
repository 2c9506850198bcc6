package transport

import (
	"sync"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// The bodies with the results, deliveries, closed consumers and answers of one log
// entry for one connection, encoded by hand. The constants are the smallest size of an
// element, with one byte for each field. A decoder uses them to allocate memory only in
// proportion to its input.
const (
	verdictLeast  = 4
	resultLeast   = 10
	deliveryLeast = 17 // 17 with an empty record of two bytes
	closedLeast   = 4
)

// AppendTo appends the encoded result.
func (r *Result) AppendTo(b []byte) []byte {
	n := 9
	if r.Temporary {
		n = 12
	} else if r.Chains || r.Burst != 0 {
		n = 11
	}
	b = wire.AppendArrayLen(b, n)
	b = wire.AppendUint(b, uint64(r.Stream))
	b = wire.AppendUint(b, uint64(r.Code))
	b = wire.AppendUint(b, uint64(r.Cause))
	b = wire.AppendUint(b, uint64(r.RetryAfterMs))
	b = wire.AppendUint(b, r.Index)
	b = wire.AppendUint(b, uint64(r.Position))
	b = wire.AppendUint(b, r.Value)
	b = wire.AppendString(b, r.Detail)
	b = wire.AppendArrayLen(b, len(r.Items))
	for i := range r.Items {
		b = r.Items[i].AppendTo(b)
	}
	if n >= 11 {
		b = wire.AppendBool(b, r.Chains)
		b = wire.AppendUint(b, uint64(r.Burst))
	}
	if r.Temporary {
		b = wire.AppendBool(b, true)
	}
	return b
}

func (r *Result) read(c *wire.Cursor) {
	more := c.Fields(9)
	r.Stream = c.Uint32()
	r.Code = api.Code(c.Uint16())
	r.Cause = api.Cause(c.Uint8())
	r.RetryAfterMs = c.Uint32()
	r.Index = c.Uint()
	r.Position = c.Uint32()
	r.Value = c.Uint()
	r.Detail = c.String()
	r.Items = nil // not reused: callers keep the items
	if n := c.ArrayLenOf(api.MaxItems, verdictLeast); n > 0 {
		r.Items = make([]api.Verdict, n)
	}
	for i := range r.Items {
		r.Items[i].Read(c)
	}
	r.Chains, r.Burst, r.Temporary = false, 0, false
	if more > 0 {
		r.Chains = c.Bool()
		more--
	}
	if more > 0 {
		r.Burst = c.Uint32()
		more--
	}
	if more > 0 {
		r.Temporary = c.Bool()
		more--
	}
	c.SkipN(more)
}

// AppendTo appends the encoded delivery.
func (d *Delivery) AppendTo(b []byte) []byte {
	n := 15
	if d.Moved {
		n = 17
	} else if d.Request {
		n = 16
	}
	b = wire.AppendArrayLen(b, n)
	b = wire.AppendUint(b, uint64(d.Handle))
	b = wire.AppendUint(b, uint64(d.Consumer))
	b = wire.AppendUint(b, d.Incarnation)
	b = wire.AppendUint(b, d.Place)
	b = wire.AppendUint(b, d.Token)
	b = wire.AppendUint(b, d.Number)
	b = wire.AppendUint(b, uint64(d.Group))
	b = wire.AppendUint(b, d.Index)
	b = wire.AppendUint(b, uint64(d.Position))
	b = wire.AppendUint(b, uint64(d.Attempt))
	b = wire.AppendUint(b, uint64(d.Failures))
	b = wire.AppendUint(b, uint64(d.LeaseMs))
	b = wire.AppendInt(b, d.EnqueuedMs)
	if d.Death == nil {
		b = wire.AppendNil(b)
	} else {
		b = d.Death.AppendTo(b)
	}
	b = wire.AppendBytes(b, d.Record)
	if n > 15 {
		b = wire.AppendBool(b, d.Request)
	}
	if d.Moved {
		b = wire.AppendBool(b, true)
	}
	return b
}

func (d *Delivery) read(c *wire.Cursor) {
	more := c.Fields(15)
	d.Handle = c.Uint32()
	d.Consumer = c.Uint32()
	d.Incarnation = c.Uint()
	d.Place = c.Uint()
	d.Token = c.Uint()
	d.Number = c.Uint()
	d.Group = c.Uint32()
	d.Index = c.Uint()
	d.Position = c.Uint32()
	d.Attempt = c.Uint32()
	d.Failures = c.Uint32()
	d.LeaseMs = c.Uint32()
	d.EnqueuedMs = c.Int()
	d.Death = nil
	if !c.Nil() {
		d.Death = new(api.Death)
		d.Death.Read(c)
	}
	d.Record = c.Bytes()
	d.Request, d.Moved = false, false
	if more >= 1 {
		d.Request = c.Bool()
		more--
	}
	if more >= 1 {
		d.Moved = c.Bool()
		more--
	}
	c.SkipN(more)
}

// AppendTo appends the encoded Closed.
func (x Closed) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 3)
	b = wire.AppendUint(b, uint64(x.Handle))
	b = wire.AppendUint(b, uint64(x.Consumer))
	return wire.AppendUint(b, uint64(x.Code))
}

func (x *Closed) read(c *wire.Cursor) {
	more := c.Fields(3)
	x.Handle = c.Uint32()
	x.Consumer = c.Uint32()
	x.Code = api.Code(c.Uint16())
	c.SkipN(more)
}

var freeEvents = sync.Pool{New: func() any { return new(Events) }}

// NewEvents returns empty Events, whose lists may have been used before.
func NewEvents() *Events { return freeEvents.Get().(*Events) }

// Free keeps the lists for NewEvents, without their records.
func (e *Events) Free() {
	clear(e.Results)
	clear(e.Deliveries)
	clear(e.Answers)
	*e = Events{Results: e.Results[:0], Deliveries: e.Deliveries[:0], Closed: e.Closed[:0], Answers: e.Answers[:0]}
	freeEvents.Put(e)
}

// AppendTo appends the encoded body.
func (e *Events) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 4)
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
func (e *Events) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(3)
	e.Results = resize(e.Results, c.ArrayLenOf(EventsItemsMax, resultLeast))
	for i := range e.Results {
		e.Results[i].read(&c)
	}
	e.Deliveries = resize(e.Deliveries, c.ArrayLenOf(EventsItemsMax, deliveryLeast))
	for i := range e.Deliveries {
		e.Deliveries[i].read(&c)
	}
	e.Closed = resize(e.Closed, c.ArrayLenOf(EventsItemsMax, closedLeast))
	for i := range e.Closed {
		e.Closed[i].read(&c)
	}
	answers := 0
	if more >= 1 {
		answers = c.ArrayLenOf(EventsItemsMax, answerLeast)
		more--
	}
	e.Answers = resize(e.Answers, answers)
	for i := range e.Answers {
		e.Answers[i].read(&c)
	}
	c.SkipN(more)
	return decoded(&c, "Events")
}
