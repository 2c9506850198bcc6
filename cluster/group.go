package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/clock"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/pending"
	"github.com/ferrymq/ferrymq/internal/shortage"
)

// Group is this node's replica of one Raft group. All methods may be called from any
// goroutine, except that calls of Propose must not overlap.
type Group struct {
	opts   GroupOptions
	conf   *raft.Config
	log    *slog.Logger
	fsm    *adapter
	raft   *raft.Raft
	clocks *clock.Clocks

	transport *raftio.Transport
	entries   *raftio.Log

	snapshots   *snapshotStore
	keeper      *bodyKeeper // nil: there are no files; guarded by snapshotsMu
	sent        sentSnapshots
	snapshotsMu chans.Mutex // held while a snapshot is taken, and while bodies are written to files

	lead      atomic.Pointer[leadership] // nil: this node does not lead or cannot write yet
	suspended atomic.Bool                // no leadership may begin
	wake      chan struct{}              // wakes leadLoop
	verifies  chan *verifyRequest
	confirmed *confirmations

	copies copies // backups and restores
	space  Space

	closing atomic.Bool
	failed  atomic.Bool
	pending pending.Calls // calls of raft that have no result yet
	stop    context.CancelFunc
	ctx     context.Context
	loops   sync.WaitGroup
	closed  sync.Once
}

// OpenGroup starts a replica. With empty stores, the replica waits until Bootstrap is
// called or a leader adds it.
func OpenGroup(opts GroupOptions) (*Group, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	opts = opts.withDefaults()
	g := &Group{
		opts:     opts,
		conf:     raftConfig(opts),
		log:      opts.Logger.With("group", opts.ID),
		clocks:   clock.New(opts.WallSkew, opts.Uptime),
		wake:     make(chan struct{}, 1),
		verifies: make(chan *verifyRequest, verifiesMax),

		snapshotsMu: chans.NewMutex(),
		confirmed:   newConfirmations(),
	}
	g.ctx, g.stop = context.WithCancel(context.Background())
	g.fsm = newAdapter(opts.ID, g.log, opts.Metrics, opts.SnapshotBytes, g.clocks)
	g.fsm.setTracer(opts.Tracer)
	if opts.Stores.Bodies != nil {
		g.keeper = newBodyKeeper(g.ctx, g.fsm, &opts)
	}
	g.fsm.onFatal, g.fsm.onStuck = g.reportFatal, g.reportStuck
	g.fsm.proposes = g.pending.Any
	g.fsm.leads = func() bool { return g.fsm.running.Load() && g.raft.State() == raft.Leader }
	steady, err := clock.Load(opts.Stores.Stable)
	if err != nil {
		return nil, fmt.Errorf("open group %d: %w", opts.ID, err)
	}
	if err := g.startRaft(steady); err != nil {
		return nil, fmt.Errorf("open group %d: %w", opts.ID, err)
	}
	g.loops.Go(g.leadLoop)
	g.loops.Go(g.watchClocks)
	g.loops.Go(func() { g.clocks.KeepSaved(g.ctx, opts.Stores.Stable, steady, g.log) })
	g.loops.Go(g.verifyLoop)
	g.loops.Go(g.compactLoop)
	if g.keeper != nil {
		g.loops.Go(func() { (&bodyChecker{a: g.fsm}).run(g.ctx) })
	}
	g.space.start(g)
	return g, nil
}

func (g *Group) startRaft(steady clock.Saved) error {
	inner, ok := g.opts.Transport.(raftio.Closable)
	if !ok {
		return fmt.Errorf("a %T cannot be closed, or has no pre-vote", g.opts.Transport)
	}
	g.transport, g.entries = raftio.Wrap(inner), g.newLog()
	g.transport.WaitForSilent(g.replicates)
	snapshots := newSnapshotStore(g.opts.Stores.Snapshots, g.fsm.files, g.log, g.fsm.growth.require)
	g.snapshots = snapshots
	if err := snapshots.decodeNewest(g.entries); err != nil {
		return err
	}
	if g.keeper != nil {
		if err := g.fsm.files.start(g.opts.Stores); err != nil {
			return err
		}
	}
	metas, err := snapshots.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	var snapshotTerm uint64
	if len(metas) > 0 {
		g.fsm.growth.setSnapshotSize(metas[0].Size)
		snapshotTerm = metas[0].Term
		if err := snapshots.rules.startFrom(metas[0], g.entries); err != nil {
			return fmt.Errorf("compare the log with the snapshot: %w", err)
		}
	}
	g.clocks.Resume(steady, snapshotTerm)
	receiver := newSnapshotReceiver(g.transport, snapshots, g.entries, g.log)
	receiver.admit = requestFilter{snapshots.rules, func() uint64 { return g.raft.CurrentTerm() }, g.fsm.cannotFollow.Load, g.reportStuck}.admit
	receiver.sending = g.sent.begin
	receiver.unload, receiver.room, receiver.onFatal = unloader{g}.unload, g.opts.Room, g.reportFatal
	if err := g.entries.BeginScan(); err != nil {
		return err
	}
	g.raft, err = raft.NewRaft(g.conf, snapshotFSM{g.fsm, snapshots.rules}, snapshotLog{clockLog{g.entries, g.clocks}, snapshots.rules, g.entries.ScanEnded},
		g.opts.Stores.Stable, snapshots, g.entries.Guard(confirmingTransport{receiver, g.confirmed}))
	if err != nil {
		return err
	}
	snapshots.setDecoded(nil)
	if g.keeper != nil {
		g.keeper.report() // before the node can be ready
	}
	g.fsm.running.Store(true)
	receiver.start()
	return nil
}

// newLog returns the log that raft uses.
func (g *Group) newLog() *raftio.Log {
	return raftio.NewLog(g.opts.Stores.Log, raftio.LogOptions{
		CacheBytes: g.opts.BodyBytes / 2,
		NeedsFollowers: func() bool {
			return g.fsm.running.Load() && g.raft.State() == raft.Leader && len(g.otherVoters()) > 0
		},
		OnFailure: func(err error) {
			if shortage.Is(err) { // the store goes on, but raft counts entries that it lacks
				g.reportFatal(err)
			}
			g.raft.Barrier(g.opts.EnqueueTimeout) // raft gets the error when it stores this entry, and steps down
		},
		OnWrite: func(took time.Duration) { g.opts.Metrics.logWrite(g.opts.ID, took) },
	})
}

// ID returns the number of the group.
func (g *Group) ID() uint32 { return g.opts.ID }

// ServerID returns the ID of this replica in Raft's configuration.
func (g *Group) ServerID() string { return g.opts.ServerID }

// View calls f with this node's state. No entry is applied during the call, so f must
// return soon. It must not keep references to the state and must not call the group.
func (g *Group) View(f func(*fsm.View)) { g.fsm.view(f) }

// Lag returns the number of entries in this replica's log that are not applied yet.
func (g *Group) Lag() uint64 {
	applied := g.fsm.applied.get()
	return max(g.raft.LastIndex(), applied) - applied
}

// SlowLog reports whether this node's log is so slow that another node should lead. It
// also returns the median duration of the last writes.
func (g *Group) SlowLog() (slow bool, median time.Duration) { return g.entries.Slow() }

// Refresh makes leadLoop read the directory again and report changes.
func (g *Group) Refresh() { chans.Signal(g.wake) }

// reportFatal calls OnFatal, once.
func (g *Group) reportFatal(err error) {
	if g.failed.CompareAndSwap(false, true) {
		g.log.Error("replica stopped", "error", err)
		g.opts.OnFatal(err)
	}
}

// reportStuck is called when the replica cannot follow its leader.
func (g *Group) reportStuck(err error) {
	if !g.fsm.cannotFollow.Swap(true) {
		g.log.Error("replica cannot follow its leader", "error", err)
	}
	if g.opts.OnStuck != nil {
		g.opts.OnStuck(err)
		return
	}
	g.stopAndRebuild(err)
}

// stopAndRebuild stops the replica and calls OnRebuild.
func (g *Group) stopAndRebuild(err error) {
	g.fsm.stopped.Store(true)
	g.rebuild(err)
}

// rebuild calls OnRebuild, unless the replica has already failed.
func (g *Group) rebuild(err error) {
	if g.failed.CompareAndSwap(false, true) {
		g.log.Error("replica must be rebuilt", "error", err)
		g.opts.OnRebuild(err)
	}
}

// Close transfers leadership if possible, waits for pending proposals, and stops raft
// and its transport. The stores stay open.
func (g *Group) Close() error {
	var err error
	g.closed.Do(func() { err = g.close() })
	return err
}

// sendingGrace is how long shutDown waits for messages that raft is sending.
const sendingGrace = 100 * time.Millisecond

// shutDown stops raft. Raft waits for every message that it is sending before it closes
// the transport, also for a snapshot or a message to a frozen node. So shutDown closes
// the transport after sendingGrace.
func (g *Group) shutDown() error {
	stopped := g.raft.Shutdown()
	end := time.AfterFunc(sendingGrace, func() { _ = closeTransport(g.opts.Transport) }) // raft closes it again
	defer end.Stop()
	return stopped.Error()
}

func (g *Group) close() error {
	g.closing.Store(true)
	close(g.fsm.closing)
	if g.raft.State() == raft.Leader {
		ctx, cancel := context.WithTimeout(context.Background(), g.opts.CloseTimeout)
		if err := g.transferLeadership(ctx, nil); err != nil {
			g.log.Info("closing without a leadership transfer", "reason", err)
		}
		cancel()
	}
	g.lead.Store(nil)
	g.copies.close()
	// Raft does not answer pending proposals when it shuts down, so wait for them
	// first.
	ctx, cancel := context.WithTimeout(context.Background(), g.opts.CloseTimeout)
	defer cancel()
	errDrain := g.pending.Wait(ctx)
	g.stop()
	g.loops.Wait()
	errRaft := g.shutDown()
	g.entries.Wait()
	g.fsm.applied.close()
	if errDrain != nil {
		errDrain = fmt.Errorf("close group %d: %w", g.opts.ID, errDrain)
	}
	return errors.Join(errDrain, errRaft)
}

// logGrowth counts the bytes of the log since the last snapshot, and signals when the
// next snapshot is due. Raft's own trigger counts entries, which may have any size.
//
// After a restart, a replica applies the log again from its last snapshot on, so the
// count is right without being saved.
type logGrowth struct {
	due chan struct{} // receives a value when a snapshot is due

	mu           sync.Mutex
	threshold    int64
	entries      uint64
	bytes        int64
	snapshotSize int64 // of the last snapshot; 0: there is none
	required     bool  // a snapshot is due even if the log has not grown
}

// growthMark is the count at the moment when a snapshot was captured.
type growthMark struct {
	entries uint64
	bytes   int64
}

func (g *logGrowth) init(threshold int64) {
	g.threshold, g.due = threshold, make(chan struct{}, 1)
}

func (g *logGrowth) add(bytes int) {
	g.mu.Lock()
	g.entries++
	g.bytes += int64(bytes)
	due := g.isDue()
	g.mu.Unlock()
	if due {
		chans.Signal(g.due)
	}
}

// isDue returns true only after the log has grown by at least the size of the last
// snapshot. Otherwise a large backlog would be written again and again. The caller
// holds mu.
func (g *logGrowth) isDue() bool { return g.required || g.bytes >= max(g.threshold, g.snapshotSize) }

// require makes a snapshot due now.
func (g *logGrowth) require() {
	g.mu.Lock()
	g.required = true
	g.mu.Unlock()
	chans.Signal(g.due)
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

// compactLoop takes a snapshot when one is due, and lets the bodyKeeper work.
func (g *Group) compactLoop() {
	trailing := uint64(trailingEntriesFrom)
	look := time.NewTicker(keepEvery)
	defer look.Stop()
	for {
		frees := 0 // snapshots that may be taken only to free space
		select {
		case <-g.ctx.Done():
			return
		case <-g.fsm.growth.due:
		case <-look.C:
			frees = snapshotsKept
		}
		for !g.fsm.stopped.Load() {
			var err error
			if g.fsm.growth.stillDue() {
				trailing = g.resizeTrailingLog(trailing)
				err = g.Snapshot()
			}
			waste, errKeep := g.keepBodies() // also if the snapshot has failed: it may lack room
			if err = errors.Join(err, errKeep); err != nil {
				frees = max(frees, 1) // the disk may be full of files that only snapshots need
				g.log.Warn("snapshot failed", "error", err)
				if !chans.Pause(g.ctx, snapshotRetryEvery) {
					return
				}
			}
			if waste && frees > 0 {
				frees--
				g.fsm.growth.require()
			} else if err == nil {
				break
			}
		}
	}
}

// snapshotsKept is the number of snapshots that a store keeps.
const snapshotsKept = 2

// keepBodies lets the bodyKeeper work, and reports whether a new snapshot would help to free space.
func (g *Group) keepBodies() (waste bool, _ error) {
	if g.keeper == nil {
		return false, nil
	}
	g.snapshotsMu.Lock()
	defer g.snapshotsMu.Unlock()
	err := g.keeper.keep()
	return g.fsm.savesBodies() && g.keeper.snapshotsWaste(), err
}

// Snapshot takes a snapshot now.
func (g *Group) Snapshot() error {
	g.snapshotsMu.Lock()
	defer g.snapshotsMu.Unlock()
	err := g.raft.Snapshot().Error()
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		g.fsm.needsEntry.Store(true)
		return nil
	}
	return err
}

// sentSnapshots are the snapshots that this leader sends to followers. The log after them is
// kept until the followers had time to get it: otherwise they would need a newer snapshot, and
// perhaps never catch up.
type sentSnapshots struct {
	mu  sync.Mutex
	all map[raft.ServerID]sentTo
}

type sentTo struct {
	index uint64    // of the snapshot
	until time.Time // when the log after it may be deleted; zero: it is being sent
}

// sentGrace is the time in which a follower gets the log after its snapshot.
const sentGrace = time.Minute

// begin is called when a snapshot is sent. The caller calls finished afterwards.
func (s *sentSnapshots) begin(to raft.ServerID, index uint64) (finished func()) {
	s.set(to, sentTo{index: index})
	return func() { s.set(to, sentTo{index, time.Now().Add(sentGrace)}) }
}

func (s *sentSnapshots) set(to raft.ServerID, x sentTo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = make(map[raft.ServerID]sentTo)
	}
	s.all[to] = x
}

// oldest returns the lowest index after which the log is needed.
func (s *sentSnapshots) oldest(now time.Time) (index uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for to, x := range s.all {
		switch {
		case !x.until.IsZero() && now.After(x.until):
			delete(s.all, to)
		case !ok || x.index < index:
			index, ok = x.index, true
		}
	}
	return index, ok
}

// resizeTrailingLog sets how many entries raft keeps behind a snapshot, so that they
// have about TrailingBytes. A follower that is further behind needs a whole snapshot.
func (g *Group) resizeTrailingLog(trailing uint64) uint64 {
	n, known := g.fsm.growth.entriesFor(g.opts.TrailingBytes)
	if !known {
		return trailing
	}
	n = min(max(n, trailingEntriesMin), trailingEntriesMax)
	if from, sending := g.sent.oldest(time.Now()); sending && from < g.raft.LastIndex() {
		n = max(n, min(g.raft.LastIndex()-from, n*sentTrailing))
	}
	if n > trailing/2 && n < trailing*2 {
		return trailing
	}
	if err := g.raft.ReloadConfig(reloadable(g.conf, n)); err != nil {
		g.log.Warn("could not change the number of trailing log entries", "entries", trailing, "error", err)
		return trailing
	}
	return n
}
