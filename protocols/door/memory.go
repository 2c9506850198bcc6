package door

import (
	"context"
	"net/http"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// MaxBodyBytes leaves room for a message of 1 MiB, which an encoding can multiply by six. Only
	// Request.Message reads more.
	MaxBodyBytes = 8 << 20
	// TxCopies is how often the messages of a transaction are in memory until its commit is answered: in the
	// client's Tx, and in its frame at both ends of the connection to the broker.
	TxCopies = 3
	// socketBytes is the memory of a connection with a small request or a long poll: buffers and stacks.
	socketBytes = 48 << 10
	// callerBytes is the memory of both ends of a connection to the broker.
	callerBytes = 128 << 10
	// memoryWait is how long a request waits for memory. The rest of its time is for the work.
	memoryWait = RequestTimeout / 2
)

var (
	errNoMemory = memoryProblem(http.StatusTooManyRequests, "the requests at this node hold too much memory: nothing was done")
	// A Celery worker exits if a receive gets the status 429.
	errNoConnection = memoryProblem(http.StatusServiceUnavailable, "this node has no memory for more connections: close some, or raise --memory-limit")
)

func memoryProblem(status int, text string) *Problem {
	p := Problemf(api.CodeBusy, "%s", text)
	p.Status, p.Cause = status, api.CauseMemory.String()
	return p
}

// await takes bytes, for which it waits up to memoryWait.
func await(ctx context.Context, a *budget.Account, bytes int) bool {
	if a.Take(bytes) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, memoryWait)
	defer cancel()
	return a.Wait(ctx.Done(), bytes)
}

// holding is what a request holds of one account of its socket.
type holding struct {
	account *budget.Account
	bytes   int
	port    *Port
}

func (h *holding) add(bytes int) {
	h.bytes += bytes
	h.port.held.Add(int64(bytes))
}

// grow waits for more memory.
func (h *holding) grow(ctx context.Context, bytes int) error {
	if !await(ctx, h.account, bytes) {
		return errNoMemory
	}
	h.add(bytes)
	return nil
}

// set corrects a reservation to the memory that is in use.
func (h *holding) set(bytes int) {
	if bytes > h.bytes {
		h.account.Force(bytes - h.bytes)
	} else if bytes < h.bytes {
		h.account.Give(h.bytes - bytes)
	}
	h.add(bytes - h.bytes)
}

// progressBytes is how much a caller must send or read within budget.StallTime to keep memory that others need.
const progressBytes = 64 << 10
