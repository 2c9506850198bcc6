package client

import (
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// A frame for each published message would be slow. So the messages for one queue wait in a send queue
// (sendqueue.go), and share frames. A batch is the content of one such frame. It grows while it waits, is sent as
// one operation, and then gets one result, from which outcome derives the receipt or error of each message.
//
// A message is asynchronous (PublishAsync), or belongs to a call: one attempt of a Publish or PublishBatch whose
// caller waits (call.go). Refused messages may be repeated, and no later message of their caller may be stored before
// them. So a batch can be chained: it names its predecessor, and the refusals at which the cluster must stop.

// Limits of a batch. A full batch is sent regardless of the number of unanswered ones.
const (
	batchMessages = api.MaxItems
	batchBytes    = 256 << 10
	// While batchesInFlight batches of a queue are unanswered, the next one keeps growing,
	// so that more messages share a frame. The nodes build log entries in the same way.
	batchesInFlight = 8
	// pooledBytes is the size of the largest buffer that stays with its batch. A larger one is a transport.FrameBuffer.
	pooledBytes = 2 * batchBytes
)

// sharing says which messages may join a batch. All messages of a frame are stopped by the same refusals, so only
// messages with equal sharing go together.
type sharing struct {
	async bool // no caller waits for them
	list  bool // they belong to calls with several messages, whose order must be kept
	own   bool // the batch is reserved for one such call, which has earlier batches or is a repeat
}

// batch holds the messages of one frame. The outbox's mutex guards it. Once a batch
// is sent or decided, its messages do not change and can be read without the mutex.
//
// All messages of a batch are asynchronous, or all have a waiting caller. The notifier
// reports the results of asynchronous messages in order. Messages with a waiting caller can
// be withdrawn one by one until the batch is sent.
type batch struct {
	sendQueue *sendQueue // that the batch belongs to
	sharing
	single    bool   // takes one message only, because a result counts the queues reached only per frame
	records   []byte // msgpack binaries, one after the other; kept for resends
	messages  []message
	withdrawn int         // number of withdrawn messages
	gen       *generation // the operations between two calls of Flush; it counts the batch, so that Flush waits
	deadline  time.Time   // when an asynchronous batch times out

	first    uint64 // number of messages that the send queue had before this batch
	repeated bool   // contains refused messages, and accepts no others
	moved    int    // messages that are repeated in another batch

	// These are set when the batch is sent.
	number  uint64   // of its operation
	follows uint64   // number of its predecessor; 0: none
	stop    api.Stop // the refusals that are repeated in order
	chained bool

	sent     bool
	finished bool             // answered, or ended with the session
	decided  bool             // result or err is set
	result   transport.Result // the answer of the cluster
	nextMost int              // limits the next attempt, if it was refused as a whole for some of its messages; else 0
	group    uint32           // the Raft group that has answered, for the IDs of the messages
	node     string           // the node that has answered, for errors
	err      *Error           // set if the batch has ended without a result

	notified int // messages whose callbacks have run
	// The window limits the unanswered messages of the client. A message whose callback has run after a timeout
	// keeps its place there until the batch is finished. These fields count such messages and their bytes.
	unfreed      int
	unfreedBytes int
}

// message is the batch's note on one of its messages. The content is in batch.records.
type message struct {
	size  int                  // in records
	done  func(Receipt, error) // callback of an asynchronous message; may be nil
	call  *call                // the waiting caller; nil if the message was withdrawn or has its result
	index int                  // in the call
}

var batches = sync.Pool{New: func() any { return new(batch) }}

// newBatch returns an empty batch, which reuses the buffers of a recycled one.
func newBatch(l *sendQueue, s sharing, gen *generation) *batch {
	b := batches.Get().(*batch)
	*b = batch{sendQueue: l, sharing: s, gen: gen, records: b.records[:0], messages: b.messages[:0]}
	return b
}

// recycle returns the batch's memory to the pool. There must be no other reference to the
// batch.
func (b *batch) recycle() {
	if cap(b.records) > pooledBytes {
		transport.FreeFrameBuffer(b.records)
		b.records = nil
	}
	clear(b.messages) // releases the callbacks
	*b = batch{records: b.records[:0], messages: b.messages[:0]}
	batches.Put(b)
}

// shrink gives up reused buffers that are much larger than their content. A gateway counts only the content, and
// may have hundreds of batches that wait for days.
func (b *batch) shrink() {
	if cap(b.records) > len(b.records)+len(b.records)/4+64 {
		b.records = slices.Clone(b.records)
	}
	if cap(b.messages) > 2*len(b.messages) {
		b.messages = slices.Clone(b.messages)
	}
}

// sharing returns the kind of batch that the message opens. A call with several messages needs its own batch if
// an earlier message of it is queued already, or if it is not its caller's first attempt.
func (m *message) sharing() sharing {
	c := m.call
	if c == nil {
		return sharing{async: true}
	}
	return sharing{list: c.list, own: c.list && (c.queued || c.repeats)}
}

// accepts reports whether the message can join the batch, which may have up to limit messages.
func (b *batch) accepts(m *message, limit int) bool {
	n := len(b.messages)
	// A new batch gets its first message without this check.
	if b.single || b.repeated || n == 0 || n >= limit || len(b.records)+m.size > batchBytes {
		return false
	}
	s := m.sharing()
	// A message that needs its own batch may only follow a message of its call. Any other needs equal sharing.
	return (s.own && b.messages[n-1].call == m.call) || (!s.own && s == b.sharing)
}

// lists yields each call with several messages that waits for the batch.
func (b *batch) lists(yield func(*call) bool) {
	if !b.list {
		return
	}
	var last *call
	for i := range b.messages {
		if c := b.messages[i].call; c != nil && c != last { // the messages of a call are adjacent
			last = c
			if !yield(c) {
				return
			}
		}
	}
}

func (b *batch) full(limit int) bool {
	return b.single || len(b.messages) >= limit || len(b.records) >= batchBytes
}

// add appends the record of a message, after its length and its address (exchange and keys, if it is routed). size is
// the size of address and record. After an error the batch has the same records as before.
func (b *batch) add(a *routed.Address, m *record.Message, size int) error {
	start := len(b.records)
	if start == 0 && size > pooledBytes {
		b.records = transport.FrameBuffer(size)
	}
	out, err := record.Append(a.AppendTo(wire.AppendBytesLen(b.records, size)), m)
	if err != nil {
		b.records = out[:start]
		return err
	}
	b.records = out
	return nil
}

// compact removes the withdrawn messages, and tells the calls of the others their new positions.
func (b *batch) compact() {
	if b.withdrawn == 0 {
		return
	}
	from, to, kept := 0, 0, b.messages[:0]
	for _, m := range b.messages {
		if m.call != nil { // only messages of calls are withdrawn, so nil means withdrawn here
			copy(b.records[to:], b.records[from:from+m.size])
			to += m.size
			m.call.locations[m.index] = location{b, len(kept)}
			kept = append(kept, m)
		}
		from += m.size
	}
	b.messages, b.records, b.withdrawn = kept, b.records[:to], 0
}

// setResult stores the answer to the batch. If a single message may have caused the refusal of the whole batch, it
// sets nextMost, and the messages are sent again in smaller batches.
//
// CodeOvertaken means that the cluster has skipped the batch, because it processed a later operation first. Its
// messages are sent again too, except those of PublishUnconfirmed. In both cases the stored result becomes
// CodeOutOfOrder, the code after which the client repeats messages.
func (b *batch) setResult(r *transport.Result) {
	b.result = *r
	if isHold(r) {
		b.sortOutHeld()
		return
	}
	// Messages for exchanges may name different ones, and so need different rights.
	halve := b.sendQueue.routes() && len(b.messages) > 1 && refusesOne(r)
	if halve {
		b.nextMost = max(len(b.messages)/2, 1)
	}
	if halve || (r.Code == api.CodeOvertaken && !b.sendQueue.unconfirmed) {
		b.result = transport.Result{Code: api.CodeOutOfOrder}
	}
}

// outcome returns the result of message i of a decided batch.
func (b *batch) outcome(i int) (Receipt, error) {
	receipt, err := b.publishOutcome(i)
	switch {
	case err == nil:
		return receipt, nil
	case b.sendQueue.routes():
		return receipt, b.routeError(i, err)
	}
	return receipt, err
}

// publishOutcome is outcome without the special errors of messages that are routed through an exchange.
func (b *batch) publishOutcome(i int) (Receipt, *Error) {
	if b.err != nil {
		return Receipt{}, b.err
	}
	v := verdictOf(&b.result, i)
	if !v.Code.Accepted() {
		detail := b.detailOf(i, v.Code)
		if detail == "" && v.Code == api.CodeConflict {
			detail = "its DedupID was used with other content"
		}
		err := verdictError("publish", b.sendQueue.queue, b.node, v, detail)
		err.held = isHold(&b.result)
		return Receipt{First: firstOf(b.group, v)}, err
	}
	return receiptOf(b.group, &b.result, i, len(b.messages), v), nil
}

// verdictOf returns the verdict on item i. A result has no items if its own code applies to all of them.
func verdictOf(r *transport.Result, i int) api.Verdict {
	if i < len(r.Items) {
		return r.Items[i]
	}
	return api.Verdict{Code: r.Code, Cause: r.Cause, RetryAfterMs: r.RetryAfterMs}
}

// detailOf returns the part of the result's detail that concerns message i, which was
// refused with code. A frame has one detail for messages of several callers. It names a
// message by number; without a number it concerns all messages that were refused because
// something was full.
func (b *batch) detailOf(i int, code api.Code) string {
	text := b.result.Detail
	all := len(b.result.Items) == 0 // one code for the whole frame, so the detail concerns every message
	// For example, "message 2: too large" gives "too large" for i = 2.
	if numbered, found := strings.CutPrefix(text, "message "); found {
		number, rest, _ := strings.Cut(numbered, ": ")
		if n, err := strconv.Atoi(number); err == nil && n == i {
			return rest
		}
	} else if code == api.CodeBusy || code == api.CodeRefused {
		return text
	}
	if all {
		return text
	}
	return ""
}

// receiptOf returns the receipt for message i of n that were published by one operation.
func receiptOf(group uint32, r *transport.Result, i, n int, v api.Verdict) Receipt {
	receipt := Receipt{
		ID:        MessageID{Group: group, Index: r.Index, Position: r.Position + uint32(i)},
		Duplicate: v.Code == api.CodeDuplicate,
		First:     firstOf(group, v),
		Dropped:   v.Code == api.CodeDropped,
		Queues:    int(r.Value),

		Unroutable: v.Code == api.CodeUnroutable,
		Replaced:   v.Code == api.CodeOK && v.FirstIndex != 0, // stored although an earlier message had its DedupID
	}
	// r.Value sums the queues of all n messages, so the number for this one is unknown.
	if n > 1 && r.Value > 0 {
		receipt.Queues = -1
	}
	return receipt
}

// firstOf returns the message that had the deduplication ID first, or zero if the verdict names none.
func firstOf(group uint32, v api.Verdict) MessageID {
	if v.FirstIndex == 0 {
		return MessageID{}
	}
	return MessageID{Group: group, Index: v.FirstIndex, Position: v.FirstPosition}
}

// The following methods let the session send a batch as one of its operations.
func (b *batch) items() int { return len(b.messages) }
func (b *batch) size() int  { return len(b.records) }

func (b *batch) opcode() transport.Op {
	if b.sendQueue.routes() {
		return transport.OpRoute
	}
	return transport.OpPublish
}

func (b *batch) appendTo(dst []byte, h transport.OpHeader) []byte {
	if b.sendQueue.routes() {
		h.Predecessor = b.follows
		return transport.Route{OpHeader: h, Count: uint32(len(b.messages)), Records: b.records, Stop: b.stop}.AppendTo(dst)
	}
	p := transport.Publish{OpHeader: h, Queue: b.sendQueue.queue, Count: uint32(len(b.messages)), Records: b.records}
	if b.chained {
		p.Stop, p.Predecessor = b.stop, b.follows
	}
	return p.AppendTo(dst)
}
