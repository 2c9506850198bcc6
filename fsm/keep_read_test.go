package fsm

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/table"
)

// naiveHistory has each message that the history of q has got, by place. The place 0 has none.
type naiveHistory []naiveMessage

type naiveMessage struct {
	id   api.MessageID
	wall int64
	kept bool
}

// places returns the places of the kept messages behind one place, and up to another.
func (n naiveHistory) places(after, last uint64) (all []uint64) {
	for place := after + 1; place <= last; place++ {
		if n[place].kept {
			all = append(all, place)
		}
	}
	return all
}

// change publishes, or removes messages from the front, the middle or the end.
func (n *naiveHistory) change(d *driver, rng *rand.Rand, jumps []int64) {
	d.lease += rng.Int64N(3) * rng.Int64N(500)
	if rng.IntN(6) == 0 {
		d.ahead += jumps[rng.IntN(len(jumps))]
	}
	kept := n.places(0, uint64(len(*n)-1))
	var gone []uint64
	switch p := rng.IntN(100); {
	case p < 60 || len(kept) == 0:
		count := 1 + rng.IntN([]int{3, 3, chunkMax + 10}[rng.IntN(3)])
		r := d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: uint32(count), Records: testRecords(count, 4)}).Results[0]
		for i := range uint32(count) {
			*n = append(*n, naiveMessage{api.MessageID{Group: d.s.group, Index: r.Index, Position: r.Position + i}, d.s.clock.WallMillis, true})
		}
	case p < 88:
		from := []int{0, rng.IntN(len(kept)), len(kept) - 1}[rng.IntN(3)]
		gone = kept[from:min(len(kept), from+[]int{1, 5, chunkMax + 10}[rng.IntN(3)])]
		c := &command.Amend{OpHeader: d.op(), Queue: "q.history", Action: api.AmendDelete}
		for _, place := range gone {
			c.Items = append(c.Items, api.AmendItem{Place: place, Index: (*n)[place].id.Index, Position: (*n)[place].id.Position})
		}
		d.ok(c)
	case p < 91:
		gone = kept
		d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q.history"})
	default:
		d.restored()
	}
	for _, place := range gone {
		(*n)[place].kept = false
	}
}

// checkRange checks a range of time. It must have every kept message of that time, and begin and end with one. If it
// claims to be whole, no message of that time is missing, unless the clock was set back: only the order of the places
// shows the time of a missing message.
func (n naiveHistory) checkRange(t *testing.T, h History, since, until int64) {
	in, ok := h.Range(&api.ReplayRequest{SinceMs: since, UntilMs: until}, keptStart)
	what := fmt.Sprintf("since %d until %d: %+v", since, until, in)
	require.True(t, ok && in.After <= in.Last && in.Last <= h.Last(), what)
	places := n.places(in.After, in.Last)
	require.Equal(t, in.Last-in.After-uint64(len(places)), in.Missing, what)
	if len(places) > 0 {
		require.GreaterOrEqual(t, n[places[0]].wall, since, what)
		require.True(t, until == 0 || n[places[len(places)-1]].wall < until, what)
	}
	ordered := slices.IsSortedFunc(n, func(a, b naiveMessage) int { return int(a.wall - b.wall) })
	begun := since != 0 // without a time, the range begins with the oldest message
	for place := uint64(1); place <= h.Last(); place++ {
		m := n[place]
		begun = begun || m.kept
		switch {
		case !begun || m.wall < since || (until != 0 && m.wall >= until):
		case m.kept && (place <= in.After || place > in.Last):
			t.Fatalf("%s lacks the place %d, %+v", what, place, m)
		case !m.kept && in.IsWhole() && ordered:
			t.Fatalf("%s is whole without the place %d, %+v", what, place, m)
		}
	}
}

func (n naiveHistory) checkPlaces(t *testing.T, h History, rng *rand.Rand) {
	after := rng.Uint64N(h.Last() + 1)
	last := after + rng.Uint64N(h.Last()-after+1)
	want := n.places(after, last)
	require.EqualValues(t, len(want), h.(keptReader).q.countKept(after, last), "behind %d up to %d", after, last)
	var got []uint64
	for page, bytes := make([]KeptMessage, 0, 1+rng.IntN(300)), 1+rng.IntN(2000); after < last; {
		var next uint64
		page, next = h.Read(page[:0], after, last, bytes)
		require.True(t, next > after && next <= last && 4*(len(page)-1) < bytes)
		for _, m := range page {
			if (naiveMessage{m.ID, m.WallMillis, true}) != n[m.Place] {
				t.Fatalf("%+v, want %+v", m, n[m.Place])
			}
			got = append(got, m.Place)
		}
		after = next
	}
	require.Equal(t, want, got)

	place := 1 + rng.Uint64N(h.Last())
	in, ok := h.Range(&api.ReplayRequest{Message: n[place].id}, keptStart)
	require.Equal(t, n[place].kept, ok, "place %d", place)
	require.True(t, !ok || (in.After == place-1 && in.Last == place), "place %d: %+v", place, in)
}

func TestRangesOfAHistoryEqualThoseOfAList(t *testing.T) {
	jumps := [][]int64{{0}, {-300, 1500, 20_000}, {-20_000, -wallBack, -300, 1500, 20_000}}
	for seed := range uint64(24) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng, d, n := rand.New(rand.NewPCG(seed, 116)), newKeepDriver(t), make(naiveHistory, 1)
			d.unchecked = true // each restore checks the state
			d.ok(keepOf(d.op(), "q"))
			someTime := func() int64 {
				if rng.IntN(5) == 0 {
					return 0
				}
				return n[1+rng.IntN(len(n)-1)].wall + rng.Int64N(3) - 1
			}
			for range 50 {
				n.change(d, rng, jumps[seed%3])
				h, _ := d.s.History("q.history")
				n.checkPlaces(t, h, rng)
				for range 5 {
					n.checkRange(t, h, someTime(), someTime())
				}
			}
		})
	}
}

func TestARangeIsWholeUnlessItReachesALoss(t *testing.T) {
	d := newKeepDriver(t)
	d.lease = 1000
	d.publish("q", 1) // before the history
	d.ok(keepOf(d.op(), "q"))
	for range 5 {
		d.lease += 1000
		d.publish("q", 1)
	}
	check := func(since, until int64, want api.HistoryRange) {
		t.Helper()
		h, _ := d.s.History("q.history")
		in, _ := h.Range(&api.ReplayRequest{SinceMs: since, UntilMs: until}, keptStart+7000)
		require.Equal(t, want, api.HistoryRange{After: in.After, Last: in.Last, Missing: in.Missing, CutMs: in.CutMs})
	}
	check(0, 0, api.HistoryRange{Last: 5})
	check(keptStart+1000, 0, api.HistoryRange{Last: 5, CutMs: keptStart + 2000})
	check(keptStart+1001, 0, api.HistoryRange{Last: 5})
	check(-4000, -2000, api.HistoryRange{After: 1, Last: 3})
	_, all := d.readKept("q")
	d.deleteKept("q", all[2])
	check(-4000, 0, api.HistoryRange{After: 1, Last: 5, Missing: 1})
	check(-2999, 0, api.HistoryRange{After: 3, Last: 5})
	d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q.history"})
	check(-4000, 0, api.HistoryRange{After: 5, Last: 5, CutMs: keptStart + 7000})
}

// reaching returns a letter for each kept message: "-" if it would not reach a queue, "n" if it would now, and "t" if
// it did then too, or "?" if that is not known. It checks that snapshots of both formats give the same.
func (d *driver) reaching(source, queue string) string {
	d.t.Helper()
	var results []string
	for range 3 {
		h, all := d.readKept(source)
		r, err := h.Receiver(queue, true)
		require.NoError(d.t, err)
		result := ""
		for _, m := range all {
			data, err := m.Body.Load()
			require.NoError(d.t, err)
			now, then, _, err := h.Reaches(r, &m, data)
			require.NoError(d.t, err)
			if now && r.Unsure(&m, then) {
				result += "?"
				continue
			}
			result += map[[2]bool]string{{false, false}: "-", {true, false}: "n", {true, true}: "t"}[[2]bool{now, then}]
		}
		results = append(results, result)
		d.restored()
	}
	require.Len(d.t, slices.Compact(results), 1)
	return results[0]
}

func TestABindingKnowsTheMessagesThatCameBeforeIt(t *testing.T) {
	d := newKeepDriver(t)
	bind := func(source, destination, key string) command.Command {
		return &command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: source, Destination: destination, Key: key, ToExchange: destination == "x"}}
	}
	route := func(key string) command.Command {
		return d.routeOne(record.Message{Exchange: "amq.topic", RoutingKey: key}, "amq.topic", key)
	}
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "old"})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "behind"})
	d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: "x", Exchange: api.Exchange{Type: api.ExchangeFanout}})
	d.do(bind("amq.topic", "old", "a"), bind("x", "behind", ""), keepOf(d.op(), "amq.topic"))
	h, _ := d.readKept("amq.topic")
	_, err := h.Receiver("behind", true)
	require.ErrorContains(t, err, "no binding or subscription leads from amq.topic to behind")

	d.do(route("a"), bind("amq.topic", "q", "a"), route("a"), route("b"), bind("amq.topic", "q", "*"), route("b"), route("b.c"))
	d.do(bind("amq.topic", "q", "a"), bind("amq.topic", "x", "#"), route("a")) // binding again changes nothing
	require.Equal(t, "tt---t", d.reaching("amq.topic", "old"))
	require.Equal(t, "ntnt-t", d.reaching("amq.topic", "q"))
	require.Equal(t, "nnnnnt", d.reaching("amq.topic", "behind"))
	require.Equal(t, "nnnnnn", d.reaching("amq.topic", ""))

	d.do(&command.Unbind{OpHeader: d.op(), Binding: api.Binding{Source: "amq.topic", Destination: "q", Key: "a"}}, route("a"))
	require.Equal(t, "n??t-tt", d.reaching("amq.topic", "q"))
}

func TestASubscriptionKnowsTheMessagesThatCameBeforeIt(t *testing.T) {
	d := newKeepDriver(t)
	subscribe := func(queue string) command.Command {
		return &command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: queue, Filter: "a"}
	}
	publish := func(subject string) command.Command {
		return &command.Publish{OpHeader: d.op(), Queue: "t", Count: 1, Records: recordsOfKind(1, 4, record.Message{Subject: subject})}
	}
	d.do(&command.TopicCreate{OpHeader: d.op(), Topic: "t"}, subscribe("old"), keepOf(d.op(), "t"))
	d.do(publish("a"), subscribe("new"), publish("a"), publish("b"))
	d.ok(subscribe("new")) // subscribing again changes nothing
	require.Equal(t, "tt-", d.reaching("t", "old"))
	require.Equal(t, "nt-", d.reaching("t", "new"))
}

func TestANewRevisionOfAnSNSSubscriptionIsAsOldAsTheFirst(t *testing.T) {
	d := newKeepDriver(t)
	d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: "x", Exchange: api.Exchange{Labels: []api.Label{{Name: "sqs.topic", Value: "true"}}}})
	d.ok(keepOf(d.op(), "x"))
	key, condition := snstopic.Key("x", "q"), snstopic.Absent
	notify := func() {
		a := routed.Address{Exchange: "x", Keys: []string{key}, Mark: routed.First}
		d.do(&command.Route{OpHeader: d.op(), Count: 1, Records: addressed(t, record.Message{}, a)})
	}
	revision := int64(0)
	subscribe := func(filter string) {
		revision++
		arguments := table.Append(table.Append(nil, snstopic.FilterPolicy, table.Text(filter)), snstopic.Revision, table.Int(revision))
		d.ok(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "x", Destination: "q", Key: key, Arguments: arguments}, If: condition})
		condition = snstopic.Condition(arguments)
		notify()
	}
	notify()
	subscribe("")
	subscribe(`{"a":[{"exists":false}]}`)
	require.Equal(t, "ntt", d.reaching("x", "q"))
	subscribe("")
	require.Equal(t, "n??t", d.reaching("x", "q"), "the old filter may have left some out")
}

func TestAHistoryHasTheRoutingKeysThatARecordLacks(t *testing.T) {
	d := newKeepDriver(t)
	d.ok(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "amq.direct", Destination: "q", Key: "b"}})
	d.ok(keepOf(d.op(), "amq.direct"))
	route := func(own string, keys ...string) {
		d.do(d.routeOne(record.Message{Exchange: "amq.direct", RoutingKey: own}, "amq.direct", keys...))
	}
	route("b", "b")
	route("", "")
	require.EqualValues(t, 2*api.KeptMemoryBytes, d.kept("amq.direct").Size.Memory, "these records have their keys")
	route("a", "a", "b")
	route("", "b")
	route("b", "")
	route("b", "a", "c")
	require.Equal(t, "t-tt--", d.reaching("amq.direct", "q"))

	h, _ := d.readKept("amq.direct")
	all, _ := h.Read(make([]KeptMessage, 0, 4), 2, h.Last(), math.MaxInt)
	for _, m := range all {
		d.deleteKept("amq.direct", m)
	}
	require.EqualValues(t, 2*api.KeptMemoryBytes, d.kept("amq.direct").Size.Memory)
}
