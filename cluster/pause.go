package cluster

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// A follower whose disk fills up must not crash its node, nor take the space of the other shards. So it
// pauses when it has used up its free disk space: it refuses entries, and so gets no more bodies to write.
// It still votes, answers heartbeats, and does the work that frees space.
//
// The backlog is the bytes of all message bodies in the leader's state. A follower is spare if the leader
// has a majority without it, and otherwise it is needed. The leader sends both facts with each question for
// the follower's free space (freedisk.go).
//
//   - A spare follower pauses.
//   - A needed follower keeps writing, unless the backlog cannot fit its disk. It would commit nothing
//     then, and only take the space of the other shards.
//   - A paused follower resumes when it has free space for the part of the backlog that it lacks, or
//     when it is needed and may write.
//   - A paused follower misses the acks too, so consumers that drain the queues free nothing on its disk.
//     It therefore asks its leader for a snapshot as soon as the backlog fits in the place of its own
//     messages.
//
// For example, a follower pauses with 9 GiB of bodies. Consumers then drain the backlog to 1 GiB. The
// follower gets a snapshot, which replaces its 9 GiB, and resumes.

// errPaused is why a paused replica is unfit, and its answer to the leader.
var errPaused = errors.New("this replica is paused, because its disk is too full. " +
	"It catches up by itself: free some space, enlarge the disk, or let consumers drain the queues")

const (
	// spareFor is how long a replica stays spare without a word from a leader, also after its start.
	spareFor = 5 * diskPollMax

	farBehind      = 8 << 20  // bytes of bodies; a follower that lacks fewer may just not have received them yet
	resumeFreeDisk = 1 << 20  // must be left when a paused replica has caught up
	smallWrite     = 64 << 10 // a smaller write pauses only a replica without any free space

	// Entries may take 1/uncheckedPart of the free space before the disk is measured again.
	uncheckedPart = 4
)

// pause decides whether a follower writes. Its methods may be called from any goroutine.
type pause struct {
	space *Space

	on        atomic.Bool  // the replica is paused; changed with mu held
	unchecked atomic.Int64 // bytes that entries may still take, see uncheckedPart

	mu            sync.Mutex
	spareUntil    time.Time // the replica is spare until then, and needed afterwards
	leaderBodies  int64     // the backlog, as the leader has last reported it
	refused       int64     // bytes of the last write that did not fit
	refusedAt     uint64    // the last index of the log at that time
	pastDiskLimit bool      // it writes without free space, because the majority needs it
}

// admitEntries returns errPaused if the replica must not store the entries of a request.
func (p *pause) admitEntries(q *raft.AppendEntriesRequest) error {
	g := p.space.g
	// A heartbeat, entries that would leave a gap in the log, or the request of a deposed leader.
	if len(q.Entries) == 0 || q.PrevLogEntry > g.raft.LastIndex() || q.Term < g.raft.CurrentTerm() {
		return nil // raft stores nothing
	}
	if p.on.Load() {
		return errPaused
	}
	var bytes int64
	for _, e := range q.Entries {
		bytes += int64(len(e.Data))
	}
	needs := 2 * bytes               // in the log, and in files with bodies
	if p.unchecked.Add(-needs) > 0 { // within the allowance, which saves a system call for each request
		return nil
	}
	// The entries that are not applied yet will write their bodies too. Estimate them by the average size in this
	// request, for pilotTrailingMax entries at most, which is how far a healthy replica may lag.
	needs += int64(min(g.Lag(), pilotTrailingMax)) * bytes / int64(len(q.Entries))
	// BeforeAlarm is the space that this replica may still use, without the reserve behind the disk alarm. While
	// any is left, a write below smallWrite is admitted even if it does not quite fit.
	if free := p.space.freeDisk().BeforeAlarm; free > 0 && needs < max(free, smallWrite) {
		return nil
	}
	return p.begin(needs)
}

// admitSnapshot implements snapshot.Options.Admit. writes is the number of bytes that an incoming snapshot
// would write, and bodies is the size of all its bodies.
func (p *pause) admitSnapshot(writes, bodies int64) error {
	if free := p.space.freeDisk().BeforeAlarm; writes <= free || p.fits(bodies, free) {
		return nil
	}
	// Either amount of free space would have passed the test above: that of the whole write, or that by which the
	// snapshot's bodies exceed the replica's own. So the replica waits for the smaller one.
	return p.begin(min(writes, bodies-p.space.bodies.Load()))
}

// needsThrough implements snapshot.Options.NeedsThrough. It returns the last index of the log if a snapshot
// with so many bytes of bodies fits, and otherwise 0. The leader may then leave out the bodies of later entries,
// which the replica fetches when its old files are gone.
func (p *pause) needsThrough(bodies int64) uint64 {
	if !p.fits(bodies, p.space.freeDisk().BeforeAlarm) {
		return 0
	}
	return p.space.g.raft.LastIndex()
}

// fits reports whether the free space is enough for a snapshot with so many bytes of bodies, which replace
// the replica's own. That is so in two cases:
//
//   - The growth fits: 5 GiB in place of 4 GiB need 1 GiB.
//   - The snapshot has at most half as much as the replica's bodies and its log on disk together, because it
//     frees the log too. With 1 GiB of bodies and 7 GiB of log, up to 4 GiB fit. The other half is a margin,
//     since the replica has both the old and the new data for a moment.
func (p *pause) fits(bodies, free int64) bool {
	own, o := p.space.bodies.Load(), &p.space.g.opts
	return bodies-own <= free || (!o.Memory && o.Stores.LogBytes != nil && bodies <= (own+o.Stores.LogBytes())/2)
}

// mustWrite reports whether the replica has to write although it has no free space. The caller holds mu.
//
// A needed replica must write if the backlog may fit on its disk, counting the reserve behind the disk
// alarm (BeforeFull). A spare replica must write only if it is not far behind and waits for an entry: after
// a start, raft takes no snapshot, and so frees no space, until it has applied an entry.
func (p *pause) mustWrite() bool {
	g, o := p.space.g, &p.space.g.opts
	lacks := p.leaderBodies - p.space.bodies.Load()
	if isSpare := time.Now().Before(p.spareUntil); isSpare {
		return p.leaderBodies > 0 && lacks <= farBehind && g.scheduler.NeedsEntry() // 0: no backlog is known
	}
	// The replica is needed. It writes if it lacks nothing, or has no log on the disk by which to estimate the
	// space.
	if lacks <= 0 || o.Memory || o.Stores.LogBytes == nil {
		return true
	}
	committed := g.raft.CommitIndex() // 0 after a start
	applied := committed > 0 && g.fsm.applied.get() >= committed
	return catchUpBytes(lacks, o.Stores.LogBytes(), applied) <= o.FreeDisk().BeforeFull
}

// catchUpBytes returns the disk space that a replica needs for the bytes of bodies that its state lacks.
// Until the replica has applied its log, these bodies may be in the log already, so the size of the log is
// subtracted. If it has applied the log and is still far behind, it has to write them twice: to the log and
// to files.
func catchUpBytes(lacks, logBytes int64, applied bool) int64 {
	if applied && lacks > farBehind {
		return 2 * lacks
	}
	return lacks - logBytes
}

// begin pauses the replica and returns errPaused, unless it must write. refused is the size of the write that does
// not fit.
func (p *pause) begin(refused int64) error {
	p.mu.Lock()
	pauses := !p.mustWrite()
	begins := pauses && !p.on.Swap(true) // it was not paused before
	p.refused, p.refusedAt = refused, p.space.g.raft.LastIndex()
	// A needed replica writes on without free space. That is logged once, until it has space again.
	exceeds := !pauses && !p.pastDiskLimit && !time.Now().Before(p.spareUntil)
	p.pastDiskLimit = p.pastDiskLimit || exceeds
	p.mu.Unlock()
	if exceeds {
		p.space.g.log.Warn("replica has used up its room on the disk, and writes on because the majority needs it")
	}
	if begins {
		p.space.g.log.Warn("replica paused: it has used up its room on the disk, and catches up later", "needs_bytes", refused)
	}
	if pauses {
		return errPaused
	}
	return nil
}

// heard stores the fields of the leader's request.
func (p *pause) heard(q freeDiskRequest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spareUntil, p.leaderBodies = time.Time{}, q.Bodies
	if q.Spare {
		p.spareUntil = time.Now().Add(spareFor)
	}
}

// update takes a new measurement of the replica's free space, and ends the pause if that is due.
func (p *pause) update(free int64) {
	g := p.space.g
	p.unchecked.Store(free / uncheckedPart)
	p.mu.Lock()
	if g.raft.LastIndex() != p.refusedAt { // it has taken a snapshot instead
		p.refused = 0
	}
	needed := (p.on.Load() && p.mustWrite()) || g.raft.State() == raft.Leader // a leader never stays paused
	// Both the refused write and the part of the backlog that it lacks must fit, with a margin.
	hasSpace := free >= max(p.refused, p.leaderBodies-p.space.bodies.Load())+resumeFreeDisk
	p.pastDiskLimit = p.pastDiskLimit && !hasSpace
	ends := (needed || hasSpace) && p.on.Swap(false)
	p.mu.Unlock()
	if ends {
		g.snapshots.NoteResumed()
		g.log.Warn("replica resumed", "room_bytes", free, "needed_for_majority", needed)
	}
	g.opts.Metrics.replicaPaused(g.opts.ID, p.on.Load())
}
