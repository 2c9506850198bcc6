// Package transport implements FerryMQ's network protocol: the preface of a connection,
// frames with checksums, their bodies, a connection with a bounded outbox, the shared
// port, and an interface to the network. protocol.md specifies the protocol for
// authors of clients in other languages.
//
// The package knows nothing of sessions, queues or Raft: it only transports their
// messages. Of FerryMQ's packages, it imports transport/api, transport/certs and
// transport/wire.
//
// The package is no library for users: its names may change.
//
// Where to start reading: op.go, body.go (with the files that it lists) and peer.go
// define the messages. frame.go and preface.go define the bytes around them.
// encode.go and events.go encode frequent bodies by hand, marshal.go and unmarshal.go
// all others. conn.go is a connection, mux.go the shared port, network.go the
// interface to the network. tls.go encrypts the connections of a node.
package transport
