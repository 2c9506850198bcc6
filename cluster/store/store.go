package store

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/internal/sys/shortage"
)

const watermarkFile = "watermark"

// bodyWorkers lets a replica write its own files with bodies while it receives others.
const bodyWorkers = 2

// Store has the durable stores of one Raft group. Its methods may be called from any
// goroutine. Call Close after raft has shut down.
//
// Open stacks the wrappers that doc.go shows, and checks the data against the watermark: the record of what
// was durable, which the code calls "promised". Guards give calls to the disk a deadline. All
// parts share one poison, so the first hang or disk error stops every part (deadline.go).
type Store struct {
	opts   Options
	poison *poison
	lock   io.Closer // of the directory
	disk   Disk

	mark       *watermark
	stable     StableFile // the library's file below vote
	vote       *voteStore // what raft gets as its stable store
	voteGuards [2]*guard  // for reads, for writes
	snaps      *snapshots
	bodies     bodies
	backend    LogFile       // the library's log, below all wrappers; nil: the log is in memory
	logGuards  [2]*guard     // for reads, for writes
	sliced     *slicedLog    // nil: the log store deletes quickly
	log        raft.LogStore // the outermost wrapper, which raft gets
	memory     *memoryLog    // nil: the log is on the disk
	saver      *logSaver     // nil: Close saves no log

	closeOnce sync.Once
	closeErr  error
}

// open opens and checks all parts. After an error, some of them are nil.
func (s *Store) open() error {
	// An earlier process may have written data without an fsync. That must be durable before it is read and
	// counted in the watermark.
	if err := s.disk.SyncAll(); err != nil {
		return err
	}
	if s.opts.LogStore == LogStoreMemory {
		return s.openInMemory()
	}
	promised, err := s.openAllButLog()
	if err != nil {
		return err
	}
	if err := s.openLog(promised); err != nil {
		return err
	}
	return s.disk.Sweep() // removes incomplete snapshots and body files
}

// openAllButLog opens the stores that are always on the disk, and returns the watermark.
func (s *Store) openAllButLog() (mark, error) {
	promised, err := s.openMark()
	if err != nil {
		return promised, err
	}
	if err := s.openVote(promised); err != nil {
		return promised, err
	}
	if s.snaps, err = openSnapshots(s.disk, s.poison); err != nil {
		return promised, err
	}
	if err := s.snaps.verify(s.opts.Logger); err != nil {
		return promised, err
	}
	files, err := s.disk.OpenBodies()
	if err != nil {
		return promised, err
	}
	s.bodies = bodies{files, newGuard(s.poison, s.opts.Deadline, bodyWorkers, isDiskFault)}
	return promised, nil
}

func (s *Store) openMark() (mark, error) {
	file, promised, err := s.openMarkFile()
	if err != nil {
		return mark{}, err
	}
	s.mark = newWatermark(file, promised, newWriteGuard(s.poison, s.opts.Deadline))
	return promised, nil
}

// openVote opens the term and the vote, and checks that they are not older than the watermark.
func (s *Store) openVote(promised mark) error {
	var err error
	if s.stable, err = s.disk.OpenStable(); err != nil {
		return err
	}
	s.voteGuards = [2]*guard{newReadGuard(s.poison, s.opts.Deadline), newWriteGuard(s.poison, s.opts.Deadline)}
	guarded := &deadlineStable{next: s.opts.hooks.wrapStable(s.stable), reads: s.voteGuards[0], writes: s.voteGuards[1]}
	if s.vote, err = newVoteStore(guarded, s.poison, s.mark); err != nil {
		return err
	}
	if err := verifyVote(s.vote.rec, promised); err != nil {
		return err
	}
	s.mark.raiseVote(s.vote.rec.term, s.vote.rec.voteTerm) // the watermark may lag behind them
	return nil
}

// openLog opens the log, and wraps it from the inside out: deadlines, deletion in slices, checksums, and the
// watermark. Then it checks all entries.
func (s *Store) openLog(promised mark) error {
	var err error
	if s.backend, err = s.disk.OpenLog(s.poison); err != nil {
		return err
	}
	s.logGuards = [2]*guard{newReadGuard(s.poison, s.opts.Deadline), newWriteGuard(s.poison, s.opts.Deadline)}
	var log raft.LogStore = &deadlineLog{next: s.opts.hooks.wrapLog(s.backend), reads: s.logGuards[0], writes: s.logGuards[1]}
	if s.opts.LogStore == LogStoreBolt { // only raft-boltdb is slow to delete
		s.sliced = &slicedLog{LogStore: log}
		log = s.sliced
	}
	log = &checksumLog{LogStore: log, poison: s.poison}
	marked := &watermarkLog{LogStore: log, mark: s.mark, snapshots: s.snaps, reserve: s.opts.Reserve}
	s.log = marked
	end, err := verify(marked, s.snaps.lastIndex(), promised, &marked.found, s.opts.Logger)
	if err != nil {
		return err
	}
	// The data is valid up to end. From now on, each durable snapshot raises the watermark too.
	s.snaps.onCommit = s.mark.raise
	s.mark.raise(end)
	return nil
}

// Log returns the log store for raft. It is a raft.MonotonicLogStore if the library's
// is.
func (s *Store) Log() raft.LogStore { return s.log }

// LogBytes returns the size of the log, on the disk or in memory.
func (s *Store) LogBytes() int64 {
	if s.memory != nil {
		return s.memory.BytesAfter(0) // of all entries
	}
	return s.disk.LogBytes()
}

// Stable returns the store of term and vote for raft.
func (s *Store) Stable() raft.StableStore { return s.vote }

// Snapshots returns the snapshot store for raft.
func (s *Store) Snapshots() raft.SnapshotStore { return s.snaps }

// Bodies returns the files with message bodies.
func (s *Store) Bodies() body.Files { return s.bodies }

// Close closes the stores, and saves a log that is in memory. If a call of a library still hangs, Close
// returns ErrHung and leaves that library's files open. The lock of the directory then lasts until the
// process ends.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.close() })
	return s.closeErr
}

// close closes the parts that are open. Those that open did not reach, or that this kind of log lacks, are nil.
func (s *Store) close() error {
	hung := false
	// closePart stops the guards of one part, and closes its files unless a call still hangs.
	closePart := func(guards []*guard, closeFiles func() error) error {
		var errs []error
		for _, g := range guards {
			if g != nil {
				errs = append(errs, g.close())
			}
		}
		if err := errors.Join(errs...); err != nil {
			hung = true
			return err
		}
		return closeFiles()
	}
	var errs []error
	if s.memory != nil {
		s.memory.close()
		defer s.memory.free() // only after the saver has written the entries
	}
	if s.saver != nil {
		errs = append(errs, s.saver.save(s.opts.ServerID, s.memory, s.snaps.lastIndex()))
		errs = append(errs, closePart([]*guard{s.saver.guard}, func() error { return nil }))
	}
	if s.backend != nil {
		errs = append(errs, closePart(s.logGuards[:], s.backend.Close))
	}
	// Like the saver, the bodies have only a guard to stop here.
	errs = append(errs, closePart([]*guard{s.bodies.guard}, func() error { return nil }))
	if s.sliced != nil {
		s.sliced.running.Wait() // its goroutine ends, because the guards of the log now refuse its calls
	}
	if s.stable != nil {
		errs = append(errs, closePart(s.voteGuards[:], s.stable.Close))
	}
	if s.mark != nil {
		err := s.mark.close()
		hung = hung || errors.Is(err, ErrHung)
		errs = append(errs, err)
	}
	// A call that hangs may still write, so the directory must then stay locked.
	if !hung {
		s.opts.openBodies.close()
		s.opts.remover.close()
		errs = append(errs, s.lock.Close())
	}
	return errors.Join(errs...)
}

// hooks are used by the tests of this package to change the functions of the disk.
type hooks struct {
	syncDir    func(dir string) error
	wrapLog    func(raft.LogStore) raft.LogStore
	wrapStable func(raft.StableStore) raft.StableStore
}

func (h hooks) withDefaults() hooks {
	if h.syncDir == nil {
		h.syncDir = syncDir
	}
	if h.wrapLog == nil {
		h.wrapLog = func(l raft.LogStore) raft.LogStore { return l }
	}
	if h.wrapStable == nil {
		h.wrapStable = func(s raft.StableStore) raft.StableStore { return s }
	}
	return h
}

// Names of the log stores.
const (
	LogStoreWAL  = "wal"
	LogStoreBolt = "boltdb"

	// LogStoreMemory keeps the log in memory. Close saves it, and Open deletes what was saved.
	LogStoreMemory = "memory"
)

// DefaultSegmentBytes is the size of the files that hold the log.
const DefaultSegmentBytes = 64 << 20

// OpenSegmentsMax is the number of the log's files that are open, however long the log is.
const OpenSegmentsMax = 16

// SharedFilesMin is the number of files of each kind that a store may have open, however many share a limit.
const SharedFilesMin = 2

// sharing returns the number of stores that share the limits of open files, see Options.Sharing.
type sharing func() int

// part returns how many files of a limit one store may have open: an equal share, but at least SharedFilesMin
// if the limit itself allows that.
func (s sharing) part(limit int) int {
	if s == nil {
		return limit
	}
	return max(limit/max(1, s()), min(limit, SharedFilesMin))
}

// segmentsFree decides whether a new segment is allocated in advance: the disk must have this many times its
// size free. Otherwise it grows with each write, which is a little slower.
const segmentsFree = 8

// NextSegmentBytes returns the most that a new segment of a size takes at once from a disk with so
// many free bytes.
func NextSegmentBytes(size, free uint64) uint64 { return min(size, free/segmentsFree) }

const (
	defaultDeadline          = 10 * time.Second
	defaultSnapshotsRetained = 2

	segmentBytesMin = 64 << 10
	segmentBytesMax = 1 << 30
)

// Options configures the stores of a group. Zero values mean the defaults, except for
// Dir.
type Options struct {
	// Dir is the directory of the group. It is created if it does not exist.
	Dir string

	// Existing means that the directory had stores of this group before. If they are
	// missing, Open returns ErrDataLost and does not create new ones.
	Existing bool

	// LogStore is LogStoreWAL (default), LogStoreBolt or LogStoreMemory. It cannot change once the
	// directory has a log.
	LogStore string

	// ServerID is the ID of the replica. LogStoreMemory accepts only a log that this server has saved.
	ServerID string

	// Source opens an existing directory only to read its state, with the log store that it has. A saved
	// log may be missing, and is neither deleted nor written.
	Source bool

	// Deadline limits every call of the log and of the vote, and every write of message
	// bodies (default 10 s). Without it,
	// a hung disk would stop a leader's log but not its heartbeats, and no other leader
	// would be elected.
	Deadline time.Duration

	// OnHang is called once, when a call first exceeds the deadline. OnFatal is called
	// once, after the first I/O error or corrupt entry. Only the first of the two is
	// called. The process must then step down and exit. Both functions run on the
	// goroutine of the failed call, often raft's own: they must return at once, and
	// must not call the Store or wait for raft.
	OnHang  func(op string, took time.Duration)
	OnFatal func(err error)

	Logger *slog.Logger

	// SegmentBytes is the size of a raft-wal segment file, which is allocated in
	// advance (default 64 MiB).
	SegmentBytes int

	// Slack returns the bytes that the disk can spare now. A new segment is no larger, because it cannot be
	// deleted before it is full. Removed files wait to be freed only if they fit. It must return at once.
	// Default: no limit.
	Slack func() int64

	// SnapshotsRetained is the number of snapshots to keep (default 2).
	SnapshotsRetained int

	// Reserve is the space that writes may use when the disk is full (default: none).
	Reserve *Reserve

	// RemovedMax is the number of removed files that may stay open, so that their space is freed
	// with pauses (default DefaultRemovedMax).
	RemovedMax int

	// Sharing returns the number of stores that share RemovedMax, OpenBodiesMax and OpenSegmentsMax. It
	// must return at once. Default: 1.
	Sharing func() int

	hooks      hooks
	remover    *remover    // frees the space of removed files; set by withDefaults
	openBodies *openBodies // limits the open files with bodies; set by withDefaults
}

func (o Options) withDefaults() Options {
	o.LogStore = cmp.Or(o.LogStore, LogStoreWAL)
	o.Deadline = cmp.Or(o.Deadline, defaultDeadline)
	if o.OnHang == nil {
		o.OnHang = func(string, time.Duration) {}
	}
	if o.OnFatal == nil {
		o.OnFatal = func(error) {}
	}
	if o.Slack == nil {
		o.Slack = func() int64 { return math.MaxInt64 }
	}
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.SegmentBytes = cmp.Or(o.SegmentBytes, DefaultSegmentBytes)
	o.SnapshotsRetained = cmp.Or(o.SnapshotsRetained, defaultSnapshotsRetained)
	o.hooks = o.hooks.withDefaults()
	o.remover = &remover{filesMax: o.RemovedMax, sharing: o.Sharing, slack: o.Slack}
	o.openBodies = newOpenBodies(o.remover)
	o.openBodies.sharing = o.Sharing
	if o.LogStore == LogStoreMemory {
		o.openBodies.collectAfter = collectRarely
	}
	return o
}

// Validate returns all mistakes in the options, after applying the defaults.
func (o Options) Validate() error {
	o = o.withDefaults()
	var errs []error
	if o.Dir == "" {
		errs = append(errs, errors.New("store: Dir is empty"))
	}
	if o.LogStore != LogStoreWAL && o.LogStore != LogStoreBolt && o.LogStore != LogStoreMemory {
		errs = append(errs, fmt.Errorf("store: LogStore is %q, must be %q, %q or %q", o.LogStore, LogStoreWAL, LogStoreBolt, LogStoreMemory))
	}
	// The saved log names its server. The ID has the same limit as the candidate in a vote.
	if o.LogStore == LogStoreMemory && !o.Source && (o.ServerID == "" || len(o.ServerID) > candidateMax) {
		errs = append(errs, fmt.Errorf("store: ServerID has %d bytes, not 1 to %d", len(o.ServerID), candidateMax))
	}
	if o.Deadline < 0 {
		errs = append(errs, fmt.Errorf("store: Deadline %v is negative", o.Deadline))
	}
	if o.SegmentBytes < segmentBytesMin || o.SegmentBytes > segmentBytesMax {
		errs = append(errs, fmt.Errorf("store: SegmentBytes %d is not within %d to %d", o.SegmentBytes, segmentBytesMin, segmentBytesMax))
	}
	if o.SnapshotsRetained < 1 {
		errs = append(errs, fmt.Errorf("store: SnapshotsRetained %d is below 1", o.SnapshotsRetained))
	}
	return errors.Join(errs...)
}

var (
	// ErrCorrupt means that an entry differs from the stored one. The error is always a
	// *CorruptError, which has the index.
	ErrCorrupt = errors.New("log entry is corrupt")

	// ErrDataLost means that the directory lacks entries, a term or a vote that this
	// replica has acknowledged. It must not vote: move its data aside with Reset, and
	// let it join again under a new server ID.
	ErrDataLost = errors.New("data that this replica had acknowledged is lost or damaged")

	// ErrCrashed means that a replica whose log is in memory has not stopped cleanly, or has lost
	// other data. It must not vote: keep its directory with KeepAsSource, and let it join again under a
	// new server ID.
	ErrCrashed = errors.New("the log in memory is lost")

	// ErrSavedDamaged means that a saved log is not as it was written. It comes with ErrCrashed.
	ErrSavedDamaged = errors.New("the saved log is damaged")

	// ErrFormat means that a newer release has saved the log.
	ErrFormat = errors.New("the saved log has an unknown format")

	// ErrHung is the error of a call that exceeded the deadline. Its write may still
	// happen later, so the store is poisoned.
	ErrHung = errors.New("disk did not respond before the deadline")

	// ErrNoSpace means that the disk is full, and that the log is unchanged. The store stays usable.
	ErrNoSpace = errors.New("the disk is full: free some space")

	// ErrPoisoned is the error of every call after the first failure or hang.
	ErrPoisoned = errors.New("store is closed after an earlier disk error")

	// ErrClosed is the error of every call after Close.
	ErrClosed = errors.New("store is closed")

	// ErrNotFound means that a stable store does not have the key. Raft compares its
	// text.
	ErrNotFound = errors.New("not found")

	// ErrLocked means that another process uses the directory.
	ErrLocked = errors.New("directory is locked")

	// ErrLogStore means that the directory has the log of another log store.
	ErrLogStore = errors.New("directory has the log of another log store")

	// ErrVoteOrder means that raft stored the candidate of a vote before the term.
	ErrVoteOrder = errors.New("candidate of a vote without its term")

	// ErrVoteConflict means that a write would revoke a durable term or vote: a lower
	// term, or a second vote in one term.
	ErrVoteConflict = errors.New("write contradicts the durable term or vote")
)

// CorruptError has the index of a damaged entry. It wraps ErrCorrupt.
type CorruptError struct {
	Index  uint64
	Detail string
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("log entry %d is corrupt: %s", e.Index, e.Detail)
}

// Unwrap returns ErrCorrupt.
func (e *CorruptError) Unwrap() error { return ErrCorrupt }

// errFault means that the kernel could not read a page of a mapped file. The data on
// the disk may be valid.
var errFault = errors.New("fault while reading a mapped file")

// isIO reports whether err comes from the operating system and not from damaged data.
// An I/O error must never count as damaged data: after damage, the replica is rebuilt,
// while after an I/O error, a restart is enough.
func isIO(err error) bool {
	var path *fs.PathError
	var errno syscall.Errno
	return errors.As(err, &path) || errors.As(err, &errno) || errors.Is(err, errFault)
}

// isDiskFault reports whether the failed write of a snapshot or a body file poisons the store. After
// a shortage, the file is discarded and written again later.
func isDiskFault(err error) bool { return isIO(err) && !shortage.Is(err) }
