package raftio

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

func storeLog(t *testing.T, c *logCache, first, last uint64, size int) {
	t.Helper()
	for i := first; i <= last; i++ {
		if err := c.StoreLog(&raft.Log{Index: i, Term: 1, Data: make([]byte, size)}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestLogCacheIsBoundedInBytesAndEntries(t *testing.T) {
	c := newLogCache(raft.NewInmemStore(), 10, 1000)
	storeLog(t, c, 1, 20, 10)
	if len(c.logs) != 10 || c.bytes != 100 || c.first != 11 {
		t.Fatalf("entries: %d, %d bytes from %d", len(c.logs), c.bytes, c.first)
	}
	storeLog(t, c, 21, 24, 400)
	if c.bytes != 800 || len(c.logs) != 2 {
		t.Fatalf("bytes: %d in %d", c.bytes, len(c.logs))
	}
	storeLog(t, c, 25, 25, 5000) // an entry larger than the bound is kept alone
	if len(c.logs) != 1 || c.bytes != 5000 {
		t.Fatalf("large: %d in %d", c.bytes, len(c.logs))
	}
	var l raft.Log
	if err := c.GetLog(3, &l); err != nil || l.Index != 3 {
		t.Fatalf("from the store: %v", err)
	}
	if err := c.GetLog(99, &l); !errors.Is(err, raft.ErrLogNotFound) {
		t.Fatalf("raft looks for ErrLogNotFound: %v", err)
	}
}

func TestLogCacheForgetsOnlyWhatIsDeleted(t *testing.T) {
	c := newLogCache(raft.NewInmemStore(), 100, 1<<20)
	storeLog(t, c, 1, 20, 1)
	if err := c.DeleteRange(1, 5); err != nil { // a prefix, as after a snapshot
		t.Fatal(err)
	}
	if c.first != 6 || c.last != 20 || c.bytes != 15 {
		t.Fatalf("front: %d to %d, %d bytes", c.first, c.last, c.bytes)
	}
	if err := c.DeleteRange(18, 20); err != nil { // a suffix, as a new leader does
		t.Fatal(err)
	}
	if c.last != 17 || len(c.logs) != 12 {
		t.Fatalf("tail: %d to %d", c.first, c.last)
	}
	if err := c.StoreLog(&raft.Log{Index: 18, Term: 2, Data: []byte("new")}); err != nil {
		t.Fatal(err)
	}
	var l raft.Log
	if err := c.GetLog(18, &l); err != nil || l.Term != 2 {
		t.Fatalf("%+v %v", l, err)
	}
	storeLog(t, c, 40, 41, 1) // a gap, after a snapshot was installed
	if c.first != 40 || len(c.logs) != 2 {
		t.Fatalf("gap: %d to %d", c.first, c.last)
	}
}
