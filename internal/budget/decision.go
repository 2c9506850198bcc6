package budget

import (
	"maps"
	"slices"
	"time"
)

// This file decides on the alarms, the room and the limit of connections. Its functions read only their arguments,
// and change none. docs/internals/memory.md has the table of the marks.

// heapMarks are the thresholds for the live heap of the process.
type heapMarks struct {
	short    int64 // leaked queues get no first message, and the trace and the log's cache shrink
	high     int64 // the shards above an equal share refuse publishes, and connections get no more memory
	full     int64 // all shards refuse publishes
	stopsAll int64 // the first mark at which all shards do: high for a single one, and otherwise full
	easing   int64 // each state ends at once when the heap is so far below its mark, see state
	copies   int64 // blocked publishers leave this free below high, for the large messages that others publish
}

func heapMarksOf(limit int64, replicas int) heapMarks {
	high, full := limit-limit/4, limit-limit/8
	m := heapMarks{short: high - limit/16, high: high, full: full, stopsAll: high, easing: limit / 16, copies: limit / 8}
	if replicas > 1 {
		m.stopsAll = full
	}
	return m
}

// messageMarks are the thresholds for the messages of all shards on a node with several.
type messageMarks struct {
	backlogBegins, backlogEnds int64 // for their memory beside the bodies
	bodiesBegin, bodiesEnd     int64 // for the bodies in memory
	reserve                    int64 // see Room
}

func messageMarksOf(limit int64) messageMarks {
	begins, ends := BacklogAlarm(limit)
	return messageMarks{backlogBegins: begins, backlogEnds: ends, bodiesBegin: limit, bodiesEnd: limit - limit/8, reserve: limit / reservePart}
}

const (
	// Shards below an equal share may pass a message mark by one part in smallShardsPart.
	smallShardsPart = 4

	// Shards above an equal share leave one part in headroomPart of the disk to the others, up to headroomMax.
	// Their shortage lasts until one part in diskEasingPart of that is free in addition.
	headroomPart   = 8
	headroomMax    = 1 << 30
	diskEasingPart = 8

	// From one part in weighsPart of the memory limit on, messages are held for a full heap.
	weighsPart = 16

	// Queues in use need queueWorkTimes their own memory in addition. At most one part in queueWorkPart is kept for that.
	queueWorkTimes = 2
	queueWorkPart  = 12

	// Large backlogs leave one part in idsMarginPart of the deduplication IDs free. IDs stay when their messages
	// are gone, so acks alone would not bring a heap back from a peak.
	idsMarginPart = 8

	// restSamples is the number of regular samples of the heap that outlast a snapshot.
	restSamples = 60
	// A sample is outdated once the counted memory has grown by this part of the limit, because buffers grow with it.
	restGrowthPart = 8

	// easingSamples is the number of regular samples below a mark after which its state ends.
	easingSamples = 4

	// A replica is measured every updateMax, and more often if publishes could use up its room meanwhile.
	updateMin   = 20 * time.Millisecond
	updateShort = 100 * time.Millisecond // while the node is short of memory
	updateMax   = 500 * time.Millisecond
	steadyMax   = time.Minute

	// Bytes a second. Bodies leave the memory as they come, so it fills more slowly.
	diskFillRate   = 2 << 30
	memoryFillRate = 512 << 20
)

// measurements are the input of a decision. Either heap or updated is new.
type measurements struct {
	Options
	joined []replicaUsage

	heap        *Heap
	connections int64 // the memory that they use
	resting     bool  // a blocked publish waits
	displaced   bool  // a blocked publisher was closed since the last sample of the heap

	updated *replicaUsage
	mark    int64 // of the updated replica, see Share.Mark
}

type replicaUsage struct {
	share *Share // only a key
	Usage
}

// decision is what follows from the measurements so far. It never changes once it is published.
type decision struct {
	heap        heapState
	connections connectionsState
	replicas    map[*Share]*replicaState
}

// state says whether the heap has reached a mark: it counts the regular samples for which that still lasts. So it does
// not flicker, and a brief peak leaves no lasting alarm in a heap that rests just below the mark.
type state int

func (s state) on() bool { return s > 0 }

type heapState struct {
	short, high, full state // see heapMarks
	stopsAll          bool

	left    int64 // before the first alarm
	ids     int64 // see Share.IDs
	idsLeft int64
	steady  time.Duration // see Budget.HeapSteady
	recent  []Heap        // the last regular samples
}

type connectionsState struct {
	limit     int64
	used      int64 // at the last sample of the heap
	displaced bool  // since the limit was set; that may have hit the only connection whose publish rested
}

type replicaState struct {
	// As of its last Update.
	shortage Shortage
	room     measured
	steady   time.Duration // see Share.Steady
	wait     time.Duration // until the next Update

	// As of the last sample of the heap.
	fillsHeap    int64 // the memory of its messages at which the heap's alarm would begin, less the margin for IDs
	heapCapacity int64 // see Share.HeapCapacity
}

var undecided = replicaState{room: unmeasured, steady: updateShort, fillsHeap: plenty}

// of returns the state of a replica.
func (d *decision) of(s *Share) *replicaState {
	if r := d.replicas[s]; r != nil {
		return r
	}
	return &undecided
}

// decide returns the decision that follows from the last one and new measurements. Each part is renewed only by its
// own measurement: newer counts beside an older heap would show room that is not there.
func decide(last *decision, m measurements) *decision {
	next := &decision{last.heap, last.connections, maps.Clone(last.replicas)}
	if m.updated != nil {
		next.replicas[m.updated.share] = m.replicaAfter(*last.of(m.updated.share), last.heap)
	}
	if m.heap != nil {
		marks := heapMarksOf(m.heap.Limit, len(m.joined))
		next.heap = m.heapAfter(last.heap, marks)
		next.connections = m.connectionsAfter(last.connections, last.heap.high.on(), marks)
		for _, x := range m.joined {
			r := *last.of(x.share)
			r.fillsHeap = x.Messages + next.heap.left - m.heap.IDs/idsMarginPart
			r.heapCapacity = max(1, r.fillsHeap+x.Histories-x.Ahead-m.queueWork(x.Usage))
			next.replicas[x.share] = &r
		}
	}
	return next
}

// heapAfter returns the state of the heap after a new sample.
func (m *measurements) heapAfter(last heapState, marks heapMarks) heapState {
	h, recent := m.heap, last.recent
	if !h.Early {
		recent = slices.Concat(recent[max(0, len(recent)+1-restSamples):], []Heap{*h})
	}
	settled := h.Live // without the copies of a snapshot, so the rest counts with its lowest recent size
	for _, old := range recent {
		if grown := h.Counted - old.Counted; grown < h.Limit/restGrowthPart {
			settled = min(settled, old.Live+grown)
		}
	}

	reaches := func(was state, size, mark int64) state {
		switch {
		case size >= mark:
			return easingSamples
		case size < mark-marks.easing:
			return 0
		case h.Early:
			return was
		}
		return max(0, was-1)
	}
	next := heapState{
		short:   reaches(last.short, h.Live, marks.short),
		high:    reaches(last.high, h.Live, marks.high),
		full:    reaches(last.full, h.Live, marks.full),
		left:    marks.high - h.Live,
		ids:     h.IDs,
		idsLeft: max(0, marks.stopsAll-settled),
		steady:  updateShort,
		recent:  recent,
	}
	next.stopsAll = next.full.on() || (next.high.on() && m.alone())
	if !next.stopsAll {
		next.steady = timeToFill(next.left, memoryFillRate)
	}
	return next
}

// connectionsAfter gives connections the memory that is free below the heap's alarm, and a reserve for late ones.
// That reserve is renewed only by a regular sample, and not during the alarm. An early sample only lowers the limit,
// because messages may have taken the free memory.
func (m *measurements) connectionsAfter(last connectionsState, wasHigh bool, marks heapMarks) connectionsState {
	displaced := last.displaced || m.displaced
	if m.Memory == 0 || wasHigh {
		return connectionsState{last.limit, m.connections, displaced}
	}
	free, late, most := marks.high-m.heap.Live, m.Memory/latePart, m.Memory/connectionsPart
	// The blocked publishers of a large backlog must not raise the alarm, so they are displaced earlier.
	if (displaced || m.resting) && m.weighsOnHeap(m.sum(messagesOf)) {
		if free -= marks.copies + late; free <= 0 {
			most = last.limit
		}
	}
	limit := min(limitFor(m.connections+max(0, free)+late), most)
	if m.heap.Early {
		return connectionsState{min(limit, last.limit), m.connections, displaced}
	}
	return connectionsState{limit: limit, used: m.connections}
}

// replicaAfter returns the state of the updated replica. The limits of its dispatcher and the node's own alarms
// suffice for a replica that is alone.
func (m *measurements) replicaAfter(r replicaState, heap heapState) *replicaState {
	was, own, stored := r.shortage, m.updated, m.sum(storedOf)
	free := m.usableDisk(own.FreeDisk, own.Stored, stored, len(m.joined))
	r.shortage, r.steady, r.room = 0, steadyMax, measured{m.mark, free, unmeasured.memory}
	if !m.alone() {
		if m.Memory > 0 {
			r.shortage, r.steady, r.room.memory = m.memoryShortage(was, heap)
		}
		r.room.disk -= headroom(own.FreeDisk, stored) / diskEasingPart
		if !m.FillDisk && (free == 0 || (was&Disk != 0 && r.room.disk < 0)) {
			r.shortage |= Disk
		}
	}
	r.wait = min(r.steady, updateMax, heap.steady)
	if free > 0 {
		r.wait = min(r.wait, timeToFill(free, diskFillRate))
	}
	return &r
}

// memoryShortage returns the updated replica's reasons in OfMemory, how soon they could change, and its room.
func (m *measurements) memoryShortage(was Shortage, heap heapState) (is Shortage, steady time.Duration, room Room) {
	own, limit := m.updated, m.Memory/MessagesPart
	marks := messageMarksOf(limit)

	room = Room{max(0, m.left(marks.backlogEnds, messagesOf)), own.Messages, marks.reserve}
	if m.left(marks.backlogBegins, messagesOf) <= 0 || (was&Backlog != 0 && room.Free == 0) {
		is |= Backlog
	}
	room = room.LessHistories(max(0, room.Free-m.left(marks.backlogEnds, withHistoriesOf)))

	bodiesMark := marks.bodiesBegin
	if was&Memory != 0 {
		bodiesMark = marks.bodiesEnd
	}
	large := own.Messages+own.Bodies >= m.equalShare(bodiesMark)
	if m.left(bodiesMark, bodiesOf) <= 0 || heap.full.on() || (heap.high.on() && large) {
		is |= Memory
	}

	unused := limit - max(m.sum(withHistoriesOf), m.sum(bodiesOf))
	if is != 0 || unused <= 0 || heap.high.on() {
		return is, updateShort, room
	}
	return is, timeToFill(unused, memoryFillRate), room
}

// left returns how much the updated replica may still use before a mark for all replicas.
func (m *measurements) left(mark int64, of func(Usage) int64) int64 {
	var small, large int64
	for _, x := range m.joined {
		if used := of(x.Usage); used < m.equalShare(mark) {
			small += used
		} else {
			large += used
		}
	}
	// The small ones get their part even if the large ones grew past the mark before their leaders knew.
	forSmall := mark + mark/smallShardsPart - small - min(large, mark)
	return max(mark-small-large, min(m.equalShare(mark)-of(m.updated.Usage), forSmall))
}

func (m *measurements) alone() bool                 { return len(m.joined) <= 1 }
func (m *measurements) equalShare(mark int64) int64 { return mark / int64(len(m.joined)) }

func (m *measurements) sum(of func(Usage) int64) (sum int64) {
	for _, x := range m.joined {
		sum += of(x.Usage)
	}
	return sum
}

func messagesOf(u Usage) int64      { return u.Messages }
func withHistoriesOf(u Usage) int64 { return u.Messages + u.Histories }
func bodiesOf(u Usage) int64        { return u.Bodies }
func storedOf(u Usage) int64        { return u.Stored }

// usableDisk returns the part of a node's free disk space that a replica may use. The replica stores own bytes, and
// the node all bytes. A replica above an equal share must leave the headroom to the others.
func (o Options) usableDisk(free, own, all int64, replicas int) int64 {
	if replicas <= 1 || free >= plenty || o.FillDisk {
		return free
	}
	return max(0, free-headroom(free, all), min(free, (all+free)/int64(replicas)-own))
}

// headroom returns the disk space that large shards leave to the others.
func headroom(free, stored int64) int64 { return min((stored+free)/headroomPart, headroomMax) }

// queueWork returns the heap that large backlogs and failures leave to the queues themselves. Once these are used,
// a snapshot copies them, and the console and the doors keep a record of each.
func (o Options) queueWork(u Usage) int64 {
	return min(queueWorkTimes*u.Queues, o.Memory/queueWorkPart)
}

// weighsOnHeap reports whether messages take so much memory that a full heap is their doing too.
func (o Options) weighsOnHeap(messages int64) bool {
	return o.Memory > 0 && messages >= o.Memory/weighsPart
}

func timeToFill(room, rate int64) time.Duration {
	return max(time.Duration(min(float64(room)/float64(rate), steadyMax.Seconds())*float64(time.Second)), updateMin)
}
