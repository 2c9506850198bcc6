package cluster

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
)

func withIndexFiles(_ string, o *NodeOptions) {
	o.Group.SnapshotBytes, o.Group.TrailingBytes, o.Group.BodyBytes = 256<<10, 1024, 32<<10
}

// indexFiles returns the index files that the newest snapshot of a node needs.
func (b *queueSim) indexFiles(h *host) []string {
	b.t.Helper()
	_, r, err := h.snaps.Open(newestSnapshot(b.t, h.Group(0)).ID)
	require.NoError(b.t, err)
	names, err := fsm.SegmentNames(r)
	require.NoError(b.t, errors.Join(err, r.Close()))
	slices.Sort(names)
	return slices.DeleteFunc(names, func(name string) bool { return !body.IsIndexFile(name) })
}

// reading returns the options with which a second snapshot.Store reads the disk of a node.
func (b *queueSim) reading(h *host) snapshot.Options {
	return snapshot.Options{Snapshots: h.snaps, Bodies: b.snaps(h), Logger: testLogger()}
}

// sharedIndexFile cuts the leader's log with two snapshots, and returns an index file that both need.
func (b *queueSim) sharedIndexFile(h *host) string {
	b.t.Helper()
	for n := range uint64(2 * trailingEntriesMin) {
		_, err := propose(h.Group(0), n)
		require.NoError(b.t, err)
	}
	var names [2][]string
	for i := range names {
		time.Sleep(time.Second)
		h.Group(0).scheduler.ResizeTrailingLog()
		require.NoError(b.t, h.Group(0).Snapshot())
		names[i] = b.indexFiles(h)
	}
	first, err := h.log.FirstIndex()
	require.NoError(b.t, err)
	require.Greater(b.t, first, uint64(50), "the log must not replace the snapshots")
	require.NotEmpty(b.t, names[0])
	require.Equal(b.t, names[0], names[1])
	return names[0][0]
}

// eachIndexDamage runs a test with a function that removes a file, and with one that changes a byte
// in each of its chunks.
func eachIndexDamage(t *testing.T, test func(t *testing.T, damage func(body.Files, string) error)) {
	change := func(files body.Files, name string) error {
		file, size, err := files.Open(name)
		if err != nil {
			return err
		}
		data, err := io.ReadAll(io.NewSectionReader(file, 0, size))
		if err != nil {
			return err
		}
		for i := 100; i < len(data)-100; i += 100 {
			data[i]++
		}
		return body.Copy(files, bytes.NewReader(data), name, size)
	}
	for name, damage := range map[string]func(body.Files, string) error{"missing": body.Files.Remove, "changed": change} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, damage) }) })
	}
}

// A leader with a damaged index file makes a good backup, and writes the file again when a follower
// needs its snapshot.
func TestLeaderReplacesADamagedIndexFile(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	eachIndexDamage(t, func(t *testing.T, damage func(body.Files, string) error) {
		b, l := newQueueSim(t, 10, withIndexFiles)
		defer b.close()
		far := b.others(l)[0]
		b.stop(far)
		b.publish(2000)
		name := b.sharedIndexFile(l)
		sender := snapshot.NewStore(t.Context(), b.reading(l)) // the leader itself must not learn of the damage yet
		_, err := sender.Start(l.log)
		require.NoError(t, err)
		sender.Started()
		require.NoError(t, damage(b.snaps(l), name))
		has, err := link.Ask[snapshot.BodyFilesRequest, snapshot.BodyFilesReply](t.Context(), l.peers, l.name, snapshot.RequestBodyFiles, snapshot.BodyFilesRequest{Names: []string{name}})
		require.NoError(t, err)
		require.Empty(t, has.Names, "a receiver must ask for the file again")
		_, _, err = sender.Open(newestSnapshot(t, l.Group(0)).ID)
		require.ErrorContains(t, err, name)

		data, err := readBackup(l.Node, 1)
		require.NoError(t, err)
		f, err := backup.Open(bytes.NewReader(data), int64(len(data)))
		require.NoError(t, err)
		s, err := f.State()
		require.NoError(t, err)
		require.EqualValues(t, b.sent, s.Bodies().Len())

		b.start(far)
		eventually(t, "the node has the backlog", func() bool { return b.missing(far) == "" })
		require.Equal(t, b.indexFiles(l), b.indexFiles(far))
		for _, name := range b.indexFiles(l) {
			require.NoError(t, body.CheckIndexFile(b.snaps(l), name))
		}
	})
}

// A leader whose files with bodies were deleted writes them again when a follower needs its snapshot.
func TestLeaderReplacesMissingBodyFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, l := newQueueSim(t, 10, withIndexFiles)
		defer b.close()
		far := b.others(l)[0]
		b.stop(far)
		b.publish(1000)
		b.sharedIndexFile(l)
		for name := range stateFiles(l) {
			require.NoError(t, b.snaps(l).Remove(name))
		}
		b.start(far)
		eventually(t, "the node has the backlog", func() bool { return b.missing(far) == "" })
	})
}

// A running replica finds a damaged index file by itself, so that its next start does not.
func TestDamagedIndexFileIsFoundInTheBackground(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	eachIndexDamage(t, func(t *testing.T, damage func(body.Files, string) error) {
		b, l := newQueueSim(t, 2000, checkingOften(withIndexFiles))
		defer b.close()
		require.NoError(t, damage(b.snaps(l), b.sharedIndexFile(l)))
		time.Sleep(2 * checkPauseMin)
		b.stop(l)
		b.start(l)
		eventually(t, "the node has the backlog", func() bool { return b.missing(l) == "" })
	})
}

// A replica whose snapshots share a damaged index file names it at the start, and must be rebuilt.
func TestStartNamesADamagedIndexFile(t *testing.T) {
	eachIndexDamage(t, func(t *testing.T, damage func(body.Files, string) error) {
		b, l := newQueueSim(t, 2000, withIndexFiles)
		defer b.close()
		name := b.sharedIndexFile(l)
		b.stop(l)
		start := func() error {
			_, _, err := snapshot.ReadNewest(t.Context(), b.reading(l), l.log)
			return err
		}
		require.NoError(t, start())
		require.NoError(t, damage(b.snaps(l), name))
		err := start()
		require.ErrorIs(t, err, ErrRebuild)
		require.ErrorContains(t, err, name)
	})
}
