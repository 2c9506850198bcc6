package transport

import "github.com/ferrymq/ferrymq/transport/api"

// QueryDrops is a value of Query.Kind. The reply is a DropList: of the queue
// Name, or without a name of the queues, topics and exchanges that have dropped messages last.
const QueryDrops = "drops"

// DropList has counts of dropped messages, the latest first.
type DropList struct {
	Drops []api.DropInfo `body:"required"`
}

func (l DropList) AppendTo(dst []byte) []byte   { return appendBody(dst, &l) }
func (l *DropList) Decode(payload []byte) error { return Unmarshal(payload, l) }
