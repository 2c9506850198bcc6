package trace

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// TestTraceKeepsTheNewestEvents: the ring keeps the newest events, and reports since
// when they are complete.
func TestTraceKeepsTheNewestEvents(t *testing.T) {
	tr := New(3)
	add := func(index uint64, message uint32, detail string) {
		tr.Add(fsm.TraceEvent{Index: index, WallMillis: int64(index) * 10, ID: api.MessageID{Index: 1, Position: message}, Kind: api.TraceReady, Detail: detail})
	}
	want := func(message uint32, from uint64, fromMs int64, indexes ...uint64) {
		t.Helper()
		r := tr.Find(api.MessageID{Index: 1, Position: message})
		var got []uint64
		for _, e := range r.Events {
			got = append(got, e.Index)
		}
		if fmt.Sprint(got) != fmt.Sprint(indexes) || r.FromIndex != from || r.FromMs != fromMs {
			t.Fatalf("message %d: entries %v, all since %d (%d ms); want %v, %d, %d", message, got, r.FromIndex, r.FromMs, indexes, from, fromMs)
		}
	}
	want(0, 1, 0)
	add(5, 0, "")
	add(6, 1, "")
	add(7, 0, "")
	want(0, 1, 0, 5, 7)
	add(8, 0, "")
	want(0, 6, 50, 7, 8)
	want(1, 6, 50, 6)
	add(9, 1, strings.Repeat("x", 3*textBytes))
	want(1, 7, 60, 9)
	want(0, 7, 60, 7, 8)
	add(10, 0, "y") // no room for its detail beside the other's
	want(0, 10, 90, 10)
	want(1, 10, 90)
	tr.Restored(20, 200)
	want(0, 21, 200)
	add(21, 0, "")
	want(0, 21, 200, 21)
}

// TestTraceGrowsInPlace: adding an event neither copies the earlier events nor allocates
// the memory for all future ones. Otherwise the entry that is being applied would wait.
func TestTraceGrowsInPlace(t *testing.T) {
	const events = 3*blockEvents + 1
	tr := New(events)
	tr.Add(fsm.TraceEvent{Index: 1})
	first := tr.block(0)
	for i := uint64(2); i <= 2*events; i++ {
		tr.Add(fsm.TraceEvent{Index: i})
		if tr.block(0) != first {
			t.Fatalf("event %d moved the first", i)
		}
		blocks := 0
		for _, b := range tr.blocks {
			if b != nil {
				blocks++
			}
		}
		if want := (min(i, events+blockEvents) + blockEvents - 1) / blockEvents; blocks != int(want) {
			t.Fatalf("%d blocks for %d events", blocks, i)
		}
		if e, _ := tr.at(i - 1); e.index != i {
			t.Fatalf("event %d is not there", i)
		}
	}
}

func TestTraceFreesTheEventsThatItNoLongerKeeps(t *testing.T) {
	const most = 20 * blockEvents
	tr, index := New(most), uint64(0)
	for _, keep := range []int{most, blockEvents + 7, 1, 3 * blockEvents, 2 * most} {
		tr.Keep(keep)
		keep = min(keep, most)
		for range 2*most + 5 {
			index++
			tr.Add(fsm.TraceEvent{Index: index, ID: api.MessageID{Index: index}})
		}
		oldest, blocks := index-uint64(keep)+1, 0
		for _, b := range tr.blocks {
			if b != nil {
				blocks++
			}
		}
		if r := tr.Find(api.MessageID{Index: oldest}); len(r.Events) != 1 || r.FromIndex != oldest || blocks > keep/blockEvents+2 {
			t.Fatalf("with %d events: %d blocks, and for %d: %+v", keep, blocks, oldest, r)
		}
	}
}

func TestTraceFreesTheEventsThatLongDetailsPushOut(t *testing.T) {
	const most = 20 * blockEvents
	tr, detail := New(most), strings.Repeat("x", 10*textBytes)
	for range 2 * most {
		tr.Add(fsm.TraceEvent{Detail: detail})
	}
	if blocks := slices.DeleteFunc(tr.blocks, func(b *eventBlock) bool { return b == nil }); len(blocks) > 3 {
		t.Fatalf("%d blocks for %d events", len(blocks), tr.next-tr.first)
	}
}

func TestEventsShareAnEqualDetailUntilTheLastIsForgotten(t *testing.T) {
	tr := New(10)
	for range 100 {
		tr.Add(fsm.TraceEvent{Detail: "rejected"})
	}
	if _, oldest := tr.at(tr.first); tr.sources != 1 || oldest.detail != "rejected" {
		t.Fatalf("%d sources, and the oldest event has the detail %q", tr.sources, oldest.detail)
	}
	for range 10 {
		tr.Add(fsm.TraceEvent{})
	}
	if kept := tr.blocks[0].sources[0].detail; kept != "" || tr.text != 0 {
		t.Fatalf("%q is kept, and %d bytes are counted", kept, tr.text)
	}
}

func TestRoutesAreWordedForTheReplyAndThenFreed(t *testing.T) {
	tr := New(10)
	tr.Add(fsm.TraceEvent{Kind: api.TracePublished, Exchange: "x", Key: "a\xff"})
	tr.Add(fsm.TraceEvent{Kind: api.TracePublished, Exchange: "x", Key: "b"})
	tr.Add(fsm.TraceEvent{Kind: api.TraceDropped, Detail: "unroutable", Exchange: "x"})
	var got []string
	for _, e := range tr.Find(api.MessageID{}).Events {
		got = append(got, e.Exchange, e.RoutingKey, e.Detail)
	}
	want := []string{"x", "a?", `through exchange x with key "a?"`, "x", "b", `through exchange x with key "b"`, "", "", `unroutable (key "")`}
	if !slices.Equal(got, want) {
		t.Fatalf("%q, want %q", got, want)
	}
	for range 10 {
		tr.Add(fsm.TraceEvent{})
	}
	if kept := tr.blocks[0].sources[0].route; kept != nil || tr.text != 0 {
		t.Fatalf("%v is kept, and %d bytes are counted", kept, tr.text)
	}
}
