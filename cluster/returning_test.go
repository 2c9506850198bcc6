package cluster

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// shortLogs configures groups that keep few entries before a snapshot, and take
// snapshots only on request.
func shortLogs(_ string, o *NodeOptions) { o.Group.SnapshotBytes, o.Group.TrailingBytes = 1<<40, 1 }

// cutLog proposes entries and takes a snapshot, so that the first entries are
// deleted from the log.
func (s *nodeSim) cutLog(l *host) {
	s.t.Helper()
	before := l.Group(0).raft.LastIndex()
	for n := range uint64(2 * trailingEntriesMin) {
		if _, err := propose(l.Group(0), n); err != nil {
			s.t.Fatal(err)
		}
	}
	l.Group(0).scheduler.ResizeTrailingLog()
	if err := l.Group(0).Snapshot(); err != nil {
		s.t.Fatal(err)
	}
	if first, err := l.log.FirstIndex(); err != nil || first <= before {
		s.t.Fatalf("the log begins at %d: %v", first, err)
	}
}

// openSnapshots counts the snapshots that are open.
type openSnapshots struct {
	raft.SnapshotStore
	files *atomic.Int64
}

func (o openSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := o.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	o.files.Add(1)
	return meta, &openSnapshot{ReadCloser: r, closed: sync.OnceFunc(func() { o.files.Add(-1) })}, nil
}

type openSnapshot struct {
	io.ReadCloser
	closed func()
}

func (o *openSnapshot) Close() error {
	o.closed()
	return o.ReadCloser.Close()
}

// The leader begins to send entries at once; hashicorp/raft alone would first wait
// for up to 10 s.
func TestReturningNodeGetsEntriesAtOnce(t *testing.T) {
	for name, needsSnapshot := range map[string]bool{"from the log": false, "from a snapshot": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var files atomic.Int64
				s := newNodeSim(t, func(name string, o *NodeOptions) {
					shortLogs(name, o)
					open := o.OpenStores
					o.OpenStores = func(q StoreRequest, fatal func(error)) (GroupStores, error) {
						stores, err := open(q, fatal)
						stores.Snapshots = openSnapshots{stores.Snapshots, &files}
						return stores, err
					}
				})
				defer s.close()
				l := s.formed("a", "b", "c")
				h := s.others(l)[0]
				s.stop(h)
				if needsSnapshot {
					s.cutLog(l)
				}
				for _, down := range []time.Duration{53 * time.Second, 3 * time.Minute} {
					time.Sleep(down)
					if n := files.Load(); n != 0 {
						t.Errorf("after %v: %d snapshots are open", down, n)
					}
					if _, err := propose(l.Group(0), 1); err != nil {
						t.Fatal(err)
					}
					s.start(h)
					began := time.Now()
					eventually(t, "the node has all entries", func() bool {
						return h.Group(0).raft.LastIndex() == l.Group(0).raft.LastIndex()
					})
					if took := time.Since(began); took > 2*time.Second {
						t.Errorf("after %v: it took %v", down, took)
					}
					s.stop(h)
				}
			})
		})
	}
}

// damagedSnapshots damages the snapshots that exist when damage is called. With a
// checksum, they cannot be opened; without one, only a follower notices.
type damagedSnapshots struct {
	raft.SnapshotStore
	checksum bool

	mu      sync.Mutex
	damaged map[string]bool
}

func (d *damagedSnapshots) damage(t *testing.T) {
	t.Helper()
	metas, err := d.List()
	if err != nil || len(metas) == 0 {
		t.Fatal(metas, err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.damaged = make(map[string]bool)
	for _, m := range metas {
		d.damaged[m.ID] = true
	}
}

func (d *damagedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := d.SnapshotStore.Open(id)
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case err != nil || !d.damaged[id]:
	case d.checksum:
		return nil, nil, errors.New("CRC mismatch")
	default:
		r = io.NopCloser(bytes.NewReader(make([]byte, meta.Size)))
	}
	return meta, r, err
}

// A damaged snapshot is replaced although no entries are proposed and the log is too
// short for a new snapshot.
func TestLeaderReplacesADamagedSnapshot(t *testing.T) {
	for name, checksum := range map[string]bool{"the leader cannot open it": true, "the follower cannot decode it": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disks := make(map[string]*damagedSnapshots)
				s := newNodeSim(t, func(name string, o *NodeOptions) {
					shortLogs(name, o)
					open := o.OpenStores
					o.OpenStores = func(q StoreRequest, fatal func(error)) (GroupStores, error) {
						stores, err := open(q, fatal)
						disks[name] = &damagedSnapshots{SnapshotStore: stores.Snapshots, checksum: checksum}
						stores.Snapshots = disks[name]
						return stores, err
					}
				})
				defer s.close()
				l := s.formed("a", "b", "c")
				h := s.others(l)[0]
				s.stop(h)
				s.cutLog(l)
				disks[l.name].damage(t)
				s.start(h)
				began := time.Now()
				eventually(t, "the follower has the state", func() bool { return sessions(h.Group(0)) == sessions(l.Group(0)) })
				if took := time.Since(began); took > 5*time.Second {
					t.Errorf("it took %v", took)
				}
				if h.wiped != 0 {
					t.Error("the follower was rebuilt")
				}
			})
		})
	}
}

// A second transfer by raft would block all proposals until the server is back.
func TestLeadershipIsNotTransferredToASilentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, nil)
		defer s.close()
		l := s.formed("a", "b", "c")
		h := s.others(l)[0]
		s.stop(h)
		if _, err := propose(l.Group(0), 1); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			time.Sleep(time.Minute)
			if err := l.Group(0).transferLeadership(t.Context(), []string{h.name}); err == nil {
				t.Error("transferred to a node that is down")
			}
			if _, err := propose(s.leader().Group(0), 2); err != nil {
				t.Errorf("after the attempt: %v", err)
			}
		}
	})
}
