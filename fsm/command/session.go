package command

import "github.com/ferrymq/ferrymq/transport/api"

// A session has the consumers, leases and stored results of a client, and outlives its connections.
// These commands make up its life:
//
//	Open → Attach → Detach → Attach → … → End
//
// A session is attached while it has a connection at some node, and detached otherwise. A detached
// session keeps its leases for a while, so that its client can come back. Leader and DetachNode detach
// many sessions at once. The epoch and the connection number in a command show whether it comes from the
// session's current connection or from an earlier one. The client raises the epoch each time it reconnects.

// Leader is the first command of a new leader. It detaches every attached session.
type Leader struct{ Node string }

func (*Leader) Kind() Kind        { return KindLeader }
func (x *Leader) fields(f *codec) { f.text(&x.Node) }

// DetachNode detaches the sessions attached through a node whose link was lost.
type DetachNode struct{ Node string }

func (*DetachNode) Kind() Kind        { return KindDetachNode }
func (x *DetachNode) fields(f *codec) { f.text(&x.Node) }

// Process is one run of a node.
type Process struct {
	Node string
	Boot uint64 // random, new with every start
}

// TiesSessions reports whether a session can be tied to the process of its node, and end with it.
func (v Version) TiesSessions() bool { return v >= 4 }

// ProcessEnded lets the sessions that are tied to a process expire (see Attach.Boot). The leader creates
// it only when it has proof that the process has ended.
type ProcessEnded struct{ Process }

func (*ProcessEnded) Kind() Kind { return KindProcessEnded }
func (x *ProcessEnded) fields(f *codec) {
	f.text(&x.Node)
	f.uint(&x.Boot)
}

// Open creates a session. Only a client that knows the secret can attach it.
type Open struct {
	Session          api.SessionID
	Secret           SecretHash
	Principal        string // the user; "" without credentials
	IdleExpiryMillis uint32 // how long it lasts while it is detached; 0: an hour
}

func (*Open) Kind() Kind { return KindOpen }
func (x *Open) fields(f *codec) {
	f.fixed(x.Session[:])
	f.fixed(x.Secret[:])
	f.text(&x.Principal)
	f.uint32(&x.IdleExpiryMillis)
}

// Attach binds a session to a connection at a node. Connection is a random number that the node draws
// for the connection. Every command of the session that comes over this connection carries it. It is 0
// in machine version 1, which has no such numbers.
type Attach struct {
	Session    api.SessionID
	Connection uint32
	Again      bool // this connection had the session before; if it has lost the session, it needs a higher epoch
	Secret     SecretHash
	Epoch      uint64
	Node       string
	Resume     bool     // the client takes over an existing session; the state machine ignores it
	Tokens     []uint64 // of the leases that the client holds, ascending; other deliveries are sent again

	// Only with a Connection, in a cluster with users:

	Revision  uint64 // of the access rules by which the node has let the client in
	Principal string // as in Open

	// Only with a Connection, from version 4 on:

	Boot uint64 // Process.Boot of the node, if the client runs inside of that process and ends with it
}

func (*Attach) Kind() Kind { return KindAttach }
func (x *Attach) fields(f *codec) {
	f.session(&x.Session, &x.Connection)
	f.fixed(x.Secret[:])
	f.uint(&x.Epoch)
	f.text(&x.Node)
	f.bool(&x.Resume)
	f.numbers(&x.Tokens)
	if f.version >= VersionConnections { // f.session has found a connection number
		f.bool(&x.Again)
		// The last fields are written only up to the last one that is set, so that a command without them keeps
		// its old bytes. A reader reads them if bytes are left.
		if x.Revision > 0 || x.Boot != 0 || (f.reads && f.in.Left() > 0) {
			f.uint(&x.Revision)
			f.text(&x.Principal)
		}
		if x.Boot != 0 || (f.reads && f.in.Left() > 0) {
			f.uint(&x.Boot)
		}
	}
}

// DetachCause decides how long a detached session keeps its leases.
type DetachCause uint8

const (
	DetachConnection DetachCause = 1 // its connection broke: 5 s
	DetachNodeLost   DetachCause = 2 // its node or the leader was lost: 30 s
)

// Detach takes a session from its connection. It acts only if epoch, connection and node are all current, so
// that a late Detach of an earlier connection does not hit a newer one.
type Detach struct {
	Session    api.SessionID
	Connection uint32
	Epoch      uint64
	Node       string
	Cause      DetachCause
}

func (*Detach) Kind() Kind { return KindDetach }
func (x *Detach) fields(f *codec) {
	f.session(&x.Session, &x.Connection)
	f.uint(&x.Epoch)
	f.text(&x.Node)
	small(f, &x.Cause)
}

// End gives a session up.
type End struct {
	Session    api.SessionID
	Connection uint32
	Epoch      uint64
}

func (*End) Kind() Kind { return KindEnd }
func (x *End) fields(f *codec) {
	f.session(&x.Session, &x.Connection)
	f.uint(&x.Epoch)
}

// AwaitsConsumers reports whether queues wait for the consumers that a new leader or a lost node has detached.
func (v Version) AwaitsConsumers() bool { return v >= 7 }
