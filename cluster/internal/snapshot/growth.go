package snapshot

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
)

// logGrowth counts the bytes of the log since the last snapshot, and signals when the
// next snapshot is due. Raft's own trigger counts entries, which may have any size.
//
// After a restart, a replica applies the log again from its last snapshot on, so the
// count is right without being saved.
type logGrowth struct {
	due chan struct{} // wakes the Scheduler: a snapshot or work on the files may be due

	needsEntry atomic.Bool // raft has refused a snapshot, because it has applied no entry since its start

	threshold func() int64
	inMemory  bool // the log is, so it cannot wait for a large snapshot

	mu           sync.Mutex
	entries      uint64
	bytes        int64
	snapshotSize int64 // of the last snapshot; 0: there is none
	required     bool  // a snapshot is due even if the log has not grown

	// For changes that no captured snapshot has yet, see dueWithin.
	deadline *time.Timer // nil: there is none
	wait     time.Duration
	overdue  bool
}

// growthMark is the count at the moment when a snapshot was captured.
type growthMark struct {
	entries uint64
	bytes   int64
}

func newLogGrowth(threshold func() int64, inMemory bool) *logGrowth {
	return &logGrowth{threshold: threshold, inMemory: inMemory, due: make(chan struct{}, 1)}
}

func (g *logGrowth) wake() { chans.Signal(g.due) }

// memoryEntryBytes is about what a log in memory needs for an entry beside its data.
const memoryEntryBytes = 128

func (g *logGrowth) add(bytes int) {
	if g.inMemory {
		bytes += memoryEntryBytes
	}
	g.mu.Lock()
	g.entries++
	g.bytes += int64(bytes)
	due := g.isDue()
	g.mu.Unlock()
	if due {
		g.wake()
	}
}

// isDue returns true only after the log has grown by at least the size of the last
// snapshot. Otherwise a large backlog would be written again and again. The caller
// holds mu.
func (g *logGrowth) isDue() bool {
	return g.required || g.overdue || g.bytes >= g.threshold() && (g.inMemory || g.bytes >= g.snapshotSize)
}

// dueWithin makes a snapshot due after a time, unless one is captured before.
func (g *logGrowth) dueWithin(wait time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.deadline != nil {
		if wait >= g.wait {
			return
		}
		g.deadline.Stop() // this may delay the snapshot, but by less than wait
	}
	var deadline *time.Timer
	deadline = time.AfterFunc(wait, func() {
		g.mu.Lock()
		g.overdue = g.overdue || g.deadline == deadline
		g.mu.Unlock()
		g.wake()
	})
	g.deadline, g.wait = deadline, wait
}

// captured is called when a snapshot has all changes so far. If it is not written, call require.
func (g *logGrowth) captured() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.deadline != nil {
		g.deadline.Stop()
	}
	g.deadline, g.overdue = nil, false
}

// require makes a snapshot due now.
func (g *logGrowth) require() {
	g.mu.Lock()
	g.required = true
	g.mu.Unlock()
	g.wake()
}

// stillDue reports whether a snapshot is still due.
func (g *logGrowth) stillDue() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.isDue()
}

func (g *logGrowth) mark() growthMark {
	g.mu.Lock()
	defer g.mu.Unlock()
	return growthMark{entries: g.entries, bytes: g.bytes}
}

// persisted subtracts the part of the log that a snapshot covers. If raft then fails to
// rename the snapshot, the next one is taken one threshold later.
func (g *logGrowth) persisted(m growthMark, size int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.entries -= min(m.entries, g.entries)
	g.bytes -= min(m.bytes, g.bytes)
	g.snapshotSize, g.required = size, false
}

// restored resets the count after a snapshot from another node was installed.
func (g *logGrowth) restored() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.entries, g.bytes = 0, 0
}

func (g *logGrowth) setSnapshotSize(size int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.snapshotSize = size
}

// entriesFor returns how many entries of the current average size fit in a number of
// bytes. ok is false while the average is unknown.
func (g *logGrowth) entriesFor(bytes int64) (n uint64, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.entries == 0 || g.bytes == 0 {
		return 0, false
	}
	average := max(g.bytes/int64(g.entries), 1)
	return uint64(bytes / average), true
}

// sizes returns the bytes of the log since the last snapshot, and of that snapshot with its index
// files.
func (g *logGrowth) sizes() (logged, snapshot int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.bytes, g.snapshotSize
}
