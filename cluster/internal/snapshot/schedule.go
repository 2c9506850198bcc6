package snapshot

import (
	"cmp"
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/option"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/internal/budget"
)

// Raft's own triggers count entries, which may have any size. So the Scheduler decides in its place when a
// snapshot is taken (growth.go), and how much of the log stays afterwards.
//
// The entries that stay although a snapshot has them are the trailing log. A follower that is a little
// behind catches up from them, and needs no snapshot. They should have about Sizes.Trailing bytes, but raft
// keeps a number of entries. So ResizeTrailingLog computes that number from their average size, and
// cutLarge corrects it for large entries. While a follower gets a snapshot, more of the log stays
// (sentSnapshots). On a nearly full disk, only the entries that followers need stay (cutToSlack).

const (
	snapshotsKept = 2           // snapshots that a store keeps by default
	retryEvery    = time.Second // the pause after a failed snapshot

	// The bounds of the entries that raft keeps behind a snapshot.
	trailingEntriesMin  = 64
	trailingEntriesMax  = 1 << 20
	trailingEntriesFrom = 4096 // until the average size of an entry is known

	// While a follower gets a snapshot, the trailing log may have sentTrailing times its usual size. If
	// this is not enough, the follower needs another snapshot, but has most of its files already.
	sentTrailing = 16
)

// Configure leaves it to a Scheduler when raft takes snapshots. Raft's own trigger counts
// entries, so it gets values that are never reached.
func Configure(c *raft.Config) {
	c.SnapshotThreshold = 1 << 62
	c.SnapshotInterval = 24 * time.Hour
	c.TrailingLogs = trailingEntriesFrom
	c.NoSnapshotRestoreOnStart = false
}

// SchedulerOptions configures a Scheduler.
type SchedulerOptions struct {
	Raft *raft.Raft
	Log  raft.LogStore // of Raft

	// LargeBeyond returns the index up to which the log must be deleted so that its large entries have at
	// most so many bytes, or 0. Default: the log has no large entries.
	LargeBeyond func(bytes int64) uint64

	// The other fields are for trimming (trimmer).
	LogBytes  func() int64 // returns the size of the log on the disk; nil: the log is never trimmed
	LongLog   bool         // the operator wants the trailing log to stay also without traffic
	OtherFull func() bool  // reports whether this replica leads, and another voter has its disk alarm

	// SkipTo returns an entry that a follower must get as part of a snapshot, because its disk is too full
	// for the log from there on, or 0.
	SkipTo func() uint64

	// NeededFrom returns the first entry that one of this leader's followers lacks although it keeps up, or 0.
	NeededFrom func() uint64
}

// Scheduler takes the snapshots of a replica when they are due, and looks after its files in
// between. All methods may be called from any goroutine.
type Scheduler struct {
	opts  SchedulerOptions
	store *Store

	mu        chans.Mutex   // held while a snapshot is taken, and while files are written or removed
	compactor *compactor    // nil: there are no files
	tight     chan struct{} // capacity 1: the trimmer's tick while the disk is nearly full
}

// NewScheduler returns the scheduler for a store whose raft has started. From then on,
// Store.Unfit reports the files that were damaged at the start.
func NewScheduler(store *Store, o SchedulerOptions) *Scheduler {
	option.Default(&o.LargeBeyond, func(int64) uint64 { return 0 })
	s := &Scheduler{opts: o, store: store, mu: chans.NewMutex(), tight: make(chan struct{}, 1)}
	if store.bound != nil {
		s.keepEntries(math.MaxUint64) // raft must never cut a log in memory: memoryBound does that
	}
	if store.files != nil {
		s.compactor = &compactor{writer: store.writer}
		s.compactor.report() // finds the damaged files for Store.Unfit
	}
	return s
}

// Run takes snapshots until ctx ends. Beside that it runs the loops that the replica needs: the bodyChecker
// reads files to find damage, the trimmer frees disk space, and memoryBound cuts a log in memory.
func (s *Scheduler) Run(ctx context.Context) {
	var loops sync.WaitGroup
	if store := s.store; store.files != nil {
		checker := &bodyChecker{state: store.opts.State, files: store.files, growth: store.growth, metrics: store.opts.Metrics,
			every: cmp.Or(store.opts.CheckEvery, checkEvery)}
		loops.Go(func() { checker.run(ctx) })
	}
	if s.opts.LogBytes != nil {
		loops.Go(func() { (&trimmer{of: s}).run(ctx) })
	}
	if bound := s.store.bound; bound != nil {
		loops.Go(func() { bound.run(ctx, s) })
	}
	s.compact(ctx)
	loops.Wait()
}

// compact takes a snapshot when one is due, and lets the compactor repair, shrink and remove files. It
// repeats both after an error.
//
// A file stays as long as a snapshot names it. So if old snapshots hold much space, compact takes new ones
// that push them out of the store: up to snapshotsKept after a tick, and one after an error.
func (s *Scheduler) compact(ctx context.Context) {
	growth := s.store.growth
	tick := time.NewTicker(keepEvery)
	defer tick.Stop()
	for {
		extraSnapshots := 0 // snapshots that may be taken only to free space
		select {
		case <-ctx.Done():
			return
		case <-growth.due:
		case <-s.tight:
			extraSnapshots = snapshotsKept
		case <-tick.C:
			extraSnapshots = snapshotsKept
		}
		// Repeat until a round has no error and asks for no further snapshot, or the state machine has stopped.
		for ctx.Err() == nil && s.store.opts.State.Err() == nil {
			var err error
			if growth.stillDue() {
				s.ResizeTrailingLog()
				err = s.Take()
			}
			waste, errKeep := s.keepBodies() // also if the snapshot has failed: it may lack disk space
			err = errors.Join(err, errKeep)
			if err != nil {
				extraSnapshots = max(extraSnapshots, 1) // the disk may be full of files that only snapshots need
				s.store.opts.Logger.Warn("snapshot failed", "error", err)
				if !chans.Pause(ctx, retryEvery) {
					return
				}
			}
			if waste && extraSnapshots > 0 {
				extraSnapshots--
				growth.require() // the next round takes a snapshot
			} else if err == nil {
				break
			}
		}
	}
}

// keepBodies lets the compactor work, and reports whether a new snapshot would help to free space.
func (s *Scheduler) keepBodies() (waste bool, _ error) {
	if s.compactor == nil {
		return false, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.compactor.keep()
	// If bodies are not written to files, the new snapshot would contain them all again.
	return s.compactor.savesBodies() && s.compactor.snapshotsWaste(), err
}

// Take takes a snapshot now.
func (s *Scheduler) Take() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Writing message bodies to files frees their memory, and is the Scheduler's work. But it now waits until raft
	// captures the state, which raft does only between two batches of entries. Meanwhile the state machine may
	// write the bodies itself (helpScheduler).
	s.store.setCaptureWaits(true)
	err := s.opts.Raft.Snapshot().Error()
	s.store.setCaptureWaits(false)
	switch {
	case errors.Is(err, raft.ErrNothingNewToSnapshot): // raft has applied no entry since its start
		s.store.growth.needsEntry.Store(true)
		return nil
	case err != nil && s.store.inMemory:
		// The capture may have stopped the timer for changes that are only in memory. They still need a snapshot.
		s.store.growth.require()
	}
	// Lets memoryBound look at the log again. This does nothing if the log is not in memory (bound is nil).
	s.store.bound.snapshotTaken()
	if err != nil || s.store.bound != nil { // a log in memory is cut by memoryBound
		return err
	}
	return errors.Join(s.cutLarge(), s.cutToSlack())
}

// cutToSlack deletes the trailing log if the disk cannot spare its space. The entries that followers need
// stay, up to Slack.Followers: a snapshot for a slow follower is better than an alarm for all publishers.
// The caller holds mu.
func (s *Scheduler) cutToSlack() error {
	store, slack := s.store, s.store.writer.slack()
	if s.opts.LogBytes == nil || store.inMemory || s.opts.LogBytes() <= budget.SlackKinds*slack.Bytes {
		return nil
	}
	saved := min(store.guard.newest.Load().index, store.opts.State.Applied())
	until := s.spareFollowers(saved)
	if from, sending := store.sent.oldest(time.Now().Add(sentGrace - sentGraceTight)); sending {
		until = min(until, from-min(from, 1))
	}
	if err := s.cutLog(until); err != nil {
		return err
	}
	if logged, _ := store.growth.sizes(); until == saved || s.opts.LogBytes()-logged <= slack.Followers {
		return nil
	}
	// The log after the older snapshot stays, for the followers that are only a moment behind.
	metas, err := store.List()
	if err != nil || len(metas) < snapshotsKept {
		return err
	}
	return s.cutLog(min(saved, metas[1].Index))
}

// spareFollowers lowers the index up to which the log is deleted, so that the followers that keep up need no
// snapshot. Raft also reads the entry before the first one that it sends.
func (s *Scheduler) spareFollowers(until uint64) uint64 {
	if from := s.opts.NeededFrom(); from > 0 {
		return min(until, from-min(from, 2))
	}
	return until
}

// cutLarge keeps the large entries behind the snapshot within Sizes.Trailing. Raft keeps a number of
// entries, which fits only those of the average size. The caller holds mu.
func (s *Scheduler) cutLarge() error {
	trailing := s.store.opts.Share.Sizes().Trailing
	until := s.opts.LargeBeyond(trailing)
	if from, sending := s.store.sent.oldest(time.Now()); sending {
		// A follower gets the snapshot at from. Keep the log from that entry on, but not more than sentTrailing
		// times the usual bytes. from-min(from, 1) is the entry before from, or 0.
		until = min(until, max(from-min(from, 1), s.opts.LargeBeyond(sentTrailing*trailing)))
	}
	// Only entries that the newest snapshot has may go. While that snapshot is being installed it is ahead of
	// the state, so they must also be applied.
	return s.cutLog(min(until, s.store.guard.newest.Load().index, s.store.opts.State.Applied()))
}

// cutLog deletes the log up to an index, but never its last entry. The caller holds mu.
func (s *Scheduler) cutLog(until uint64) error {
	if until == 0 {
		return nil
	}
	first, errFirst := s.opts.Log.FirstIndex()
	last, errLast := s.opts.Log.LastIndex()
	// Nothing is deleted if the log is empty, begins after until, or has a single entry.
	if err := errors.Join(errFirst, errLast); err != nil || first == 0 || first > until || first >= last {
		return err
	}
	return s.opts.Log.DeleteRange(first, min(until, last-1))
}

// NeedsEntry reports whether a snapshot is due that raft takes only after another entry.
func (s *Scheduler) NeedsEntry() bool {
	return s.store.growth.needsEntry.Load() && s.store.growth.stillDue()
}

// Wake makes the scheduler remove unused files soon.
func (s *Scheduler) Wake() { s.store.growth.wake() }

// Pause waits for the running work, or until ctx ends. Then no snapshot is taken, and no file is
// written or removed, until the caller calls resume.
func (s *Scheduler) Pause(ctx context.Context) (resume func(), _ error) {
	if err := s.mu.LockWithin(ctx); err != nil {
		return nil, err
	}
	return s.mu.Unlock, nil
}

// ResizeTrailingLog sets how many entries raft keeps behind the next snapshots, so that they
// have about Sizes.Trailing. A follower that is further behind needs a whole snapshot.
func (s *Scheduler) ResizeTrailingLog() {
	if s.store.bound != nil { // memoryBound cuts a log in memory by its exact size
		return
	}
	n, known := s.store.growth.entriesFor(s.store.opts.Share.Sizes().Trailing)
	if !known { // no entry since the last snapshot shows the average size
		return
	}
	n = min(max(n, trailingEntriesMin), trailingEntriesMax)
	var needed uint64 // entries after the oldest snapshot that a follower gets, up to the limit of sentTrailing
	last := s.opts.Raft.LastIndex()
	if from, sending := s.store.sent.oldest(time.Now()); sending && from <= last {
		// Raft counts back from the end that the log has after the snapshot, so n more entries may come until then.
		needed = min(last-from+n, n*sentTrailing)
	}
	n = max(n, needed)
	current := s.opts.Raft.ReloadableConfig().TrailingLogs
	// The number is only an estimate, so raft is reconfigured only for a factor of two, or if a follower needs
	// more.
	differsMuch := n <= current/2 || n >= current*2
	if differsMuch || needed > current {
		s.keepEntries(n)
	}
}

// keepEntries makes raft keep so many entries when it cuts the log.
func (s *Scheduler) keepEntries(n uint64) {
	if err := raftio.Reconfigure(s.opts.Raft, func(c *raft.ReloadableConfig) { c.TrailingLogs = n }); err != nil {
		s.store.opts.Logger.Warn("could not change the number of trailing log entries", "entries", n, "error", err)
	}
}
