package amqp

import (
	"time"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// The memory of idle things, with the stacks of their goroutines.
const (
	connectionBytes = 80 << 10 // with its first pipe
	pipeBytes       = 56 << 10 // both ends of the way to a further shard
	encryptedBytes  = 48 << 10 // the buffers of TLS
	channelBytes    = 3 << 10
)

// blockedAfter is how long a publish waits for memory before the client is told.
const blockedAfter = time.Second

// busyPatience is how long a client may read nothing, or leave a transaction open, although others need its
// memory. Many libraries, such as pika, neither read nor send while the program works on a message.
const busyPatience = 30 * time.Second

// windowPatience is how long a client of AMQP 1.0 may leave a message unfinished. While memory is short, its window has
// one frame. So it cannot fill its socket ahead, and each further frame waits for a round trip and for its process.
const windowPatience = 5 * time.Second

var (
	errStalledReader = frame.Errorf(frame.ConnectionForced,
		"the client does not read its messages, and others need their memory: set a smaller prefetch, or raise --memory-limit")
	errStalledWriter = frame.Errorf(frame.ConnectionForced,
		"the client does not finish a message or transaction, and others need its memory: commit sooner, or raise --memory-limit")
)

// accounts are those of a connection in the node's budget.
type accounts struct {
	idle      *budget.Account  // the connection itself, and the buffer that its reader borrows
	publishes channel.Accounts // see channel.Inflow
	heldBack  channel.Accounts // see channel.Connection
	unwritten channel.Accounts // the buffers of the writer
}

// openAccounts takes the memory of the connection, or returns the error that refuses it.
func (c *connection) openAccounts() error {
	b, bytes := c.port.o.Budget, connectionBytes+len(c.properties)
	if c.peer.encrypted {
		bytes += encryptedBytes
	}
	idle, err := channel.Admit(b, "connection", bytes)
	if err != nil {
		return err
	}
	c.accounts = accounts{
		idle: idle, heldBack: channel.OpenAccounts(&b.Deliveries, &b.LargeOut, budget.Client{}),
		publishes: channel.OpenAccounts(&b.Publishes, &b.LargeIn, budget.Client{
			Evict: func() { c.fail(errStalledWriter, 0) }, Patience: c.publishPatience,
		}),
		unwritten: channel.OpenAccounts(&b.Deliveries, &b.LargeOut, budget.Client{
			Shed: func() { c.out.shedBodies() }, Evict: c.evict, Patience: func() time.Duration { return busyPatience },
			Loses: func() bool { return c.shared.SentWithoutAcks.Count() > 0 },
		}),
	}
	return nil
}

func (c *connection) publishPatience() time.Duration {
	if c.transacts.Load() {
		return busyPatience
	}
	if _, ok := c.wire.(*wire10); ok {
		return windowPatience
	}
	return 0 // no program works in the middle of a message
}

func (c *connection) evict() {
	c.fail(errStalledReader, 0)
	_ = c.nc.SetWriteDeadline(time.Now()) // the writer gives up, and frees its buffers
}

func (a *accounts) close() {
	a.idle.Close()
	for _, account := range []channel.Accounts{a.publishes, a.heldBack, a.unwritten} {
		account.Close()
	}
}

// awaitMemory waits for the memory of a publish, and returns false if the connection ends first.
func (c *connection) awaitMemory(a *budget.Account, bytes int) bool {
	if !c.yields(a, bytes) && a.Take(bytes) {
		return true
	}
	told := make(chan struct{})
	timer := time.AfterFunc(blockedAfter, func() {
		defer close(told)
		c.countBlock(1, "the publishes at this node hold too much memory")
	})
	taken := c.awaitTurn(a, bytes)
	if !timer.Stop() {
		<-told
		c.countBlock(-1, "")
	}
	return taken
}

// awaitDeliveries waits while a pool of deliveries is overdrawn, unless the client has read all. Answers
// and returned messages cannot wait for memory, so the methods that cause them do.
func (c *connection) awaitDeliveries() {
	if c.out.Unwritten() > deliveriesMin {
		c.awaitPool(&c.port.o.Budget.Deliveries)
	}
	if channel.IsLarge(c.out.Unwritten()) && c.accounts.unwritten.Large.Held() > 0 {
		c.awaitPool(&c.port.o.Budget.LargeOut)
	}
}

func (c *connection) awaitPool(pool *budget.Pool) {
	if pool.Used() > pool.Limit() {
		a := pool.Open(nil)
		defer a.Close()
		a.Wait(c.ending, 0)
	}
}

// MayReadAhead reports whether the node has memory for frames that cannot be handled yet.
func (c *connection) MayReadAhead() bool { return c.port.o.Budget.Publishes.Spare() > 0 }

// Borrow implements frame.Memory. A silent client keeps the buffer, so only a quarter of the pool is lent.
func (c *connection) Borrow(bytes int) bool { return c.accounts.idle.TakeSpare(bytes, 1) }

// Return implements frame.Memory.
func (c *connection) Return(bytes int) { c.accounts.idle.Give(bytes) }

// Reserve implements frame.Memory. The frame counts as an unfinished message until releaseFrame.
func (c *connection) Reserve(_ frame.Frame, bytes int) error {
	err := c.shared.Inflow.Reserve(bytes, 0)
	if err == nil {
		c.reserved = bytes
	}
	return err
}

func (c *connection) releaseFrame() {
	if c.reserved > 0 {
		c.shared.Inflow.Add(-c.reserved, -c.reserved)
		c.reserved = 0
	}
}
