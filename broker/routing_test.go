package broker

import (
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// routedTo returns a routed message as a binary.
func routedTo(replyTo, exchange string, keys ...string) []byte {
	c := wire.NewCursor(replyingTo(replyTo))
	a := routed.Address{Exchange: exchange, Keys: keys}
	return wire.AppendBytes(nil, append(a.AppendTo(nil), c.Bytes()...))
}
