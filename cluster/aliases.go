package cluster

import (
	"context"
	"net"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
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
func NewPeers(opts PeersOptions) (*Peers, error) { return link.NewPeers(opts) }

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
