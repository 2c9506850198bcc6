//go:build !wasip1

package store

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/internal/hclogger"
	"github.com/ferrymq/ferrymq/internal/sys/shortage"
)

// This file implements Disk with real files; doc.go lists them. It opens the libraries that keep the log
// and the vote, and sorts their errors into two kinds (openError). Damaged or missing data is ErrDataLost,
// and the replica is rebuilt. Any other error is passed on, because a later start may succeed.

// Open opens or creates the stores in opts.Dir and verifies them. It returns
// ErrDataLost or ErrCrashed if this replica needs a new server ID, ErrLocked if the directory is in use, and
// the error of the system if a file cannot be read. For a missing source, that is fs.ErrNotExist.
func Open(opts Options) (s *Store, err error) {
	// On a full disk, opening existing stores can be repeated with space from the reserve. Creating new ones
	// cannot, because a file that was half made would count as damaged. So their space is freed beforehand.
	if !opts.Existing {
		opts.Reserve.ensure(0, forSnapshots) // 0: only the small margin that ensure always frees
		return openDir(opts)
	}
	err = opts.Reserve.Retry(func() (err error) {
		s, err = openDir(opts)
		return err
	})
	return s, err
}

func openDir(opts Options) (_ *Store, err error) {
	// A source is the directory of a retired replica, which is only read. It must exist (Lock would create it), and
	// it is opened with the log store that it has.
	if opts.Source {
		if _, err := os.Stat(opts.Dir); err != nil {
			return nil, err
		}
		if opts.LogStore, err = LogStoreOf(opts.Dir); err != nil {
			return nil, err
		}
		opts.Existing = true
	}
	opts = opts.withDefaults()
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	lock, err := Lock(opts.Dir)
	if err != nil {
		return nil, err
	}
	// The directory may be a symbolic link, which the filepath.WalkDir in SyncAll would not follow.
	if opts.Dir, err = filepath.EvalSymlinks(opts.Dir); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	s, err := openOn(dirDisk{opts}, lock, opts)
	if err != nil {
		return nil, fmt.Errorf("open store %s: %w", opts.Dir, err)
	}
	return s, nil
}

// dirDisk implements Disk in the directory of a group.
type dirDisk struct{ o Options }

func (d dirDisk) path(name string) string { return filepath.Join(d.o.Dir, name) }

// SyncAll implements Disk. As it runs before any data is read, it also refuses the directory of another log store.
func (d dirDisk) SyncAll() error {
	if err := checkLogStore(d.o); err != nil {
		return err
	}
	return syncTree(d.o.Dir, d.o.hooks.syncDir)
}

// Found implements Disk.
func (d dirDisk) Found() (string, error) {
	for _, name := range []string{stableFile, boltFile, walDir, memoryDir, snapshotsDir} {
		found, err := exists(d.path(name))
		if err != nil {
			return "", err
		}
		if found {
			return name, nil
		}
	}
	return "", nil
}

// OpenMark implements Disk.
func (d dirDisk) OpenMark() (MarkFile, error) { return openMark(d.path(watermarkFile)) }

// MakeMark implements Disk.
func (d dirDisk) MakeMark(content []byte) (MarkFile, error) {
	return makeMark(d.path(watermarkFile), content, d.o.hooks.syncDir)
}

// OpenStable implements Disk. Like OpenLog and OpenBodies, it adds a wrapper that lets writes use the Reserve
// when the disk is full (fulldisk.go).
func (d dirDisk) OpenStable() (StableFile, error) {
	db, err := openBolt(d.path(stableFile), d.o)
	if err != nil {
		return nil, err
	}
	return reservedStable{boltStable{db}, d.o.Reserve}, nil
}

// OpenLog implements Disk.
func (d dirDisk) OpenLog(background Failures) (LogFile, error) {
	b, err := openBackend(d.o, background)
	if err != nil {
		return nil, err
	}
	return &reservedLog{backend: b, reserve: d.o.Reserve}, nil
}

// LogBytes implements Disk.
func (d dirDisk) LogBytes() int64 {
	bytes := fileSize(filepath.Join(d.o.Dir, boltFile))
	segments, _ := os.ReadDir(filepath.Join(d.o.Dir, walDir)) // the directory is missing with raft-boltdb
	for _, e := range segments {
		bytes += fileSize(filepath.Join(d.o.Dir, walDir, e.Name()))
	}
	return bytes
}

// OpenSnapshots implements Disk.
func (d dirDisk) OpenSnapshots() (raft.SnapshotStore, error) { return openDirSnapshots(d.o) }

// OpenBodies implements Disk.
func (d dirDisk) OpenBodies() (body.Files, error) {
	b, err := openDirBodies(d.o)
	if err != nil {
		return nil, err
	}
	return reservedBodies{b, d.o.Reserve}, nil
}

// Sweep implements Disk.
func (d dirDisk) Sweep() error {
	paths, err := d.incomplete()
	for _, path := range paths {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}

// incomplete returns the paths of incomplete snapshots, files with bodies and saved logs.
func (d dirDisk) incomplete() (paths []string, err error) {
	for _, directory := range []string{snapshotsDir, bodiesDir, memoryDir} {
		entries, err := os.ReadDir(d.path(directory))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return paths, err
		}
		for _, e := range entries {
			path := filepath.Join(d.path(directory), e.Name())
			incomplete := strings.HasSuffix(e.Name(), tmpSuffix)
			if !incomplete && directory == snapshotsDir && e.IsDir() {
				if incomplete, err = partlyRemoved(path); err != nil {
					return paths, err
				}
			}
			if incomplete {
				paths = append(paths, path)
			}
		}
	}
	return paths, nil
}

// partlyRemoved reports whether a crash has interrupted the removal of a snapshot. Raft does not
// know it any more when its metadata is gone. Metadata with badSuffix belongs to a damaged snapshot that a
// start has hidden on purpose, and that stays.
func partlyRemoved(snapshot string) (bool, error) {
	for _, name := range []string{snapshotMeta, snapshotMeta + badSuffix} {
		found, err := exists(filepath.Join(snapshot, name))
		if found || err != nil {
			return false, err
		}
	}
	return true, nil
}

// boltStable returns ErrNotFound for a missing key.
type boltStable struct{ *raftboltdb.BoltStore }

func (s boltStable) Get(key []byte) ([]byte, error) {
	val, err := s.BoltStore.Get(key)
	return val, notFound(err)
}

func (s boltStable) GetUint64(key []byte) (uint64, error) {
	val, err := s.BoltStore.GetUint64(key)
	return val, notFound(err)
}

func notFound(err error) error {
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return ErrNotFound
	}
	return err
}

// markFile syncs only the data of the file.
type markFile struct{ *os.File }

func (f markFile) Sync() error { return fdatasync(f.File) }

func openMark(path string) (MarkFile, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	return markFile{f}, nil
}

// makeMark writes the watermark under a temporary name and renames it, so that a crash leaves no partial file.
func makeMark(path string, content []byte, sync func(string) error) (MarkFile, error) {
	tmp := path + ".tmp"
	if err := os.RemoveAll(tmp); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o640)
	if err != nil {
		return nil, err
	}
	err = func() error {
		if _, err := f.Write(content); err != nil {
			return err
		}
		if err := f.Sync(); err != nil {
			return err
		}
		if err := os.Rename(tmp, path); err != nil {
			return err
		}
		return sync(filepath.Dir(path))
	}()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return markFile{f}, nil
}

const (
	stableFile = "raft.db"
	boltFile   = "log.db"
	walDir     = "wal"

	// boltLockWait limits how long bbolt waits for its file lock. The directory is already
	// locked, so only another program can hold the file lock.
	boltLockWait = 2 * time.Second
)

// backend is an open log store of one of the libraries. Close it after its last call
// has returned.
type backend struct {
	raft.LogStore
	close func() error
}

// Close implements LogFile.
func (b backend) Close() error { return b.close() }

// openBackend opens the log with the library that the options name. p gets the errors of its background work.
func openBackend(o Options, p Failures) (backend, error) {
	if o.LogStore == LogStoreBolt {
		db, err := openBoltLog(filepath.Join(o.Dir, boltFile), o)
		if err != nil {
			return backend{}, err
		}
		return backend{db, db.Close}, nil
	}
	return openWAL(o, p)
}

// openBolt opens a raft-boltdb file. Without NoFreelistSync, every commit would write
// the list of free pages. After the first large deletion, that list is most of the
// written data: 50 commits/s instead of 2,000.
func openBolt(path string, o Options) (*raftboltdb.BoltStore, error) {
	if err := checkBolt(path); err != nil {
		return nil, openError(path, err)
	}
	var db *raftboltdb.BoltStore
	err := safely(func() (err error) {
		db, err = raftboltdb.New(raftboltdb.Options{
			Path: path,
			BoltOptions: &bbolt.Options{
				Timeout:        boltLockWait,
				NoFreelistSync: true,
				FreelistType:   bbolt.FreelistMapType,
			},
		})
		return err
	})
	if err != nil {
		return nil, openError(path, err)
	}
	if err := errors.Join(db.Sync(), o.hooks.syncDir(o.Dir)); err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", path, err), db.Close())
	}
	return db, nil
}

// damagedErrors are the errors that mean damaged or missing data in the files of the
// libraries. All other errors may come from the system: the libraries do not always
// wrap those. So damage is recognised only by this list.
var damagedErrors = []error{
	errDamaged, errPanic, types.ErrCorrupt, bolterrors.ErrInvalid, bolterrors.ErrVersionMismatch,
	bolterrors.ErrChecksum, bolterrors.ErrIncompatibleValue, fs.ErrNotExist, fs.ErrExist, io.EOF, io.ErrUnexpectedEOF, io.ErrShortBuffer,
}

// openError returns the error for a file that a library cannot open: ErrDataLost if the
// data is damaged or missing, otherwise the error of the system.
func openError(what string, err error) error {
	// A lack of space, memory or open files is never damage, whatever other error comes with it.
	if !shortage.Is(err) && slices.ContainsFunc(damagedErrors, func(known error) bool { return errors.Is(err, known) }) {
		return fmt.Errorf("%w: open %s: %w", ErrDataLost, what, err)
	}
	return fmt.Errorf("open %s: %w", what, err)
}

// openWAL opens raft-wal, which keeps the log in segment files and a list of them. Several of its parts are
// replaced: walFS accesses the files, walMeta keeps and repairs the list, walFiler also opens segments that a crash
// has left without an index, and walCodec (with codecFiler) encodes entries into a shared buffer.
func openWAL(o Options, p Failures) (backend, error) {
	dir := filepath.Join(o.Dir, walDir)
	if err := makeDir(dir, o.hooks.syncDir); err != nil {
		return backend{}, err
	}
	files := newWalFS(o, p.Fail)
	segments := segment.NewFiler(dir, files)
	meta := &walMeta{segments: segments, segmentBytes: o.SegmentBytes, fail: p.Fail, reserve: o.Reserve}
	log := walLog{codec: new(walCodec)}
	err := safely(func() (err error) {
		log.WAL, err = wal.Open(dir,
			wal.WithCodec(log.codec),
			wal.WithMetaStore(meta),
			wal.WithSegmentFiler(codecFiler{walFiler{segments, func() int64 { return min(int64(o.SegmentBytes), o.Slack()) }}}),
			wal.WithSegmentSize(o.SegmentBytes),
			wal.WithLogger(hclogger.New(o.Logger, "wal")))
		return err
	})
	if err != nil {
		// raft-wal does not close what it has opened if it fails.
		return backend{}, errors.Join(openError("log", err), files.segments.closeAll(), meta.Close())
	}
	files.opened.Store(true) // from now on, reads are for single entries
	return backend{log, log.Close}, nil
}

// IsMonotonic returns the property of the library's log store.
func (b backend) IsMonotonic() bool { return isMonotonic(b.LogStore) }

// logFiles has, for each log store, a file or directory whose presence shows that a group uses this store.
var logFiles = []struct{ store, name string }{
	{LogStoreBolt, boltFile},
	{LogStoreMemory, memoryDir},
	{LogStoreWAL, filepath.Join(walDir, metadb.FileName)},
}

// LogStoreOf returns the log store that a group's directory has.
func LogStoreOf(dir string) (string, error) {
	for _, f := range logFiles {
		if found, err := exists(filepath.Join(dir, f.name)); found || err != nil {
			return f.store, err
		}
	}
	return LogStoreWAL, nil // the default, for a directory without a log
}

// checkLogStore returns an error if the directory has the log of another log store.
func checkLogStore(o Options) error {
	for _, f := range logFiles {
		other := filepath.Join(o.Dir, f.name)
		found, err := exists(other)
		if err != nil {
			return err
		}
		if found && f.store != o.LogStore {
			return fmt.Errorf("%w: %s exists, but the log store is %q", ErrLogStore, other, o.LogStore)
		}
	}
	return nil
}
