// Package budget divides the memory and the disk of a node among its clients and its replicas.
//
// Connections, and messages on their way in or out, take their memory from a Pool before they use it
// (pool.go). Each purpose has its own, so that publishers never use up the memory that drains the node.
// For the same reason, blocked publishers give their places to new connections (displace.go).
//
// Buffers and logs are divided in advance (sizes.go). Backlogs are not: one shard may use all that the
// others leave. Only when the node is nearly full, the shards above an equal share are short of room, and
// their leaders refuse publishes (decision.go). The other shards go on until the node's own limits are
// reached. A replica that is alone on its node has everything, and never gets a shortage for its backlog.
// Before a shortage or an alarm, a leader stops only the publishers of large queues (room.go).
//
// The package measures nothing. Start reading at Budget, then Pool, Share and decide.
package budget

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

// Budget has the pools of a node and the shares of its replicas. Its methods may be called from any goroutine.
type Budget struct {
	Options

	Connections Pool // connections, channels and consumers, also idle ones
	Publishes   Pool // messages from AMQP clients, until they are answered, which an alarm delays
	Requests    Pool // frames and HTTP bodies, which are refused rather than kept
	Outputs     Pool // messages that are assigned to clients and wait for room in Deliveries
	Deliveries  Pool // messages for clients, until the socket has taken them
	Letters     Pool // dead letters that the node forwards
	Compression Pool // encoders, decoders and buffers of the connections to other nodes
	Filters     Pool // the parsed subscriptions of SNS topics, a cache

	// Large messages have their own pools, so that no small one waits behind them.
	LargeIn    Pool // from before they are read until they are answered
	LargeOut   Pool // from before they are loaded until the socket has taken them
	LargeReads Pool // that the node reads for itself or for another node; no slow client holds them

	displacer atomic.Pointer[Displacer]
	displaced atomic.Bool // since the last NoteHeap

	mu       sync.Mutex               // held by writers of shares, of the decision, and of a share's usage and sizes
	shares   atomic.Pointer[[]*Share] // replaced, never changed
	decision atomic.Pointer[decision]
}

// Options are the limits of a node.
type Options struct {
	Memory   int64 // limit of the node; 0: none
	FillDisk bool  // the node has no disk alarm, so no shard leaves room to the others
}

// The parts of the memory limit that the pools have.
const (
	connectionsPart = 2
	transitPart     = 8  // each of Publishes, Deliveries, LargeIn and LargeOut
	briefPart       = 16 // each of Requests, Outputs, Compression and Filters
	lettersPart     = 32 // each of Letters and LargeReads
	// latePart is kept for the connections that come when the node is full.
	latePart = 32

	poolMin = 8 << 20
	// assumedMemory sizes the pools for messages of a node without a limit.
	assumedMemory = 8 << 30
)

// New returns a budget without replicas.
func New(o Options) *Budget {
	b := &Budget{Options: o}
	b.shares.Store(new([]*Share))
	memory := cmp.Or(o.Memory, assumedMemory)
	b.Connections.setLimit(cmp.Or(o.Memory/connectionsPart, plenty))
	b.Publishes.setLimit(max(memory/transitPart, poolMin))
	b.Deliveries.setLimit(max(memory/transitPart, poolMin))
	b.LargeIn.setLimit(max(memory/transitPart, poolMin))
	b.LargeOut.setLimit(max(memory/transitPart, poolMin))
	b.Requests.setLimit(max(memory/briefPart, poolMin))
	b.Outputs.setLimit(max(memory/briefPart, poolMin))
	b.Filters.setLimit(max(memory/briefPart, poolMin))
	b.Compression.setLimit(max(memory/briefPart, 2*poolMin))
	b.LargeReads.setLimit(max(memory/lettersPart, poolMin))
	b.Letters.setLimit(max(memory/lettersPart, poolMin))
	b.decision.Store(&decision{heapState{idsLeft: plenty, steady: steadyMax}, connectionsState{limit: b.Connections.Limit()}, map[*Share]*replicaState{}})
	return b
}

// Pools returns the pools by name.
func (b *Budget) Pools() map[string]*Pool {
	return map[string]*Pool{
		"connections": &b.Connections, "publishes": &b.Publishes, "requests": &b.Requests,
		"outputs": &b.Outputs, "deliveries": &b.Deliveries, "letters": &b.Letters, "compression": &b.Compression,
		"large_in": &b.LargeIn, "large_out": &b.LargeOut, "large_reads": &b.LargeReads, "filters": &b.Filters,
	}
}

func (b *Budget) all() []*Share { return *b.shares.Load() }

// Replicas returns the number of replicas that have joined.
func (b *Budget) Replicas() int { return len(b.all()) }

// Of returns the share of a group, or nil if the node has no replica of it.
func (b *Budget) Of(group uint32) *Share {
	for _, s := range b.all() {
		if s.group == group {
			return s
		}
	}
	return nil
}

// Shortage returns why this node, as the leader of a group, must refuse publishes.
func (b *Budget) Shortage(group uint32) Shortage {
	if s := b.Of(group); s != nil {
		return s.Own() | Shortage(s.others.Load())
	}
	return 0
}

func (b *Budget) change(f func([]*Share) []*Share) {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := f(slices.Clone(b.all()))
	b.shares.Store(&all)
	for _, s := range all {
		s.resize()
	}
}

// Share is the part of a Budget that one replica has. Update must be called from one goroutine, the other
// methods from any.
type Share struct {
	of       *Budget
	group    uint32
	inMemory bool  // its log is
	alone    Sizes // of the only replica of a node

	sizes atomic.Pointer[Sizes]
	usage atomic.Pointer[Usage]

	logFull atomic.Bool
	written atomic.Int64 // see Mark

	// The reports of the other nodes, while this node leads.
	others     atomic.Uint32 // a Shortage
	othersHeap atomic.Int64  // see HeapCapacity
	othersRoom atomic.Pointer[measured]
	lowNodes   atomic.Pointer[[]string] // see LowNodes
}

// NewShare returns the share of a replica, which would have the given sizes if it were alone. The other
// replicas get less from Join until Leave.
func (b *Budget) NewShare(group uint32, inMemory bool, alone Sizes) *Share {
	s := &Share{of: b, group: group, inMemory: inMemory, alone: alone}
	s.usage.Store(&Usage{FreeDisk: plenty})
	s.othersRoom.Store(&unmeasured)
	s.SetLowNodes(nil)
	s.resize()
	return s
}

// Join adds the share to its budget.
func (s *Share) Join() {
	s.of.change(func(all []*Share) []*Share { return append(all, s) })
}

// Leave gives the share back.
func (s *Share) Leave() {
	s.of.change(func(all []*Share) []*Share {
		d := *s.of.decision.Load()
		d.replicas = maps.Clone(d.replicas)
		delete(d.replicas, s)
		s.of.decision.Store(&d)
		return slices.DeleteFunc(all, func(x *Share) bool { return x == s })
	})
}

// Alone reports whether the node has no other replica.
func (s *Share) Alone() bool { return s.of.Replicas() <= 1 }

// Usage returns the argument of the last Update.
func (s *Share) Usage() Usage { return *s.usage.Load() }
