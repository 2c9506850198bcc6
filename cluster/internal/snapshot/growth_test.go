package snapshot

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/budget"
)

func limits(snapshot, slack int64) func() budget.Sizes {
	return func() budget.Sizes { return budget.Sizes{Snapshot: snapshot, Slack: budget.Slack{Bytes: slack}} }
}

func TestSnapshotIsDueSoonerOnANearlyFullDisk(t *testing.T) {
	for snapshotSize, dueAt := range map[int64]int{0: 1000, 20_000: 1000, 64_000: 2000} {
		g := newLogGrowth(limits(1<<20, 1000), false)
		g.setSnapshotSize(snapshotSize)
		g.add(dueAt-1, 0)
		require.False(t, g.stillDue())
		g.add(1, 0)
		require.True(t, g.stillDue())
	}
}

func TestGrowth(t *testing.T) {
	g := newLogGrowth(limits(1000, 1<<40), false)
	g.add(900, 0)
	if g.stillDue() {
		t.Fatal("due too early")
	}
	g.add(100, 0)
	if len(g.due) != 1 {
		t.Fatal("not due")
	}
	m := g.mark()
	g.add(300, 0)
	g.persisted(m, 5000)
	if g.stillDue() || g.bytes != 300 {
		t.Fatalf("after a snapshot: %d", g.bytes)
	}
	g.add(2000, 0) // more than the threshold, but less than the last snapshot
	if g.stillDue() {
		t.Fatal("a large snapshot is repeated too early")
	}
	g.add(2700, 0)
	if !g.stillDue() {
		t.Fatal("not due after as much log as the snapshot took")
	}
	if n, ok := g.entriesFor(50_000); !ok || n != 30 { // 3 entries, 5000 bytes
		t.Fatalf("entries %d %v", n, ok)
	}
}

func TestSnapshotIsDueBeforeAStartBecomesSlow(t *testing.T) {
	const byDefault = 256 << 20
	g := newLogGrowth(limits(byDefault, 1<<40), false)
	entriesUntilDue := func(snapshotSize int64, each time.Duration) (n int) {
		for g.persisted(g.mark(), snapshotSize); !g.stillDue(); n++ {
			g.add(300, each)
		}
		return n
	}
	require.Equal(t, 50_000, entriesUntilDue(0, 0), "small entries")
	require.Equal(t, 100, entriesUntilDue(0, 10*time.Millisecond), "entries with much work")
	require.Equal(t, 400, entriesUntilDue(128<<20, 10*time.Millisecond), "a large backlog is written less often")

	trailing, _ := g.entriesFor(byDefault)
	require.EqualValues(t, 65_536, trailing)
	raised, _ := g.entriesFor(4 * byDefault)
	require.Equal(t, 4*trailing, raised)
}
