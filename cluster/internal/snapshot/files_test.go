package snapshot

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/fsm/body"
)

// The files of an abandoned transfer are removed, but not those of a running one.
func TestReceivedFilesOfAnAbandonedTransferAreRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewStore(t.Context(), Options{Bodies: new(body.MemoryFiles)}).files
		left := func() int {
			none := func() ([]*raft.SnapshotMeta, error) { return nil, nil }
			if err := b.removeUnused(none, func() filesOf { return nil }); err != nil {
				t.Fatal(err)
			}
			names, _ := b.Names()
			return len(names)
		}
		for i, name := range []string{"1-2-0", "3-4-0"} {
			if err := b.receive(strings.NewReader("content"), name, 7); err != nil {
				t.Fatal(err)
			}
			time.Sleep(incomingKeep - time.Second)
			if n := left(); n != i+1 {
				t.Fatalf("%d files are left, want %d", n, i+1)
			}
		}
		time.Sleep(2 * time.Second)
		if n := left(); n != 0 {
			t.Fatalf("%d files are left", n)
		}
	})
}
