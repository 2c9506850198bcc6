package channel

import (
	"io"
	"sync"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

const (
	// UnfinishedMax limits the unfinished messages and transactions of a connection.
	UnfinishedMax = 16 << 20

	// copies is how often the bytes of a publish count: the client keeps them until the answer, and they are
	// on their way to the log.
	copies = 2
	// stepBytes is the least that a connection takes at once, so that a small message seldom locks the pool.
	stepBytes = 8 << 10
	// progressBytes must arrive within budget.StallTime while something is unfinished.
	progressBytes = 16 << 10
)

// Admit takes the memory of a new connection, channel or consumer, or returns the error that refuses it.
func Admit(b *budget.Budget, kind string, bytes int) (*budget.Account, error) {
	a := b.Connections.Open(nil)
	if !a.Take(bytes) {
		return nil, frame.Errorf(frame.NotAllowed, "this node has no memory for another %s: close idle ones, use another node, or raise --memory-limit", kind)
	}
	return a, nil
}

// Inflow holds the memory of all that a client has sent and the cluster has not answered. Bytes are
// unfinished while the client must send more before they can go on. Only the reader of the connection
// may call Reserve, Read and Arrived; any goroutine may call the other methods.
type Inflow struct {
	account *budget.Account
	wait    func(bytes int) bool

	mu               sync.Mutex
	used, unfinished int
	taken, pinned    int  // the same in the account, which follows in steps
	waiting          bool // for the pool
	expected         int  // bytes that the reader waits for
	stalled          bool
	blocked          bool
	resting          int // bytes that count only once: see SetBlocked
}

// NewInflow returns the Inflow of an account. wait takes bytes for it, and returns false if it gives up.
func NewInflow(a *budget.Account, wait func(bytes int) bool) *Inflow {
	return &Inflow{account: a, wait: wait}
}

// Reserve waits for the memory of a message, and counts it as unfinished.
func (f *Inflow) Reserve(bytes int) error {
	missing, err := f.reserveTaken(bytes)
	if missing == 0 {
		return err
	}
	if !f.wait(copies * missing) {
		return frame.Errorf(frame.ConnectionForced, "the connection has ended while a publish waited for memory")
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.taken, f.waiting = f.taken+missing, false
	f.add(bytes, bytes)
	return nil
}

// reserveTaken uses bytes that the account has already, or returns how many it must take.
func (f *Inflow) reserveTaken(bytes int) (missing int, _ error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.unfinished+bytes > UnfinishedMax {
		return 0, frame.Errorf(frame.PreconditionFailed, "the unfinished messages and transactions of this connection exceed %d MiB", UnfinishedMax>>20)
	}
	if f.expected, f.waiting = 0, f.used+bytes >= f.taken; f.waiting {
		f.add(0, 0)
		return max(bytes, stepBytes), nil
	}
	f.add(bytes, bytes)
	return 0, nil
}

// Add changes the bytes in use, and how many of them are unfinished. It never waits, so it is for the
// copy of a message that was reserved, and for giving bytes back.
func (f *Inflow) Add(used, unfinished int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.add(used, unfinished)
}

// SetBlocked says whether the broker refuses the publishes for now. They are not on their way to the log
// then, and count only once.
func (f *Inflow) SetBlocked(blocked bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.blocked = blocked
	f.add(0, 0)
}

// add also brings the account up to date. The mutex is held.
func (f *Inflow) add(used, unfinished int) {
	f.used += used
	f.unfinished += unfinished
	if (f.waiting || f.pinned > 0) && f.pinned != f.unfinished {
		f.account.Pin(copies * (f.unfinished - f.pinned))
		f.pinned = f.unfinished
	}
	resting := 0
	if f.blocked {
		resting = f.used - f.unfinished
	}
	if resting != f.resting {
		f.account.Give(resting - f.resting) // a negative number takes them back
		f.resting = resting
	}
	switch spare := f.taken - f.used; {
	case spare < 0:
		f.account.Force(copies * -spare)
		f.taken = f.used
	case spare > 2*stepBytes, spare > 0 && f.used == 0:
		f.account.Give(copies * spare)
		f.taken = f.used
	}
	if stalled := f.expected > 0 && f.unfinished > 0; stalled != f.stalled {
		if f.stalled = stalled; stalled {
			f.account.Stall()
		} else {
			f.account.Resume()
		}
	}
}

// Read reads from the client. A client that leaves bytes unfinished is stalled, also if it sends heartbeats.
func (f *Inflow) Read(from io.Reader, b []byte) (int, error) {
	f.expect()
	n, err := from.Read(b)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expected -= n
	f.add(0, 0)
	return n, err
}

// Arrived notes that the client has made progress. The reader calls it before it may wait for the broker.
func (f *Inflow) Arrived() {
	if f.expected > 0 { // only the reader changes it
		f.mu.Lock()
		defer f.mu.Unlock()
		f.expected = 0
		f.add(0, 0)
	}
}

func (f *Inflow) expect() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.expected <= 0 {
		f.expected = progressBytes
	}
	f.add(0, 0)
}
