package amqp

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Times after a connection has failed or is lost. A client that closes in order gets all the time that its
// publishes need.
const (
	// workTimeout ends the methods that still run, and the wait for earlier publishes.
	workTimeout = 3 * time.Second
	// cleanupTimeout ends the returning of messages and the deleting of owned queues. The end of the
	// session then does both.
	cleanupTimeout = workTimeout + 3*time.Second
	// goodbyeTimeout is for writing the last frame, and for the client's answer.
	goodbyeTimeout = 2 * time.Second
	// deafTimeout replaces it for a client that goes on publishing, and may never read.
	deafTimeout = 100 * time.Millisecond
	// lingerTimeout is for an evicted client to read the messages without acks that its socket has taken.
	lingerTimeout = 30 * time.Minute
)

// deathRoom is the part of the node's limit for a message that is kept for the header x-death.
const deathRoom = 16 << 10

var errStopping = frame.Errorf(frame.ConnectionForced, "broker forced connection closure with reason 'shutdown'")

// failure is why the door closes a connection or channel.
type failure struct {
	*frame.Error
	cause frame.ID
}

// wire is the part of a connection that knows the form of its frames: wire091 or wire10.
type wire interface {
	// read handles the client's frames until the connection ends, and then discards them.
	read()
	heartbeatFrame() []byte
	// awaitOwed waits for the commands that the client takes for done.
	awaitOwed()
	// closeChannels closes all channels or links behind their commands, and waits for that.
	closeChannels()
	// sendClose sends the last frames. f is nil if the connection has not failed.
	sendClose(f *failure, requested bool)
	// sendBlocked sends the reason why the client's publishes wait, or "" when they go on.
	sendBlocked(reason string)

	channelCount() int
	// consumes reports whether an open channel or link has asked for messages.
	consumes() bool
	// mayYield returns the publish that is being read, or nil if there is none or it must never yield. Its properties
	// are empty if they have not been read yet. Only the reader calls it.
	mayYield() (m *frame.BasicPublish, properties []byte)
}

// connection is an AMQP connection after its handshake. It ends in one of three ways: the client asks for
// it, the door fails it, or the socket is lost. The last two can follow on any other.
type connection struct {
	agreement
	wire     wire
	port     *Port
	socket   *socket
	nc       net.Conn // the socket, or TLS on it
	frames   *frame.Reader
	out      *writer
	shared   *channel.Connection
	accounts accounts
	session  session
	reserved int      // bytes of the frame that is being read; only the reader uses it
	mayCome  int      // bytes that may follow in a message whose size is not known yet; likewise
	asked    question // the last one to the leader; likewise

	renewals chan access.Principal // from the reader to endWithJWT; nil without a JWT

	transacts atomic.Bool // a channel has asked for transactions
	mustRead  atomic.Bool // a channel has asked for those, for confirms or for messages

	// endsAtLoss is set if others may wait for the client's messages or exclusive queues, or if the client would
	// repeat its unconfirmed publishes. Any other client takes its publishes for done, so they outlive its socket.
	endsAtLoss atomic.Bool

	saidGoodbye atomic.Bool     // the client can read why the connection ends
	unanswered  atomic.Bool     // the door has ended it, and no close-ok has come
	deaf        <-chan struct{} // closed at the first publish after that, unless the client must read
	markDeaf    context.CancelFunc

	changes gate         // of queued, blocked, endsAtLoss and the owed commands
	queued  atomic.Int64 // bytes of the commands that wait in channels
	blocked atomic.Bool  // by the broker
	alarmed atomic.Bool  // blocked for an alarm or a held queue, not for a rate

	blocksMu sync.Mutex
	blocks   int // reasons for which publishes wait: the broker, and a lack of memory

	ending    <-chan struct{} // closed when frames are no longer handled
	end       context.CancelFunc
	hurried   <-chan struct{} // closed when the connection has failed or the client has left
	hurry     context.CancelFunc
	stopWork  context.CancelFunc // ends shared.Context
	stopFlush context.CancelFunc // ends shared.Flushing too
	cleanup   context.Context
	giveUp    context.CancelFunc
	requested atomic.Bool // the client has sent connection.close
	lost      atomic.Bool
	ended     atomic.Bool // its session and its memory are free
	failure   atomic.Pointer[failure]
}

// open connects to the broker. The caller then answers the client's open, and runs the connection.
func (c *connection) open(h *handshake, w wire, memory frame.Memory) (err error) {
	p := h.port
	c.agreement, c.wire, c.port, c.socket, c.nc, c.frames = h.agreement, w, p, h.socket, h.nc, h.frames
	if hasJWT(c.principal) {
		if timeLeft(c.principal) <= 0 {
			return c.peer.refuse(errExpired)
		}
		c.renewals = make(chan access.Principal)
	}
	c.ending, c.end = newSignal()
	c.hurried, c.hurry = newSignal()
	c.deaf, c.markDeaf = newSignal()
	if err := c.openAccounts(); err != nil {
		return err
	}
	c.out = newWriter(c.accounts.unwritten)
	if !c.peer.encrypted {
		c.out.direct = newDirectWriter(c.socket.Conn)
	}
	c.shared = &channel.Connection{
		Vhost: c.vhost, User: c.principal.User, Login: c.login, Rules: p.o.Node.Rules, Product: textIn(c.properties, "product"),
		CancelNotify: c.understands("consumer_cancel_notify"), MessageMax: max(p.o.MessageMax-deathRoom, p.o.MessageMax/2), BodyMax: p.o.BodyMax,
		Budget: p.o.Budget, Inflow: channel.NewInflow(c.accounts.publishes, c.awaitMemory), HeldBack: c.accounts.heldBack, Socket: c.out,
		Blocked: c.blocked.Load, QueueType: p.o.QueueType,
	}
	c.cleanup, c.giveUp = context.WithCancel(context.Background())
	c.shared.Flushing, c.stopFlush = context.WithCancel(c.cleanup)
	c.shared.Context, c.stopWork = context.WithCancel(c.shared.Flushing)

	ctx, cancel := context.WithTimeout(p.stopping, openTimeout)
	defer cancel()
	c.session, err = p.connect(ctx, sessionOptions{
		port: p.o, shared: c.shared, principal: withoutExpiry(c.principal), remote: c.peer.remote, memory: c.accounts.idle,
		client:     Client{Name: c.name, Container: c.container, Vhost: string(c.vhost), Since: c.socket.since, Channels: w.channelCount},
		channelMax: int(c.channelMax), blocked: c.setBlocked, ended: func(why *frame.Error) { c.fail(why, 0) },
	})
	if err != nil {
		c.giveUp()
		c.accounts.close()
		if ctx.Err() != nil || channel.ErrorOf(err).Code == frame.ConnectionForced {
			return notReady(err)
		}
		return channel.ErrorOf(err)
	}
	_ = c.nc.SetDeadline(time.Time{}) // if it is closed, reading fails
	h.source.patience, h.source.inflow, h.frames.Memory = c.patience, c.shared.Inflow, memory
	return nil
}

// newSignal returns a channel, and a function that closes it and may be called more than once.
func newSignal() (<-chan struct{}, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.Background())
	return ctx.Done(), cancel
}

// run serves the connection until it is closed.
func (c *connection) run() {
	defer c.ended.Store(true)
	defer c.accounts.close()
	defer context.AfterFunc(c.port.stopping, func() { c.fail(errStopping, 0) })()
	var running sync.WaitGroup
	if hasJWT(c.principal) {
		running.Go(c.endWithJWT)
	}
	read, hasRead := newSignal()
	running.Go(func() {
		defer hasRead()
		defer c.hurry() // the client no longer waits
		c.wire.read()
	})
	running.Go(c.write)
	if why := c.session.wait(c.ending); why != nil {
		c.fail(why, 0)
	}
	running.Go(c.limitClosing)
	c.closeSession()
	c.sayGoodbye(read)
	c.linger(read)
	c.closeSocket()
	running.Wait()
	c.setBlocked("") // for the metric; nothing is sent any more
}

func (c *connection) write() {
	var ticks <-chan time.Time
	if c.heartbeat > 0 {
		ticker := time.NewTicker(c.heartbeat / 2)
		defer ticker.Stop()
		ticks = ticker.C
	}
	if c.out.run(c.nc, ticks, c.wire.heartbeatFrame()) == nil {
		return
	}
	if !c.endsAtLoss.Load() { // the socket may still have publishes, so the reader goes on to its end
		c.lost.Store(true)
		c.out.skipUnwritten()
		c.changes.await(c.ending, c.endsAtLoss.Load)
	}
	c.lose()
}

func (c *connection) isEnding() bool {
	select {
	case <-c.ending:
		return true
	default:
		return false
	}
}

// requestClose notes the client's connection.close.
func (c *connection) requestClose() {
	c.requested.Store(true)
	c.end()
}

// fail closes the connection with an error. Only the first counts. It does not block.
func (c *connection) fail(e *frame.Error, cause frame.ID) {
	if c.failure.CompareAndSwap(nil, &failure{e, cause}) {
		c.unanswered.Store(true)
	}
	c.hurry()
	c.end()
}

// lose notes that the socket has failed. The commands that were read still run.
func (c *connection) lose() {
	c.lost.Store(true)
	c.hurry()
	c.end()
}

// isAbandoned reports whether the client has left without closing, as it does when it crashes.
func (c *connection) isAbandoned() bool {
	return c.lost.Load() && !c.requested.Load() && !c.isEvicted()
}

// isEvicted reports whether the door has given up the socket for its memory, which is no fault of a message.
func (c *connection) isEvicted() bool {
	f := c.failure.Load()
	return f != nil && (f.Error == errStalledReader || f.Error == errBodyGone)
}

// limitClosing applies the timeouts once the connection has failed or is lost.
func (c *connection) limitClosing() {
	select {
	case <-c.hurried:
		if c.failure.Load() == nil {
			c.wire.awaitOwed()
		}
		c.awaitWork()
		c.stopWork()
		defer time.AfterFunc(cleanupTimeout-workTimeout, c.giveUp).Stop()
		<-c.cleanup.Done()
	case <-c.cleanup.Done():
	}
}

// awaitWork waits for workTimeout. For a publisher that has left, the time begins again while it is blocked, unless
// it is displaced.
func (c *connection) awaitWork() {
	for {
		wasBlocked := c.blocked.Load()
		select {
		case <-time.After(workTimeout):
		case <-c.cleanup.Done():
			return
		}
		mayWait := !c.endsAtLoss.Load() && c.failure.Load() == nil && c.shared.Context.Err() == nil
		if !mayWait || (!wasBlocked && !c.blocked.Load()) {
			return
		}
	}
}

// closeSession closes the channels behind their commands, and then the connection to the broker.
func (c *connection) closeSession() {
	defer c.giveUp()
	c.wire.closeChannels()
	c.stopWork()
	c.session.close(c.cleanup)
}

// sayGoodbye sends the last frames. It then leaves closing the socket to the client, if that is quick: some
// clients take it for an error if the server is first, and others still write. Publishers such as syslog-ng never
// read, and lose every message until their socket fails, so they get only a moment.
func (c *connection) sayGoodbye(read <-chan struct{}) {
	defer c.out.close()
	if c.lost.Load() && !c.isEvicted() {
		return
	}
	f := c.failure.Load()
	if f != nil {
		c.port.metrics.count(f.Error)
		if f.Error != errStopping {
			c.logEnd(f.Text)
		}
	}
	c.wire.sendClose(f, c.requested.Load())
	c.out.close()
	c.saidGoodbye.Store(true)
	for {
		written := c.out.written.Load()
		select {
		case <-read:
			return
		case <-c.deaf:
			select {
			case <-read:
			case <-time.After(deafTimeout):
			}
			return
		case <-time.After(goodbyeTimeout):
		}
		if c.out.Unwritten() == 0 || c.out.written.Load() == written || c.port.stopping.Err() != nil {
			return
		}
	}
}

// linger keeps the socket of an evicted client open while it may have the only copies of messages. A closed
// socket would answer the client's next frame with a reset, which discards them. They count as lost all the
// same, because a library may drop the messages that it has read when it sees the end of the socket.
func (c *connection) linger(read <-chan struct{}) {
	unread := c.shared.SentWithoutAcks.Count()
	if !c.isEvicted() || unread == 0 {
		return
	}
	c.port.o.Node.CountUnsent(unread)
	closeWrite(c.nc)
	select {
	case <-read:
	case <-c.port.stopping.Done():
	case <-time.After(lingerTimeout):
	}
}

// closeSocket resets the socket of a publisher that may never read, as RabbitMQ does. Its next publish then fails.
// After an orderly end, its kernel would accept that publish, and it would be lost in silence.
func (c *connection) closeSocket() {
	if tcp, ok := c.socket.Conn.(*net.TCPConn); ok && c.unanswered.Load() && !c.mustRead.Load() && !c.requested.Load() {
		_ = tcp.SetLinger(0) // fails only if it is closed
	}
	_ = c.nc.Close()
}

// closeWrite lets the client see the end of the socket, behind all that was written.
func closeWrite(nc net.Conn) {
	if half, ok := nc.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // if it is closed, so is reading
	}
}

func (c *connection) logEnd(why string) {
	c.port.o.Refusals.Log(slog.LevelWarn, "", "AMQP connection closed: "+why, c.peer.remote)
}

// setBlocked notes why publishes wait, or "" when they go on. Its calls never overlap.
func (c *connection) setBlocked(reason string) {
	blocked := reason != ""
	if c.blocked.Swap(blocked) == blocked {
		return
	}
	c.alarmed.Store(blocked && reason != reasonOf(client.ErrRateLimited))
	if blocked {
		c.port.blocked.begun.Add(1)
		c.countBlock(1, reason) // first, so that others who are refused do not get the memory
		c.shared.Inflow.SetBlocked(true)
	} else {
		c.shared.Inflow.SetBlocked(false)
		c.countBlock(-1, "")
		c.changes.notify()
	}
}

// countBlock adds 1 or -1 to the reasons for which publishes wait, and tells the client of the first and the last.
func (c *connection) countBlock(n int, reason string) {
	c.blocksMu.Lock()
	defer c.blocksMu.Unlock()
	was := c.blocks > 0
	c.blocks += n
	blocked := c.blocks > 0
	if blocked == was {
		return
	}
	c.port.blocked.set(c, blocked)
	if blocked {
		c.port.metrics.blocked.Inc()
	} else {
		c.port.metrics.blocked.Dec()
	}
	c.wire.sendBlocked(reason)
}

// logClient logs something about the client, with its user and the name of its connection.
func (c *connection) logClient(text string) {
	client := "user " + c.principal.User
	if name := cmp.Or(c.name, c.container); name != "" {
		client += fmt.Sprintf(", connection %.64q", name)
	}
	c.port.o.Refusals.Log(slog.LevelWarn, "", fmt.Sprintf("%s (%s)", text, client), c.peer.remote)
}

// countDiscarded counts a publish that has arrived after the end of the connection.
func (c *connection) countDiscarded() {
	c.port.metrics.discarded.Inc()
	if c.port.stopping.Err() != nil {
		c.port.discardedAtStop.Add(1)
	}
}

// noteHolds sets endsAtLoss.
func (c *connection) noteHolds() {
	if !c.endsAtLoss.Swap(true) {
		c.changes.notify()
	}
}
