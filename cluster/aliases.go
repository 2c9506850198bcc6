package cluster

import (
	"context"
	"log/slog"
	"net"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/clock"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
	"github.com/ferrymq/ferrymq/transport"
)

// These names were released in this package, and are now defined in its internal packages.

// The links between nodes.
type (
	Peers          = link.Peers
	PeersOptions   = link.Options
	PeerHandler    = link.Handler
	RequestHandler = link.RequestHandler
)

// The errors of a handshake between nodes.
var (
	ErrWrongCluster = link.ErrWrongCluster
	ErrRefused      = link.ErrRefused
)

// NewPeers returns the links of a node. They dial no node before Start.
func NewPeers(opts PeersOptions) (*Peers, error) {
	if m, ok := opts.Metrics.(*Metrics); ok && m == nil { // the field had this type, and nil meant the default
		opts.Metrics = nil
	}
	return link.NewPeers(opts)
}

// CheckPreface compares the cluster ID in a preface with this node's.
func CheckPreface(p transport.Preface, own [16]byte, adopt func([16]byte) error) error {
	return link.CheckPreface(p, own, adopt)
}

// DialNode connects to a node, sends the preface and proves the cluster key.
func DialNode(ctx context.Context, network transport.Network, tls *transport.TLS, addr string, p transport.Preface, keys *transport.Keyring) (net.Conn, error) {
	return link.DialNode(ctx, network, tls, addr, p, keys)
}

// DialRaft connects to a server of a group.
func DialRaft(ctx context.Context, network transport.Network, tls *transport.TLS, serverID, addr string, p transport.Preface, keys *transport.Keyring) (net.Conn, error) {
	return link.DialRaft(ctx, network, tls, serverID, addr, p, keys)
}

// AcceptRaft checks the preface and the proof of an accepted raft connection.
func AcceptRaft(nc net.Conn, p transport.Preface, keys *transport.Keyring, own [16]byte, adopt func([16]byte) error, accepts func(meant string) error) error {
	return link.AcceptRaft(nc, p, keys, own, adopt, accepts)
}

// Raft's connections.
type (
	StreamLayer = raftio.StreamLayer
	DialServer  = raftio.DialServer
)

// NewStreamLayer returns the stream layer of a group. addr is this server's RaftAddr.
func NewStreamLayer(addr raft.ServerAddress, dial DialServer) *StreamLayer {
	return raftio.NewStreamLayer(addr, dial)
}

// NewRaftTransport returns raft's transport for one group. If dir has an address for a
// server, the transport uses it instead of the one in raft's configuration.
func NewRaftTransport(layer raft.StreamLayer, dir Directory, logger *slog.Logger) raft.Transport {
	if dir == nil {
		dir = unknownDirectory{}
	}
	return raftio.NewTransport(layer, dir.PeerAddr, logger)
}

// WrapTransport adds two changes that every group needs to a transport: heartbeats take
// no fast path, and AppendEntries requests have a size limit.
func WrapTransport(inner raftio.Closable) raft.Transport { return raftio.Wrap(inner) }

// RaftAddr returns the address of a server for raft's configuration.
func RaftAddr(serverID, hostPort string) raft.ServerAddress { return raftio.Addr(serverID, hostPort) }

// Skipped reports whether replicas skip the entry, because it was appended in another
// term than it was proposed in.
func Skipped(l *raft.Log) bool { return raftio.Skipped(l) }

// Uptime is a monotonic clock of this machine.
type Uptime = clock.Uptime

// MachineUptime returns the time since the machine was started. On other systems than Linux, it
// returns the time since the call.
func MachineUptime() Uptime { return clock.MachineUptime() }

// The requests between nodes for message bodies.
const (
	RequestBody      = snapshot.RequestBody
	RequestBodyFiles = snapshot.RequestBodyFiles
)

// The contents of these requests, and of their replies.
type (
	BodyRequest      = snapshot.BodyRequest
	BodyReply        = snapshot.BodyReply
	BodyFilesRequest = snapshot.BodyFilesRequest
	BodyFilesReply   = snapshot.BodyFilesReply
)
