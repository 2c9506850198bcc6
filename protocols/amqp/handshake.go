package amqp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The offers of the door, and the limits of a handshake.
const (
	channelMax       = 2047
	frameMax         = frame.MaxLimit
	heartbeatSeconds = 60

	loginFrameMax = 16 << 10         // has room for a JWT
	loginTimeout  = 10 * time.Second // from the accept to the login, and from its answer to connection.open
	openTimeout   = 10 * time.Second // for the connection to the broker
)

// errNotReady is a refusal that will pass. It must not look final to the client's library:
//
//   - Bunny gives up after any connection.close in a handshake. So the socket is only closed.
//   - Spring AMQP also gives up if the socket ends between connection.start and connection.tune, which the
//     Java client takes for a wrong password. So it is closed before the first, or after the second.
var errNotReady = errors.New("the node is not ready")

// notReady keeps only the text of the cause, so that the result is no *frame.Error.
func notReady(cause error) error { return fmt.Errorf("%w: %v", errNotReady, cause) }

// agreement is the result of a handshake.
type agreement struct {
	peer       peer
	principal  access.Principal
	login      string      // the name that the client gave; with a JWT, that of its user
	properties table.Table // of the client
	vhost      vhost.Name
	name       string // of the connection, or ""
	container  string // of a client of AMQP 1.0, or ""
	channelMax uint16
	frameMax   int           // of the frames that the door sends
	heartbeat  time.Duration // the longest silence of the door; 0: any
	patience   time.Duration // that of the client; likewise
}

// handshake is a connection before it is open. It reads and writes on one goroutine.
type handshake struct {
	agreement
	port     *Port
	socket   *socket
	nc       net.Conn
	source   *patientReader
	frames   *frame.Reader
	keepOpen func() bool // ends what a port that stops would do to the socket
}

// dialogue is the handshake of one protocol, behind its header.
type dialogue interface {
	run() (*connection, error)
	// refuse sends the client the cause of run's failure.
	refuse(*frame.Error)
}

// greet does the handshake. It returns nil if that has failed, and has then closed the connection.
func greet(p *Port, s *socket) *connection {
	h := &handshake{port: p, socket: s, keepOpen: context.AfterFunc(p.stopping, func() { _ = s.Close() })}
	defer func() { h.keepOpen() }()
	c, d, err := h.run()
	if err == nil {
		return c
	}
	if !isGone(err) {
		p.logRefusal(s.RemoteAddr().String(), err.Error())
	}
	if e, ok := errors.AsType[*frame.Error](err); ok {
		p.metrics.count(e)
		d.refuse(e)
	}
	if h.nc != nil {
		_ = h.nc.Close()
	}
	return nil
}

// isGone reports whether an error only says that the socket is closed, as after a health check.
func isGone(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) }

func (h *handshake) run() (_ *connection, d dialogue, _ error) {
	nc, err := h.port.o.TLS.AcceptForeign(h.socket.Conn, time.Now().Add(loginTimeout))
	if err != nil {
		return nil, nil, err
	}
	h.nc, h.source, h.peer = nc, &patientReader{nc: nc}, peerOf(h.port.o.Node, nc)
	h.frames = frame.NewReader(h.source, loginFrameMax)
	if d, err = h.chooseProtocol(); err != nil {
		return nil, nil, err
	}
	c, err := d.run()
	return c, d, err
}

// protocol09 is the header of AMQP 0-9. Libraries of Perl and Haskell send it and speak 0-9-1, which RabbitMQ accepts.
const protocol09 = "AMQP\x01\x01\x00\x09"

// tlsHandshake is the first byte that a client with TLS sends.
const tlsHandshake = 0x16

func (h *handshake) chooseProtocol() (dialogue, error) {
	header := make([]byte, len(frame.Protocol))
	if _, err := io.ReadFull(h.nc, header); err != nil {
		return nil, err
	}
	switch string(header) {
	case frame.Protocol, protocol09:
		return &handshake091{handshake: h}, nil
	case amqp10.ProtocolSASL, amqp10.Protocol:
		return h.start10(string(header))
	}
	if header[0] == tlsHandshake {
		return nil, h.refuseHeader(frame.Protocol, "the client wants TLS, but this node has no certificate")
	}
	return nil, h.refuseHeader(frame.Protocol, "the client speaks neither AMQP 0-9-1 nor 1.0")
}

// refuseHeader answers with the header of a protocol that the door has, and returns the reason as an error.
func (h *handshake) refuseHeader(ours, why string) error {
	_, _ = io.WriteString(h.nc, ours) // the connection ends in any case
	h.awaitEnd()
	return errors.New(why)
}

// awaitEnd gives the client a moment to read the last bytes. Closing with unread bytes could destroy them.
func (h *handshake) awaitEnd() {
	closeWrite(h.nc)
	_ = h.nc.SetDeadline(time.Now().Add(goodbyeTimeout))
	_, _ = io.CopyN(io.Discard, h.nc, loginFrameMax)
}

var errLacksTLS = frame.Errorf(frame.AccessRefused, "this node requires TLS: use amqps://")

func (h *handshake) lacksTLS() bool { return h.port.o.TLS.Required() && !h.peer.encrypted }

// awaitReady waits for the node. Afterwards a port that stops gives the handshake a moment to end in order.
func (h *handshake) awaitReady() error {
	if _, err := h.port.o.Node.AwaitReady(h.port.stopping); err != nil {
		return notReady(err)
	}
	if !h.keepOpen() {
		return net.ErrClosed
	}
	h.keepOpen = context.AfterFunc(h.port.stopping, func() { time.AfterFunc(goodbyeTimeout, func() { _ = h.socket.Close() }) })
	return nil
}

func (h *handshake) logIn(mechanism, response string) (err error) {
	h.socket.checking.Store(true)
	if h.principal, h.login, err = h.peer.login(mechanism, response); err != nil {
		h.socket.checking.Store(false)
		return err
	}
	return h.nc.SetDeadline(time.Now().Add(loginTimeout)) // the password may have waited for its hash
}

func (h *handshake) chooseVhost(name string) error {
	rules, err := h.port.o.Node.AwaitReady(h.port.stopping) // other rules may lack the vhost
	if err != nil {
		return notReady(err)
	}
	h.vhost, err = findVhost(rules, name)
	return err
}

// ownProperties describes the server. version is that of RabbitMQ, by which libraries choose their features.
func (h *handshake) ownProperties(version string) table.Table {
	own := table.Table{}.With("product", table.Text("FerryMQ")).With("version", table.Text(version)).
		With("product_version", table.Text(h.port.o.Version)).With("platform", table.Text("Go"))
	for _, name := range []string{"cluster_name", "copyright", "information"} { // programs read them without a check
		own = own.With(name, table.Text("FerryMQ"))
	}
	return own
}
