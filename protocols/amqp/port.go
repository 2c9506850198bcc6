package amqp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// acceptPause follows an error of the listener, such as a lack of files.
const acceptPause = 50 * time.Millisecond

// Node is the node of a port.
type Node interface {
	// AwaitReady returns the current rules, or why the node can serve no new client now.
	AwaitReady(context.Context) (*access.Rules, error)
	// Login returns the user of a name with a password or token. confidential is set if no other machine
	// can have read them. It audits a refusal, which Is api.CodeDenied.
	Login(name string, password access.Secret, confidential bool, remote string) (access.Principal, error)
	// LoginWithCertificate is like Login for the role of a verified certificate.
	LoginWithCertificate(role certs.Role, remote string) (access.Principal, error)
	// LoginFailed audits a login that the door has refused itself.
	LoginFailed(remote string, why error)
	Rules() *access.Rules
	// MachineVersion returns the lowest version of the shards.
	MachineVersion() int
	// Dial returns a connection to the broker inside of the process, with the rights of a principal.
	Dial(p access.Principal, remote string, c Client) (net.Conn, error)
	// LeasedBody returns the body of a leased message, or nil if the message is gone. An error may pass.
	LeasedBody(ctx context.Context, id api.MessageID, size int) ([]byte, error)
	// FreeConnections returns how many more connections the broker accepts.
	FreeConnections() int
	// CountUnsent counts messages without acks that may be lost.
	CountUnsent(messages int)
}

// Client is what operators see of a connection.
type Client struct {
	Name      string // its connection_name, or ""
	Container string // its container ID in AMQP 1.0, or "" in 0-9-1
	Vhost     string
	Since     time.Time
	Channels  func() int         // counts the open channels or links
	Limits    func(limit.Report) // reports the use of the limits that the door enforces
}

// Options configure a Port.
type Options struct {
	Node Node
	// Address is the node's address for native clients, and Version that of the program.
	Address, Version string
	// Connections limits the sockets, including those that have not logged in.
	Connections int
	// MessageMax is the node's limit for the size of a message, and BodyMax its --message-max.
	MessageMax, BodyMax int
	// QueueType is the default of the virtual hosts that have none. "" means classic.
	QueueType string
	// NoAnonymous switches off the mechanism ANONYMOUS of AMQP 1.0, which is the login guest with the password guest.
	NoAnonymous bool
	// Budget is that of the node.
	Budget *budget.Budget
	TLS    *transport.TLS // nil: none
	// Refusals logs why connections were closed, without flooding the log.
	Refusals *transport.LimitedLog
}

// Port serves AMQP connections.
type Port struct {
	o        Options
	listener net.Listener
	sockets  *sockets
	metrics  *metrics
	connect  connector
	blocked  blockedSet

	stopping context.Context // ends when Close begins
	stop     context.CancelFunc
	running  sync.WaitGroup

	discardedAtStop atomic.Int64 // publishes; nobody reads the metric any more
}

// Open serves the connections of l until Close.
func Open(l net.Listener, o Options) *Port { return open(l, o, connectBroker) }

func open(l net.Listener, o Options, connect connector) *Port {
	p := &Port{o: o, listener: l, sockets: &sockets{most: o.Connections, memory: &o.Budget.Connections}, connect: connect}
	p.metrics = newMetrics(p.sockets, o.Node)
	p.stopping, p.stop = context.WithCancel(context.Background())
	o.Budget.SetDisplacer(p.blocked.displace)
	p.running.Go(p.accept)
	return p
}

// Close closes all connections with the code 320, after a moment for their publishes and settles, and
// waits for that. It may be called more than once.
func (p *Port) Close() {
	p.stop()
	_ = p.listener.Close() // fails the second time
	p.running.Wait()
	if n := p.discardedAtStop.Swap(0); n > 0 {
		p.o.Refusals.Log(slog.LevelWarn, "", fmt.Sprintf("AMQP publishes that arrived during the stop were discarded, none of them confirmed: %d", n), "")
	}
}

func (p *Port) accept() {
	for p.stopping.Err() == nil {
		nc, err := p.listener.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			p.logRefusal("", "cannot accept a connection: "+err.Error())
			time.Sleep(acceptPause)
			continue
		}
		var s *socket
		p.o.Budget.Admit("", func() bool { // sockets without a login are closed before blocked publishers
			s = p.sockets.admit(p.stopping, nc)
			return s != nil || p.stopping.Err() != nil
		})
		if s != nil {
			p.running.Go(func() { p.serve(s) })
		} else {
			p.logRefusal(nc.RemoteAddr().String(), "the port has reached its limit of connections: see --connections")
			_ = nc.Close()
		}
	}
}

func (p *Port) serve(s *socket) {
	defer s.release()
	if c := greet(p, s); c != nil {
		c.run()
	}
}

func (p *Port) logRefusal(remote, why string) {
	p.o.Refusals.Log(slog.LevelWarn, "amqp", "AMQP connection refused: "+why, remote)
}
