package transport

import "github.com/ferrymq/ferrymq/transport/api"

// QueryUses is a value of Query.Kind. The reply is a UseList.
const QueryUses = "uses"

// Use says that a service has recently published to a queue, or received from it.
type Use struct {
	Queue    string
	Service  api.Service
	Door     string // see ConnectionInfo
	Way      string // one of the constants below
	Exchange string // to which it has published; "" for the queue itself, or its topic
	Keys     []string
	MoreKeys bool  // it has used too many routing keys, and Keys is empty
	FirstMs  int64 // since when it is known
	LastMs   int64 `body:"required"`
}

// Values of Use.Way.
const (
	UsePublishes = "publishes"
	UseConsumes  = "consumes"
	UseTakes     = "takes"
)

// UseList is the reply to the query "uses".
type UseList struct {
	Uses    []Use
	More    bool // some are left out
	Tracing bool `body:"required"` // false if a node keeps no trace

	// Added later:

	// Unroutable has the publishes that have reached no queue. Their Queue is "", Exchange may be a topic, and
	// Keys has the latest keys, also with MoreKeys.
	Unroutable []Use
}
