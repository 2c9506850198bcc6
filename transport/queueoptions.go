package transport

import "github.com/ferrymq/ferrymq/transport/api"

// QueryLabels is the Query.Kind that reads the labels of the queue Name. Its reply is a LabelList.
const QueryLabels = "labels"

// QueueOptions changes some options of a queue.
type QueueOptions struct {
	OpHeader
	Queue  string
	Change api.OptionsChange `body:"required"`
}

func (q QueueOptions) AppendTo(dst []byte) []byte   { return appendBody(dst, &q) }
func (q *QueueOptions) Decode(payload []byte) error { return Unmarshal(payload, q) }

// QueueChange changes some settings and options of a queue, all or none.
type QueueChange struct {
	OpHeader
	Queue  string
	Change api.QueueChange `body:"required"`
}

func (q QueueChange) AppendTo(dst []byte) []byte   { return appendBody(dst, &q) }
func (q *QueueChange) Decode(payload []byte) error { return Unmarshal(payload, q) }

// QueueTouch renews the expiry of a queue, and is refused if another session owns it. It needs machine
// version 3.
type QueueTouch struct {
	OpHeader
	Queue string `body:"required"`
}

func (q QueueTouch) AppendTo(dst []byte) []byte   { return appendBody(dst, &q) }
func (q *QueueTouch) Decode(payload []byte) error { return Unmarshal(payload, q) }

// LabelList is the reply to the query "labels".
type LabelList struct {
	Labels []api.Label `body:"required"` // ordered by name

	// Added later:

	Queue     *api.QueueInfo // if Query.WithQueue is set, and the nodes know that field
	SkipTouch bool           // with Queue: a QueueTouch of Query.Session would succeed and change nothing
}

func (l LabelList) AppendTo(dst []byte) []byte   { return appendBody(dst, &l) }
func (l *LabelList) Decode(payload []byte) error { return Unmarshal(payload, l) }
