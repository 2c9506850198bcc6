package channel

import (
	"io"
	"sync"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// UnfinishedMax limits the unfinished messages and transactions of a connection without large messages.
	UnfinishedMax = 16 << 20
	// With large ones the limit is the size of their pool, within these bounds.
	largeUnfinishedMin = 2 * api.MaxMessageBytesV4
	largeUnfinishedMax = 512 << 20

	// copies is how often the bytes of a publish count: the client keeps them until the answer, and they are
	// on their way to the log.
	copies = 2
	// stepBytes is the least that a connection takes at once, so that a small message seldom locks the pool.
	stepBytes = 8 << 10
	// progressBytes must arrive within budget.StallTime while something is unfinished. A large message must
	// come faster, because a few of them fill their pool.
	progressBytes      = 16 << 10
	largeProgressBytes = 64 << 10
)

// IsLarge reports whether so many bytes belong in the pools for large messages. The memory of a large body is
// never used again, so the door shares it where it copies a small one.
func IsLarge(bytes int) bool { return bytes > api.MaxMessageBytes }

// Accounts count the same thing for small and for large messages.
type Accounts struct{ Small, Large *budget.Account }

// OpenAccounts opens an account in each pool. They stall together, and each may call the functions of c.
func OpenAccounts(small, large *budget.Pool, c budget.Client) Accounts {
	a := small.OpenFor(c)
	return Accounts{a, large.OpenBeside(a)}
}

// Close closes both accounts.
func (a Accounts) Close() {
	a.Small.Close()
	a.Large.Close()
}

// Admit takes the memory of a new connection, channel or consumer, or returns the error that refuses it.
func Admit(b *budget.Budget, kind string, bytes int) (*budget.Account, error) {
	a := b.Connections.Open(nil)
	if !b.AdmitBytes(a, bytes) {
		return nil, frame.Errorf(frame.NotAllowed, "this node has no memory for another %s: close idle ones, use another node, or raise --memory-limit", kind)
	}
	return a, nil
}

// Inflow holds the memory of all that a client has sent and the cluster has not answered. Bytes are
// unfinished while the client must send more before they can go on. Only the reader of the connection
// may call Reserve, Read and Arrived; any goroutine may call the other methods.
//
// All bytes are in one account, which is the large one while the connection has a large message. So an
// unfinished large message never waits for the small pool, whose holders may wait for the large one.
type Inflow struct {
	accounts Accounts
	wait     func(a *budget.Account, bytes int) bool

	mu               sync.Mutex
	account          *budget.Account // one of accounts
	used, unfinished int
	taken, pinned    int  // the same in the account, which follows in steps
	waiting          bool // for the pool
	expected         int  // bytes that the reader waits for
	stalled          bool
	blocked          bool
	resting          int // bytes that count only once: see SetBlocked
}

// NewInflow returns the Inflow of a connection. wait takes bytes for an account, and returns false if it gives up.
func NewInflow(a Accounts, wait func(a *budget.Account, bytes int) bool) *Inflow {
	return &Inflow{accounts: a, account: a.Small, wait: wait}
}

// Reserve waits for the memory of a message, and counts it as unfinished. uncommitted is the size of the earlier
// messages of its transaction, with which it counts as one message.
func (f *Inflow) Reserve(bytes, uncommitted int) error {
	account, missing, err := f.reserveTaken(bytes, IsLarge(uncommitted+bytes))
	if missing == 0 {
		return err
	}
	if !f.wait(account, copies*missing) {
		return frame.Errorf(frame.ConnectionForced, "the connection has ended while a publish waited for memory")
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if account != f.account {
		f.account.Pin(copies * -f.pinned)
		f.account.Rest(-f.resting)
		f.account.Give(copies*f.taken - f.resting)
		f.account, f.taken, f.pinned, f.resting = account, 0, 0, 0
	}
	f.taken, f.waiting = f.taken+missing, false
	f.add(bytes, bytes)
	return nil
}

// reserveTaken uses bytes that the account has already, or returns how many an account must take.
func (f *Inflow) reserveTaken(bytes int, isLarge bool) (account *budget.Account, missing int, _ error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	account, most := f.accounts.Small, UnfinishedMax
	if large := f.accounts.Large; isLarge || (f.account == large && (IsLarge(f.used) || f.unfinished > 0)) {
		account, most = large, int(min(max(large.Pool().Limit(), largeUnfinishedMin), largeUnfinishedMax))
	}
	if f.unfinished+bytes > most {
		return nil, 0, frame.Errorf(frame.PreconditionFailed, "the unfinished messages and transactions of this connection exceed %d MiB", most>>20)
	}
	moves := account != f.account
	if f.expected, f.waiting = 0, moves || f.used+bytes >= f.taken; !f.waiting {
		f.add(bytes, bytes)
		return account, 0, nil
	}
	f.add(0, 0)
	if moves {
		bytes += f.unfinished
	}
	return account, max(bytes, stepBytes), nil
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
		resting = f.used
	}
	if resting != f.resting {
		f.account.Give(resting - f.resting) // a negative number takes them back
		f.account.Rest(resting - f.resting)
		f.resting = resting
	}
	switch spare := f.taken - f.used; {
	case spare < 0:
		f.account.Force(copies * -spare)
		f.taken = f.used
	case spare > 2*stepBytes, spare > 0 && (f.used == 0 || f.blocked):
		f.account.Give(copies * spare)
		f.taken = f.used
	}
	if stalled := f.expected > 0 && f.unfinished > 0; stalled != f.stalled {
		f.stalled = stalled
		if stalled {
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
		if f.account == f.accounts.Large {
			f.expected = largeProgressBytes
		}
	}
	f.add(0, 0)
}
