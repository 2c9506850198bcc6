package cluster

import (
	"errors"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
)

// bodyFiles has the files with the message bodies of a replica, and its index files. The state
// and the snapshots need some of them; removeUnused removes the others.
type bodyFiles struct {
	body.Files
	fetch func(index uint64, position uint32) ([]byte, error)

	mu          sync.Mutex
	ofSnapshots map[string]neededFiles // by ID of the snapshot
	index       filesOf                // index files of the snapshot that was written or decoded last
	received    map[string]bool        // of a snapshot that is not installed yet
	receivedAt  time.Time              // when the last of them was received
}

// neededFiles are the files that a snapshot needs.
type neededFiles struct {
	filesOf
	since     time.Time
	hasBodies bool // it has the message bodies itself, and needs no files
}

// receivedKeep is how long received files stay after the last one, so that an interrupted
// transfer can continue.
const receivedKeep = time.Hour

// filesOf are the files that a state or a snapshot needs: their names and sizes.
type filesOf map[string]int64

func filesOfSegments(all []*body.Segment) filesOf {
	files := make(filesOf, len(all))
	for _, g := range all {
		files[g.Name()] = g.Size()
	}
	return files
}

func (f filesOf) size() (bytes int64) {
	for _, n := range f {
		bytes += n
	}
	return bytes
}

func newBodyFiles(files body.Files) *bodyFiles {
	return &bodyFiles{Files: files, ofSnapshots: make(map[string]neededFiles), received: make(map[string]bool)}
}

// Fetch implements body.Fetcher.
func (b *bodyFiles) Fetch(index uint64, position uint32) ([]byte, error) {
	return b.fetch(index, position)
}

// needs stores which files a snapshot of a state needs.
func (b *bodyFiles) needs(snapshot string, of command.Version, files filesOf) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ofSnapshots[snapshot] = neededFiles{filesOf: files, since: time.Now(), hasBodies: !of.SavesBodies()}
	b.index = maps.Clone(files)
	maps.DeleteFunc(b.index, func(name string, _ int64) bool { return !body.IsIndexFile(name) })
}

// indexFiles returns the index files that the next snapshot can use again.
func (b *bodyFiles) indexFiles() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Sorted(maps.Keys(b.index))
}

// of returns the files that a snapshot needs. It is false if they are not known yet.
func (b *bodyFiles) of(snapshot string) (files filesOf, known bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	x, known := b.ofSnapshots[snapshot]
	return x.filesOf, known
}

// wasted returns the size of what only snapshots need: files, and the bodies in snapshots that
// have them themselves.
func (b *bodyFiles) wasted(snapshots []*raft.SnapshotMeta, ofState filesOf) (bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	seen := maps.Clone(ofState)
	maps.Copy(seen, b.index) // a new snapshot may need them again
	for _, m := range snapshots {
		x := b.ofSnapshots[m.ID]
		if x.hasBodies {
			bytes += m.Size
		}
		for name, size := range x.filesOf {
			if _, ok := seen[name]; !ok {
				seen[name] = size
				bytes += size
			}
		}
	}
	return bytes
}

// receives prevents that a file of an incoming snapshot is removed before its installation.
func (b *bodyFiles) receives(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.received[name], b.receivedAt = true, time.Now()
}

// installed ends the protection of received files: the state and the snapshots have them now.
func (b *bodyFiles) installed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.received)
}

// removeUnused removes the files that neither the state nor a snapshot needs. It does nothing
// while it does not know the files of a snapshot, which was then made before the last start. It
// lists the snapshots under the lock, so that an incoming one is listed, or still protected.
func (b *bodyFiles) removeUnused(list func() ([]*raft.SnapshotMeta, error), ofState func() filesOf) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	snapshots, err := list()
	if err != nil {
		return err
	}
	needed := make(filesOf)
	listed := make(map[string]bool)
	for _, m := range snapshots {
		x, ok := b.ofSnapshots[m.ID]
		if !ok {
			return nil
		}
		listed[m.ID] = true
		maps.Copy(needed, x.filesOf)
	}
	maps.Copy(needed, ofState())
	if time.Since(b.receivedAt) >= receivedKeep {
		clear(b.received)
	}
	maps.DeleteFunc(b.ofSnapshots, func(id string, x neededFiles) bool { // an incoming one is not listed yet
		return !listed[id] && time.Since(x.since) >= receivedKeep
	})
	names, err := b.Names()
	for _, name := range names {
		if _, ok := needed[name]; !ok && !b.received[name] {
			delete(b.index, name) // its snapshot was cancelled
			err = errors.Join(err, b.Remove(name))
		}
	}
	return err
}

// openedFiles notes which files are opened.
type openedFiles struct {
	*bodyFiles
	opened filesOf
}

func (o openedFiles) Open(name string) (io.ReaderAt, int64, error) {
	r, size, err := o.bodyFiles.Open(name)
	if err == nil {
		o.opened[name] = size
	}
	return r, size, err
}

// restore decodes a snapshot, and stores which files it needs.
func (b *bodyFiles) restore(id string, r io.Reader) (*fsm.State, error) {
	if b == nil {
		return fsm.Restore(r, nil)
	}
	files := openedFiles{b, make(filesOf)}
	state, err := fsm.Restore(r, files)
	if err == nil {
		b.needs(id, state.Version(), files.opened)
	}
	return state, err
}
