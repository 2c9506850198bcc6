package cluster

import (
	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/clock"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
)

// Other packages need these names, and cannot import the internal packages that define them.

// Peers are the links between nodes.
type Peers = link.Peers

// WrapTransport adds two changes that every group needs to a transport: heartbeats take
// no fast path, and AppendEntries requests have a size limit.
func WrapTransport(inner raftio.Closable) raft.Transport { return raftio.Wrap(inner) }

// Skipped reports whether replicas skip the entry, because it was appended in another
// term than it was proposed in.
func Skipped(l *raft.Log) bool { return raftio.Skipped(l) }

// Uptime is a monotonic clock of this machine.
type Uptime = clock.Uptime

// MachineUptime returns the time since the machine was started. On other systems than Linux, it
// returns the time since the call.
func MachineUptime() Uptime { return clock.MachineUptime() }
