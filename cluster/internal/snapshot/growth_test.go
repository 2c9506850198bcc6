package snapshot

import "testing"

func TestGrowth(t *testing.T) {
	g := newLogGrowth(func() int64 { return 1000 }, false)
	g.add(900)
	if g.stillDue() {
		t.Fatal("due too early")
	}
	g.add(100)
	if len(g.due) != 1 {
		t.Fatal("not due")
	}
	m := g.mark()
	g.add(300)
	g.persisted(m, 5000)
	if g.stillDue() || g.bytes != 300 {
		t.Fatalf("after a snapshot: %d", g.bytes)
	}
	g.add(2000) // more than the threshold, but less than the last snapshot
	if g.stillDue() {
		t.Fatal("a large snapshot is repeated too early")
	}
	g.add(2700)
	if !g.stillDue() {
		t.Fatal("not due after as much log as the snapshot took")
	}
	if n, ok := g.entriesFor(50_000); !ok || n != 30 { // 3 entries, 5000 bytes
		t.Fatalf("entries %d %v", n, ok)
	}
}
