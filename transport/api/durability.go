package api

// Durability says where a queue or topic keeps a message when it confirms it. It is
// chosen when the queue is created, and is the same for all queues of a shard.
type Durability uint8

const (
	DurabilityDisk   Durability = 0 // on the disks of a majority
	DurabilityMemory Durability = 1 // in the memory of a majority
)

func (d Durability) String() string { return NameOf(d, "disk", "memory") }

// MarshalText implements encoding.TextMarshaler.
func (d Durability) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Durability) UnmarshalText(b []byte) error { return parseName(d, b) }

// The names of the shards that need no command.
const (
	MainShard   = "main"   // has all names that are not assigned
	MemoryShard = "memory" // is created for the first memory queue or topic
)

// ShardName returns the name for a field Shard of an answer. That field is empty until the cluster has a
// second shard, which can be created between any two answers. So compare these names, not the fields.
func ShardName(field string) string {
	if field == "" {
		return MainShard
	}
	return field
}

// Limits of the layout.
const (
	MaxShards         = 64
	MaxShardNameBytes = 64
	MaxAssignments    = 4096
	// MaxImplicitAssignments limits the memory queues and topics outside of assigned prefixes.
	MaxImplicitAssignments = MaxAssignments / 4 * 3
	MaxZoneBytes           = 64
	// ManyReplicas is the number of replicas on one node above which there is a warning.
	ManyReplicas = 16
)
