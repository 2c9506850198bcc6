package transport

import (
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// Operations on messages, breakers, groups and tenants that operators use.

const amendItemLeast = 4 // size of the smallest item in bytes

// Amend applies one action to messages of a queue. Each message has its own result.
type Amend struct {
	OpHeader
	Queue  string
	Action api.AmendAction
	To     string          // AmendMove: the target queue, or "" for the queue that each dead letter came from
	AtMs   int64           // AmendSchedule: Unix milliseconds; a time in the past means now
	Reset  bool            // AmendMove, AmendRequeue: reset attempts, failures and history
	Items  []api.AmendItem `body:"required"`

	// Added later; sent only with AmendEdit:

	Record []byte // AmendEdit: the new record; aliases the frame
}

// QueueBreaker opens or closes the circuit breaker of a queue.
type QueueBreaker struct {
	OpHeader
	Queue  string
	Action api.BreakerAction `body:"required"`
}

// GroupResume resumes a parked message group of a queue.
type GroupResume struct {
	OpHeader
	Queue    string
	GroupKey string `body:"required"`
}

// TenantWeight sets how many messages a tenant of a fair queue gets in each round.
type TenantWeight struct {
	OpHeader
	Queue  string
	Tenant string
	Weight uint32 `body:"required"` // 0 means 1; at most 1,000
}

// AppendTo appends the encoded body.
func (a Amend) AppendTo(b []byte) []byte {
	fields := 7
	if a.Action == api.AmendEdit {
		fields++
	}
	b = wire.AppendArrayLen(b, fields)
	b = a.OpHeader.AppendTo(b)
	b = wire.AppendString(b, a.Queue)
	b = wire.AppendUint(b, uint64(a.Action))
	b = wire.AppendString(b, a.To)
	b = wire.AppendInt(b, a.AtMs)
	b = wire.AppendBool(b, a.Reset)
	b = wire.AppendArrayLen(b, len(a.Items))
	for i := range a.Items {
		b = a.Items[i].AppendTo(b)
	}
	if a.Action == api.AmendEdit {
		b = wire.AppendBytes(b, a.Record)
	}
	return b
}

// Decode decodes the body. It reuses the memory of Items.
func (a *Amend) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(7)
	a.OpHeader.read(&c)
	a.Queue = c.StringMax(api.MaxSystemNameBytes)
	a.Action = api.AmendAction(c.Uint8())
	a.To = c.StringMax(api.MaxSystemNameBytes)
	a.AtMs = c.Int()
	a.Reset = c.Bool()
	a.Items = resize(a.Items, c.ArrayLenOf(api.MaxItems, amendItemLeast))
	for i := range a.Items {
		a.Items[i].Read(&c)
	}
	a.Record = nil
	if more > 0 && a.Action == api.AmendEdit {
		if r := c.Bytes(); len(r) > 0 {
			a.Record = r
		}
		more--
	}
	c.SkipN(more)
	return decoded(&c, "Amend")
}
