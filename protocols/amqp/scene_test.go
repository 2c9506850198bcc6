package amqp

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/basic"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The tests of the protocol run on a fake clock, with sockets in memory and without a broker.

const (
	sceneMessageMax = 1<<20 - deathRoom
	slowTime        = 20 * time.Second
)

// scene is a port, and all that is around it: its listener, its node and its sessions.
type scene struct {
	*testing.T
	Node
	port     *Port
	accepted chan net.Conn
	closed   <-chan struct{}
	close    context.CancelFunc

	mu                 sync.Mutex
	events             []string
	options            sessionOptions // of the last session
	link               *channel.Link  // of the last channel
	flushTime          time.Duration
	leased             func() ([]byte, error) // answers LeasedBody
	unsent             int
	declaring          func(frame.Method) error // runs in each declaration, or is nil
	lastQueue          string
	published, flushed uint32    // messages to the queue "a", which counts them only after a flush
	notReady           error     // answers AwaitReady and Login
	connector          connector // replaces the fake session
	log                *transport.LimitedLog
	lines              strings.Builder // of the log
}

func withScene(t *testing.T, connections int, play func(s *scene)) {
	withMemory(t, connections, 0, play)
}

// withMemory is like withScene for a node with a memory limit.
func withMemory(t *testing.T, connections int, limit int64, play func(s *scene)) {
	synctest.Test(t, func(t *testing.T) {
		s := &scene{T: t, accepted: make(chan net.Conn, 100)}
		s.closed, s.close = newSignal()
		o := Options{Node: s, Connections: connections, MessageMax: 1 << 20, BodyMax: 1 << 20, Budget: budget.New(budget.Options{Memory: limit})}
		s.log = transport.NewLimitedLog(slog.New(slog.NewTextHandler(s, nil)))
		o.Refusals = s.log
		s.port = open(s, o, func(ctx context.Context, o sessionOptions) (session, error) {
			var other connector
			s.set(func() { s.options, other = o, s.connector })
			if other != nil {
				return other(ctx, o)
			}
			return fakeSession{s, o.blocked}, nil
		})
		defer func() {
			s.port.Close()
			s.log.Close()
			require.Zero(t, s.port.sockets.count())
			for name, pool := range o.Budget.Pools() {
				require.Zero(t, pool.Used(), name)
			}
			for _, g := range []prometheus.Gauge{s.port.metrics.channels, s.port.metrics.blocked, s.port.metrics.stalled} {
				require.Zero(t, valueOf(g))
			}
		}()
		play(s)
	})
}

func valueOf(g prometheus.Gauge) float64 {
	var m dto.Metric
	_ = g.Write(&m)
	return m.GetGauge().GetValue()
}

func (s *scene) Accept() (net.Conn, error) {
	select {
	case c := <-s.accepted:
		return c, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *scene) Close() error   { s.close(); return nil }
func (s *scene) Addr() net.Addr { return &net.TCPAddr{} }

// Write adds a line to the log.
func (s *scene) Write(line []byte) (n int, err error) {
	s.set(func() { n, err = s.lines.Write(line) })
	return n, err
}

// logged returns the log, once nothing else can run.
func (s *scene) logged() (lines string) {
	synctest.Wait()
	s.set(func() { lines = s.lines.String() })
	return lines
}

func (s *scene) AwaitReady(context.Context) (_ *access.Rules, err error) {
	s.set(func() { err = s.notReady })
	return s.Rules(), err
}

func (s *scene) Login(name string, password access.Secret, confidential bool, remote string) (access.Principal, error) {
	if _, err := s.AwaitReady(s.Context()); err != nil {
		return access.Principal{}, err
	}
	switch name {
	case "slow":
		time.Sleep(slowTime)
		name = "guest"
	case "jwt": // the password is its life
		life, err := time.ParseDuration(password.Reveal())
		return access.Principal{User: name, Identity: access.Identity{Issuer: "issuer", Expires: time.Now().Add(life).Unix()}}, err
	case "guessed":
		return access.Principal{}, &transport.Error{Code: api.CodeDenied, Message: "try again", RetryAfterMs: 1000}
	}
	if name == "app" && password.Reveal() == "right" {
		return access.Principal{User: name}, nil
	}
	if name != "guest" || password.Reveal() != "guest" {
		err := transport.Errorf(api.CodeDenied, "wrong password of %q, confidential: %v", name, confidential)
		s.LoginFailed(remote, err)
		return access.Principal{}, err
	}
	return access.Principal{User: access.AnonymousUser}, nil
}

func (s *scene) LoginWithCertificate(certs.Role, string) (access.Principal, error) {
	return access.Principal{User: access.AnonymousUser}, nil
}

func (s *scene) LoginFailed(_ string, why error) { s.note("refused: " + why.Error()) }
func (s *scene) Rules() *access.Rules            { return access.OpenRules() }

func (s *scene) LeasedBody(context.Context, api.MessageID, int) (body []byte, err error) {
	s.set(func() { body, err = s.leased() })
	return body, err
}

func (s *scene) FreeConnections() int { return 3 }

// MachineVersion is that of a cluster whose upgrade is not finished.
func (s *scene) MachineVersion() int { return MachineVersion10 - 1 }

func (s *scene) CountUnsent(messages int) { s.set(func() { s.unsent += messages }) }

func (s *scene) set(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

func (s *scene) note(event string) { s.set(func() { s.events = append(s.events, event) }) }

// happened returns the events since its last call, once nothing else can run.
func (s *scene) happened() (events []string) {
	synctest.Wait()
	s.set(func() { events, s.events = s.events, nil })
	return events
}

type fakeSession struct {
	*scene
	blocked func(reason string)
}

func (s fakeSession) open(link *channel.Link) handler {
	s.set(func() { s.link = link })
	return fakeHandler{s.scene, link}
}

// blockedBy says that only the shard of the queues "alarm" and "beside" blocks connections.
func (s fakeSession) blockedBy(name string) api.Cause {
	if name == "alarm" || name == "beside" {
		return api.CauseDisk
	}
	return api.CauseNone
}

func (s fakeSession) waits(m *frame.BasicPublish, _ []byte) bool {
	if m.RoutingKey != "alarm" {
		s.note("asked about " + m.RoutingKey)
		return false
	}
	s.blocked("low on disk")
	return true
}

func (s fakeSession) relogin(access.Principal) { s.note("relogin") }

func (s fakeSession) wait(stop <-chan struct{}) *frame.Error {
	<-stop
	return nil
}

func (s fakeSession) close(context.Context) { s.note("session closed") }

// fakeHandler returns each mandatory message. The queue "slow" takes slowTime to declare, and "missing" and
// "other" fail. A get is answered with 1 MiB.
type fakeHandler struct {
	s    *scene
	link *channel.Link
}

func (h fakeHandler) Publish(m *frame.BasicPublish, properties, body []byte) error {
	if m.Exchange == "" && m.RoutingKey == "a" {
		h.s.set(func() { h.s.published++ })
	}
	if m.Mandatory {
		h.link.SendContent(&frame.BasicReturn{RoutingKey: m.RoutingKey}, properties, body, nil, nil)
	} else {
		h.s.note("publish " + m.RoutingKey + " " + string(body[:min(len(body), 10)]))
	}
	return nil
}

func (h fakeHandler) LastQueue() (name string) {
	h.s.set(func() { name = h.s.lastQueue })
	return name
}

func (h fakeHandler) SetLastQueue(name string) { h.s.set(func() { h.s.lastQueue = name }) }

func (h fakeHandler) Declare(ctx context.Context, method frame.Method) (frame.Method, error) {
	var declaring func(frame.Method) error
	h.s.set(func() { declaring = h.s.declaring })
	if declaring != nil {
		if err := declaring(method); err != nil {
			return nil, err
		}
	}
	var answer frame.Method = &frame.QueueBindOk{}
	if _, ok := method.(*frame.ExchangeDeclare); ok {
		answer = &frame.ExchangeDeclareOk{}
	}
	if m, ok := method.(*frame.QueueDeclare); ok {
		if m.Queue == "missing" {
			return nil, frame.Errorf(frame.NotFound, "no queue")
		}
		if m.Queue == "other" {
			return nil, frame.Errorf(frame.PreconditionFailed, "inequivalent arg 'durable'")
		}
		if m.Queue == "slow" {
			if err := sleep(ctx, slowTime); err != nil {
				return nil, err
			}
		}
		h.SetLastQueue(m.Queue)
		declared := &frame.QueueDeclareOk{Queue: m.Queue}
		if m.Queue == "a" {
			h.s.set(func() { declared.MessageCount = h.s.flushed })
		}
		answer = declared
	}
	h.s.note(method.ID().String())
	return answer, nil
}

func (h fakeHandler) Handle(ctx context.Context, m frame.Method) error {
	switch m := m.(type) {
	case *frame.QueueDeclare:
		answer, err := h.Declare(ctx, m)
		if err == nil {
			h.link.Send(answer)
		}
		return err
	case *frame.BasicGet:
		var written func()
		if m.NoAck {
			written = func() {
				time.Sleep(time.Millisecond) // the client is quicker than the writer
				h.s.note("written")
			}
		}
		h.link.SendContent(&frame.BasicGetOk{}, nil, make([]byte, 1<<20), nil, written)
	}
	h.s.note(m.ID().String())
	return nil
}

func (h fakeHandler) Flush(ctx context.Context) error {
	var d time.Duration
	h.s.set(func() { d = h.s.flushTime })
	err := sleep(ctx, d)
	if err == nil {
		h.s.set(func() { h.s.flushed = h.s.published })
	}
	return err
}

func (h fakeHandler) Close(_ context.Context, ending basic.Ending) {
	if ending == basic.ConnectionLost {
		h.s.note("channel lost")
	} else {
		h.s.note("channel closed")
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// rawClient sends and reads single frames. Sending does not wait for the port.
type rawClient struct {
	*testing.T
	nc     net.Conn
	frames *frame.Reader
	out    *writer
}

// dial opens a socket.
func (s *scene) dial() *rawClient {
	ours, theirs := net.Pipe()
	memory := channel.Accounts{Small: budget.Unlimited(), Large: budget.Unlimited()}
	c := &rawClient{s.T, ours, frame.NewReader(ours, frameMax), newWriter(memory)}
	go func() { _ = c.out.run(ours, nil, nil) }()
	s.Cleanup(c.hangUp)
	s.accepted <- theirs
	synctest.Wait()
	return c
}

var guestLogin = frame.ConnectionStartOk{
	Mechanism: "PLAIN", Response: "\x00guest\x00guest",
	Properties: table.Table{}.With("capabilities", table.Nested(table.Table{}.With("connection.blocked", table.Bool(true)))),
}

// start returns a client that has read connection.start.
func (s *scene) start() *rawClient {
	c := s.dial()
	c.write([]byte(frame.Protocol))
	next[*frame.ConnectionStart](c, 0)
	return c
}

// tuned returns a client that has sent connection.open.
func (s *scene) tuned(tune frame.ConnectionTuneOk, vhost string) *rawClient {
	c := s.start()
	c.send(0, &guestLogin)
	next[*frame.ConnectionTune](c, 0)
	c.send(0, &tune, &frame.ConnectionOpen{Vhost: vhost})
	return c
}

// connect returns a client with channel 1.
func (s *scene) connect(tune frame.ConnectionTuneOk) *rawClient {
	c := s.tuned(tune, "/")
	next[*frame.ConnectionOpenOk](c, 0)
	c.open(1)
	return c
}

func (c *rawClient) open(number uint16) {
	c.send(number, &frame.ChannelOpen{})
	next[*frame.ChannelOpenOk](c, number)
}

func (c *rawClient) hangUp() {
	c.out.close()
	_ = c.nc.Close()
}

func (c *rawClient) write(parts ...[]byte) {
	c.out.add(nil, mark{}, func(b []byte) []byte { return append(b, slices.Concat(parts...)...) })
}

func (c *rawClient) send(number uint16, methods ...frame.Method) {
	(&wire091{connection: connection{out: c.out}}).send(number, nil, methods...)
}

func method(number uint16, m frame.Method) []byte { return frame.AppendMethod(nil, number, m) }

func header(number uint16, size uint64) []byte {
	return frame.AppendHeader(nil, number, frame.Header{BodySize: size})
}

func body(number uint16, text string) []byte {
	return frame.Append(nil, frame.Frame{Type: frame.TypeBody, Channel: number, Payload: []byte(text)})
}

func message(number uint16, key, text string) []byte {
	return frame.AppendContent(method(number, &frame.BasicPublish{RoutingKey: key}), number, nil, []byte(text), frameMax)
}

func (c *rawClient) frame() frame.Frame {
	c.Helper()
	f, err := c.frames.Next()
	require.NoError(c, err)
	return f
}

// next returns the next method, and skips other frames.
func next[M frame.Method](c *rawClient, number uint16) (want M) {
	c.Helper()
	f := c.frame()
	for f.Type != frame.TypeMethod {
		f = c.frame()
	}
	m, err := frame.ReadMethod(f.Payload)
	require.NoError(c, err)
	require.IsType(c, want, m, "%+v", m)
	require.Equal(c, number, f.Channel)
	return m.(M)
}

// wantClose reads connection.close, answers it, and waits for the end of the socket.
func (c *rawClient) wantClose(code uint16, text string) *frame.ConnectionClose {
	c.Helper()
	m := next[*frame.ConnectionClose](c, 0)
	require.Equal(c, code, m.Code, m.Text)
	require.Contains(c, m.Text, text)
	c.send(0, &frame.ConnectionCloseOk{})
	c.wantEnd()
	return m
}

func (c *rawClient) wantChannelClose(number, code uint16, text string) *frame.ChannelClose {
	c.Helper()
	m := next[*frame.ChannelClose](c, number)
	require.Equal(c, code, m.Code, m.Text)
	require.Contains(c, m.Text, text)
	return m
}

// wantEnd checks that only heartbeats come before the end of the socket.
func (c *rawClient) wantEnd() {
	c.Helper()
	for {
		f, err := c.frames.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		require.NoError(c, err)
		require.Equal(c, frame.TypeHeartbeat, f.Type, "%v", causeOf(f))
	}
}
