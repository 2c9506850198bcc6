package amqp

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/table"
)

const failureClose = "authentication_failure_close"

// capabilities are the extensions of RabbitMQ that the door has.
var capabilities = []string{
	"publisher_confirms", "exchange_exchange_bindings", "basic.nack", "consumer_cancel_notify",
	"connection.blocked", failureClose, "per_consumer_qos", "direct_reply_to",
}

// understands reports whether the client has announced a capability.
func (a *agreement) understands(capability string) bool {
	all, _ := a.properties.Get("capabilities")
	t, _ := all.Table()
	v, _ := t.Get(capability)
	has, _ := v.Bool()
	return has
}

// handshake091 is a connection of AMQP 0-9-1 before connection.open-ok.
type handshake091 struct {
	*handshake
	last frame.ID // the method that was read last
}

func (h *handshake091) run() (*connection, error) {
	if h.lacksTLS() { // before the client sends its password
		return nil, errLacksTLS
	}
	if err := h.awaitReady(); err != nil {
		return nil, err
	}
	if err := h.start(); err != nil {
		if errors.Is(err, errNotReady) {
			h.skipToOpen()
		}
		return nil, err
	}
	if !h.socket.leaveStrangers() {
		return nil, net.ErrClosed
	}
	if err := h.tune(); err != nil {
		return nil, err
	}
	open, err := expect[*frame.ConnectionOpen](h)
	if err != nil {
		return nil, err
	}
	if err := h.chooseVhost(open.Vhost); err != nil {
		return nil, err
	}
	c := &wire091{gets: make(chan struct{}, getsMax)}
	if err := c.open(h.handshake, c, c); err != nil {
		return nil, err
	}
	c.send(0, nil, &frame.ConnectionOpenOk{})
	return &c.connection, nil
}

func (h *handshake091) start() error {
	var has table.Table
	for _, name := range capabilities {
		has = has.With(name, table.Bool(true))
	}
	own := h.ownProperties(declaration.RabbitMQVersion).With("capabilities", table.Nested(has))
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
	h.properties, h.name = ok.Properties, textIn(ok.Properties, "connection_name")
	return h.logIn(ok.Mechanism, ok.Response)
}

// skipToOpen takes a client whose login was not checked to the step at which its socket may end: see errNotReady.
func (h *handshake091) skipToOpen() {
	_ = h.nc.SetDeadline(time.Now().Add(goodbyeTimeout)) // if it is closed, sending fails
	if _, err := h.offerLimits(); err == nil {
		_, _ = expect[*frame.ConnectionOpen](h) // the connection ends in any case
	}
}

func (h *handshake091) offerLimits() (*frame.ConnectionTuneOk, error) {
	if err := h.send(&frame.ConnectionTune{ChannelMax: channelMax, FrameMax: frameMax, Heartbeat: heartbeatSeconds}); err != nil {
		return nil, err
	}
	return expect[*frame.ConnectionTuneOk](h)
}

func (h *handshake091) tune() error {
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
		h.patience = 2 * h.heartbeat
	}
	h.frames.Limit = h.frameMax
	return nil
}

func (h *handshake091) send(m frame.Method) error {
	_, err := h.nc.Write(frame.AppendMethod(nil, 0, m))
	return err
}

// expect reads the next method, which must be an M.
func expect[M frame.Method](h *handshake091) (want M, err error) {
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
func (h *handshake091) refuse(e *frame.Error) {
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
