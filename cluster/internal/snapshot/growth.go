package snapshot

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/internal/budget"
)

// logGrowth decides when the next snapshot is due. Without snapshots the log would fill the disk, and a
// start would take ever longer. Raft's own trigger counts entries, which may have any size. So logGrowth
// counts the bytes of the log since the last snapshot, and the time that a start needs to replay them. A
// snapshot is due in five cases (isDue):
//
//   - large: the log has grown by the threshold;
//   - cramped: it has grown by as much as the disk can spare (budget.Slack);
//   - slow: replaying it would take too long;
//   - overdue: a change in a memory shard has waited long enough for the disk (dueWithin);
//   - required: other code has asked for a snapshot (require).
//
// Entries go on while a snapshot is written. So mark notes the counts when the state is captured, and
// persisted later subtracts only those.
//
// After a restart, a replica applies the log again from its last snapshot on, so the count is right without
// being saved.
type logGrowth struct {
	due chan struct{} // wakes the Scheduler: a snapshot or work on the files may be due

	needsEntry atomic.Bool // raft has refused a snapshot, because it has applied no entry since its start

	limits   func() budget.Sizes // Snapshot is the threshold
	inMemory bool                // the log is in memory, so it must not grow to the size of a large snapshot

	mu           sync.Mutex
	entries      uint64 // entries, bytes and replay count the log since the last snapshot
	bytes        int64
	replay       time.Duration // estimated time that a start needs for these entries
	snapshotSize int64         // of the last snapshot; 0: there is none
	required     bool          // a snapshot is due even if the log has not grown

	// For changes that no captured snapshot has yet, see dueWithin.
	deadline *time.Timer   // nil: there is none
	wait     time.Duration // with which deadline was started
	overdue  bool          // deadline has fired
}

// growthMark is the count at the moment when a snapshot was captured.
type growthMark struct {
	entries uint64
	bytes   int64
	replay  time.Duration
}

func newLogGrowth(limits func() budget.Sizes, inMemory bool) *logGrowth {
	return &logGrowth{limits: limits, inMemory: inMemory, due: make(chan struct{}, 1)}
}

func (g *logGrowth) wake() { chans.Signal(g.due) }

// memoryEntryBytes is about what a log in memory needs for an entry beside its data.
const memoryEntryBytes = 128

// Bytes say little about the time of a start: entries and messages can be small, and one message can go to
// many queues.
const (
	entryReadTime = 20 * time.Microsecond // a start reads an entry twice: to verify it, and to apply it

	// A replay may take one second for each replayLogBytes of the threshold (its default), or for each
	// replaySnapshotBytes of the last snapshot, or replayMin: whichever is longest. For example, the
	// default threshold allows 1 s, but after a snapshot of 320 MiB a replay may take 10 s.
	replayLogBytes      = 256 << 20
	replaySnapshotBytes = 32 << 20
	replayMin           = time.Second / 2

	// A start also verifies the trailing log, the entries that stay behind a snapshot for slow followers.
	// To bound that time, it has at most quickEntries, or one entry for each smallEntryBytes if that is
	// more.
	quickEntries    = 1 << 15
	smallEntryBytes = 4 << 10
)

// add counts an entry, which took some time to apply.
func (g *logGrowth) add(bytes int, took time.Duration) {
	if g.inMemory {
		bytes += memoryEntryBytes
	}
	g.mu.Lock()
	g.entries++
	g.replay += entryReadTime + took
	g.bytes += int64(bytes)
	due := g.isDue()
	g.mu.Unlock()
	if due {
		g.wake()
	}
}

// snapshotCostMax is how many times larger than the log that it frees a snapshot may be on a nearly full disk.
const snapshotCostMax = 32

// isDue reports whether a snapshot is due. After a large snapshot it lets the log grow further, because a
// large backlog would otherwise be written again and again. The caller holds mu.
func (g *logGrowth) isDue() bool {
	limits := g.limits()
	threshold := limits.Snapshot
	// A log on the disk must also be as large as the last snapshot, so a snapshot costs no more than the log did.
	large := g.bytes >= threshold && (g.inMemory || g.bytes >= g.snapshotSize)
	cramped := g.bytes >= max(limits.Slack.Bytes, g.snapshotSize/snapshotCostMax)
	allowedSeconds := max(replayMin.Seconds(), float64(threshold)/replayLogBytes, float64(g.snapshotSize)/replaySnapshotBytes)
	slow := g.replay.Seconds() >= allowedSeconds
	return g.required || g.overdue || large || cramped || slow
}

// dueWithin makes a snapshot due after wait, unless one is captured before. A running timer is replaced
// only by one with a shorter wait.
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
		// A timer may fire just as it is stopped. It no longer counts if it was replaced or cleared meanwhile.
		g.overdue = g.overdue || g.deadline == deadline
		g.mu.Unlock()
		g.wake()
	})
	g.deadline, g.wait = deadline, wait
}

// captured ends the wait of dueWithin, because a captured snapshot has all changes so far. If writing that
// snapshot fails, the caller must call require, or these changes would not get another one.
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

// mark returns the current counts, for a later call of persisted.
func (g *logGrowth) mark() growthMark {
	g.mu.Lock()
	defer g.mu.Unlock()
	return growthMark{entries: g.entries, bytes: g.bytes, replay: g.replay}
}

// persisted subtracts the part of the log that a snapshot covers. If raft then fails to
// rename the snapshot, the next one is taken one threshold later.
func (g *logGrowth) persisted(m growthMark, size int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	// The counts may be below the mark, if restored has reset them meanwhile.
	g.entries -= min(m.entries, g.entries)
	g.bytes -= min(m.bytes, g.bytes)
	g.replay -= min(m.replay, g.replay)
	g.snapshotSize, g.required = size, false
}

// restored resets the count after a snapshot from another node was installed.
func (g *logGrowth) restored() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.entries, g.bytes, g.replay = 0, 0, 0
}

func (g *logGrowth) setSnapshotSize(size int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.snapshotSize = size
}

// entriesFor returns how many entries of the current average size fit in a trailing log of some
// bytes. ok is false while the average is unknown.
func (g *logGrowth) entriesFor(bytes int64) (n uint64, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.entries == 0 || g.bytes == 0 {
		return 0, false
	}
	average := max(g.bytes/int64(g.entries), 1)
	// The second bound limits the time in which a start verifies the trailing log, see quickEntries.
	return uint64(min(bytes/average, max(quickEntries, bytes/smallEntryBytes))), true
}

// sizes returns the bytes of the log since the last snapshot, and of that snapshot with its index
// files.
func (g *logGrowth) sizes() (logged, snapshot int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.bytes, g.snapshotSize
}
