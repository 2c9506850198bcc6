package cluster

import (
	"context"
	"log/slog"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/option"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
)

const (
	defaultMembershipEvery = 500 * time.Millisecond
	expectMax              = 9 // the largest NodeOptions.Expect
)

// GroupStores are the stores of one group and the function that closes them.
type GroupStores struct {
	Stores
	Close func() error // nil: nothing to close
}

func (s GroupStores) close() error {
	if s.Close == nil {
		return nil
	}
	return s.Close()
}

// StoreRequest names the stores that a node opens. They belong to a replica, or are the source of the group: the
// stores of a replica that will never run again, from which a recovery may begin.
type StoreRequest struct {
	Group    uint32
	ServerID string // of the replica; "" for a source
	Existing bool   // the stores were opened before, and must not be missing
	// Memory keeps the log in memory. Close saves it, and the next OpenStores deletes what was saved.
	// If existing stores have no saved log of this server, OpenStores returns ErrCrashed.
	Memory bool
	// Source opens the stores that KeepStores has kept, only to read them. They know by themselves
	// whether their log was in memory, and it may be lost. Without a source, the error is fs.ErrNotExist.
	Source bool
}

// NodeHandler receives the events of a node. The broker implements it.
type NodeHandler interface {
	link.Handler

	// ReplicaOpened is called for a replica that opens after Node.Start, before its first
	// LeaderChanged. It replaces an earlier replica of its group, which is closed by then.
	ReplicaOpened(group *Group)

	// ReplicaRemoved is called when a replica is closed and has no successor yet.
	ReplicaRemoved(group uint32)

	// LeaderChanged is called whenever the result of group.Leader changes, in order for
	// each group. A replica that closes while the node runs reports that it has no leader.
	// LeaderChanged must return soon.
	LeaderChanged(group *Group, info transport.GroupInfo, self bool)

	// Propose proposes a command in a group that this node leads, and does not repeat it. The
	// channel gets one result, which the node may ignore.
	Propose(group uint32, x command.Command) <-chan transport.Result

	// CatalogChanged is called from one goroutine after a change of the layout, the users or
	// the leaders in Node.Catalog. It must return soon.
	CatalogChanged()
}

// NodeOptions configures a node.
type NodeOptions struct {
	Name string
	Meta Meta // stores the node's identity

	// The next five functions manage the stores. They are called only for closed stores, and may be repeated after
	// a crash. Calls for different groups may overlap.

	// OpenStores opens the stores of a group. It calls fatal when they must not be used any more.
	// ErrRebuild, as its result or in fatal, means that the stores have lost acknowledged entries or a
	// vote. Then WipeStores is called before the next OpenStores, and the replica gets a new server ID.
	// WipeStores is also called for a new replica. It leaves the source alone, but may give the new
	// stores its files with bodies. The result ErrCrashed leads to KeepStores.
	OpenStores func(q StoreRequest, fatal func(error)) (GroupStores, error)
	WipeStores func(group uint32) error
	// DeleteStores deletes the stores of a replica that was removed, but not the source. Default: WipeStores.
	DeleteStores func(group uint32) error
	// KeepStores makes the stores of a replica that will never run again the source of their group,
	// from which a recovery may begin. They replace an older source, unless they have no snapshot;
	// then they are deleted. It is required in a cluster with shards, like DropSource.
	KeepStores func(group uint32) error
	// DropSource deletes the source of a group, if there is one. With aside, it is only moved to where
	// an operator can still read it.
	DropSource func(group uint32, aside bool) error

	Zone string // of this node; replicas of a shard are placed in different ones

	// LookupHost returns at least one address of a host, or an error. If it is nil, Network gets the host names.
	LookupHost func(ctx context.Context, host string) ([]string, error)

	Mux        *transport.Mux // the shared port, on which the node serves peers and raft
	Network    transport.Network
	PeerAddr   string             // address for other nodes
	ClientAddr string             // address for clients
	Keys       *transport.Keyring // nil: links are not authenticated
	TLS        *transport.TLS     // the same as that of Mux; nil: links are not encrypted
	Compress   bool               // what is sent to other nodes, if they agree
	Build      string             // name of this release, for other nodes and the status

	MachineVersion command.Version // newest machine version that the operator allows; 0: no limit

	// Discovery finds the other nodes. With Expect, the first start bootstraps a
	// cluster of that many servers. With Expect 0, the node only joins an existing cluster.
	Discovery Discovery
	Expect    int

	// StartClosed makes a new cluster closed if this node is its first leader. A closed cluster refuses clients
	// without credentials.
	StartClosed bool
	// HasPassword says that this node was given a password. A cluster that is formed while this node waits for
	// it then starts closed, whichever node leads. See FoundedWithPassword.
	HasPassword bool

	WallSkew func() time.Duration      // see GroupOptions
	Uptime   Uptime                    // see GroupOptions
	Tracer   func(group uint32) Tracer // see GroupOptions; default: none

	Group GroupOptions // timeouts and sizes of all groups; NewNode sets the other fields
	Peers link.Options // the same for links

	MembershipEvery time.Duration // between two rounds of membershipLoop; default 500 ms
	Logger          *slog.Logger
	Metrics         *Metrics

	// OnDigestMismatch is called for each replica whose state differs from its
	// leader's.
	OnDigestMismatch func(group uint32, node string, index uint64)
	// OnClockAlarm is called when the wall clock of a leader on this node becomes
	// wrong, and when it is right again.
	OnClockAlarm func(group uint32, alarm bool, skew time.Duration)
	// OnBackup is called when a client has read a whole backup with all shards from this node. The backup
	// has every message that was confirmed before began.
	OnBackup func(began time.Time)
}

func (o NodeOptions) withDefaults() NodeOptions {
	option.Default(&o.DeleteStores, o.WipeStores)
	option.Default(&o.MembershipEvery, defaultMembershipEvery)
	option.Default(&o.Logger, slog.Default())
	if o.Metrics == nil {
		o.Metrics = NewMetrics()
	}
	option.Default(&o.OnDigestMismatch, func(uint32, string, uint64) {})
	option.Default(&o.OnClockAlarm, func(uint32, bool, time.Duration) {})
	option.Default(&o.OnBackup, func(time.Time) {})
	return o
}

// Validate returns all mistakes in the options, after applying the defaults.
func (o NodeOptions) Validate() error {
	o = o.withDefaults()
	var m option.Mistakes
	m.When(o.Name == "", "Name is empty")
	m.When(o.Meta == nil, "Meta is missing")
	m.When(o.OpenStores == nil, "OpenStores is missing")
	m.When(o.WipeStores == nil, "WipeStores is missing")
	m.When(o.Mux == nil, "Mux is missing")
	m.When(o.Network == nil, "Network is missing")
	m.When(o.PeerAddr == "", "PeerAddr is empty")
	m.When(o.Expect < 0 || o.Expect > expectMax, "Expect %d is not within 0 to %d", o.Expect, expectMax)
	m.When(o.Expect > 0 && o.Discovery == nil, "Expect needs Discovery")
	m.When(o.MembershipEvery < 0, "MembershipEvery %v is negative", o.MembershipEvery)
	return m.Err()
}
