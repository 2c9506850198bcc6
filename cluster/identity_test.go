package cluster

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
)

func TestFileMeta(t *testing.T) {
	m := FileMeta{Path: filepath.Join(t.TempDir(), "node.json")}
	if _, ok, err := m.Load(); ok || err != nil {
		t.Fatal(ok, err)
	}
	want := Identity{Name: "n1", ServerID: newServerID("n1"), ClusterID: newClusterID(), Rebuild: "why", Founding: `{"x":1}`, Diverged: 2, Removed: true}
	for range 2 {
		if err := m.Save(want); err != nil {
			t.Fatal(err)
		}
		if got, ok, err := m.Load(); got != want || !ok || err != nil {
			t.Fatalf("%+v %v %v", got, ok, err)
		}
	}
}

// Nodes start with the files that earlier releases have written.
func TestFileMetaReadsAndKeepsTheFormat(t *testing.T) {
	m := FileMeta{Path: filepath.Join(t.TempDir(), "node.json")}
	const written = `{
  "name": "n1",
  "server_id": "n1-0a0b0c0d",
  "cluster_id": "000102030405060708090a0b0c0d0e0f",
  "stored": "0 7",
  "revision": 3,
  "checksum": "803878ec"
}
`
	if err := os.WriteFile(m.Path, []byte(written), 0o600); err != nil {
		t.Fatal(err)
	}
	id, ok, err := m.Load()
	want := Identity{Name: "n1", ServerID: "n1-0a0b0c0d", ClusterID: [16]byte{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}, Stored: "0 7"}
	if id != want || !ok || err != nil {
		t.Fatalf("%+v %v %v", id, ok, err)
	}
	if b, err := os.ReadFile(m.Path + copySuffix); string(b) != written || err != nil {
		t.Fatalf("the copy is %s: %v", b, err)
	}
}

// A damaged file is repaired from the other one. If both are damaged, Load returns an
// error, so that the node does not start as another server.
func TestFileMetaSurvivesRot(t *testing.T) {
	m := FileMeta{Path: filepath.Join(t.TempDir(), "node.json")}
	want := Identity{Name: "n1", ServerID: newServerID("n1"), ClusterID: newClusterID(), Stored: "0"}
	if err := m.Save(want); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{m.Path, m.Path + copySuffix} {
		whole, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for i := range whole {
			rotten := bytes.Clone(whole)
			rotten[i] ^= 1 << (i % 8)
			if err := os.WriteFile(path, rotten, 0o600); err != nil {
				t.Fatal(err)
			}
			got, ok, faults := m.Inspect()
			if left, err := os.ReadFile(path); got != want || !ok || len(faults) > 1 || !bytes.Equal(left, rotten) || err != nil {
				t.Fatalf("byte %d of %s: inspected as %+v %v %v, left as %s %v", i, path, got, ok, faults, left, err)
			}
			if got, ok, err := m.Load(); got != want || !ok || err != nil {
				t.Fatalf("byte %d of %s: %+v %v %v", i, path, got, ok, err)
			}
			if repaired, err := os.ReadFile(path); !bytes.Equal(repaired, whole) || err != nil {
				t.Fatalf("byte %d of %s was not repaired: %s %v", i, path, repaired, err)
			}
		}
	}
	for _, path := range m.paths() {
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if _, ok, err := m.Load(); ok || !errors.Is(err, ErrIdentity) {
		t.Fatal(ok, err)
	}
	if err := m.Save(want); err != nil {
		t.Fatal(err)
	}
	if got, _, err := m.Load(); got != want || err != nil {
		t.Fatal(got, err)
	}
}

func TestServerIDs(t *testing.T) {
	for _, name := range []string{"n", "node-1", "a-b-c"} {
		if got := nodeOf(raftID(newServerID(name))); got != name {
			t.Errorf("%s became %s", name, got)
		}
	}
	if nodeOf("plain") != "plain" {
		t.Error("an id without a suffix is its node's name")
	}
}

// From the first start on, the identity records that the stores exist. They may be
// missing only once after a rebuild.
func TestIdentityRemembersItsStores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var before []bool
		s := newNodeSim(t, func(name string, o *NodeOptions) {
			open := o.OpenStores
			o.OpenStores = func(group uint32, fatal func(error)) (GroupStores, error) {
				id, _, err := o.Meta.Load()
				if err != nil {
					return GroupStores{}, err
				}
				before = append(before, id.HasStores(group))
				return open(group, fatal)
			}
		})
		defer s.close()
		h := s.add("a")
		s.stop(h)
		s.start(h)
		if err := h.id.markRebuild("test", false); err != nil {
			t.Fatal(err)
		}
		s.stop(h)
		s.start(h)
		s.stop(h)
		s.start(h)
		if len(before) != 4 || before[0] || !before[1] || before[2] || !before[3] {
			t.Errorf("stores expected: %v", before)
		}
	})
}

func TestHasStores(t *testing.T) {
	m := FileMeta{Path: filepath.Join(t.TempDir(), "identity.json")}
	if err := m.Save(Identity{Name: "a", ServerID: "a-00000000", Stored: storedGroups([]uint32{12, 0})}); err != nil {
		t.Fatal(err)
	}
	id, _, err := m.Load()
	if err != nil {
		t.Fatal(err)
	}
	for group, want := range map[uint32]bool{0: true, 12: true, 1: false, 2: false} {
		if id.HasStores(group) != want {
			t.Errorf("group %d: %v", group, !want)
		}
	}
}
