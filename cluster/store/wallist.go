//go:build !wasip1

package store

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"time"

	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

// raft-wal splits the log into files, the segments, and keeps a list of them. Only the last one, the tail,
// is written. When it is full, raft-wal "seals" it with an index of its entries, and begins the next one:
// a rotation. This file protects the list against damage (walList), and against crashes (walMeta).
//
// The list is stored in the file and format of raft-wal's own meta database. raft-wal panics if the file has
// no buckets, accepts a list with damaged numbers, and deletes all segments if the list is missing. So walList
// checks the file, and stores a checksum of the list:
//
//	bucket wal-meta: m -> the list as JSON, c -> its CRC32C
var keyListSum = []byte("c")

// walList is an open list of segments.
type walList struct {
	noStable
	db *bbolt.DB
}

// noStable implements the part of types.MetaStore that is a stable store. This package
// does not use it.
type noStable struct{}

var errNoStable = errors.New("the log keeps no values")

// GetStable implements types.MetaStore.
func (noStable) GetStable([]byte) ([]byte, error) { return nil, errNoStable }

// SetStable implements types.MetaStore.
func (noStable) SetStable([]byte, []byte) error { return errNoStable }

// Load implements types.MetaStore.
func (l *walList) Load(dir string) (types.PersistentState, error) {
	path := filepath.Join(dir, metadb.FileName)
	found, err := exists(path)
	if err == nil && !found {
		err = makeList(dir)
	}
	if err != nil {
		return types.PersistentState{}, err
	}
	if l.db, err = openList(path, &bbolt.Options{Timeout: boltLockWait}); err != nil {
		return types.PersistentState{}, err
	}
	return readList(l.db)
}

// makeList creates an empty list. It is durable when makeList returns.
func makeList(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	// If there are segments, the list was lost. With a new, empty list, raft-wal would delete them.
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".wal") {
			return fmt.Errorf("%w: segments without a list", errDamaged)
		}
	}
	var library metadb.BoltMetaDB
	_, err = library.Load(dir) // creates the file with its buckets
	return errors.Join(err, library.Close())
}

// openList opens the file of an existing list.
func openList(path string, o *bbolt.Options) (*bbolt.DB, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if info.Size() == 0 { // bbolt would make a new database of it, without buckets
		return nil, fmt.Errorf("%w: %s is empty", errDamaged, path)
	}
	if err := checkBolt(path); err != nil { // finds damage before bbolt opens the file
		return nil, err
	}
	db, err := bbolt.Open(path, 0o644, o)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return db, nil
}

// readList returns the list, or an empty one if the file has none yet.
func readList(db *bbolt.DB) (state types.PersistentState, err error) {
	err = db.View(func(tx *bbolt.Tx) error {
		bucket := tx.Bucket([]byte(metadb.MetaBucket))
		if bucket == nil {
			return fmt.Errorf("%w: no list of segments", errDamaged)
		}
		raw, sum := bucket.Get([]byte(metadb.MetaKey)), bucket.Get(keyListSum)
		if raw == nil && sum == nil {
			return nil
		}
		// Lists from earlier versions have no checksum.
		if sum != nil && string(sum) != string(listSum(raw)) {
			return fmt.Errorf("%w: list of segments: wrong checksum", errDamaged)
		}
		if err := json.Unmarshal(raw, &state); err != nil {
			return fmt.Errorf("%w: list of segments: %w", errDamaged, err)
		}
		return nil
	})
	return state, err
}

func listSum(raw []byte) []byte {
	return binary.BigEndian.AppendUint32(nil, crc32.Checksum(raw, castagnoli))
}

// CommitState implements types.MetaStore.
func (l *walList) CommitState(s types.PersistentState) error {
	raw, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return l.db.Update(func(tx *bbolt.Tx) error {
		bucket := tx.Bucket([]byte(metadb.MetaBucket))
		return errors.Join(bucket.Put([]byte(metadb.MetaKey), raw), bucket.Put(keyListSum, listSum(raw)))
	})
}

// Close implements types.MetaStore. It may be called before Load, and more than once.
func (l *walList) Close() error {
	if l.db == nil {
		return nil
	}
	return l.db.Close()
}

// raft-wal has two bugs at the end of a segment. walFiler and walMeta repair the
// results through raft-wal's interfaces:
//
// v0.4.0 marked a segment as sealed when it deleted its tail, without writing the index
// that sealed segments need. Existing directories still have such segments. walFiler.Open
// reads them like unsealed ones.
//
// If a process crashes between the last append to a segment and the rotation in the
// background, a full segment stays unsealed in the list. It opens, but refuses every
// append. walMeta.Load completes the rotation.

// walFiler opens the segments of raft-wal. It also lets their size follow the free space.
type walFiler struct {
	types.SegmentFiler
	segmentBytes func() int64
}

// Create implements types.SegmentFiler.
func (f walFiler) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	info.SizeLimit = uint32(f.segmentBytes())
	return f.SegmentFiler.Create(info)
}

// RecoverTail implements types.SegmentFiler. A tail that is too large by now ends with its next entry.
func (f walFiler) RecoverTail(info types.SegmentInfo) (types.SegmentWriter, error) {
	info.SizeLimit = min(info.SizeLimit, uint32(f.segmentBytes()))
	return f.SegmentFiler.RecoverTail(info)
}

// Open implements types.SegmentFiler.
func (f walFiler) Open(info types.SegmentInfo) (types.SegmentReader, error) {
	if info.IndexStart == 0 { // no index: RecoverTail finds the entries by a scan
		return f.RecoverTail(info)
	}
	return f.SegmentFiler.Open(info)
}

// walMeta is the list of segments. Load repairs it. raft-wal closes it with the log,
// but not if the log fails to open.
type walMeta struct {
	walList
	segments     types.SegmentFiler // opens the tail for inspect
	segmentBytes int                // size of a new tail
	fail         func(error)        // reports a failed write, after which the store refuses all calls
	reserve      *Reserve           // space that is given up on a full disk
}

// CommitState implements types.MetaStore.
func (m *walMeta) CommitState(s types.PersistentState) error {
	// In memory, the segments have the ID of this package's codec, which raft-wal insists on. The file has the
	// ID of the standard format. Load swaps them back; see walcodec.go.
	err := m.reserve.Retry(func() error { return m.walList.CommitState(withCodec(s, wal.CodecBinaryV1)) })
	if err != nil {
		m.fail(err)
	}
	return err
}

// Load implements types.MetaStore.
func (m *walMeta) Load(dir string) (types.PersistentState, error) {
	state, err := m.load(dir)
	return withCodec(state, walCodecID), err
}

// load reads the list. If its tail is full but not sealed, load seals it, or drops it if it has no entries
// left, and adds a new tail.
func (m *walMeta) load(dir string) (types.PersistentState, error) {
	state, err := m.walList.Load(dir)
	if err != nil || len(state.Segments) == 0 {
		return state, err
	}
	tail := &state.Segments[len(state.Segments)-1]
	if !tail.SealTime.IsZero() { // already sealed
		return state, nil
	}
	full, last, err := m.inspect(*tail)
	if err != nil || !full {
		return state, err
	}
	next := tail.MinIndex      // the first index of the new tail
	if last >= tail.MinIndex { // the tail has entries that are not deleted
		// IndexStart stays 0, because the index may be damaged after a torn write. The method Open of walFiler
		// works without it.
		tail.SealTime, tail.MaxIndex, next = time.Now(), last, last+1
	} else {
		state.Segments = state.Segments[:len(state.Segments)-1]
	}
	state.Segments = append(state.Segments, types.SegmentInfo{
		ID: state.NextSegmentID, BaseIndex: next, MinIndex: next,
		Codec: wal.CodecBinaryV1, CreateTime: time.Now(), SizeLimit: uint32(m.segmentBytes),
	})
	state.NextSegmentID++
	return state, m.CommitState(state)
}

// inspect returns whether a segment is full, and its last entry.
func (m *walMeta) inspect(info types.SegmentInfo) (full bool, last uint64, err error) {
	w, err := m.segments.RecoverTail(info)
	if errors.Is(err, os.ErrNotExist) {
		return false, 0, nil // raft-wal will create the file
	}
	if err != nil {
		return false, 0, err
	}
	full, _, err = w.Sealed()
	return full, w.LastIndex(), errors.Join(err, w.Close())
}
