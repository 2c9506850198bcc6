package budget

import (
	"math"
	"strings"
	"time"
)

// Shortage is a set of reasons for which the leader of a shard refuses publishes. Nodes send it to each
// other, so the values must not change.
type Shortage uint8

// The reasons.
const (
	Backlog   Shortage = 1 << iota // the messages of all shards need too much memory beside their bodies
	Memory                         // the bodies in memory, or all live data of the process, are too large
	Disk                           // the disk is nearly full
	Snapshots                      // the log in memory is full, because snapshots are too slow
)

// OfMemory are the reasons for which a node would run out of memory. Any replica's count, whereas the
// others count only on the leader and on voters that it needs for a majority.
const OfMemory = Backlog | Memory

func (x Shortage) String() string {
	var names []string
	for i, name := range [...]string{"backlog", "memory", "disk", "snapshots"} {
		if x&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ",")
}

// Usage is what a replica uses, in bytes.
type Usage struct {
	Messages  int64 // memory of the messages beside their bodies
	Histories int64 // memory of their failed attempts, in addition
	Ahead     int64 // the part of Histories that is kept free for dead letters, and is not on the heap yet
	Queues    int64 // memory of the queues without their messages
	Bodies    int64 // bodies in memory
	Stored    int64 // what the backlog needs on the disk
	FreeDisk  int64 // of the whole node, before its disk alarm
}

// MessagesPart is the part of the memory limit that message bodies may take, and that messages may take
// beside their bodies. Mostly the bodies are in files, so that a quarter of the limit is left for frames,
// entries, logs and the runtime.
const MessagesPart = 2

// plenty is more room than any disk has, and small enough for sums.
const plenty = math.MaxInt64 / 4

// Heap is a sample of the memory of the process, in bytes.
type Heap struct {
	Live, Limit int64
	Counted     int64 // the part of Live that messages, histories and deduplication IDs take
	IDs         int64 // the part of Counted that the IDs take
	Early       bool  // it is taken between two regular samples, because of HeapSteady
}

// Update records what the replica uses, and decides on its shortage. It returns when to call it again.
func (s *Share) Update(u Usage) time.Duration {
	u.FreeDisk = min(u.FreeDisk, plenty)
	s.of.mu.Lock()
	defer s.of.mu.Unlock()
	s.usage.Store(&u)
	s.resize()
	return s.of.publish(measurements{updated: &replicaUsage{s, u}, mark: s.Mark()}).of(s).wait
}

// NoteHeap records a sample of the heap, and reports whether all shards must refuse publishes. Only one goroutine
// may call it.
func (b *Budget) NoteHeap(h Heap) (full bool) {
	m := measurements{heap: &h, connections: b.Connections.Used(), resting: b.Publishes.Resting()+b.LargeIn.Resting() > 0,
		displaced: b.displaced.Swap(false)}
	b.mu.Lock()
	d := b.publish(m)
	b.mu.Unlock()
	if d.connections.limit != b.Connections.Limit() {
		b.Connections.setLimit(d.connections.limit)
	}
	return d.heap.stopsAll
}

// publish adds the usage of all replicas to m, and replaces the decision. The caller holds mu.
func (b *Budget) publish(m measurements) *decision {
	m.Options, m.joined = b.Options, make([]replicaUsage, b.Replicas())
	for i, s := range b.all() {
		m.joined[i] = replicaUsage{s, s.Usage()}
	}
	d := decide(b.decision.Load(), m)
	b.decision.Store(d)
	return d
}

// decided returns the replica's part of the last decision.
func (s *Share) decided() *replicaState { return s.of.decision.Load().of(s) }

// HeapSteady returns how soon the heap could reach its alarm. It must be sampled again by then.
func (b *Budget) HeapSteady() time.Duration { return b.decision.Load().heap.steady }

// HeapHigh reports whether the live heap is near its limit.
func (b *Budget) HeapHigh() bool { return b.decision.Load().heap.high.on() }

// stored returns what all backlogs need on the disk.
func (b *Budget) stored() (sum int64) {
	for _, x := range b.all() {
		sum += x.usage.Load().Stored
	}
	return sum
}

// FreeDisk returns how much of the node's room before its disk alarm this replica may use.
func (s *Share) FreeDisk(nodeFreeDisk int64) int64 {
	return s.of.usableDisk(nodeFreeDisk, s.Usage().Stored, s.of.stored(), s.of.Replicas())
}

// SetLogFull records whether the log in memory has reached Sizes.LogMax.
func (s *Share) SetLogFull(full bool) { s.logFull.Store(full) }

// SetOthers records the shortage on other nodes that counts for this leader, and returns the one before.
func (s *Share) SetOthers(x Shortage) (before Shortage) { return Shortage(s.others.Swap(uint32(x))) }

// Own returns the shortage of the replica on this node.
func (s *Share) Own() Shortage {
	x := s.decided().shortage
	if s.logFull.Load() {
		x |= Snapshots
	}
	return x
}

// Steady returns how soon a shortage of memory could begin or end. A leader must ask again by then.
func (s *Share) Steady() time.Duration {
	if s.logFull.Load() {
		return updateShort
	}
	return s.decided().steady
}

// HeapShort reports whether the live heap has passed the point at which large queues are held.
func (b *Budget) HeapShort() bool { return b.decision.Load().heap.short.on() }
