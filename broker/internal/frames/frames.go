// Package frames has what is needed to build frames for clients and for other nodes alike:
// refusals, the sizes of the parts of a frame before they are encoded, and the memory to read large records.
//
// It has no state, and never encodes or sends anything; package transport does.
package frames

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// RetryAfterMillis is the suggested pause after a temporary refusal.
const RetryAfterMillis = 50

// Refusal returns the result of an operation that did not reach the state machine or has an
// unknown outcome.
func Refusal(code api.Code, detail string) transport.Result {
	r := transport.Result{Code: code, Detail: detail}
	if code.Retryable() {
		r.RetryAfterMs = RetryAfterMillis
	}
	return r
}

// ToClient converts a code for other nodes to one for clients. A client need not be connected to the leader, so
// "this node does not lead" means to it that no leader can be reached now.
func ToClient(c api.Code) api.Code {
	if c == api.CodeNotLeader {
		return api.CodeNoLeader
	}
	return c
}

const (
	HeadBytes    = 192 // size of a delivery, response or result without its variable parts, at most
	firstBytes   = 16  // size of the ID by which an item of a result names an earlier message
	attemptBytes = 48  // size of one delivery attempt in a message's history, without its error text
)

// Oversized reports whether a frame, command or record of this size exceeds an ordinary frame, which only a large
// message can cause. It then gets its own memory and is sent separately, so that others do not wait behind it.
func Oversized(bytes int) bool { return bytes > transport.FrameMax }

// readWait limits ReserveRead, whose caller may be the reader of a connection.
const readWait = 5 * time.Second

// ReserveRead waits for the memory of some copies of a record, if that is oversized. The caller calls
// release when it no longer needs them.
func ReserveRead(ctx context.Context, pool *budget.Pool, bytes, copies int) (release func(), err error) {
	if !Oversized(bytes) {
		return func() {}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	a := pool.Open(nil) // an account in the memory budget; closing it gives the bytes back
	if !a.Wait(ctx.Done(), copies*bytes) {
		a.Close()
		return nil, transport.Errorf(api.CodeBusy, "%s", NoMemoryToRead)
	}
	return a.Close, nil
}

// NoMemoryToRead is the text of the error of ReserveRead.
const NoMemoryToRead = "the node has no memory to read a large message: try again"

// DedupIDs reads the encoded deduplication IDs of messages that are to be moved to a queue with unique jobs.
// It reads one record at a time, and reserves the memory of one copy for it. It returns nil if it gets no memory;
// the state machine then answers the move with CodeBusy.
func DedupIDs(ctx context.Context, pool *budget.Pool, records fsm.MovedRecords) []byte {
	return readMoved(ctx, pool, records, fsm.MovedRecords.DedupIDs)
}

// Priorities is like DedupIDs, for the priorities of messages that are to be moved to a queue with more than 32.
func Priorities(ctx context.Context, pool *budget.Pool, records fsm.MovedRecords) []byte {
	return readMoved(ctx, pool, records, fsm.MovedRecords.Priorities)
}

func readMoved(ctx context.Context, pool *budget.Pool, records fsm.MovedRecords, read func(fsm.MovedRecords) []byte) (all []byte) {
	for i, r := range records {
		release, err := ReserveRead(ctx, pool, r.Len(), 1)
		if err != nil {
			return nil
		}
		all = append(all, read(records[i:i+1])...)
		release()
	}
	return all
}

// ResultBytes returns the largest size of a result.
func ResultBytes(r *transport.Result) int {
	n := HeadBytes + len(r.Detail) + 8*len(r.Items) // 8 bytes for the outcome of each item
	for i := range r.Items {
		if r.Items[i].FirstIndex != 0 { // it names an earlier message, such as the one that it duplicates
			n += firstBytes
		}
	}
	return n
}

// DeathBytes returns the largest size of the history of a dead letter.
func DeathBytes(d *api.Death) int {
	return HeadBytes + len(d.Queue) + len(d.Reason) + len(d.Error) + AttemptsBytes(d.History)
}

// AttemptsBytes returns the largest size of a list of attempts.
func AttemptsBytes(list []api.Attempt) (n int) {
	for i := range list {
		n += attemptBytes + len(list[i].Error)
		if name := list[i].Queue; name != "" {
			// A user without rights gets HiddenName instead; the sum covers either with its length.
			n += len(name) + len(api.HiddenName)
		}
	}
	return n
}

// LogUnreadable logs that a body cannot be read. These lines are rate-limited, because the
// body may be requested again and again.
func LogUnreadable(log *transport.LimitedLog, what string, group uint32, index uint64, position uint32, err error) {
	// "": no total is kept, and no remote side is named.
	log.Log(slog.LevelError, "", fmt.Sprintf("%s: body of %d-%d-%d: %v", what, group, index, position, err), "")
}
