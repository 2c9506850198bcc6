package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// The content by which a duplicate differs from a conflict is the headers and the body. The
// other attributes may differ.
func TestContentIsHeadersAndBody(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{DedupMs: api.MaxDedupMillis, DedupCapacity: 9}})
	header := func(value string) []record.Header { return []record.Header{{Key: "h", Value: value}} }
	high := uint8(9)
	for _, c := range []struct {
		of   string
		m    record.Message
		size int
		want api.Code
	}{
		{"the first", record.Message{Headers: header("one")}, 9, api.CodeOK},
		{"the same", record.Message{Headers: header("one")}, 9, api.CodeDuplicate},
		{"another header", record.Message{Headers: header("two")}, 9, api.CodeConflict},
		{"no header", record.Message{}, 9, api.CodeConflict},
		{"another body", record.Message{Headers: header("one")}, 8, api.CodeConflict},
		{"another priority and group", record.Message{Headers: header("one"), Priority: &high, GroupKey: "g"}, 9, api.CodeDuplicate},
	} {
		c.m.DedupID = "id"
		r := d.do(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: recordsOfKind(1, c.size, c.m)}).Results[0]
		got := r.Code
		if len(r.Items) > 0 {
			got = r.Items[0].Code
		}
		if got != c.want {
			t.Errorf("%s: %d, want %d", c.of, got, c.want)
		}
	}
}

// TestIDsAreForgottenInBatches: an entry removes a bounded number of expired IDs. A replica
// that is restored in between does everything else in the same order.
func TestIDsAreForgottenInBatches(t *testing.T) {
	const batches = 2*dueMax/api.MaxItems + 2
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{DedupMs: api.MinDedupMillis, DedupCapacity: batches * api.MaxItems}})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "retries"})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "retries", Consumer: 1})
	e := d.ok(&command.Publish{OpHeader: d.op(), Queue: "retries", Count: 1, Records: testRecords(1, 4)}).Effects[0]
	for i := range batches {
		d.lease = int64(i)
		var records []byte
		for k := range api.MaxItems {
			records = append(records, recordsOfKind(1, 4, record.Message{DedupID: fmt.Sprint(i, "-", k)})...)
		}
		d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: api.MaxItems, Records: records})
	}
	// The retry is due after the first ids, and before those that the first entry leaves.
	d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token,
		Action: api.ActionNack, Reason: api.ReasonMessage, DelayMs: api.MinDedupMillis + dueMax/api.MaxItems - batches}}})
	d.lease = 2 * api.MinDedupMillis
	replicas, entries := []*state{d.s}, 0
	for ; d.due(); entries++ {
		replicas = append(replicas, copyOf(t, d.s))
		for i, s := range replicas {
			if _, err := s.Apply(s.Index()+1, entryOf(command.Clock{WallMillis: d.lease, LeaseMillis: d.lease})); err != nil {
				t.Fatal(err)
			}
			if err := s.Check(); err != nil {
				t.Fatal(err)
			}
			if s.Hash() != d.s.Hash() {
				t.Fatalf("replica %d goes on differently after entry %d", i, s.Index())
			}
		}
	}
	if entries != 3 || d.s.queueNamed("q").window != nil {
		t.Errorf("%d entries, window %v", entries, d.s.queueNamed("q").window)
	}
}

func TestTheMemoryOfIDsFollowsQueuesAndTopics(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: command.VersionCurrent})
	ids := 0
	changes := func(by int, c command.Command) {
		t.Helper()
		d.do(c)
		ids += by
		require.EqualValues(t, ids*IDBytes, d.s.IDMemory())
		require.EqualValues(t, ids*IDBytes, copyOf(t, d.s).IDMemory(), "after a restart")
	}
	publish := func(to, id string) command.Command {
		return &command.Publish{OpHeader: d.op(), Queue: to, Count: 1, Records: recordsOfKind(1, 4, record.Message{Subject: "s", DedupID: id})}
	}
	for _, name := range []string{"purged", "deleted", "expires"} {
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: name, Settings: api.QueueSettings{DedupMs: api.MinDedupMillis, DedupCapacity: 9}})
		d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: name + "-topic", Settings: api.TopicSettings{DedupMs: api.MinDedupMillis, DedupCapacity: 9}})
		for _, to := range []string{name, name + "-topic"} {
			changes(1, publish(to, "a"))
			changes(1, publish(to, "b"))
			changes(0, publish(to, "a"))
		}
	}
	changes(0, &command.QueuePurge{OpHeader: d.op(), Queue: "purged"})
	changes(-2, &command.QueuePurge{OpHeader: d.op(), Queue: "purged", DedupIDs: true})
	changes(-2, &command.QueueDelete{OpHeader: d.op(), Queue: "deleted"})
	changes(-2, &command.TopicDelete{OpHeader: d.op(), Topic: "deleted-topic"})
	d.lease += api.MinDedupMillis
	d.rounds(9)
	require.Zero(t, d.s.IDMemory())

	d.s.dedupIDs++
	require.ErrorContains(t, d.s.Check(), "0 deduplication IDs, 1 counted")
}

// A producer that publishes again does so in another trace.
func TestTraceHeadersAreNoContent(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: 2})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{DedupMs: api.MaxDedupMillis, DedupCapacity: 9}})
	publish := func(want api.Code, id string, size int, headers ...string) {
		t.Helper()
		m := record.Message{DedupID: id}
		for i := 0; i < len(headers); i += 2 {
			m.Headers = append(m.Headers, record.Header{Key: headers[i], Value: headers[i+1]})
		}
		r := d.do(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: recordsOfKind(1, size, m)}).Results[0]
		if len(r.Items) > 0 {
			r.Code = r.Items[0].Code
		}
		if r.Code != want {
			t.Errorf("version %d, %s with %q: %v, want %v", d.s.Version(), id, headers, r.Code, want)
		}
	}
	publish(api.CodeOK, "traced", 9, "h", "1", "traceparent", "a")
	publish(api.CodeConflict, "traced", 9, "h", "1", "traceparent", "b")
	publish(api.CodeOK, "plain", 9, "h", "1")

	d.do(&command.SetVersion{Version: 3})
	publish(api.CodeDuplicate, "traced", 9, "h", "1", "traceparent", "a")
	publish(api.CodeConflict, "traced", 8, "h", "1", "traceparent", "a")
	publish(api.CodeDuplicate, "plain", 9, "h", "1")
	publish(api.CodeDuplicate, "plain", 9, "h", "1", "traceparent", "a")

	publish(api.CodeOK, "new", 9, "h", "1", "traceparent", "a", "z", "2")
	publish(api.CodeDuplicate, "new", 9, "h", "1", "traceparent", "b", "z", "2")
	publish(api.CodeDuplicate, "new", 9, "Traceparent", "c", "h", "1", "z", "2", "tracestate", "d")
	publish(api.CodeDuplicate, "new", 9, "h", "1", "z", "2")
	publish(api.CodeConflict, "new", 9, "h", "1", "traceparent", "a", "z", "3")
	publish(api.CodeConflict, "new", 9, "h", "1", "traceparents", "a", "z", "2")
	publish(api.CodeConflict, "new", 8, "h", "1", "traceparent", "a", "z", "2")
}

// storeIDs adds the IDs from first to end-1 to the window of the queue q. So many in a row have the same end.
func storeIDs(s *state, first, end, batch int) {
	to := &target{queue: s.queueNamed("q")}
	for i := first; i < end; i++ {
		s.storeID(to, &newID{dedupEntry: dedupEntry{id: hashOf(fmt.Append(nil, i)), due: int64(1 + i/batch)}})
	}
}

func TestMemoryOfADeduplicationID(t *testing.T) {
	const ids = 50_000
	for _, batch := range []int{1, 10, 50, 100, 1000} {
		d := newDriver(t)
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{DedupMs: api.MaxDedupMillis, DedupCapacity: ids}})
		before := heap()
		storeIDs(d.s, 0, ids, batch)
		between := heap()
		restored := copyOf(t, d.s)
		each, eachRestored := (between-before)/ids, (heap()-between)/ids
		t.Logf("in batches of %d, an ID takes %d bytes, and %d after a restore", batch, each, eachRestored)
		for _, size := range []uint64{each, eachRestored} { // as in the manual: the order of the IDs decides how full the trees are
			require.LessOrEqual(t, size, uint64(IDBytes*11/10))
			require.GreaterOrEqual(t, size, uint64(IDBytes*3/4))
		}
		require.Equal(t, d.s.Hash(), restored.Hash())
	}
}

func TestIDsWithTheSamePrefixStayApart(t *testing.T) {
	random, w, want := rand.New(rand.NewPCG(1, 2)), newDedupWindow(), map[hash]dedupEntry{}
	for i := range uint64(20_000) {
		id := hash{5: byte(random.IntN(3)), 15: byte(random.IntN(4))}
		old, known := want[id]
		got, found := w.get(id)
		require.Equal(t, known, found)
		require.Equal(t, old, got)
		if known && random.IntN(2) == 0 {
			w.delete(old)
			delete(want, id)
		} else {
			want[id] = dedupEntry{id: id, index: i, due: deadlineMax - random.Int64N(3)}
			require.Equal(t, known, w.set(want[id]))
		}
		keys := map[idKey]bool{}
		for _, x := range want {
			keys[x.key()] = true
		}
		require.Equal(t, len(want), w.len())
		require.Equal(t, len(keys), w.keys.Len())
	}
}

// No alarm stops IDs from expiring, so a copy of all IDs could get a full node killed.
func TestChangesDuringASnapshotCopyFewIDs(t *testing.T) {
	const ids, changed = 100_000, 5000
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{DedupMs: api.MaxDedupMillis, DedupCapacity: ids}})
	d.rounds(1)
	start := int(d.lease)
	storeIDs(d.s, start, start+ids, 1)
	want, before := d.s.Hash(), heap()

	snapshot := d.s.Snapshot()
	d.lease += changed
	d.rounds(9)
	require.Equal(t, ids-changed, d.s.queueNamed("q").window.len())
	storeIDs(d.s, start+ids, start+ids+changed, 1)
	require.Less(t, heap(), before+2*changed*IDBytes)
	runtime.KeepAlive(d)

	var file bytes.Buffer
	_, err := snapshot.WriteTo(&file)
	require.NoError(t, err)
	restored, err := Restore(&file, nil)
	require.NoError(t, err)
	require.Equal(t, want, restored.Hash())
}
