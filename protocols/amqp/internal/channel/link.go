// Package channel is what an AMQP connection gives to the code that serves its channels, the packages
// declare and basic. It has no behaviour of a channel itself.
//
// The calls for one channel never overlap, and come in the order of the client's frames. Publishes and
// settles are called by the reader of the connection, unless an earlier method of their channel still
// runs. All other methods run on a goroutine of their channel and may wait, so different channels of a
// connection run at the same time.
package channel

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/rabbit/message"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
)

// DirectReplyTo stands for the reply queue of a channel.
const DirectReplyTo = message.DirectReplyTo

// Connection has the values that the channels of a connection share. Only SentWithoutAcks changes.
type Connection struct {
	// Context ends when the channels of a closing connection are closed, but at most 3 s after the
	// connection has failed or is lost. Client works until its queues are deleted too.
	Context context.Context
	// Flushing ends when a closing channel no longer waits for its publishes, and never before Context.
	Flushing context.Context
	Client   *client.Conn
	Vhost    vhost.Name
	// User is the user in FerryMQ. Login is the name that the client gave: "guest" for the anonymous user.
	User, Login string
	// Rules returns the rights of all users. It may wait for an entry that is being applied.
	Rules func() *access.Rules
	// QueueType is the node's default for the virtual hosts that have none.
	QueueType string
	// Product is the client's library, such as "py-amqp".
	Product string
	// CancelNotify reports whether the client understands a basic.cancel from the server.
	CancelNotify bool
	// Blocked reports whether the client's publishes wait, and with them all frames that it sends later.
	Blocked func() bool
	// MessageMax is the size of the largest message with its properties, and BodyMax the node's --message-max.
	MessageMax, BodyMax int
	Budget              *budget.Budget // of the node
	Inflow              *Inflow
	HeldBack            Accounts // deliveries that wait for room in the Socket, or for a prefetch
	Socket              Socket
	// SentWithoutAcks counts the messages that the socket has taken, and that their queues no longer have.
	SentWithoutAcks LastMessages
}

// unreadBytes is more than the buffers of both ends of a socket usually hold.
const unreadBytes = 16 << 20

// LastMessages counts the messages that a client may not have read: those in the last one to two unreadBytes
// that its socket has taken. Only the connection's writer calls Add.
type LastMessages struct {
	count        atomic.Int64
	newer, bytes int // messages since the count was last cut, and their size
}

// Add counts a message.
func (l *LastMessages) Add(bytes int) {
	l.count.Add(1)
	if l.newer, l.bytes = l.newer+1, l.bytes+frame.Overhead+bytes; l.bytes >= unreadBytes {
		l.count.Store(int64(l.newer))
		l.newer, l.bytes = 0, 0
	}
}

// Count returns the number of messages. It is 0 only before the first one.
func (l *LastMessages) Count() int { return int(l.count.Load()) }

// Socket is the sending side of a connection. Any goroutine may call it.
type Socket interface {
	// Room returns how many more bytes of deliveries may be sent. It is 0 or less while the client reads
	// too slowly.
	Room() int
	// WhenRoom makes the connection's writer call resume once there is room, in the order of the calls, and
	// never if the connection ends first. resume must not block, and may send.
	WhenRoom(resume func())
}

// Link is one channel of AMQP 0-9-1, or one link of AMQP 1.0.
type Link struct {
	*Connection
	Sender // nil for AMQP 1.0
	Closer
}

// Sender sends the frames of one channel, in the order of the calls. Any goroutine may call it, also
// while it holds a lock: a call never blocks, never calls back, and has copied its arguments when it
// returns, except a body that is large or leased. Once the channel is closing, nothing is sent.
type Sender interface {
	Send(methods ...frame.Method)
	// SendContent sends a method with a message, and reports whether the channel was still open. written
	// may be nil. Otherwise the connection's writer calls it once the socket has taken the message, in the
	// order of sending, and never if that fails. It must not block, and may send.
	// leased is nil, or the ID of a message that stays leased until then, so that its body can be loaded again.
	SendContent(m frame.Method, properties, body []byte, leased *client.MessageID, written func()) bool
}

// Closer closes a channel or link. Like Sender, it never blocks and never calls back.
type Closer interface {
	// Fail closes the channel, or the connection if ErrorOf(err) is hard. cause is the method that has
	// failed, or 0. A handler returns its error instead. Only the first failure counts.
	Fail(err error, cause frame.ID)
	// TimeOut closes the channel, or pauses the link, because a message has exceeded its consumer timeout. consumerTag is "" for a
	// get. It writes to the log, so its caller must hold no lock.
	TimeOut(queue, consumerTag string, limit time.Duration)
}
