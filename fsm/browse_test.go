package fsm

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// Pages have every message once, in order of the sequence numbers, whatever its state.
func TestBrowseHasEveryMessageOnce(t *testing.T) {
	seen := map[api.MessageState]int{}
	var s *state
	var lease int64
	rng := rand.New(rand.NewPCG(5, 6))
	for i := range 2400 {
		if i%30 == 0 {
			s, lease = prepared(t), 0
		}
		in := &fuzzInput{b: make([]byte, 400)}
		for i := range in.b {
			in.b[i] = byte(rng.Uint32())
		}
		if _, err := s.Apply(s.Index()+1, in.entry(&lease)); err != nil {
			s, lease = prepared(t), 0 // raw bytes that were no commands
		}
		for _, name := range []string{"q", "q.dlq", "r"} {
			var want, got []MessageInfo
			s.Messages(name, func(m MessageInfo) bool {
				want = append(want, m)
				seen[m.State]++
				return true
			})
			slices.SortFunc(want, func(a, b MessageInfo) int { return cmp.Compare(a.Place, b.Place) })
			for c := (BrowseQuery{Limit: 3}); ; {
				page, ok := s.Browse(name, c)
				for i := range page.Messages {
					got = append(got, page.Messages[i].MessageInfo)
					require.NotZero(t, page.Messages[i].Body.Len())
				}
				if !ok || !page.More {
					break
				}
				c.After = page.Next
			}
			require.Equal(t, want, got)
		}
	}
	for _, state := range []api.MessageState{api.MessageReady, api.MessageLeased, api.MessageScheduled, api.MessageRetrying, api.MessageParked} {
		require.NotZero(t, seen[state], "no message was in state %d", state)
	}
}

// Browse merges many packed subqueues, applies its conditions, and looks at a bounded
// number of messages in one call.
func TestBrowseIsBoundedAndFiltered(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	for i := range 15 {
		m := (&fuzzInput{}).message()
		m.GroupKey = []string{"", "a", "b"}[i%3]
		d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1000, Records: recordsOfKind(1000, 8, m)})
	}
	page, ok := d.s.Browse("q", BrowseQuery{Limit: 20_000, Group: "b"})
	require.True(t, ok && page.More)
	require.Len(t, page.Messages, 1000)
	require.EqualValues(t, browseMax, page.Next)
	of := page.Messages
	for page.More {
		page, _ = d.s.Browse("q", BrowseQuery{After: page.Next, Limit: 20_000, Group: "b"})
		of = append(of, page.Messages...)
	}
	require.Len(t, of, 5000)
	one := of[1234]
	page, _ = d.s.Browse("q", BrowseQuery{After: one.Place - 1, Limit: 1, Index: one.ID.Index, Position: one.ID.Position})
	require.Equal(t, one, page.Messages[0])
	page, _ = d.s.Browse("q", BrowseQuery{Limit: 1, States: api.StatesOf(api.MessageLeased, api.MessageParked)})
	require.Empty(t, page.Messages)
	_, ok = d.s.Browse("nowhere", BrowseQuery{})
	require.False(t, ok)
}

// TestBrowseWhileLinesChange: each page has the messages that follow the last one, in all
// subqueues, though the queue changes between pages. A message that does not move is in
// exactly one page.
func TestBrowseWhileLinesChange(t *testing.T) {
	for seed := range uint64(3) {
		d := newDriver(t)
		rng := rand.New(rand.NewPCG(seed, 7))
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Retry: api.RetryImmediate, GroupBatch: 4, Fair: seed%2 == 1}})
		d.ok(&command.Consume{OpHeader: d.op(), Consumer: 1, Queue: "q", CreditMessages: 60})
		for range 20 {
			changeMessages(d, rng, 0)
		}
		first := walked(d.s, 0)
		seen, after, more := map[uint64]bool{}, uint64(0), true
		for pages := 0; more; pages++ {
			page, _ := d.s.Browse("q", BrowseQuery{After: after, Limit: 1 + rng.IntN(400)})
			want := walked(d.s, after)
			require.True(t, len(page.Messages) > 0 || len(want) == 0, "seed %d: an empty page", seed)
			for i, m := range page.Messages {
				require.Equal(t, want[i], m.MessageInfo, "seed %d", seed)
				seen[m.Place] = true
			}
			if more = page.More; !more {
				require.Len(t, page.Messages, len(want), "seed %d: the last page", seed)
			}
			after = page.Next
			if pages < 40 {
				changeMessages(d, rng, rng.IntN(6))
			}
			if pages%8 == 7 {
				d.s = copyOf(t, d.s)
			}
		}
		stayed := 0
		last := walked(d.s, 0)
		for _, m := range first {
			if _, ok := slices.BinarySearchFunc(last, m.Place, func(m MessageInfo, sequence uint64) int { return cmp.Compare(m.Place, sequence) }); ok {
				require.True(t, seen[m.Place], "seed %d: sequence number %d", seed, m.Place)
				stayed++
			}
		}
		require.Greater(t, stayed, 500, "seed %d", seed)
	}
}

// walked returns the messages of q after a sequence number, in order.
func walked(s *state, after uint64) (all []MessageInfo) {
	s.Messages("q", func(m MessageInfo) bool {
		if m.Place > after {
			all = append(all, m)
		}
		return true
	})
	slices.SortFunc(all, func(a, b MessageInfo) int { return cmp.Compare(a.Place, b.Place) })
	return all
}

// changeMessages publishes to a random subqueue of q, or changes a random message.
func changeMessages(d *driver, rng *rand.Rand, what int) {
	all := walked(d.s, 0)
	if len(all) == 0 {
		what = 0
	}
	if what == 0 {
		n := 1 + rng.IntN(300)
		priority := uint8(3 + rng.IntN(2))
		m := record.Message{Priority: &priority, GroupKey: []string{"", "a", "b", "c"}[rng.IntN(4)], Tenant: []string{"", "t"}[rng.IntN(2)]}
		d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: uint32(n), Records: recordsOfKind(n, 8, m)})
		return
	}
	m := all[rng.IntN(len(all))]
	if what < 4 { // what is leased is not many
		m = all[slices.IndexFunc(all, func(m MessageInfo) bool { return m.State == api.MessageLeased })]
	}
	one := api.AmendItem{Place: m.Place, Index: m.ID.Index, Position: m.ID.Position}
	switch what {
	case 1, 2, 3:
		info, _ := d.s.Queue("q")
		d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{{Incarnation: info.Incarnation, Place: m.Place, Token: m.Token,
			Action: []api.Action{api.ActionAck, api.ActionNack, api.ActionReject}[what-1], Reason: api.ReasonDownstream}}})
	case 4:
		d.do(&command.Amend{OpHeader: d.op(), Queue: "q", Action: api.AmendDelete, Items: []api.AmendItem{one}})
	case 5:
		d.do(&command.Amend{OpHeader: d.op(), Queue: "q", Action: api.AmendRequeue, Items: []api.AmendItem{one}})
	}
}

// TestBrowsePassesLittle: Browse finds a message that is far behind others of its subqueue.
// Reading over those makes the page shorter, but each page gets further.
func TestBrowsePassesLittle(t *testing.T) {
	const groups, depth = 200, 200
	x := newBench(t, 8, false)
	for range depth {
		x.groups(t, groups)
	}
	for _, above := range []uint64{0, 160} {
		q := BrowseQuery{After: groups * above, Limit: 1, States: api.StatesOf(api.MessageParked)}
		page, _ := x.s.Browse("q", q)
		want := browseMax - groups*above/browsePassed // each subqueue is opened once
		if got := page.Next - q.After; len(page.Messages) > 0 || !page.More || got != want {
			t.Errorf("after %d of each: looked at %d, want %d", above, got, want)
		}
	}
	sequences := uint64(0)
	for q, more := (BrowseQuery{Limit: 1, States: api.StatesOf(api.MessageParked)}), true; more; {
		var page BrowsePage
		page, _ = x.s.Browse("q", q)
		if more = page.More; more && page.Next <= q.After {
			t.Fatalf("a page after %d goes nowhere", q.After)
		}
		q.After, sequences = page.Next, page.Next
	}
	if sequences != groups*depth {
		t.Errorf("the last page ends at %d", sequences)
	}
}

// TestBrowseByStateAndAge: Browse finds messages by each state, and by a range of times
// that includes both ends.
func TestBrowseByStateAndAge(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{DLQMessages: 1, RetryBaseMs: 60_000, Retry: api.RetryFixed}})
	d.ok(&command.Consume{OpHeader: d.op(), Consumer: 1, Queue: "q", CreditMessages: 4})
	publish := func(at int64, m record.Message) []Effect {
		d.lease = at
		return d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: recordsOfKind(1, 4, m)}).Effects
	}
	settle := func(e []Effect, action api.Action) {
		d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{{Incarnation: e[0].Incarnation, Place: e[0].Place, Token: e[0].Token,
			Action: action, Reason: api.ReasonMessage}}})
	}
	dead, parked := publish(10, record.Message{}), publish(11, record.Message{})
	retrying := publish(20, record.Message{})
	publish(30, record.Message{}) // leased
	settle(dead, api.ActionReject)
	settle(parked, api.ActionReject) // the dead-letter queue is full
	settle(retrying, api.ActionNack)
	d.ok(&command.QueuePause{OpHeader: d.op(), Queue: "q", Paused: true})
	publish(40, record.Message{DelayMillis: 60_000})
	publish(50, record.Message{})
	d.lease = 1000

	before, digest := d.s.Hash(), d.s.Digest()
	states := []api.MessageState{api.MessageParked, api.MessageRetrying, api.MessageLeased, api.MessageScheduled, api.MessageReady}
	times := []int64{11, 20, 30, 40, 50}
	browse := func(q BrowseQuery) (found []api.MessageState) {
		q.Limit = 10
		page, ok := d.s.Browse("q", q)
		require.True(t, ok && !page.More)
		for _, m := range page.Messages {
			require.Equal(t, times[slices.Index(states, m.State)], m.EnqueuedMillis)
			found = append(found, m.State)
		}
		return found
	}
	require.Equal(t, states, browse(BrowseQuery{}))
	for i, at := range times {
		require.Equal(t, states[i:i+1], browse(BrowseQuery{States: api.StatesOf(states[i])}))
		require.Equal(t, states[i:], browse(BrowseQuery{SinceMillis: at}))
		require.ElementsMatch(t, states[i+1:], browse(BrowseQuery{SinceMillis: at + 1}))
		require.Equal(t, states[:i+1], browse(BrowseQuery{UntilMillis: at}))
		require.ElementsMatch(t, states[:i], browse(BrowseQuery{UntilMillis: at - 1}))
		require.Equal(t, states[i:i+1], browse(BrowseQuery{SinceMillis: at, UntilMillis: at}))
		require.Empty(t, browse(BrowseQuery{SinceMillis: at, UntilMillis: at, States: api.StatesOf(states[(i+1)%5])}))
	}
	require.Equal(t, []api.MessageState{api.MessageLeased, api.MessageReady}, browse(BrowseQuery{States: api.StatesOf(api.MessageReady, api.MessageLeased)}))

	// A dead letter keeps its time.
	page, _ := d.s.Browse("q.dlq", BrowseQuery{SinceMillis: 10, UntilMillis: 10})
	require.Len(t, page.Messages, 1)
	page, _ = d.s.Browse("q.dlq", BrowseQuery{SinceMillis: 11})
	require.Empty(t, page.Messages)

	// Browse changed nothing.
	require.NoError(t, d.s.Check())
	require.True(t, before == d.s.Hash() && digest == d.s.Digest())
}
