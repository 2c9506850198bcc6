package store

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/internal/hclogger"
	"github.com/ferrymq/ferrymq/internal/sys/shortage"
)

// This file stores raft's snapshots in a directory, so that a crash or a damaged file never leaves a
// snapshot that looks valid but is not. It has three parts: helpers that make file names durable,
// dirSnapshots and dirSink, which write a snapshot aside and then move it into place, and the checksum of
// the metadata.

// syncDir makes the file names in a directory durable. Without it, a file can be missing
// after a power loss although its content was fsynced.
func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("fsync directory: %w", err)
	}
	err = f.Sync()
	return errors.Join(err, f.Close())
}

// makeDir creates a directory and its missing parents. It makes each new name durable in
// the parent directory.
func makeDir(dir string, sync func(string) error) error {
	dir = filepath.Clean(dir)
	if info, err := os.Stat(dir); err == nil {
		if !info.IsDir() {
			return fmt.Errorf("make directory %s: a file is in its place", dir)
		}
		return nil
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	parent := filepath.Dir(dir)
	if err := makeDir(parent, sync); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o750); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return sync(parent)
}

// syncTree fsyncs every file and directory below dir. After a crash of only the process,
// the page cache still has writes that were never fsynced. Raft would read them, treat
// them as durable and acknowledge them.
func syncTree(dir string, sync func(string) error) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return sync(path)
		}
		if !d.Type().IsRegular() {
			return nil
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		err = f.Sync()
		return errors.Join(err, f.Close())
	})
}

func exists(path string) (bool, error) {
	_, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

const (
	snapshotsDir  = "snapshots" // the name is fixed by raft.FileSnapshotStore
	tmpSuffix     = ".tmp"
	snapshotState = "state.bin"

	// flushEvery limits the unwritten bytes of a snapshot. Without it, the kernel would
	// write the whole snapshot at its end, and every fsync of the log would wait, long
	// enough to lose leadership.
	flushEvery = 4 << 20

	idAttempts = 100 // of Create, one in each millisecond
)

// dirSnapshots adds the missing fsyncs of directories and a missing checksum
// (hideDamaged) to raft.FileSnapshotStore. It writes and completes each snapshot in a
// separate directory, and then moves it to the others:
//
//	snapshots/new-<random>.tmp/snapshots/<id>   while it is written
//	snapshots/<id>                              after Close
//
// So Close of a prepared snapshot only has to move it, and a crash leaves either a
// complete snapshot or a directory that Sweep removes.
type dirSnapshots struct {
	*raft.FileSnapshotStore
	dir      string
	retained int // number of snapshots to keep
	syncDir  func(string) error
	logger   *slog.Logger
	library  hclog.Logger // for raft.FileSnapshotStore
	reserve  *Reserve     // gives up space for snapshots when the disk is full
	lastID   atomic.Value // of the last snapshot that was begun, which may not be in dir yet
}

func openDirSnapshots(o Options) (*dirSnapshots, error) {
	library := hclogger.New(o.Logger, "snapshot")
	files, err := raft.NewFileSnapshotStoreWithLogger(o.Dir, o.SnapshotsRetained, library)
	if err != nil {
		return nil, err
	}
	if err := o.hooks.syncDir(o.Dir); err != nil { // the library may have created snapshots/
		return nil, err
	}
	dir := filepath.Join(o.Dir, snapshotsDir)
	s := &dirSnapshots{FileSnapshotStore: files, dir: dir, retained: o.SnapshotsRetained, syncDir: o.hooks.syncDir, logger: o.Logger, library: library, reserve: o.Reserve}
	return s, s.hideDamaged()
}

// List implements raft.SnapshotStore. The library skips a snapshot whose metadata it cannot open,
// also for lack of open files. The snapshot would then count as lost, and its body files as unused. So this
// List reads the directory itself, and returns such an error.
func (s *dirSnapshots) List() ([]*raft.SnapshotMeta, error) {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, err
	}
	var metas []*raft.SnapshotMeta
	for _, e := range entries {
		if !e.IsDir() || filepath.Ext(e.Name()) == tmpSuffix {
			continue
		}
		raw, err := os.ReadFile(filepath.Join(s.dir, e.Name(), snapshotMeta))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		meta := new(raft.SnapshotMeta)
		// Like the library, skip a snapshot whose metadata is missing, cannot be parsed or has an unknown version.
		if json.Unmarshal(raw, meta) == nil && meta.Version >= raft.SnapshotVersionMin && meta.Version <= raft.SnapshotVersionMax {
			metas = append(metas, meta)
		}
	}
	slices.SortFunc(metas, func(a, b *raft.SnapshotMeta) int { // as the library, which removes the last ones
		return cmp.Or(cmp.Compare(b.Term, a.Term), cmp.Compare(b.Index, a.Index), cmp.Compare(b.ID, a.ID))
	})
	return metas[:min(len(metas), s.retained)], nil
}

// RemoveBefore removes the snapshots that end before index. A snapshot loses its metadata first,
// so that Sweep finishes an interrupted removal. The removal is durable, because its body files go next.
func (s *dirSnapshots) RemoveBefore(index uint64) error {
	if err := s.ReapSnapshots(); err != nil { // first those beyond retained, which List does not return
		return err
	}
	metas, err := s.List()
	for _, m := range metas {
		if m.Index < index && err == nil {
			directory := filepath.Join(s.dir, m.ID)
			err = errors.Join(os.RemoveAll(filepath.Join(directory, snapshotMeta)), os.RemoveAll(directory), s.syncDir(s.dir))
		}
	}
	return err
}

// Create implements raft.SnapshotStore. The library makes an ID of the term, the index and the millisecond,
// and a fast disk takes two snapshots of one index in that time. Create then waits for a new ID.
func (s *dirSnapshots) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration,
	confIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	for range idAttempts {
		s.reserve.ensure(0, forSnapshots) // on a full disk, frees a little space for the directories
		tmp, err := os.MkdirTemp(s.dir, "new-*"+tmpSuffix)
		if err != nil {
			return nil, err
		}
		k := &dirSink{store: s, tmp: tmp}
		if err := k.create(version, index, term, conf, confIndex, trans); err != nil {
			return nil, errors.Join(err, os.RemoveAll(tmp))
		}
		taken, err := exists(filepath.Join(s.dir, k.ID()))
		if s.lastID.Swap(k.ID()) != k.ID() && !taken && err == nil {
			return k, nil
		}
		if err := errors.Join(err, k.Cancel()); err != nil {
			return nil, err
		}
		time.Sleep(time.Millisecond)
	}
	return nil, errors.New("the snapshot gets no new ID, because the clock stands still")
}

// dirSink writes a snapshot, and flushes it at regular intervals.
type dirSink struct {
	raft.SnapshotSink // of the separate store in tmp
	store             *dirSnapshots
	tmp               string
	state             *os.File // the file that SnapshotSink writes; nil after Prepare
	dirty             int      // bytes written since the last flush
	prepared          bool     // Prepare was called
	over              bool     // closed or cancelled
}

// create begins the snapshot in a store of its own in k.tmp, which has to retain only this one.
func (k *dirSink) create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration,
	confIndex uint64, trans raft.Transport) error {
	files, err := raft.NewFileSnapshotStoreWithLogger(k.tmp, 1, k.store.library)
	if err != nil {
		return err
	}
	if k.SnapshotSink, err = files.Create(version, index, term, conf, confIndex, trans); err != nil {
		return err
	}
	// The library does not give out its file, so it is opened a second time, for Write to flush it. Its directory
	// has tmpSuffix until the library's Close.
	path := filepath.Join(k.directory()+tmpSuffix, snapshotState)
	if k.state, err = os.OpenFile(path, os.O_WRONLY, 0); err != nil {
		return errors.Join(err, k.SnapshotSink.Cancel())
	}
	return nil
}

// directory returns the path of the snapshot after Prepare.
func (k *dirSink) directory() string { return filepath.Join(k.tmp, snapshotsDir, k.ID()) }

func (k *dirSink) Write(p []byte) (int, error) {
	k.store.reserve.ensure(int64(len(p)), forSnapshots)
	n, err := k.SnapshotSink.Write(p)
	k.dirty += n
	if err == nil && k.dirty >= flushEvery {
		k.dirty = 0
		err = fdatasync(k.state)
	}
	return n, err
}

// Prepare completes the snapshot and makes it durable, but not visible. Close is quick
// afterwards, and does not remove older snapshots: ReapSnapshots does.
func (k *dirSink) Prepare() error {
	k.prepared = true
	k.store.reserve.ensure(0, forSnapshots)
	if err := k.SnapshotSink.Close(); err != nil {
		return err
	}
	state := k.state
	k.state = nil
	if err := state.Close(); err != nil {
		return err
	}
	return sumSnapshot(k.directory(), k.store.syncDir)
}

// Close makes the snapshot visible.
func (k *dirSink) Close() error {
	if k.over {
		return nil
	}
	// A caller that has used Prepare needs a quick Close, and removes the older snapshots itself.
	reap := !k.prepared
	if reap {
		if err := k.Prepare(); err != nil {
			return errors.Join(err, k.Cancel())
		}
	}
	k.over = true
	visible := filepath.Join(k.store.dir, k.ID())
	if err := os.Rename(k.directory(), visible); err != nil {
		return errors.Join(err, os.RemoveAll(k.tmp))
	}
	if err := k.store.syncDir(k.store.dir); err != nil { // a snapshot that may not be durable must not be listed
		return errors.Join(err, os.Rename(visible, k.directory()), os.RemoveAll(k.tmp))
	}
	_ = os.RemoveAll(k.tmp) // it is empty; else Sweep removes it
	if reap {
		return k.store.ReapSnapshots()
	}
	return nil
}

// Cancel removes the snapshot.
func (k *dirSink) Cancel() error {
	if k.over {
		return nil
	}
	k.over = true
	err := k.SnapshotSink.Cancel()
	if shortage.Is(err) { // the library's Cancel writes the rest of the file first, which may not fit
		err = nil
	}
	if k.state != nil { // after an error the library leaves its file open, which would keep the space
		err = errors.Join(err, k.state.Truncate(0), k.state.Close())
	}
	return errors.Join(err, os.RemoveAll(k.tmp))
}

// raft.FileSnapshotStore has a checksum of a snapshot's state, but none of its
// metadata: the index, the term and the configuration of the group. If the index is
// damaged and too high, entries are lost without an error. If the ID is damaged, the
// library removes another directory. So a third file has the checksum of the metadata:
//
//	snapshots/<id>/state.bin   its CRC64 is in meta.json
//	snapshots/<id>/meta.json   its CRC32C is in meta.sum, as 8 hex digits
//
// meta.sum is written before the snapshot is visible. Earlier versions wrote it
// afterwards, so a snapshot without meta.sum is valid and gets one.
const (
	snapshotMeta = "meta.json"
	snapshotSum  = "meta.sum"
	sumDigits    = 8
	badSuffix    = ".bad"
)

// sumSnapshot writes the checksum of a complete snapshot, and makes the names of all
// its files durable.
func sumSnapshot(directory string, sync func(string) error) error {
	raw, err := os.ReadFile(filepath.Join(directory, snapshotMeta))
	if err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(directory, snapshotSum), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o640)
	if err != nil {
		return err
	}
	_, err = f.WriteString(metaSum(raw))
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return sync(directory)
}

func metaSum(raw []byte) string {
	return fmt.Sprintf("%0*x", sumDigits, crc32.Checksum(raw, castagnoli))
}

// snapshotDamaged reports whether a snapshot's meta.json is damaged (rotten). summed is false if a checksum
// still has to be written.
func snapshotDamaged(directory string) (rotten, summed bool, err error) {
	raw, err := os.ReadFile(filepath.Join(directory, snapshotMeta))
	if errors.Is(err, fs.ErrNotExist) {
		return false, true, nil // hidden before, or incomplete: the library skips it
	}
	if err != nil {
		return false, false, err
	}
	sum, err := os.ReadFile(filepath.Join(directory, snapshotSum))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, false, err
	}
	if len(sum) < sumDigits { // missing, or torn by a crash
		return false, false, nil
	}
	return string(sum) != metaSum(raw), true, nil
}

// hideDamaged renames meta.json of damaged snapshots, so that the library skips them.
// It writes the missing checksums of the others.
func (s *dirSnapshots) hideDamaged() error {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		directory := filepath.Join(s.dir, e.Name())
		if !e.IsDir() || filepath.Ext(directory) == tmpSuffix {
			continue
		}
		rotten, summed, err := snapshotDamaged(directory)
		switch {
		case err != nil: // returned below
		case rotten:
			s.logger.Error("snapshot is damaged: using an older one or the log", "id", e.Name())
			meta := filepath.Join(directory, snapshotMeta)
			err = errors.Join(os.Rename(meta, meta+badSuffix), s.syncDir(directory))
		case !summed:
			err = sumSnapshot(directory, s.syncDir)
		}
		if err != nil {
			return fmt.Errorf("check snapshot %s: %w", e.Name(), err)
		}
	}
	return nil
}
