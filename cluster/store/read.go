//go:build !wasip1

package store

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// This file opens the log of a stopped replica for tools, and never changes a file. Like Open, it uses the
// watermark ("promised"), the index up to which the log was durable. A bad entry above it is a write that a
// crash has torn, and simply ends the log. A bad entry up to it is damage.

// ErrNoLog means that the directory has no log of a group.
var ErrNoLog = errors.New("directory has no log")

// ReadLog calls f with the log entries from to to in the directory of a group; if to is 0, it reads up to
// the end. It is for tools that inspect a stopped replica, and never changes or repairs a file. At a torn
// write, the log ends, as in Open. f may keep the entries. If f returns an error, ReadLog stops and returns
// it.
//
// ReadLog returns ErrLocked if another process has opened the directory, ErrNoLog if there is no log,
// ErrCrashed if it was in memory and is lost, and ErrCorrupt if an acknowledged entry is damaged. In the
// last case, it first reads all other entries.
func ReadLog(dir string, from, to uint64, f func(*raft.Log) error) error {
	lock, err := LockShared(dir)
	if err != nil {
		return err
	}
	err = readLog(dir, from, to, f)
	return errors.Join(err, lock.Close())
}

func readLog(dir string, from, to uint64, f func(*raft.Log) error) error {
	promised, err := readMark(filepath.Join(dir, watermarkFile))
	if err != nil {
		return fmt.Errorf("read watermark: %w", err)
	}
	var b backend
	// The libraries may panic on a damaged file. safely turns that into an error.
	err = safely(func() error {
		b, err = openForReading(dir)
		return err
	})
	if err != nil {
		return fmt.Errorf("read the log in %s: %w", dir, err)
	}
	// The poison is never armed, so a damaged entry is only an error, and later entries can still be read.
	checked := &checksumLog{LogStore: b, poison: newPoison(Options{}.withDefaults())}
	err = readEntries(checked, max(from, 1), to, promised.end, f)
	return errors.Join(err, safely(b.close))
}

// readEntries calls f with the entries from..to. It tells torn writes from damaged entries like verifyEntries.
func readEntries(log raft.LogStore, from, to, promised uint64, f func(*raft.Log) error) error {
	var first, last uint64
	err := safely(func() (err error) {
		if first, err = log.FirstIndex(); err == nil {
			last, err = log.LastIndex()
		}
		return err
	})
	if err != nil || last == 0 {
		return err
	}
	if to == 0 || to > last {
		to = last
	}
	var damage error // the first damaged entry; returned after all others were read
	for i := max(first, from); i <= to; i++ {
		entry := new(raft.Log)
		err := safely(func() error { return log.GetLog(i, entry) })
		switch {
		case err == nil:
			if err := f(entry); err != nil {
				return err
			}
		case errors.Is(err, raft.ErrLogNotFound) && i > promised:
			return damage // the log ends here: last may come from a torn write, and be any number
		case errors.Is(err, raft.ErrLogNotFound): // deleted when a snapshot was installed
			i = endOfGap(log, i, last)
		case !errors.Is(err, ErrCorrupt): // an error of the system; the cases below are for a corrupt entry
			return fmt.Errorf("read entry %d: %w", i, err)
		case i > promised: // a torn write, which ends the log
			return damage
		case damage == nil:
			damage = fmt.Errorf("entries up to %d were durable: %w", promised, err)
		}
	}
	return damage
}

// gapScanMax is how many entries of a gap are looked for one by one.
const gapScanMax = 1 << 16

// endOfGap returns the last missing index of the gap that begins at from. The entry at last exists.
// Restoring a backup leaves a gap of about 2^52 entries in raft-boltdb, so the end of a long gap is found by
// halving. That can skip entries between two gaps, which a snapshot has replaced anyway.
func endOfGap(log raft.LogStore, from, last uint64) uint64 {
	missing, exists := from, last
	for missing+1 < exists {
		next := missing + 1
		if missing-from >= gapScanMax {
			next = missing + (exists-missing)/2
		}
		if errors.Is(safely(func() error { return log.GetLog(next, new(raft.Log)) }), raft.ErrLogNotFound) {
			missing = next
		} else {
			exists = next
		}
	}
	return missing
}

// openForReading opens the log in the format that the directory has: the saved copy of a log in memory, a file of
// raft-boltdb, or the segments of raft-wal.
func openForReading(dir string) (backend, error) {
	if found, err := exists(filepath.Join(dir, memoryDir)); err != nil {
		return backend{}, err
	} else if found {
		return openSavedForReading(dir)
	}
	if info, err := os.Stat(filepath.Join(dir, boltFile)); err == nil {
		if info.Size() == 0 { // a crash while the file was created
			return backend{new(raft.InmemStore), func() error { return nil }}, nil
		}
		return openBoltForReading(filepath.Join(dir, boltFile))
	} else if !errors.Is(err, fs.ErrNotExist) {
		return backend{}, err
	}
	found, err := exists(filepath.Join(dir, walDir))
	if err != nil {
		return backend{}, err
	}
	if !found {
		return backend{}, ErrNoLog
	}
	return openWALForReading(filepath.Join(dir, walDir))
}

func openBoltForReading(path string) (backend, error) {
	db, err := readBolt(path)
	if err != nil {
		return backend{}, err
	}
	return backend{db, db.Close}, nil
}

// readBolt opens an existing raft-boltdb file.
func readBolt(path string) (*raftboltdb.BoltStore, error) {
	if err := checkBolt(path); err != nil {
		if errors.Is(err, errDamaged) {
			err = fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		return nil, err
	}
	db, err := raftboltdb.New(raftboltdb.Options{
		Path:        path,
		BoltOptions: &bbolt.Options{Timeout: boltLockWait, ReadOnly: true},
	})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("%w: %s is in use", ErrLocked, path)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return db, nil
}

// readMark returns the watermark on the disk, or an empty one if it is missing or
// damaged.
func readMark(path string) (mark, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return mark{}, nil
	}
	if err != nil {
		return mark{}, err
	}
	m, err := (&slots{f: f}).read()
	if errors.Is(err, ErrDataLost) {
		err = nil // without a watermark, any bad entry counts as a torn write
	}
	return m, errors.Join(err, f.Close())
}

// closeAll closes the files in order.
func closeAll(open []io.Closer) error {
	var errs []error
	for _, c := range open {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}

// raft-wal cannot open a log for reading only: it completes the work that a crash has
// interrupted. So it gets a file system and a list of segments that discard its
// changes.

// errReadOnly is the error of a write. raft-wal does not write while it only reads.
var errReadOnly = errors.New("opened for reading only")

func openWALForReading(dir string) (backend, error) {
	files := new(readFS)
	log, err := wal.Open(dir,
		wal.WithMetaStore(new(readMeta)),
		wal.WithSegmentFiler(walFiler{segment.NewFiler(dir, files), func() int64 { return DefaultSegmentBytes }}),
		wal.WithLogger(hclog.NewNullLogger()))
	if err != nil {
		err = errors.Join(err, closeAll(files.open))
		if undecodable(err) {
			err = fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		return backend{}, err
	}
	// log.Close closes the open segments.
	return backend{log, log.Close}, nil
}

// readFS is a types.VFS that opens files for reading only. One goroutine uses it while
// the log is opened.
type readFS struct {
	open []io.Closer // the opened files, which must be closed if wal.Open fails
}

func (r *readFS) ListDir(dir string) ([]string, error) {
	found, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, e := range found {
		if !e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// Create returns an empty file for a segment that a crash has left uncreated.
func (r *readFS) Create(string, string, uint64) (types.WritableFile, error) { return emptyFile{}, nil }

// Delete does nothing: segments that are not in the list stay.
func (r *readFS) Delete(string, string) error { return nil }

func (r *readFS) OpenReader(dir, name string) (types.ReadableFile, error) {
	return r.OpenWriter(dir, name)
}

// OpenWriter opens the file for reading only. raft-wal asks for a writer for its last segment.
func (r *readFS) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		return nil, err
	}
	r.open = append(r.open, f)
	return readFile{f}, nil
}

type readFile struct{ *os.File }

func (readFile) WriteAt([]byte, int64) (int, error) { return 0, errReadOnly }
func (readFile) Sync() error                        { return errReadOnly }

// emptyFile is a file without data.
type emptyFile struct{}

func (emptyFile) ReadAt([]byte, int64) (int, error)  { return 0, io.EOF }
func (emptyFile) WriteAt([]byte, int64) (int, error) { return 0, errReadOnly }
func (emptyFile) Sync() error                        { return errReadOnly }
func (emptyFile) Close() error                       { return nil }

// readMeta reads the list of segments once, and never writes it. noStable has the unused rest of types.MetaStore.
type readMeta struct{ noStable }

// Load implements types.MetaStore.
func (*readMeta) Load(dir string) (types.PersistentState, error) {
	var state types.PersistentState
	path := filepath.Join(dir, metadb.FileName)
	db, err := openList(path, &bbolt.Options{Timeout: boltLockWait, ReadOnly: true})
	if errors.Is(err, fs.ErrNotExist) {
		return state, nil // a crash before the list was created
	}
	if err != nil {
		return state, err
	}
	state, err = readList(db)
	return state, errors.Join(err, db.Close())
}

// CommitState implements types.MetaStore. raft-wal keeps the state in memory.
func (*readMeta) CommitState(types.PersistentState) error { return nil }

// Close implements types.MetaStore.
func (*readMeta) Close() error { return nil }
