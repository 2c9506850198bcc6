package store

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func largeEntry(index uint64) *raft.Log {
	return &raft.Log{Index: index, Term: 3, Type: raft.LogCommand, Data: bytes.Repeat(payload(index), 2000)}
}

// Another goroutine may take the last open file between the reading of the directory and of a
// snapshot's metadata. A link to itself fails in the same place.
func TestSnapshotThatCannotBeOpenedIsNotLeftOut(t *testing.T) {
	o := options(t.TempDir(), LogStoreWAL)
	s := open(t, o)
	snapshot(t, s, 5, 3)
	metas, err := s.Snapshots().List()
	require.NoError(t, err)
	meta := filepath.Join(o.Dir, snapshotsDir, metas[0].ID, snapshotMeta)
	require.NoError(t, errors.Join(os.Remove(meta), os.Symlink(snapshotMeta, meta)))
	_, err = s.Snapshots().List()
	require.ErrorIs(t, err, syscall.ELOOP)
}

func TestLogGivesItsSpaceBack(t *testing.T) {
	both(t, func(t *testing.T, kind string) {
		o := options(t.TempDir(), kind)
		s := open(t, o)
		var large []*raft.Log
		for i := range uint64(1000) {
			if large = append(large, largeEntry(i+1)); len(large) == 100 {
				require.NoError(t, s.Log().StoreLogs(large))
				large = nil
			}
		}
		fill(t, s, 1001, 1003)
		snapshot(t, s, 500, 3)
		snapshot(t, s, 1000, 3)
		require.Greater(t, s.LogBytes(), int64(40<<20))
		require.NoError(t, s.Log().DeleteRange(1, 1000))
		require.NoError(t, s.snaps.RemoveBefore(1000))
		require.Less(t, s.LogBytes(), int64(2<<20))
		fill(t, s, 1004, 1005)
		o.Dir = crash(t, o.Dir)
		s = open(t, o)
		requireEntries(t, s.Log(), 1001, 1005)
		metas, err := s.Snapshots().List()
		require.NoError(t, err)
		require.Len(t, metas, 1)
	})
}

func TestLongLogNeedsFewOpenFiles(t *testing.T) {
	o := options(t.TempDir(), LogStoreWAL)
	o.SegmentBytes = segmentBytesMin
	const last = 6 * OpenSegmentsMax // two fill a segment
	check := func(s *Store) {
		for i := range uint64(last) {
			var entry raft.Log
			require.NoError(t, s.Log().GetLog(i+1, &entry))
			require.Equal(t, largeEntry(i+1).Data, entry.Data)
		}
		links, err := filepath.Glob("/proc/self/fd/*")
		require.NoError(t, err)
		segments := 0
		for _, link := range links {
			if to, _ := os.Readlink(link); strings.HasPrefix(to, s.opts.Dir) && strings.HasSuffix(to, ".wal") {
				segments++
			}
		}
		require.Positive(t, segments)
		require.LessOrEqual(t, segments, OpenSegmentsMax+1, "with one that is being created")
	}
	s := open(t, o)
	for i := range uint64(last) {
		require.NoError(t, s.Log().StoreLog(largeEntry(i+1)))
	}
	check(s)
	require.NoError(t, s.Close())
	s = open(t, o)
	check(s)
	require.NoError(t, s.Log().DeleteRange(4, last))
	fill(t, s, 4, 5)
}

// The first segment is from a time with more space, as after an upgrade.
func TestSegmentsFollowTheSlack(t *testing.T) {
	o := options(t.TempDir(), LogStoreWAL)
	o.SegmentBytes = 4 << 20
	s := open(t, o)
	for i := range uint64(20) {
		if i%5 == 4 {
			require.NoError(t, s.Close())
			o.Slack = func() int64 { return segmentBytesMin }
			s = open(t, o)
		}
		require.NoError(t, s.Log().StoreLog(largeEntry(i+1)))
	}
	for i := range uint64(20) {
		var entry raft.Log
		require.NoError(t, s.Log().GetLog(i+1, &entry))
		require.Equal(t, largeEntry(i+1).Data, entry.Data)
	}
	require.NoError(t, s.Log().DeleteRange(1, 19))
	require.Less(t, s.LogBytes(), int64(512<<10))
}
