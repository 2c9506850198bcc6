package amqp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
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

const failureClose = "authentication_failure_close"

// capabilities are the extensions of RabbitMQ that the door has.
var capabilities = []string{
	"publisher_confirms", "exchange_exchange_bindings", "basic.nack", "consumer_cancel_notify",
	"connection.blocked", failureClose, "per_consumer_qos", "direct_reply_to",
}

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
	channelMax uint16
	frameMax   int
	heartbeat  time.Duration // 0: none
}

// understands reports whether the client has announced a capability.
func (a *agreement) understands(capability string) bool {
	all, _ := a.properties.Get("capabilities")
	t, _ := all.Table()
	v, _ := t.Get(capability)
	has, _ := v.Bool()
	return has
}

// handshake is a connection before connection.open-ok. It reads and writes on one goroutine.
type handshake struct {
	agreement
	port   *Port
	nc     net.Conn
	source *patientReader
	frames *frame.Reader
	last   frame.ID // the method that was read last
}

// greet does the handshake. It returns nil if that has failed, and has then closed the connection.
func greet(p *Port, s *socket) *connection {
	keepOpen := context.AfterFunc(p.stopping, func() { _ = s.Close() })
	defer keepOpen()
	remote := s.RemoteAddr().String()
	nc, err := p.o.TLS.AcceptForeign(s.Conn, time.Now().Add(loginTimeout))
	if err != nil {
		if !isGone(err) {
			p.logRefusal(remote, err.Error())
		}
		return nil
	}
	h := &handshake{port: p, nc: nc, source: &patientReader{nc: nc}}
	h.peer, h.frames = peerOf(p.o.Node, nc), frame.NewReader(h.source, loginFrameMax)
	c, err := h.run(s, keepOpen)
	if err == nil {
		return c
	}
	if !isGone(err) {
		p.logRefusal(remote, err.Error())
	}
	if e, ok := errors.AsType[*frame.Error](err); ok {
		h.refuse(e)
	}
	_ = nc.Close()
	return nil
}

// isGone reports whether an error only says that the socket is closed, as after a health check.
func isGone(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) }

// run does the steps of the handshake. Until it calls keepOpen, a port that stops closes the socket at once.
func (h *handshake) run(s *socket, keepOpen func() bool) (*connection, error) {
	if err := h.checkProtocol(); err != nil {
		return nil, err
	}
	if h.port.o.TLS.Required() && !h.peer.encrypted { // before the client sends its password
		return nil, frame.Errorf(frame.AccessRefused, "this node requires TLS: use amqps://")
	}
	if _, err := h.port.o.Node.AwaitReady(h.port.stopping); err != nil {
		return nil, notReady(err)
	}
	if !keepOpen() {
		return nil, net.ErrClosed
	}
	defer context.AfterFunc(h.port.stopping, func() { time.AfterFunc(goodbyeTimeout, func() { _ = s.Close() }) })()
	if err := h.start(s); err != nil {
		if errors.Is(err, errNotReady) {
			h.skipToOpen()
		}
		return nil, err
	}
	if !s.leaveStrangers() {
		return nil, net.ErrClosed
	}
	if err := h.tune(); err != nil {
		return nil, err
	}
	open, err := expect[*frame.ConnectionOpen](h)
	if err != nil {
		return nil, err
	}
	rules, err := h.port.o.Node.AwaitReady(h.port.stopping) // other rules may lack the vhost
	if err != nil {
		return nil, notReady(err)
	}
	if h.vhost, err = findVhost(rules, open.Vhost); err != nil {
		return nil, err
	}
	return newConnection(h, s)
}

func (h *handshake) checkProtocol() error {
	header := make([]byte, len(frame.Protocol))
	if _, err := io.ReadFull(h.nc, header); err != nil || string(header) == frame.Protocol || string(header) == protocol09 {
		return err
	}
	_, _ = io.WriteString(h.nc, frame.Protocol) // the connection ends in any case
	closeWrite(h.nc)
	_ = h.nc.SetDeadline(time.Now().Add(goodbyeTimeout))
	_, _ = io.CopyN(io.Discard, h.nc, loginFrameMax) // closing with unread bytes could destroy the answer
	if header[0] == tlsHandshake {
		return errors.New("the client wants TLS, but this node has no certificate")
	}
	return errors.New("the client does not speak AMQP 0-9-1")
}

// protocol09 is the header of AMQP 0-9. Libraries of Perl and Haskell send it and speak 0-9-1, which RabbitMQ accepts.
const protocol09 = "AMQP\x01\x01\x00\x09"

// tlsHandshake is the first byte that a client with TLS sends.
const tlsHandshake = 0x16

func (h *handshake) start(s *socket) error {
	var has table.Table
	for _, name := range capabilities {
		has = has.With(name, table.Bool(true))
	}
	own := table.Table{}.With("product", table.Text("FerryMQ")).With("version", table.Text(declaration.RabbitMQVersion)).
		With("product_version", table.Text(h.port.o.Version)).With("platform", table.Text("Go")).With("capabilities", table.Nested(has))
	for _, name := range []string{"cluster_name", "copyright", "information"} { // programs read them without a check
		own = own.With(name, table.Text("FerryMQ"))
	}
	if err := h.send(&frame.ConnectionStart{VersionMinor: 9, Properties: own, Mechanisms: h.peer.mechanisms(), Locales: "en_US"}); err != nil {
		return err
	}
	ok, err := expect[*frame.ConnectionStartOk](h)
	if e, is := errors.AsType[*frame.Error](err); is && strings.Contains(e.Text, "frame_too_large") {
		e.Text += "; if the password is a JWT, let the issuer put fewer groups or claims into it"
	}
	if err != nil {
		return err
	}
	h.properties = ok.Properties
	s.checking.Store(true)
	if h.principal, h.login, err = h.peer.login(ok.Mechanism, ok.Response); err != nil {
		s.checking.Store(false)
		return err
	}
	return h.nc.SetDeadline(time.Now().Add(loginTimeout)) // the password may have waited for its hash
}

// skipToOpen takes a client whose login was not checked to the step at which its socket may end: see errNotReady.
func (h *handshake) skipToOpen() {
	_ = h.nc.SetDeadline(time.Now().Add(goodbyeTimeout)) // if it is closed, sending fails
	if _, err := h.offerLimits(); err == nil {
		_, _ = expect[*frame.ConnectionOpen](h) // the connection ends in any case
	}
}

func (h *handshake) offerLimits() (*frame.ConnectionTuneOk, error) {
	if err := h.send(&frame.ConnectionTune{ChannelMax: channelMax, FrameMax: frameMax, Heartbeat: heartbeatSeconds}); err != nil {
		return nil, err
	}
	return expect[*frame.ConnectionTuneOk](h)
}

func (h *handshake) tune() error {
	ok, err := h.offerLimits()
	if err != nil {
		return err
	}
	switch frames := cmp.Or(ok.FrameMax, frameMax); {
	case frames < frame.MinLimit || frames > frameMax:
		return frame.Errorf(frame.NotAllowed, "negotiated frame_max = %d is not between %d and %d", frames, frame.MinLimit, frameMax)
	case ok.ChannelMax > channelMax:
		return frame.Errorf(frame.NotAllowed, "negotiated channel_max = %d is higher than the maximum allowed value (%d)", ok.ChannelMax, channelMax)
	default:
		h.channelMax, h.frameMax, h.heartbeat = cmp.Or(ok.ChannelMax, channelMax), int(frames), time.Duration(ok.Heartbeat)*time.Second
	}
	h.frames.Limit = h.frameMax
	return nil
}

func (h *handshake) send(m frame.Method) error {
	_, err := h.nc.Write(frame.AppendMethod(nil, 0, m))
	return err
}

// expect reads the next method, which must be an M.
func expect[M frame.Method](h *handshake) (want M, err error) {
	f := frame.Frame{Type: frame.TypeHeartbeat}
	for f.Type == frame.TypeHeartbeat {
		if f, err = h.frames.Next(); err != nil {
			return want, err
		}
	}
	if f.Channel != 0 {
		// Bunny's threads go on publishing while it reconnects, and it gives up after a connection.close.
		// So the socket is only closed, as in RabbitMQ.
		return want, fmt.Errorf("expected '%v', but the client already uses channel %d", want.ID(), f.Channel)
	}
	if f.Type != frame.TypeMethod {
		return want, frame.Errorf(frame.UnexpectedFrame, "expected '%v' on channel 0", want.ID())
	}
	h.last = frame.IDOf(f.Payload)
	m, err := frame.ReadMethod(f.Payload)
	if err != nil {
		return want, err
	}
	switch m := m.(type) {
	case M:
		return m, nil
	case *frame.ConnectionClose:
		return want, cmp.Or(h.send(&frame.ConnectionCloseOk{}), io.EOF)
	}
	return want, frame.Errorf(frame.CommandInvalid, "expected '%v', got '%v'", want.ID(), m.ID())
}

// refuse sends an error, and gives the client a moment to answer. As in RabbitMQ, the refusal of a login is
// sent only to a client that has asked for it.
func (h *handshake) refuse(e *frame.Error) {
	h.port.metrics.count(e)
	if e.Code == frame.AccessRefused && h.last == new(frame.ConnectionStartOk).ID() && !h.understands(failureClose) {
		return
	}
	_ = h.nc.SetDeadline(time.Now().Add(goodbyeTimeout)) // if it is closed, sending fails
	if h.send(&frame.ConnectionClose{Code: e.Code, Text: e.Text, Cause: h.last}) == nil {
		awaitCloseOk(h.frames, h.nc, func(f frame.Frame) {
			if is[*frame.ConnectionClose](f) {
				_ = h.send(&frame.ConnectionCloseOk{})
			}
		})
	}
}
