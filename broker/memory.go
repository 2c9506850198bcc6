package broker

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// A limit for each connection does not protect a node with thousands of them. So the node has one memory
// budget, divided into pools by purpose, and a connection reserves memory from a pool before it uses it. This
// file has a connection's accounts in those pools. docs/internals/memory.md describes the budget.
//
//   - Take reserves bytes if they fit, Wait waits until they do, and Force counts them in any case. Give
//     returns them.
//   - Stall and Resume mark the time in which an account waits for its client to read or send. If other
//     clients need the pool, the budget may close a stalled connection (evict).
//   - An oversized frame is one above transport.FrameMax. Such frames have pools of their own, so that small
//     ones do not wait behind them.

const (
	readBuffer     = 8 << 10
	pipeReadBuffer = 512 // a read from a pipe is no system call
	// amqpFrame limits a frame with several deliveries, which the AMQP server keeps until it has written the last one.
	amqpFrame = 256 << 10
	// smallFrame is the largest payload that is read into the connection's own buffer, and never waits for memory.
	smallFrame = 4 << 10

	// The memory of an idle connection: its buffers, the stacks of its goroutines, and its session.
	plainConnBytes     = 48 << 10
	encryptedConnBytes = 64 << 10
)

var errStalled = errors.New("the client has stopped reading or sending, and other clients need its memory; " +
	"messages on their way to a consumer without acks are lost: use acks, a smaller prefetch, or a higher --memory-limit")

// connMemory has the accounts of a connection in the node's budget.
//
// A protocol server, such as AMQP or HTTP, is connected through a pipe. It reserves the memory for the pipe
// and for what it sends, and closes its own slow clients, so those accounts are unlimited here. HTTP and SQS
// also reserve the messages that they take or browse: waiting for that memory a second time could last for
// ever. But they cannot foresee a large message, so its memory is reserved here.
type connMemory struct {
	itself     *budget.Account // the idle connection: see plainConnBytes
	requests   *budget.Account // the frame that is being read or submitted
	outputs    *budget.Account // records of deliveries that wait for the sender
	deliveries *budget.Account // frames, from before their records are loaded until they are written
	largeIn    *budget.Account // oversized frames, until they are answered
	largeOut   *budget.Account // like deliveries, for oversized frames

	reading *budget.Account // has the frame that is being read, or is nil; used by the reader
}

// sharesConnections reports whether unrelated requests of a protocol use one connection to the broker. Such a
// protocol has no consumers.
func sharesConnections(d Protocol) bool {
	return d == ProtocolHTTP || d == ProtocolSQS || d == ProtocolManagement
}

// openMemory opens the accounts of a new connection. connMemory says which of them are unlimited, and why.
func openMemory(b *budget.Budget, nc net.Conn, protocol Protocol) *connMemory {
	// Only a native connection can be closed for its memory here. A protocol server closes its own clients.
	var evict func()
	if protocol == ProtocolTCP {
		evict = func() {
			transport.LogRefusal(nc, errStalled)
			go nc.Close() // with TLS it may wait for the client
		}
	}
	m := &connMemory{outputs: b.Outputs.Open(evict), largeOut: b.LargeOut.Open(evict)}
	if protocol == ProtocolTCP {
		m.itself, m.requests, m.largeIn = b.Connections.Open(nil), b.Requests.Open(evict), b.LargeIn.Open(evict)
	} else {
		paid := budget.Unlimited() // the protocol server has reserved this memory
		m.itself, m.requests, m.largeIn, m.deliveries = paid, paid, paid, paid
	}
	if !sharesConnections(protocol) { // replaces the unlimited account for AMQP and the console too
		m.deliveries = b.Deliveries.Open(evict)
	}
	return m
}

func (m *connMemory) close() {
	for _, a := range [...]*budget.Account{m.itself, m.requests, m.outputs, m.deliveries, m.largeIn, m.largeOut} {
		a.Close()
	}
}

// outgoing returns the account for a frame to the client.
func (m *connMemory) outgoing(bytes int) *budget.Account {
	if frames.Oversized(bytes) {
		return m.largeOut
	}
	return m.deliveries
}

// submitted keeps the memory of an oversized operation until it is answered. cost is in bytes.
func (m *connMemory) submitted(cost int32) {
	if frames.Oversized(int(cost)) {
		m.largeIn.Force(int(cost))
	}
}

// answered gives back the memory that submitted has kept.
func (m *connMemory) answered(cost int32) {
	if frames.Oversized(int(cost)) {
		m.largeIn.Give(int(cost))
	}
}

// Queued implements transport.Meter.
// A frame in the outbox exists already, so it counts even if the pool is full.
func (m *connMemory) Queued(bytes int) { m.outgoing(bytes).Force(bytes) }

// Writing implements transport.Meter.
// While a write waits for the client, so does all memory for output.
func (m *connMemory) Writing() {
	m.deliveries.Stall()
	m.outputs.Stall()
	m.largeOut.Stall()
}

// Written implements transport.Meter.
func (m *connMemory) Written(bytes int) {
	m.outputs.Resume()
	m.deliveries.Resume()
	m.largeOut.Resume()
	m.outgoing(bytes).Give(bytes)
}

// Reading implements transport.Meter.
// More of the frame has arrived, so the time of the stall begins again.
func (m *connMemory) Reading() {
	if m.reading != nil {
		m.reading.Stall()
	}
}

// reserveItself takes the memory of an idle connection, or returns the refusal. If the pool is full, an
// administrator may exceed it a little (conn.reserve). Otherwise the budget tries to close blocked publishers
// for the new connection.
func (c *conn) reserveItself() error {
	bytes, pool := plainConnBytes, &c.b.o.Budget.Connections
	if _, encrypted := transport.Peer(c.t.NetConn()); encrypted {
		bytes = encryptedConnBytes
	}
	switch { // the first case that gets the memory ends the attempts
	case c.memory.itself.Take(bytes):
	case c.reserve() > 0 && pool.Used() < pool.Limit()+int64(c.reserve())*encryptedConnBytes:
		c.memory.itself.Force(bytes)
	case c.b.o.Budget.AdmitBytes(c.memory.itself, bytes):
	default:
		return transport.Errorf(api.CodeLimit, "node %s has no memory for more connections: close some, or raise --memory-limit", c.b.o.Node)
	}
	return nil
}

// takeLarge reads and handles a frame above smallFrame, as soon as there is memory for it. It gives the
// memory back when it returns: the command is then in the dispatcher's queue, which has a limit of its own.
func (c *conn) takeLarge(size int) error {
	a, began := c.memory.requests, c.b.now()
	if frames.Oversized(size) {
		a = c.memory.largeIn
	}
	// A client that does not read its answers must wait before it holds the memory. admit(0, 0) waits for that
	// without counting an operation.
	if !c.sender.admit(0, 0) || !a.Wait(c.t.Done(), size) {
		return c.t.Err()
	}
	c.excuseSilence(began) // the wait for memory must not count as missed heartbeats of the client
	defer a.Give(size)
	buf := transport.FrameBuffer(size)
	defer transport.FreeFrameBuffer(buf)
	if frames.Oversized(size) {
		c.t.SetReadDeadline(time.Now().Add(transport.LargeFrameTime))
		defer c.t.SetReadDeadline(time.Time{})
	}
	// The memory now waits for the client to send the frame. takeNext ends the stall.
	c.memory.reading = a
	a.Stall()
	return c.takeNext(buf)
}

// replyBytes returns the memory to reserve for the reply to a query. Its size is not known in advance.
func (c *conn) replyBytes(q *transport.Query) int {
	switch {
	case browsesLarge(q):
		return largeReplyBytes
	case q.Kind == transport.QueryBrowse, q.Kind == transport.QueryTimeline, q.Kind == transport.QueryUses:
		return 2 * c.b.o.smallMax() // loaded and encoded
	case queryScopes[q.Kind] == ofAll, q.Limit > pageDefault: // a list of all shards, or a long page
		return budget.SmallBytes
	}
	return 0
}

// largeReplyBytes is the memory of a reply with a large message: loaded, and encoded twice.
const largeReplyBytes = 3 * api.MaxMessageBytesV4

// browsesLarge reports whether a query is a browse whose reply may have a large message.
func browsesLarge(q *transport.Query) bool {
	var browse transport.BrowseQuery
	return q.Kind == transport.QueryBrowse && browse.Decode(q.Body) == nil && browse.Large
}

// reserveReply takes the memory of a reply, and reports whether it got it. If more than half of the connection's
// slots for queries are in use, it does not wait for the memory of a large message. Such waits could otherwise
// fill all slots, and then the reader stops.
func (c *conn) reserveReply(ctx context.Context, bytes int) bool {
	a := c.memory.outgoing(bytes)
	if frames.Oversized(bytes) && len(c.queries) > (cap(c.queries)+1)/2 {
		return a.Take(bytes)
	}
	return a.Wait(ctx.Done(), bytes)
}

// LeasedBody returns the body of a leased message again, for a protocol server that has freed it while its client did not
// read. It returns nil if the message is gone. It checks no rights, and the protocol server reserves the memory.
func (b *Broker) LeasedBody(ctx context.Context, id api.MessageID, size int) ([]byte, error) {
	data, err := b.dispatch.Record(ctx, id, size)
	if len(data) == 0 {
		return nil, err
	}
	v, err := record.Parse(data)
	return v.Body(), err
}

// CountUnsent counts messages without acks that a protocol server may have lost by closing a connection.
func (b *Broker) CountUnsent(messages int) { b.metrics.unsent.Add(float64(messages)) }
