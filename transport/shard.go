package transport

import (
	"fmt"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// QueryShards is the value of Query.Kind that returns a ShardList. Its body is a
// ShardsQuery, or empty. Any node answers it by itself, also without a leader.
const QueryShards = "shards"

// ShardsQuery is the body of the query "shards".
type ShardsQuery struct {
	AtLeast uint64 `body:"required"` // the node waits a moment for this revision of the layout
}

// ShardList is the layout of a cluster, and what a node knows about its shards.
type ShardList struct {
	Revision uint64             // of the layout; 0: the cluster has only the shard "main"
	Shards   []ShardInfo        // ordered by group
	Routes   []route.Assignment // those that the rights of the user touch
	Nodes    []PlacedNode       `body:"required"` // ordered by name; none with revision 0
}

// Values of ShardInfo.State.
const (
	ShardOpen       = "open"
	ShardStarting   = "starting"   // a generation is being founded; no session is accepted yet
	ShardRecovering = "recovering" // the majority is lost, and the nodes report what they have
)

// ShardInfo describes a shard.
type ShardInfo struct {
	Group      uint32
	Name       string
	Family     string // the name that "shard create --count" got, or ""
	Durability api.Durability
	State      string
	Generation uint64   // rises with every recovery and restore
	Replicas   uint32   // how many it wants; 0: one on every node
	Nodes      []string // that have a replica or will get one
	Leaving    []string // nodes whose replica is being removed
	Voters     []string // nodes whose replica votes, as the leader last reported
	Leader     string   // "" if none is known
	Behind     bool     // its leader has not applied the last revocation of rights, or it has no leader
	Users      []string `body:"required"` // only nodes up to 0.10.0 fill it

	Waits []ReplicaWait // ordered by node; none from an older build
}

// ReplicaWait is a planned replica for which its node has no room.
type ReplicaWait struct {
	Node  string
	Lacks string `body:"required"` // such as "memory (needs 48 MiB, has 12 MiB)"
}

// PlacedNode is a node of the layout.
type PlacedNode struct {
	Node      string
	ServerID  string // of its data directory
	Zone      string
	Draining  bool // it gives its replicas away, and gets none
	Connected bool `body:"required"` // to the node that answers

	Removed bool // its data directory was given up, and cannot return
}

// LayoutChanged is the body of OpLayout.
type LayoutChanged struct {
	Revision uint64 `body:"required"`
}

// Values of Control.Kind that change the layout, with the types of their bodies. The reply
// is a ShardReply. All may be repeated, and all but ControlPlaceName need the right admin.
const (
	ControlCreateShard  = "create-shard"  // ShardChange
	ControlDeleteShard  = "delete-shard"  // ShardChange with only Shard
	ControlAssign       = "assign"        // ShardChange with Shard and Names
	ControlUnassign     = "unassign"      // the same
	ControlSetReplicas  = "set-replicas"  // ReplicaChange
	ControlRecoverShard = "recover-shard" // ShardRecovery
	ControlPlaceName    = "place-name"    // NamePlacement; needs the right manage on the name
	ControlRebalance    = "rebalance"     // PlacementChange
	ControlDrain        = "drain"         // PlacementChange; Control.Node is the node
	ControlEvenLeaders  = "even-leaders"  // empty
)

// ShardChange creates or changes a shard. Shard may also be the name of a family.
type ShardChange struct {
	Shard      string
	Names      []string       // names and prefixes; a new shard also gets "<Shard>.>"
	Users      []string       // has no effect; clients up to 0.10.0 can send it
	Replicas   uint32         // 1, 3 or 5; 0 means 3, and for the shard memory as many as main has
	Count      uint32         // above 1: so many shards, "<Shard>-0" and so on, over which the prefixes are spread
	Durability api.Durability `body:"required"`
}

// ReplicaChange changes the number of replicas of a shard, or of all shards of a family.
type ReplicaChange struct {
	Shard    string
	Replicas uint32
	DryRun   bool `body:"required"` // only return the moves
}

// CheckReplicas returns an error unless a shard can have so many replicas.
func CheckReplicas(n int) error {
	if n != 1 && n != 3 && n != 5 {
		return fmt.Errorf("a shard has 1, 3 or 5 replicas, not %d", n)
	}
	return nil
}

// ShardRecovery begins a new generation of a shard that has lost its majority.
type ShardRecovery struct {
	Shard  string
	Lost   []string // nodes whose replicas are given up
	DryRun bool     `body:"required"` // only check it, and return the source
}

// NamePlacement prepares the creation of a queue or topic. For DurabilityMemory it assigns
// the name to the shard "memory", unless a memory shard has it. For DurabilityDisk it
// releases such an assignment. CodeInUse means that the name exists, and stays where it is.
type NamePlacement struct {
	Name       string
	Durability api.Durability `body:"required"`
}

// PlacementChange is the body of ControlRebalance and ControlDrain.
type PlacementChange struct {
	DryRun bool // only return the moves
	Undo   bool `body:"required"` // ControlDrain: the node may get replicas again
}

// ShardReply answers a control that changes the layout. Moves go on after the reply; the
// query "shards" shows their progress.
type ShardReply struct {
	Revision uint64 // of the layout afterwards
	// Pending is set if a shard is not open yet, or has not applied the revision. Repeat
	// the control to wait longer.
	Pending bool
	Moves   []Move   // of replicas; for ControlEvenLeaders, of leaders
	Notes   []string `body:"required"` // warnings and findings for the operator
}

// Move is the move of a replica or of a leadership.
type Move struct {
	Shard string
	From  string // "": a replica is added
	To    string `body:"required"` // "": a replica is removed
}
