package transport

import "github.com/ferrymq/ferrymq/transport/api"

// QueryHiddenTotals is a value of Query.Kind. The reply is a HiddenTotals. The node of the client computes it
// from lists, so it needs no machine version of its own.
const QueryHiddenTotals = "hidden-totals"

// QuerySummaries is a value of Query.Kind. It is like QueryQueues, but the reply is a
// SummaryList, and has no built-in dead-letter queues.
const QuerySummaries = "summaries"

// SummaryList is the reply to the query "summaries".
type SummaryList struct {
	Queues []api.QueueSummary
	More   bool `body:"required"`
}

// QueueNames can be the Query.Body of "queues". The list then has only these queues.
type QueueNames struct {
	Names []string `body:"required"`
}

// HiddenTotals counts all that the lists of a user leave out. It has no names.
type HiddenTotals struct {
	Vhosts    uint64
	Exchanges uint64        // without the standard ones
	Queues    uint64        // without the built-in dead-letter queues
	Sum       api.QueueInfo `body:"required"` // the messages, consumers and traffic of these queues
}

// AppendTo appends the encoded body.
func (l SummaryList) AppendTo(dst []byte) []byte { return appendBody(dst, &l) }
