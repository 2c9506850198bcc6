package broker

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// The times that the dispatcher must keep.
const (
	onlyBulk = 250 * time.Millisecond // without small clients, before entries become larger
	joinMax  = 5 * time.Millisecond   // that small commands wait for the entry in flight
)

// Entries are larger while all clients publish much, because no other client waits for them.
func TestLargerEntriesWithoutSmallClients(t *testing.T) {
	for _, tc := range []struct {
		name  string
		since time.Duration // since the last small publish
		want  int           // most publishes in an entry
	}{
		{"a small client is active", onlyBulk / 2, 2},
		{"there are only bulk producers", onlyBulk * 2, 6},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newLeading(t, "a")
				b := startBroker(t, "a", g, nil, func(o *Options) { o.EntryBytes = 64 << 10 })
				small, bulk := attached(t, b, 1), attached(t, b, 2)
				small.create("q")
				small.wantCode(small.publish("q", "x"), api.CodeOK)
				time.Sleep(tc.since)
				g.hold()
				var streams []uint32
				for range 20 {
					streams = append(streams, bulk.publish("q", strings.Repeat("x", 40<<10)))
				}
				synctest.Wait()
				g.release(nil)
				entries, most := map[uint64]int{}, 0
				for _, s := range streams {
					index := bulk.wantCode(s, api.CodeOK).Index
					entries[index]++
					most = max(most, entries[index])
				}
				if most != tc.want {
					t.Errorf("at most %d publishes in an entry, want %d", most, tc.want)
				}
			})
		})
	}
}

// Small commands wait for the entry in flight to share the next one, but not for a slow entry.
func TestSmallCommandsShareAnEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newLeading(t, "a")
		c := attached(t, startBroker(t, "a", g, nil, func(*Options) {}), 1)
		c.create("q")
		g.hold()
		var streams []uint32
		for range 3 {
			streams = append(streams, c.publish("q", "x"))
			synctest.Wait()
		}
		before := g.heldCount()
		time.Sleep(joinMax)
		synctest.Wait()
		if after := g.heldCount(); before != 1 || after != 2 {
			t.Errorf("%d entries in flight, and %d after %v", before, after, joinMax)
		}
		g.release(nil)
		c.wantCode(streams[0], api.CodeOK)
		if a, b := c.wantCode(streams[1], api.CodeOK), c.wantCode(streams[2], api.CodeOK); a.Index != b.Index {
			t.Errorf("they are in the entries %d and %d", a.Index, b.Index)
		}
	})
}

// Publishers with one large message each share an entry, also if a follower forwards the messages.
func TestSingleLargeMessagesShareAnEntry(t *testing.T) {
	for _, node := range []string{"leader", "follower"} {
		t.Run(node, func(t *testing.T) {
			p := newPair(t, func(o *Options) { o.EntriesInFlight = 1 })
			b := map[string]*Broker{"leader": p.a, "follower": p.b}[node]
			var clients [9]*testClient
			for i := range clients {
				clients[i] = attached(t, b, byte(i+1))
			}
			clients[0].create("q")
			p.g.hold()
			var streams []uint32
			for _, c := range clients {
				streams = append(streams, c.publish("q", strings.Repeat("x", 100<<10)))
				waitFor(t, "the leader has the publish", func() bool {
					return p.g.heldCount() == 1 && p.g.heldOps()+queuedOps(p.a, p.g) == len(streams)
				})
			}
			p.g.release(nil)
			entries := map[uint64]int{}
			for i, c := range clients {
				entries[c.wantCode(streams[i], api.CodeOK).Index]++
			}
			if len(entries) > 2 {
				t.Errorf("publishes by entry: %v, want all after the first in one", entries)
			}
		})
	}
}
