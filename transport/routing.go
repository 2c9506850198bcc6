package transport

import (
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// Route publishes messages that each name an exchange and keys (package routed). Each has its own
// verdict. The value of the result is the number of copies that queues got.
type Route struct {
	OpHeader
	Count   uint32
	Records []byte   // Count msgpack binaries; aliases the frame
	Stop    api.Stop `body:"required"` // as in Publish
}

// AppendTo appends the encoded body. Records must have Count binaries.
func (r Route) AppendTo(b []byte) []byte {
	b = wire.AppendArrayLen(b, 3)
	b = r.OpHeader.AppendTo(b)
	b = wire.AppendArrayLen(b, int(r.Count))
	b = append(b, r.Records...)
	return wire.AppendUint(b, uint64(r.Stop))
}

// Decode decodes the body. Records aliases the payload and has Count binaries. Their content is
// not checked.
func (r *Route) Decode(payload []byte) error {
	c := wire.NewCursor(payload)
	more := c.Fields(3)
	r.OpHeader.read(&c)
	r.Count, r.Records = readBinaries(&c, payload, api.MaxItems)
	r.Stop = api.Stop(c.Uint8())
	c.SkipN(more)
	return decoded(&c, "Route")
}
