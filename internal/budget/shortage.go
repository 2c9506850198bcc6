package budget

import (
	"math"
	"slices"
	"strings"
	"sync/atomic"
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
	Bodies    int64 // bodies in memory
	Stored    int64 // what the backlog needs on the disk
	FreeDisk  int64 // of the whole node, before its disk alarm
}

// MessagesPart is the part of the memory limit that message bodies may take, and that messages may take
// beside their bodies. Mostly the bodies are in files, so that a quarter of the limit is left for frames,
// entries, logs and the runtime.
const MessagesPart = 2

const (
	// Shards above an equal share leave one part in headroomPart of the disk to the others, up to headroomMax.
	headroomPart = 8
	headroomMax  = 1 << 30

	plenty = math.MaxInt64 / 4 // more room than any disk has, and small enough for sums

	// A replica is measured every updateMax, and more often if publishes could use up its room meanwhile.
	updateMin   = 20 * time.Millisecond
	updateShort = 100 * time.Millisecond // while the node is short of memory
	updateMax   = 500 * time.Millisecond
	steadyMax   = time.Minute

	// Bytes a second. Bodies leave the memory as they come, so it fills more slowly.
	diskFillRate   = 2 << 30
	memoryFillRate = 512 << 20
)

// Update records what the replica uses, and decides on its shortage. It returns when to call it again.
func (s *Share) Update(u Usage) time.Duration {
	u.FreeDisk = min(u.FreeDisk, plenty)
	s.usage.Store(&u)
	s.of.mu.Lock() // so that the sizes after a Join are not overwritten
	s.resize()
	s.of.mu.Unlock()
	was, room := Shortage(s.backlog.Load()), s.FreeDisk(u.FreeDisk)
	is, steady, own := Shortage(0), steadyMax, measured{s.Mark(), room, unmeasured.memory}
	if !s.Alone() {
		is, steady, own.memory = s.memoryShortage(was)
		own.disk -= s.headroom(u.FreeDisk) / 8 // a shortage lasts until so much is free
		if !s.of.FillDisk && (room == 0 || (was&Disk != 0 && own.disk < 0)) {
			is |= Disk
		}
	}
	s.ownRoom.Store(&own)
	s.backlog.Store(uint32(is))
	s.steady.Store(int64(steady))
	wait := min(steady, updateMax, s.of.HeapSteady())
	if room > 0 {
		wait = min(wait, timeToFill(room, diskFillRate))
	}
	return wait
}

func timeToFill(room, rate int64) time.Duration {
	return max(time.Duration(min(float64(room)/float64(rate), steadyMax.Seconds())*float64(time.Second)), updateMin)
}

// memoryShortage returns the reasons in OfMemory, how soon they could change, and the room for messages.
func (s *Share) memoryShortage(was Shortage) (is Shortage, steady time.Duration, room Room) {
	b, all := s.of, s.of.all()
	if b.Memory == 0 || len(all) == 0 {
		return 0, steadyMax, unmeasured.memory
	}
	own, limit, replicas := s.usage.Load(), b.Memory/MessagesPart, int64(len(all))
	unused := limit
	// left returns how much this replica may still use before a mark.
	left := func(mark int64, of func(*Usage) int64) int64 {
		var small, large int64
		for _, x := range all {
			if used := of(x.usage.Load()); used < mark/replicas {
				small += used
			} else {
				large += used
			}
		}
		unused = min(unused, limit-small-large)
		// Up to an equal share, the small ones get a further quarter, even if the large ones grew past the mark
		// before their leaders knew.
		return max(mark-small-large, min(mark/replicas-of(own), mark+mark/4-small-min(large, mark)))
	}
	messages := func(u *Usage) int64 { return u.Messages }
	begins, ends := BacklogAlarm(limit)
	room = Room{max(0, left(ends, messages)), own.Messages, limit / reservePart}
	if left(begins, messages) <= 0 || (was&Backlog != 0 && room.Free == 0) {
		is |= Backlog
	}
	room = room.LessHistories(max(0, room.Free-left(ends, func(u *Usage) int64 { return u.Messages + u.Histories })))
	mark := limit
	if was&Memory != 0 { // it lasts until an eighth is free again
		mark -= limit / 8
	}
	large := own.Messages+own.Bodies >= mark/replicas
	if left(mark, func(u *Usage) int64 { return u.Bodies }) <= 0 || b.heapFull.Load() || b.idsFull.Load() || (b.heapHigh.Load() && large) {
		is |= Memory
	}
	if is != 0 || unused <= 0 || b.heapHigh.Load() {
		return is, updateShort, room
	}
	return is, timeToFill(unused, memoryFillRate), room
}

// restSamples is the number of regular samples of the heap that outlast a snapshot.
const restSamples = 60

// Heap is a sample of the memory of the process, in bytes.
type Heap struct {
	Live, Limit int64
	Counted     int64 // the part of Live that messages, histories and deduplication IDs take
	IDs         int64 // the part of Counted that the IDs take
	Early       bool  // it is taken between two regular samples, because of HeapSteady
}

// IDsCopy returns the memory that deduplication IDs need in addition if some change during a snapshot. They are
// in random order, so a few changes copy all of them.
func IDsCopy(ids int64) int64 { return ids / 8 * 5 }

// HeapSteady returns how soon the heap could reach its alarm. It must be sampled again by then.
func (b *Budget) HeapSteady() time.Duration { return time.Duration(b.heapSteady.Load()) }

// NoteHeap records the live heap of the process and its limit. It reports whether all shards must refuse
// publishes: from three quarters of the limit on. With several replicas, only those above an equal share
// must then, and all from seven eighths on. Each lasts until a sixteenth of the limit is free again, which a
// held backlog leaves. All must refuse them too if the copy of the IDs would pass seven eighths. Only one goroutine may call it.
func (b *Budget) NoteHeap(h Heap) (full bool) {
	live, limit := h.Live, h.Limit
	// The rest of the heap counts with its lowest recent size, which is without the copies of a snapshot.
	if !h.Early {
		b.rests = append(b.rests[max(0, len(b.rests)+1-restSamples):], live-h.Counted)
	}
	settled := min(live, h.Counted+slices.Min(b.rests))
	stopsAll, copyMark := limit-limit/4, limit-limit/8
	if b.Replicas() > 1 {
		stopsAll, copyMark = limit-limit/8, limit-limit/8+limit/32
	}
	b.ids.Store(h.IDs)
	b.heapLeft.Store(max(0, stopsAll-settled))
	withCopy := settled + IDsCopy(h.IDs)
	left := min(limit-limit/4-live, copyMark-withCopy)
	hold := func(on *atomic.Bool, live, mark int64) bool {
		is := live >= mark || (on.Load() && live >= mark-limit/16)
		on.Store(is)
		return is
	}
	wasHigh := b.heapHigh.Load()
	var messages int64
	for _, s := range b.all() {
		u := s.usage.Load()
		fills := u.Messages + left
		s.ownHeap.Store(max(1, fills+u.Histories-u.Ahead))
		s.fillsHeap.Store(fills)
		messages += u.Messages
	}
	if b.Memory > 0 && !wasHigh && !h.Early {
		// Connections get the memory that is free below the alarm, and a reserve that is not renewed during it.
		free, most := limit-limit/4-live, b.Memory/connectionsPart
		// The blocked publishers of a large backlog must not raise the alarm, so they are displaced earlier. With
		// the reserve, they leave an eighth for the copies of large messages that others publish.
		blocked := b.displaced.Swap(false) || b.Publishes.Resting()+b.LargeIn.Resting() > 0
		if blocked && b.weighsOnHeap(messages) {
			if free -= limit/8 + b.Memory/latePart; free <= 0 {
				most = b.Connections.Limit()
			}
		}
		room := b.Connections.Used() + max(0, free) + b.Memory/latePart
		b.Connections.setLimit(min(room+room/7, most)) // a pool keeps its last eighth back
	}
	hold(&b.heapShort, live, limit-limit/4-limit/16)
	high, full := hold(&b.heapHigh, live, limit-limit/4), hold(&b.heapFull, live, limit-limit/8)
	full = hold(&b.idsFull, withCopy, copyMark) || full || (high && b.Replicas() <= 1)
	steady := timeToFill(left, memoryFillRate)
	if full {
		steady = updateShort
	}
	b.heapSteady.Store(int64(steady))
	return full
}

// stored returns what all backlogs need on the disk.
func (b *Budget) stored() (sum int64) {
	for _, x := range b.all() {
		sum += x.usage.Load().Stored
	}
	return sum
}

func (s *Share) headroom(nodeFreeDisk int64) int64 {
	return min((s.of.stored()+nodeFreeDisk)/headroomPart, headroomMax)
}

// FreeDisk returns how much of the node's room before its disk alarm this replica may use. It may use all of
// it up to an equal share of what the backlogs can take.
func (s *Share) FreeDisk(nodeFreeDisk int64) int64 {
	replicas := int64(s.of.Replicas())
	if replicas <= 1 || nodeFreeDisk >= plenty || s.of.FillDisk {
		return nodeFreeDisk
	}
	share := (s.of.stored() + nodeFreeDisk) / replicas
	return max(0, nodeFreeDisk-s.headroom(nodeFreeDisk), min(nodeFreeDisk, share-s.usage.Load().Stored))
}

// SetLogFull records whether the log in memory has reached Sizes.LogMax.
func (s *Share) SetLogFull(full bool) { s.logFull.Store(full) }

// SetOthers records the shortage on other nodes that counts for this leader, and returns the one before.
func (s *Share) SetOthers(x Shortage) (before Shortage) { return Shortage(s.others.Swap(uint32(x))) }

// Own returns the shortage of the replica on this node.
func (s *Share) Own() Shortage {
	x := Shortage(s.backlog.Load())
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
	return time.Duration(s.steady.Load())
}
