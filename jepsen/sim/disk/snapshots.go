package disk

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/fsm/body"
)

// snapshotsKept is the same number as in package store.
const snapshotsKept = 2

type snapshot struct {
	meta raft.SnapshotMeta
	body []byte
	sum  uint32
}

// snapshots replaces raft.FileSnapshotStore: a snapshot is complete and durable
// when its sink is closed, and its checksum is verified when it is opened.
type snapshots struct{ s *Session }

func (f snapshots) List() (metas []*raft.SnapshotMeta, _ error) {
	f.s.look(func(m *image) {
		for _, snap := range slices.Backward(m.snaps) {
			meta := snap.meta
			metas = append(metas, &meta)
		}
	})
	return metas, nil
}

var errSum = errors.New("wrong checksum of a snapshot")

func (f snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	var found *snapshot
	f.s.look(func(m *image) {
		for _, s := range m.snaps {
			if s.meta.ID == id {
				found = &s
			}
		}
	})
	if found == nil {
		return nil, nil, &fs.PathError{Op: "open", Path: id, Err: fs.ErrNotExist}
	}
	if crc32.ChecksumIEEE(found.body) != found.sum {
		return nil, nil, fmt.Errorf("%w: %s", errSum, id)
	}
	return &found.meta, io.NopCloser(bytes.NewReader(found.body)), nil
}

func (f snapshots) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration,
	confIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	if err := f.s.refuse("snapshot"); err != nil {
		return nil, err
	}
	syncs := f.s.disk.Counts().Syncs
	return &sink{s: f.s, snapshot: snapshot{meta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprintf("%d-%d-%d", term, index, syncs),
		Index: index, Term: term, Configuration: conf, ConfigurationIndex: confIndex,
	}}}, nil
}

// refuse returns the error of a write, if the disk has this fault.
func (s *Session) refuse(path string) error {
	d := s.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.faults.Write; err != nil && !s.dead {
		d.counts.Failed++
		return &fs.PathError{Op: "write", Path: path, Err: err}
	}
	return nil
}

// sink is a snapshot in progress.
type sink struct {
	s *Session
	snapshot
	over bool
}

func (k *sink) ID() string { return k.meta.ID }

func (k *sink) Write(p []byte) (int, error) {
	if err := k.s.refuse("snapshot"); err != nil {
		return 0, err
	}
	k.body = append(k.body, p...)
	return len(p), nil
}

func (k *sink) Close() error {
	if k.over {
		return nil
	}
	k.over = true
	k.meta.Size, k.sum = int64(len(k.body)), crc32.ChecksumIEEE(k.body)
	done := k.snapshot
	return k.s.write("commit snapshot", &write{apply: func(m *image) {
		m.snaps = append(m.snaps, done)
		m.snaps = m.snaps[max(0, len(m.snaps)-snapshotsKept):]
	}})
}

func (k *sink) Cancel() error {
	k.over = true
	return nil
}

// bodyFiles has the files with message bodies: a file is complete and durable when it is
// closed.
type bodyFiles struct{ s *Session }

// OpenBodies implements store.Disk.
func (s *Session) OpenBodies() (body.Files, error) { return bodyFiles{s}, nil }

func (f bodyFiles) Names() (names []string, _ error) {
	f.s.look(func(m *image) { names = slices.Sorted(maps.Keys(m.bodies)) })
	return names, nil
}

func (f bodyFiles) Remove(name string) error {
	f.s.look(func(m *image) { delete(m.bodies, name) })
	return nil
}

func (f bodyFiles) Open(name string) (io.ReaderAt, int64, error) {
	var b []byte
	f.s.look(func(m *image) { b = m.bodies[name] })
	if b == nil {
		return nil, 0, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	return bytes.NewReader(b), int64(len(b)), nil
}

func (f bodyFiles) Create() (body.File, error) { return &bodyFile{s: f.s}, nil }

// bodyFile is a file with message bodies in progress.
type bodyFile struct {
	s       *Session
	content []byte
}

func (k *bodyFile) Cancel() {}

func (k *bodyFile) Write(p []byte) (int, error) {
	if err := k.s.refuse("bodies"); err != nil {
		return 0, err
	}
	k.content = append(k.content, p...)
	return len(p), nil
}

func (k *bodyFile) Close(name string) (io.ReaderAt, error) {
	err := k.s.write("commit bodies", &write{apply: func(m *image) { m.bodies[name] = k.content }})
	if err != nil {
		return nil, err
	}
	return bytes.NewReader(k.content), nil
}
