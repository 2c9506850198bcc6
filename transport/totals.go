package transport

import "github.com/ferrymq/ferrymq/transport/api"

// QueryHiddenTotals is a value of Query.Kind. The reply is a HiddenTotals. The node of the client computes it
// from lists, so it needs no machine version of its own.
const QueryHiddenTotals = "hidden-totals"

// HiddenTotals counts all that the lists of a user leave out. It has no names.
type HiddenTotals struct {
	Vhosts    uint64
	Exchanges uint64        // without the standard ones
	Queues    uint64        // without the built-in dead-letter queues
	Sum       api.QueueInfo `body:"required"` // the messages, consumers and traffic of these queues
}
