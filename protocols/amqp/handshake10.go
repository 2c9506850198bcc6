package amqp

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/certs"
	"github.com/ferrymq/ferrymq/transport/table"
)

const (
	// MachineVersion10 is the machine version from which a node serves AMQP 1.0.
	MachineVersion10 = 11
	// rabbitMQVersion10 is the least with which RabbitMQ's clients use token refresh, direct replies and delayed retries.
	rabbitMQVersion10 = "4.3.0"
	// heartbeatMin bounds the frames for a client with a tiny idle timeout.
	heartbeatMin = 50 * time.Millisecond

	anonymous = "ANONYMOUS"
	// tlsRequired is offered as the only mechanism, so that the client sends no password, and its error names the cause.
	tlsRequired = "TLS-REQUIRED"

	saslOk, saslRefused = 0, 1
)

var capabilities10 = symbols("LINK_PAIR_V1_0", "ANONYMOUS-RELAY", "DELAYED_DELIVERY")

func symbols(names ...string) amqp10.Value {
	items := make([]amqp10.Value, len(names))
	for i, name := range names {
		items[i] = amqp10.Symbol(name)
	}
	return amqp10.Array(amqp10.TypeSymbol, items...)
}

// handshake10 is a connection of AMQP 1.0 before the door's open.
type handshake10 struct {
	*handshake
	frame    amqp10.Frame // that was read last
	loggedIn bool
}

// start10 returns the dialogue with a client that has sent a header of AMQP 1.0.
func (h *handshake) start10(header string) (dialogue, error) {
	if err := h.awaitReady(); err != nil {
		return nil, err
	}
	if v := h.port.o.Node.MachineVersion(); v < MachineVersion10 {
		return nil, h.refuseHeader(frame.Protocol, fmt.Sprintf(
			"the client speaks AMQP 1.0, which needs machine version %d, and the cluster has %d: finish its upgrade", MachineVersion10, v))
	}
	if header != amqp10.ProtocolSASL {
		return nil, h.refuseHeader(amqp10.ProtocolSASL, "the client speaks AMQP 1.0 without SASL: give it a user and a password, or the mechanism ANONYMOUS")
	}
	return &handshake10{handshake: h}, nil
}

func (h *handshake10) run() (*connection, error) {
	if err := h.authenticate(); err != nil {
		return nil, err
	}
	if !h.socket.leaveStrangers() {
		return nil, net.ErrClosed
	}
	if header, err := h.frames.Take(len(amqp10.Protocol)); err != nil {
		return nil, err
	} else if string(header) != amqp10.Protocol {
		return nil, h.refuseHeader(amqp10.Protocol, "the client does not go on with AMQP 1.0 after its login")
	}
	if _, err := io.WriteString(h.nc, amqp10.Protocol); err != nil {
		return nil, err
	}
	h.loggedIn = true
	c, err := h.open()
	if errors.Is(err, errNotReady) {
		err = forced(err)
	}
	return c, err
}

func (h *handshake10) mechanisms() (all []string) {
	if h.lacksTLS() {
		return []string{tlsRequired}
	}
	if h.peer.role.Kind == certs.KindUser {
		all = append(all, "EXTERNAL")
	}
	all = append(all, "PLAIN")
	if !h.port.o.NoAnonymous {
		all = append(all, anonymous)
	}
	return all
}

func (h *handshake10) authenticate() error {
	offer := amqp10.AppendFrame([]byte(amqp10.ProtocolSASL), 0, amqp10.SASLMechanisms.With(symbols(h.mechanisms()...)))
	if _, err := h.nc.Write(offer); err != nil {
		return err
	}
	if h.lacksTLS() {
		return errLacksTLS
	}
	f, err := h.expect(amqp10.SASLInit)
	if err != nil {
		return err
	}
	mechanism, response := f.Text(0), string(f.Items[1].Data())
	switch {
	case mechanism == anonymous && !h.port.o.NoAnonymous:
		mechanism, response = "PLAIN", "\x00guest\x00guest"
	case mechanism != "PLAIN" && mechanism != "EXTERNAL":
		return h.peer.refuse(fmt.Errorf("the mechanism is not offered: use one of %s", strings.Join(h.mechanisms(), " ")))
	case mechanism == "PLAIN" && response == "": // the client waits to be asked
		if err := h.send(amqp10.SASLChallenge.With(amqp10.Binary(""))); err != nil {
			return err
		}
		if f, err = h.expect(amqp10.SASLResponse); err != nil {
			return err
		}
		response = string(f.Items[0].Data())
	}
	if err := h.logIn(mechanism, response); err != nil {
		return err
	}
	return h.send(amqp10.SASLOutcome.With(amqp10.Fixed(amqp10.TypeUbyte, saslOk)))
}

// The fields of open.
const openContainer, openHostname, openFrameMax, openChannelMax, openIdleTimeout, openProperties = 0, 1, 2, 3, 4, 9

func (h *handshake10) open() (*connection, error) {
	f, err := h.expect(amqp10.Open)
	if err != nil {
		return nil, err
	}
	h.properties, _ = sections.ToTable(f.Items[openProperties]) // they are only shown
	h.properties = append(table.Table(nil), h.properties...)
	h.name, h.container = textIn(h.properties, "connection_name"), cmp.Or(frame.ShortText(f.Text(openContainer)), "-")
	h.channelMax, h.frameMax = channelMax, int(min(f.Uint(openFrameMax, math.MaxUint32), frameMax))
	// A client that asks for no heartbeats may miss its own, as in 0-9-1. Proton sends none during a job.
	if idle := time.Duration(f.Uint(openIdleTimeout, 0)) * time.Millisecond; idle > 0 {
		h.heartbeat, h.patience = max(idle/2, heartbeatMin), 2*heartbeatSeconds*time.Second
	}
	name, named := strings.CutPrefix(f.Text(openHostname), "vhost:")
	if !named {
		name = string(vhost.Default)
	}
	c := &wire10{sessions: map[uint16]*session10{}, settling: map[*link]struct{}{}}
	c.numbers.most = min(f.Uint(openChannelMax, math.MaxUint16), channelMax)
	switch {
	case f.Err != nil:
		return nil, errorOf10(f.Err)
	case h.frameMax < amqp10.MinFrameBytes:
		return nil, frame.Errorf(frame.CommandInvalid, "max-frame-size is %d, and must be at least %d", h.frameMax, amqp10.MinFrameBytes)
	}
	if err := h.chooseVhost(name); err != nil {
		return nil, err
	}
	if err := c.open(h.handshake, c, c); err != nil {
		return nil, err
	}
	c.broker, h.frames.Limit = c.session.(*brokerSession), frameMax
	c.mustRead.Store(true)
	c.send(0, h.ownOpen(c.shared.Client.Node()))
	return &c.connection, nil
}

// ownOpen returns the door's open. node is "" if a close with an error follows.
func (h *handshake10) ownOpen(node string) amqp10.Value {
	var properties []amqp10.Value
	for name, v := range h.ownProperties(rabbitMQVersion10).With("node", table.Text(node)).All() {
		properties = append(properties, amqp10.Symbol(name), amqp10.String(v.Raw))
	}
	if node == "" {
		properties = append(properties, amqp10.Symbol("amqp:connection-establishment-failed"), amqp10.Bool(true))
	}
	return amqp10.Open.With(amqp10.String("FerryMQ"), nil, amqp10.Uint(frameMax), amqp10.Ushort(channelMax),
		amqp10.Uint(heartbeatSeconds*1000), nil, nil, capabilities10, nil, amqp10.Map(properties...))
}

func (h *handshake10) send(performative amqp10.Value) error {
	_, err := h.nc.Write(amqp10.AppendFrame(nil, 0, performative))
	return err
}

// expect reads the next performative, which must have this code.
func (h *handshake10) expect(code amqp10.Code) (*amqp10.Fields, error) {
	for {
		switch err := h.frame.Read(h.frames, loginFrameMax); {
		case isUndecodable(err):
			return nil, errorOf10(err)
		case err != nil:
			return nil, err
		case h.frame.Code == code:
			return &h.frame.Fields, nil
		case h.frame.Code != amqp10.Unknown:
			return nil, frame.Errorf(frame.ChannelError, "expected %v, got %v", code, h.frame.Code)
		}
	}
}

// refuse only closes the socket for a login that may pass later, because libraries take every outcome for final.
func (h *handshake10) refuse(e *frame.Error) {
	_ = h.nc.SetDeadline(time.Now().Add(goodbyeTimeout)) // the connection ends in any case
	switch {
	case h.loggedIn:
		_, _ = h.nc.Write(amqp10.AppendFrame(amqp10.AppendFrame(nil, 0, h.ownOpen("")), 0, amqp10.Close.With(encodeError(e))))
	case e.Code != frame.ConnectionForced && e != errLacksTLS:
		_ = h.send(amqp10.SASLOutcome.With(amqp10.Fixed(amqp10.TypeUbyte, saslRefused)))
	}
	h.awaitEnd()
}
