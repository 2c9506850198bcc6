package broker

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/slowdisk"
)

// sampleEvery is how often the alarms are checked.
const sampleEvery = 500 * time.Millisecond

// monitor regularly checks whether this node is short of memory or disk space, or is behind its log. Each of
// these is an alarm: while the leader of a shard has one, its dispatcher refuses publishes. A warning
// (warning.go) refuses nothing. For both, the monitor tries to move leadership to a healthier node
// (relieve.go).
//
// Three goroutines do the checks: watchPressure, watchDisk and watchHealth. They store the results in atomic
// fields, so that a dispatcher can read them at once. The alarms for disk space and lag end only when the
// shortage has clearly eased, so that they do not flicker (hold).
type monitor struct {
	o        *Options
	log      *slog.Logger
	now      func() int64
	replicas *replicas

	diskFree, diskMinimum prometheus.Gauge // the free space, and that below which the alarm begins

	// As of the last check.
	diskLow, heapFull, filesLow atomic.Bool

	cpuWait atomic.Int64 // moving average of how late the checks begin, in ns; busy processors make writes look slow
}

// replicaHealth is what the monitor knows about one replica.
type replicaHealth struct {
	lagging  atomic.Bool  // the state is far behind the log, at the last check
	slow     atomic.Bool  // writes to the log are slow, at the last check
	relieved atomic.Int64 // broker time of the last transfer of leadership because of an alarm or warning, from or to this node; 0: never

	disk slowdisk.Comparison // compares this node's disk with those of others; used by watchHealth

	// As of the last log line; used by watchPressure.
	bodiesFull    atomic.Bool
	backlogLogged bool
}

// shortageAlarms has the alarm for each reason of a shortage.
var shortageAlarms = [...]struct {
	reason budget.Shortage
	alarm  dispatch.Alarms
}{
	{budget.Backlog, dispatch.AlarmBacklog}, {budget.Memory, dispatch.AlarmMemory},
	{budget.Disk, dispatch.AlarmDisk}, {budget.Snapshots, dispatch.AlarmSnapshots},
}

// alarms returns the alarms of a replica that do not depend on its messages. It returns at once.
func (m *monitor) alarms(rep *replica) (on dispatch.Alarms) {
	short := m.o.Budget.Shortage(rep.id)
	for _, x := range shortageAlarms {
		if short&x.reason != 0 {
			on |= x.alarm
		}
	}
	// AlarmShared is no alarm. It only changes the texts of the others, to say that they are about this shard's
	// share of a node. It is set for a shortage of memory, which may be on another node, because any replica of the
	// shard can report it. It is also set for any shortage if this node divides its resources among several replicas.
	if short&budget.OfMemory != 0 || (short != 0 && m.o.Budget.Replicas() > 1) {
		on |= dispatch.AlarmShared
	}
	if m.heapFull.Load() {
		on |= dispatch.AlarmMemory
	}
	if m.diskLow.Load() {
		on |= dispatch.AlarmDisk
	}
	if rep.health.lagging.Load() {
		on |= dispatch.AlarmLag
	}
	return on
}

func alarmNames(on dispatch.Alarms) (names []string) {
	for _, k := range dispatch.AlarmKinds {
		if on&k.Alarm != 0 {
			names = append(names, k.Name)
		}
	}
	return names
}

// watchPressure checks the conditions for alarms and warnings regularly.
func (m *monitor) watchPressure(ctx context.Context) {
	tick := time.NewTicker(sampleEvery)
	defer tick.Stop()
	for n := 0; ; n++ {
		m.sampleHeap(false)
		// The open files are counted less often.
		if n%int(sampleFilesEvery/sampleEvery) == 0 {
			m.sampleFiles()
		}
		for _, rep := range m.replicas.all() {
			status := rep.dispatcher.Status()
			m.logBodies(rep, status.BodyBytes)
			m.logBacklog(rep, &status)
			m.sampleLag(rep)
			rep.sampleQueues()
			// These two are no alarms, but need a regular call too: one logs dropped messages, the other notes
			// when leases began.
			rep.drops.sample(rep.group, m.log, m.now(), false)
			rep.leases.sample(rep.group)
		}
		if !m.awaitTick(ctx, tick) {
			for _, rep := range m.replicas.all() {
				rep.drops.sample(rep.group, m.log, m.now(), true) // true: the last call, so log the remaining drops now
			}
			return
		}
	}
}

// awaitTick waits for the next regular check, and returns false if ctx ends first. Meanwhile it samples a heap that
// could reach its alarm sooner.
func (m *monitor) awaitTick(ctx context.Context, tick *time.Ticker) bool {
	for {
		var early <-chan time.Time
		if wait := m.o.Budget.HeapSteady(); wait < sampleEvery {
			early = time.After(wait)
		}
		select {
		case <-early:
			m.sampleHeap(true)
		case due := <-tick.C:
			m.sampleCPUWait(time.Since(due))
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// sampleHeap checks the memory of the whole process. Bodies are only a part of it: queues,
// sessions and the histories of dead letters also need memory.
func (m *monitor) sampleHeap(early bool) {
	if m.o.Heap != nil { // nil: the heap is not watched
		m.noteHeap(m.o.Heap, early)
	}
}

func (m *monitor) noteHeap(measure func(counted, queues int64) (live, limit int64), early bool) {
	h := budget.Heap{Early: early}
	var queues int64
	for _, rep := range m.replicas.all() {
		rep.group.View(func(s fsm.View) {
			h.Counted += int64(s.MessageMemory() + s.HistoryMemory() + s.IDMemory())
			h.IDs += int64(s.IDMemory())
			queues += s.QueueMemory()
		})
	}
	// Holds leave room for the copies of queues. Only IDs, which no hold may cover, can take that room.
	h.Live, h.Limit = measure(h.Counted, min(queues, h.IDs))
	if is := m.o.Budget.NoteHeap(h); m.heapFull.Swap(is) != is {
		m.log.Warn("memory alarm", "on", is, "live_bytes", h.Live, "limit_bytes", h.Limit, "dedup_id_bytes", h.IDs)
	}
}

// hold sets an alarm or warning that begins under one condition and lasts as long as
// another, weaker one holds, so that it does not flicker.
func hold(on *atomic.Bool, begins, lasts bool) (is, changed bool) {
	was := on.Load()
	is = begins || (was && lasts)
	on.Store(is)
	return is, is != was
}

// The disk is checked again before publishes at fillRate could have reached the alarm.
const (
	fillRate      = 2 << 30 // bytes a second; a message is written to the log and to a body file
	sampleDiskMin = 10 * time.Millisecond
)

// watchDisk checks the free disk space, the more often the closer the alarm is.
func (m *monitor) watchDisk(ctx context.Context) {
	for m.o.Disk != nil { // nil: the disk is not watched
		wait := sampleEvery
		// Wait as long as filling the headroom would take. If that is a second or more, the usual pause is short
		// enough. For example, with 256 MiB of headroom the next check is after 125 ms.
		if headroom := m.sampleDisk(); headroom > 0 && headroom < fillRate {
			wait = min(max(time.Duration(headroom)*time.Second/fillRate, sampleDiskMin), sampleEvery)
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return
		}
	}
}

// sampleDisk sets the disk alarm. It returns how many bytes can be written before the alarm begins,
// or 0 if the alarm is on or the free space is unknown.
func (m *monitor) sampleDisk() (headroom uint64) {
	free, low, err := m.o.Disk()
	if err != nil {
		m.log.Warn("the disk's free space is not known", "err", err)
		return 0
	}
	m.diskFree.Set(float64(free))
	m.diskMinimum.Set(float64(low))
	// The alarm ends only when the free space is an eighth above its threshold.
	is, changed := hold(&m.diskLow, free < low, free < low+low/8)
	if changed {
		m.log.Warn("disk alarm", "on", is, "free_bytes", free, "low_bytes", low)
	}
	if is {
		return 0
	}
	return free - low + 1 // the alarm begins below low, so this is never 0
}

// sampleLag sets the alarm for a replica with more than LagMax unapplied entries, until it has at most half of
// that.
func (m *monitor) sampleLag(rep *replica) {
	lag, bound := rep.group.Lag(), uint64(m.o.LagMax)
	if is, changed := hold(&rep.health.lagging, lag > bound, lag > bound/2); changed {
		m.log.Warn("log lag alarm", "group", rep.id, "on", is, "entries", lag)
	}
}

// logBodies logs when the message bodies of a group reach their limit, and when they are well
// below it again. Messages are refused as soon as the limit is reached, not only after this check.
func (m *monitor) logBodies(rep *replica, bodies int64) {
	bound := m.o.MemoryLimit
	if bound == 0 { // no limit
		return
	}
	if is, changed := hold(&rep.health.bodiesFull, bodies >= bound, bodies >= bound-bound/8); changed {
		m.log.Warn("memory alarm", "group", rep.id, "on", is, "message_bytes", bodies, "limit_bytes", bound)
	}
}

// logBacklog logs when the leader begins to refuse messages because the group has too many,
// and when that ends.
func (m *monitor) logBacklog(rep *replica, s *dispatch.Status) {
	if is := s.Alarms&dispatch.AlarmBacklog != 0 && s.Route == dispatch.Leads; is != rep.health.backlogLogged {
		rep.health.backlogLogged = is
		m.log.Warn("backlog alarm", "group", rep.id, "on", is, "message_memory", s.OverheadBytes, "limit_bytes", m.o.BacklogLimit)
	}
}
