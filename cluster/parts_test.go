package cluster

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestDigestRing(t *testing.T) {
	var r digestRing
	if _, ok := r.last(); ok {
		t.Fatal("empty")
	}
	for i := uint64(1); i <= digestsMax+100; i++ {
		r.add(2*i, [32]byte{byte(i)})
	}
	if _, known := r.at(2 * 100); known {
		t.Fatal("older than the ring")
	}
	if d, known := r.at(2 * 101); !known || d[0] != 101 {
		t.Fatal("oldest")
	}
	last := uint64(digestsMax + 100)
	if d, known := r.at(2 * last); !known || d[0] != byte(last) {
		t.Fatal("newest")
	}
	if _, known := r.at(2*last - 1); known {
		t.Fatal("an index between")
	}
	if d, ok := r.last(); !ok || d.Index != 2*last {
		t.Fatal("last")
	}
}

func TestProgress(t *testing.T) {
	var p appliedIndex
	p.advance(5)
	if err := p.wait(t.Context(), 5); err != nil {
		t.Fatal(err)
	}
	waited := make(chan error, 1)
	go func() { waited <- p.wait(context.Background(), 7) }()
	p.advance(6)
	p.advance(7)
	if err := <-waited; err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.wait(ctx, 8); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	go func() { waited <- p.wait(context.Background(), 9) }()
	p.close()
	if err := <-waited; !errors.Is(err, ErrClosed) {
		t.Fatal(err)
	}
}

func TestProposalGateClosesAndDrains(t *testing.T) {
	var g proposalGate
	if !g.begin() || !g.close() || g.close() || g.begin() {
		t.Fatal("a gate closes once and stays closed")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := g.pending.Wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	g.end()
	if err := g.pending.Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
}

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

func TestNodeMetaFits(t *testing.T) {
	m := NodeMeta{Node: strings.Repeat("n", 100), ServerID: strings.Repeat("n", 109), PeerAddr: strings.Repeat("h", 100), ClientAddr: strings.Repeat("c", 100), ClusterID: newClusterID(), HasState: true, Expect: 3}
	b, err := m.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := DecodeNodeMeta(b); err != nil || got != m {
		t.Fatalf("%+v %v", got, err)
	}
	m.PeerAddr = strings.Repeat("h", 500)
	if _, err := m.Encode(); !errors.Is(err, ErrMeta) {
		t.Fatal(err)
	}
	if _, err := DecodeNodeMeta([]byte{0xff, 1, 2}); !errors.Is(err, ErrMeta) {
		t.Fatal(err)
	}
}
