package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/time/rate"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/shortage"
)

// snapshotStore is the snapshot store of a group that raft uses. It shows raft only
// snapshots that this package has decoded. For a received snapshot, raft gets a
// reference of a few bytes. When raft writes the reference to a new snapshot, the sink
// uses the complete file instead, and when raft restores that snapshot, it gets the
// decoded state. So raft's goroutines neither copy nor decode a state.
type snapshotStore struct {
	raft.SnapshotStore
	files   *bodyFiles // nil: the snapshots have all message bodies
	log     *slog.Logger
	require func() // makes a new snapshot due; returns at once
	rules   *snapshotRules

	refusals rate.Sometimes // limits the snapshots that are taken because a follower refused one

	mu      sync.Mutex
	bad     map[string]bool // IDs of snapshots that could not be decoded at the start
	damaged string          // ID of a snapshot that was found damaged while raft runs
	decoded *decodedSnapshot
}

// decodedSnapshot is a snapshot with its state.
type decodedSnapshot struct {
	id    string
	state *fsm.State // nil once it is in use

	// Only for a received snapshot, or one that a backup was restored to:
	reference []byte
	sink      raft.SnapshotSink         // complete; Close makes it visible
	check     func(at snapshotAt) error // called in raft's main loop; an error refuses the snapshot
}

// snapshotAt is where in the log raft creates a snapshot.
type snapshotAt struct{ index, term, configuration uint64 }

func newSnapshotStore(s raft.SnapshotStore, files *bodyFiles, log *slog.Logger, require func()) *snapshotStore {
	return &snapshotStore{
		SnapshotStore: s, files: files, log: log, require: require, refusals: rate.Sometimes{Interval: refusedEvery}, bad: make(map[string]bool),
		rules: newSnapshotRules(),
	}
}

// setDecoded sets the snapshot that raft uses next; nil removes it.
func (s *snapshotStore) setDecoded(d *decodedSnapshot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.decoded = d
}

// List implements raft.SnapshotStore. It skips snapshots that could not be decoded at
// the start. If a snapshot was found damaged later, it returns only newer ones, because
// the log may not continue from an older one.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	all, err := s.SnapshotStore.List()
	s.mu.Lock()
	defer s.mu.Unlock()
	var metas []*raft.SnapshotMeta
	for _, m := range all {
		if m.ID == s.damaged {
			break
		}
		if !s.bad[m.ID] {
			metas = append(metas, m)
		}
	}
	return metas, err
}

// isNewest reports whether a snapshot is the newest one.
func (s *snapshotStore) isNewest(id string) bool {
	metas, err := s.List()
	return err == nil && len(metas) > 0 && metas[0].ID == id
}

// refusedEvery limits the snapshots that are taken because a follower refused one: the
// fault may be the follower's.
const refusedEvery = 10 * time.Minute

// refused is called when a follower could not decode the snapshot at index.
func (s *snapshotStore) refused(index uint64, reason error) {
	metas, err := s.List()
	if err != nil || len(metas) == 0 || metas[0].Index != index {
		return
	}
	s.refusals.Do(func() { s.discard(metas[0].ID, reason) })
}

// discard hides a damaged snapshot and takes a new one. A shortage is no damage.
func (s *snapshotStore) discard(id string, reason error) {
	if shortage.Is(reason) {
		return
	}
	s.mu.Lock()
	s.damaged = id
	s.mu.Unlock()
	s.log.Error("snapshot cannot be sent to other nodes: taking a new one", "id", id, "error", reason)
	s.require()
}

// Create implements raft.SnapshotStore. The sink creates the snapshot with the first
// write.
func (s *snapshotStore) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration,
	confIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	return &snapshotSink{store: s, at: snapshotAt{index, term, confIndex}, create: func() (raft.SnapshotSink, error) {
		return s.SnapshotStore.Create(version, index, term, conf, confIndex, trans)
	}}, nil
}

// Open implements raft.SnapshotStore. While raft runs, it opens the newest snapshot to
// send it to a follower.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.Lock()
	d := s.decoded
	s.mu.Unlock()
	if d != nil && d.id == id {
		return s.openDecoded(id)
	}
	if err := s.files.checkForSending(id); err != nil {
		s.discard(id, err)
		return nil, nil, err
	}
	meta, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) { // it may have been removed since List
			s.discard(id, err)
		}
		return nil, nil, err
	}
	return meta, &sentSnapshot{r, id}, nil
}

func (s *snapshotStore) openDecoded(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.SnapshotStore.Open(id) // only for the size
	if err != nil {
		return nil, nil, err
	}
	return meta, &decodedReader{store: s, id: id}, r.Close()
}

// takeState returns the state of a decoded snapshot, once.
func (s *snapshotStore) takeState(id string) *fsm.State {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.decoded == nil || s.decoded.id != id {
		return nil
	}
	state := s.decoded.state
	s.decoded.state = nil
	return state
}

// snapshotSink is a new snapshot, or a received one if the first write is its
// reference.
type snapshotSink struct {
	raft.SnapshotSink // nil before the first Write
	store             *snapshotStore
	at                snapshotAt
	create            func() (raft.SnapshotSink, error)
	installs          bool // the snapshot is not of this replica's state
}

func (k *snapshotSink) Write(p []byte) (int, error) {
	if k.SnapshotSink != nil {
		return k.SnapshotSink.Write(p)
	}
	k.store.mu.Lock()
	d := k.store.decoded
	k.store.mu.Unlock()
	if d != nil && d.reference != nil && bytes.Equal(p, d.reference) {
		if err := d.check(k.at); err != nil {
			return 0, err
		}
		k.SnapshotSink, k.installs = d.sink, true
		return len(p), nil
	}
	if err := k.begin(); err != nil {
		return 0, err
	}
	return k.SnapshotSink.Write(p)
}

func (k *snapshotSink) begin() (err error) {
	k.SnapshotSink, err = k.create()
	return err
}

func (k *snapshotSink) Close() error {
	if k.SnapshotSink == nil {
		if err := k.begin(); err != nil {
			return err
		}
	}
	at := position{k.at.index, k.at.term}
	if k.installs {
		return k.store.rules.commitInstalled(at, k.SnapshotSink)
	}
	return k.store.rules.commitOwn(at, k.SnapshotSink)
}

func (k *snapshotSink) Cancel() error {
	if k.SnapshotSink == nil {
		return nil
	}
	return k.SnapshotSink.Cancel()
}

// decodedReader reads a snapshot whose state is known. It opens the file only when it
// is read, which happens if a former leader still sends it.
type decodedReader struct {
	store *snapshotStore
	id    string
	file  io.ReadCloser
}

func (r *decodedReader) Read(p []byte) (int, error) {
	if r.file == nil {
		_, file, err := r.store.SnapshotStore.Open(r.id)
		if err != nil {
			return 0, err
		}
		r.file = file
	}
	return r.file.Read(p)
}

func (r *decodedReader) snapshotID() string { return r.id }

func (r *decodedReader) Close() error {
	if r.file == nil {
		return nil
	}
	return r.file.Close()
}

// restoreState returns the state of a snapshot that raft restores.
func restoreState(r io.ReadCloser) (*fsm.State, error) {
	if w, ok := r.(raft.ReadCloserWrapper); ok {
		if d, ok := w.WrappedReadCloser().(*decodedReader); ok {
			if state := d.store.takeState(d.id); state != nil {
				return state, nil
			}
			return d.store.decode(fsm.Salvage, d.id)
		}
	}
	return fsm.Restore(r, nil)
}

// decodeNewest decodes the snapshot that raft starts from. If the newest snapshot
// cannot be decoded, raft would use an older one and vote with that state. This is
// correct only if the log continues from there. Otherwise the replica has lost
// acknowledged entries, and decodeNewest returns ErrRebuild.
//
// Damaged files with message bodies are accepted if there is no way without them. Their
// records then come from other nodes.
func (s *snapshotStore) decodeNewest(log raft.LogStore) error {
	metas, err := s.SnapshotStore.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	failed, err := s.decodeFirst(fsm.Restore, metas, log)
	if errors.Is(err, ErrRebuild) && errors.Is(err, body.ErrSegment) {
		s.setDecoded(nil)
		failed, err = s.decodeFirst(fsm.Salvage, metas, log)
	}
	for i, why := range failed {
		s.log.Error("snapshot is damaged: using an older one or the log", "id", metas[i].ID, "index", metas[i].Index, "error", why)
		s.bad[metas[i].ID] = true
	}
	return err
}

// decodeFirst decodes the first snapshot that it can, and returns the errors of those before it.
func (s *snapshotStore) decodeFirst(with decoder, metas []*raft.SnapshotMeta, log raft.LogStore) (failed []error, _ error) {
	for _, m := range metas {
		state, err := s.decode(with, m.ID)
		if err == nil {
			s.setDecoded(&decodedSnapshot{id: m.ID, state: state})
			return failed, checkContinuation(log, m.Index, metas[0].Index, errors.Join(failed...))
		}
		if isSystemError(err) || errors.Is(err, command.ErrVersion) {
			return failed, fmt.Errorf("read snapshot %s: %w", m.ID, err)
		}
		failed = append(failed, err)
	}
	if failed == nil {
		return nil, nil
	}
	return failed, checkContinuation(log, 0, metas[0].Index, errors.Join(failed...))
}

// isSystemError reports whether a file could not be read for another reason than damage.
func isSystemError(err error) bool {
	var file *fs.PathError
	return shortage.Is(err) || errors.As(err, &file) && !errors.Is(err, body.ErrSegment)
}

func (s *snapshotStore) decode(with decoder, id string) (*fsm.State, error) {
	_, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, err
	}
	state, err := s.files.decode(with, id, r)
	return state, errors.Join(err, r.Close())
}

// checkContinuation returns ErrRebuild if the log lacks entries between the used
// snapshot and the newest one, which cannot be decoded.
func checkContinuation(log raft.LogStore, used, newest uint64, failed error) error {
	if failed == nil {
		return nil
	}
	first, err := log.FirstIndex()
	if err != nil {
		return err
	}
	last, err := log.LastIndex()
	if err != nil {
		return err
	}
	if first == 0 || first > used+1 || last < newest {
		return fmt.Errorf("%w: the snapshot up to %d cannot be decoded, the one before ends at %d, and the log has %d to %d: %w",
			ErrRebuild, newest, used, first, last, failed)
	}
	return nil
}
