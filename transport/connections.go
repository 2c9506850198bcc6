package transport

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// ConnectionID returns the ID of a connection, "node/number".
func ConnectionID(node string, number uint32) string { return fmt.Sprintf("%s/%d", node, number) }

// SplitConnectionID returns the parts of a ConnectionID, and whether the text is one.
func SplitConnectionID(id string) (node string, number uint32, ok bool) {
	i := strings.LastIndexByte(id, '/')
	n, err := strconv.ParseUint(id[i+1:], 10, 32)
	if i <= 0 || err != nil {
		return "", 0, false
	}
	return id[:i], uint32(n), true
}

// ControlCloseConnection is the value of Control.Kind that ends the sessions of a
// connection and then closes it. Control.Node is the node of the connection. The body is a
// ConnectionClose, and that of the reply is empty.
const ControlCloseConnection = "close-connection"

// ConnectionClose names a connection of a node.
type ConnectionClose struct {
	Number uint32 `body:"required"`
}

// Workload counts the messages that a client has handled since it attached its session to
// this connection.
type Workload struct {
	Settled       uint64 // acked, answered or failed; without acks: sent to the client
	Failed        uint64 // of these: nacked because of a failure, or rejected
	PerKilosecond uint64 `body:"required"` // messages in 1,000 s, at the speed of the last 10 to 20 s
}

// ConnectionInfo describes a client's connection.
type ConnectionInfo struct {
	Node                   string
	Number                 uint32 // of the connection at its node, chosen at random
	Name                   string // that the program gave; "" if it gave none
	Client                 string // name and version of the client library
	Addr                   string // of the client
	SinceMs                int64  // when it connected, Unix milliseconds like all times here
	Sessions               uint32
	Consumers              uint32
	Held                   uint64 // messages that its consumers hold
	HeldSinceMs            int64  // when its oldest leased message was delivered, or a Celery task's ETA; 0: none is due
	Published              uint64
	PublishedPerKilosecond uint64   // at the speed of the last 10 to 20 s, like Workload
	Work                   Workload `body:"required"`
	User                   string
	Door                   string // "tcp", "http", "sqs", "amqp", "management" or "console"
	Channels               uint32 // of an AMQP client
	Service                api.Service
	Person                 string // "" without single sign-on
	Vhost                  string // of an AMQP client
	Container              string // of a client of AMQP 1.0
}

// NodeFault is a node whose connections are missing in a list.
type NodeFault struct {
	Node string
	Code api.Code // CodeUnsupported: it runs a build that cannot list them
	Text string   `body:"required"`
}

// ConnectionList is the reply to the query "connections", ordered by node and number.
type ConnectionList struct {
	Connections []ConnectionInfo
	More        bool
	Faults      []NodeFault `body:"required"`
}

// ConsumerInfo describes a consumer.
type ConsumerInfo struct {
	ID             uint64 // unique in the group
	Queue          string
	Session        api.SessionID
	Consumer       uint32 // number in its session
	Node           string // that its client is connected to; "" while it is not connected
	Connection     uint32 // number of the connection at the node; 0: unknown, because the node did not answer
	Name           string // of the connection, like Addr
	Addr           string
	CreditMessages uint32 // messages that it may hold
	Concurrency    uint32
	NoAck          bool
	Closing        bool // cancelled, but still holds messages
	Held           uint32
	HeldBytes      uint64
	HeldSinceMs    int64    // when its oldest leased message was delivered, or a Celery task's ETA; 0: none is due
	Work           Workload `body:"required"` // of all consumers of the session on this queue

	Group uint32    // of its queue
	Taker api.Taker // of a take, which has no session and no connection; Name has it in words

	Breaker api.BreakerInfo // its own; zero if it has not failed since its last ack, and from an older node
	Service api.Service
}

// ConsumerList is the reply to the query "consumers", ordered by ID.
type ConsumerList struct {
	Consumers []ConsumerInfo
	More      bool
	Faults    []NodeFault `body:"required"`
}

func (c ConnectionClose) AppendTo(dst []byte) []byte   { return appendBody(dst, &c) }
func (c *ConnectionClose) Decode(payload []byte) error { return Unmarshal(payload, c) }
func (l ConnectionList) AppendTo(dst []byte) []byte    { return appendBody(dst, &l) }
func (l *ConnectionList) Decode(payload []byte) error  { return Unmarshal(payload, l) }
func (l ConsumerList) AppendTo(dst []byte) []byte      { return appendBody(dst, &l) }
func (l *ConsumerList) Decode(payload []byte) error    { return Unmarshal(payload, l) }
