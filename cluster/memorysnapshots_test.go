package cluster

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/fsm/body"
)

// memorySnapshots keeps the two newest snapshots in memory. Unlike in
// raft.InmemSnapshotStore, a snapshot is listed only when it is complete.
type memorySnapshots struct {
	bodies body.MemoryFiles

	mu    sync.Mutex
	made  int
	snaps []*memorySnapshot // newest first
}

// bodiesOf returns the files with message bodies beside a snapshot store, if it has any.
func bodiesOf(s raft.SnapshotStore) body.Files {
	if m, ok := s.(*memorySnapshots); ok {
		return &m.bodies
	}
	return nil
}

type memorySnapshot struct {
	store *memorySnapshots
	meta  raft.SnapshotMeta
	bytes.Buffer
}

func (s *memorySnapshots) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration,
	confIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.made++
	return &memorySnapshot{store: s, meta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprintf("%d-%d-%d", term, index, s.made),
		Index: index, Term: term, Configuration: conf, ConfigurationIndex: confIndex,
	}}, nil
}

func (s *memorySnapshots) List() (metas []*raft.SnapshotMeta, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range s.snaps {
		meta := x.meta
		metas = append(metas, &meta)
	}
	return metas, nil
}

func (s *memorySnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range s.snaps {
		if x.meta.ID == id {
			meta := x.meta
			return &meta, io.NopCloser(bytes.NewReader(x.Bytes())), nil
		}
	}
	return nil, nil, fs.ErrNotExist
}

func (x *memorySnapshot) ID() string    { return x.meta.ID }
func (x *memorySnapshot) Cancel() error { return nil }

func (x *memorySnapshot) Close() error {
	x.store.mu.Lock()
	defer x.store.mu.Unlock()
	x.meta.Size = int64(x.Len())
	x.store.snaps = slices.Insert(x.store.snaps, 0, x)
	slices.SortStableFunc(x.store.snaps, func(a, b *memorySnapshot) int { // like the store on disk
		return cmp.Or(cmp.Compare(b.meta.Term, a.meta.Term), cmp.Compare(b.meta.Index, a.meta.Index))
	})
	x.store.snaps = x.store.snaps[:min(2, len(x.store.snaps))]
	return nil
}
