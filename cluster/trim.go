package cluster

import (
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/fsm"
)

// trimmer makes the log and the snapshots follow the live data. Snapshots are otherwise due only
// when the log has grown, and TrailingBytes of the log stay behind them. The trimmer takes a
// snapshot, and deletes the log and the older snapshot before it, in two cases: during the disk
// alarm, and when the replica has been quiet for a while. Followers that are far behind then need a
// snapshot.
type trimmer struct {
	g *Group

	alarmed    bool      // at the last look
	logged     int64     // growth of the log at quietSince
	quietSince time.Time // since when the log has grown by less than trimGrowth
	peak       int64     // most live data since the last snapshot of the trimmer
}

const (
	trimLook  = time.Second
	trimRetry = 5 * time.Second // after an error
	trimQuiet = 20 * time.Second

	// A quiet replica keeps a log of trimLogBytes, which is a little more than one segment.
	trimLogBytes = 80 << 20

	trimGrowth = 1 << 20 // a smaller change of the log or the live data is not worth a snapshot
)

func (t *trimmer) run() {
	_, t.peak = t.g.fsm.growth.sizes() // the log may remove all messages before the first look
	t.quietSince = time.Now()
	for wait := trimLook; chans.Pause(t.g.ctx, wait) && !t.g.fsm.stopped.Load(); {
		wait = trimLook
		if err := t.look(time.Now()); err != nil && t.g.ctx.Err() == nil {
			t.g.log.Warn("the log could not be made smaller: trying again", "error", err)
			wait = trimRetry
		}
	}
}

func (t *trimmer) look(now time.Time) error {
	g := t.g
	logged, snapshot := g.fsm.growth.sizes()
	if logged < t.logged || logged-t.logged >= trimGrowth {
		t.logged, t.quietSince = logged, now
	}
	var live int64
	g.View(func(s *fsm.View) { live = int64(s.MessageMemory() + s.Bodies().Bytes()) })
	t.peak = max(t.peak, live)
	outdated := t.peak >= 2*live+trimGrowth // the snapshots have many messages that are gone

	// The alarm has stopped the publishers since the last look, so the followers have caught up.
	was := t.alarmed
	t.alarmed = g.opts.Room().BeforeAlarm < roomAgain
	pressed := was && t.alarmed
	_, sending := g.sent.oldest(now)
	quiet := now.Sub(t.quietSince) >= trimQuiet && !sending
	// A follower with a full disk takes no more entries, but can take the snapshot after a drain.
	asked := g.opts.TrailingBytes > defaultTrailingBytes // the operator wants a long log
	wanted := g.space.anyFull.Load() || !asked && (outdated || g.opts.Stores.LogBytes() > trimLogBytes)
	if !pressed && !(quiet && wanted) {
		return nil
	}
	if err := t.cut(); err != nil { // first, as it makes room for the snapshot
		return err
	}
	if !outdated && logged < max(trimGrowth, snapshot/4) {
		return nil
	}
	if err := g.Snapshot(); err != nil {
		return err
	}
	t.peak = live
	return t.cut()
}

// cut deletes the log before the newest snapshot, except its last entries, and the older snapshots,
// from which the log then no longer continues.
func (t *trimmer) cut() error {
	g := t.g
	g.snapshotsMu.Lock()
	defer g.snapshotsMu.Unlock()
	metas, err := g.snapshots.List()
	if err != nil || len(metas) == 0 || metas[0].Index > g.raft.AppliedIndex() { // it is being installed
		return err
	}
	newest := metas[0].Index
	first, err := g.entries.Uncached().FirstIndex()
	if err != nil {
		return err
	}
	last, err := g.entries.Uncached().LastIndex()
	if err != nil {
		return err
	}
	if until := min(newest, last-min(last, trailingEntriesMin)); first > 0 && first <= until {
		if err := g.entries.Uncached().DeleteRange(first, until); err != nil {
			return err
		}
	}
	if store, ok := g.opts.Stores.Snapshots.(interface{ RemoveBefore(uint64) error }); ok && len(metas) > 1 {
		defer chans.Signal(g.fsm.growth.due) // removes their body files
		return store.RemoveBefore(newest)
	}
	return nil
}

// sizes returns the bytes of the log since the last snapshot, and of that snapshot with its index
// files.
func (g *logGrowth) sizes() (logged, snapshot int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.bytes, g.snapshotSize
}
