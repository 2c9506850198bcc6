package trace

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// usedTrace is a trace in which the first byte of a session is the name of its service. The session 0 has no client.
type usedTrace struct {
	*Trace
	now     time.Time
	deleted func(queue string) bool
}

func newUsedTrace(events int) *usedTrace {
	return &usedTrace{New(events), time.UnixMilli(1e12), func(string) bool { return false }}
}

func (t *usedTrace) event(kind string, session api.SessionID, queue, detail string) {
	t.Add(fsm.TraceEvent{WallMillis: t.now.UnixMilli(), Kind: kind, Session: session, Node: "n1", Queue: queue, Detail: detail})
}

// routed adds an event of a message with an address.
func (t *usedTrace) routed(kind string, session api.SessionID, queue, key string, drop api.DropReason) {
	t.Add(fsm.TraceEvent{WallMillis: t.now.UnixMilli(), Kind: kind, Session: session, Node: "n1", Queue: queue, Exchange: "events", Key: key, Drop: drop})
}

// after lets time pass, and returns the uses.
func (t *usedTrace) after(d time.Duration) transport.UseList {
	t.now = t.now.Add(d)
	t.CollectUses(t.now, func(actors []Actor) map[Actor]Client {
		found := map[Actor]Client{}
		for _, a := range actors {
			if a.Session[0] != 0 {
				found[a] = Client{Service: api.Service{Name: string(a.Session[:1])}}
			}
		}
		return found
	}, func(queue string) bool { return !t.deleted(queue) })
	return t.Uses(t.now)
}

func TestARarePublisherOutlastsTheRing(t *testing.T) {
	x := newUsedTrace(1000)
	x.routed(api.TracePublished, api.SessionID{'a'}, "reports", `daily "report"`, 0)
	x.event(api.TraceDelivered, api.SessionID{'b'}, "reports", "")
	x.event(api.TracePublished, api.SessionID{}, "letters", "")
	want := []transport.Use{
		{Queue: "reports", Service: api.Service{Name: "a"}, Way: transport.UsePublishes, Exchange: "events", Keys: []string{`daily "report"`}, FirstMs: 1e12, LastMs: 1e12},
		{Queue: "reports", Service: api.Service{Name: "b"}, Way: transport.UseTakes, FirstMs: 1e12, LastMs: 1e12},
	}
	require.Equal(t, want, x.after(time.Second).Uses)
	for second := range 600 { // a session and a key for each message
		for i := range 40 {
			x.routed(api.TracePublished, api.SessionID{'c', byte(second), byte(i)}, "orders", fmt.Sprint(i), 0)
		}
		got := x.after(time.Second)
		require.Equal(t, want, got.Uses[:2])
		require.Len(t, got.Uses, 3)
		require.True(t, got.Uses[2].MoreKeys)
		require.False(t, got.More)
	}
	require.Len(t, x.after(6*time.Minute).Uses, 1)
	require.Empty(t, x.after(useLife).Uses)
}

func TestUnroutablePublishesKeepTheirLatestKeys(t *testing.T) {
	x := newUsedTrace(1000)
	x.deleted = func(string) bool { return true }
	x.event(api.TraceDropped, api.SessionID{'b'}, "orders", "full: the queue was full")
	for _, key := range []string{"z", "old", "z", `a")`, strings.Repeat("ä", 100)} {
		x.routed(api.TraceDropped, api.SessionID{'a'}, "events", key, api.DropUnroutable)
		x.after(0)
	}
	got := x.after(pruneEvery)
	require.Empty(t, got.Uses, "an older client would take them for uses of a queue")
	require.Equal(t, []transport.Use{{Service: api.Service{Name: "a"}, Way: transport.UsePublishes, Exchange: "events",
		Keys: []string{`a")`, "z", strings.Repeat("ä", 48) + "…"}, MoreKeys: true, FirstMs: 1e12, LastMs: 1e12}}, got.Unroutable)
	require.Empty(t, x.after(useLife).Unroutable)
}

func TestUsesAreBoundedAndFollowTheQueues(t *testing.T) {
	x := newUsedTrace(1600)
	for i := range 1000 {
		x.event(api.TracePublished, api.SessionID{'a'}, fmt.Sprint("reply-", i), "")
	}
	got := x.after(time.Second)
	require.Len(t, got.Uses, 101)
	require.True(t, got.More)

	x.deleted = func(queue string) bool { return queue != "orders" }
	x.Restored(7, 0)
	x.event(api.TracePublished, api.SessionID{'a'}, "orders", "")
	require.Len(t, x.after(pruneEvery).Uses, 1)
}

func TestEachWorkerHasTheTimesOfItsOwnDeliveries(t *testing.T) {
	x := newUsedTrace(4 * blockEvents)
	for i := range 3 * blockEvents { // a block begins with another worker than the one before
		x.event(api.TraceDelivered, api.SessionID{'a' + byte(i%3)}, "jobs", "")
		x.now = x.now.Add(time.Millisecond)
	}
	uses := x.after(0).Uses
	require.Len(t, uses, 3)
	for i, use := range uses {
		require.Equal(t, 1e12+int64(i), use.FirstMs)
		require.Equal(t, x.now.UnixMilli()-3+int64(i), use.LastMs)
	}
}

// The deliveries of a work queue alternate between its workers.
func BenchmarkUsesOfFourWorkers(b *testing.B) {
	const events = 100_000
	x := newUsedTrace(events)
	for i := range events {
		x.event(api.TraceDelivered, api.SessionID{'a' + byte(i%4)}, "jobs", "")
	}
	for b.Loop() {
		x.usesNext = 0 // read the same events again
		require.Len(b, x.after(0).Uses, 4)
	}
}
