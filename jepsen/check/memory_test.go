package check

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

const nextGeneration = 1 << 32

// recovered returns a history with a crash. Of ten messages the first six survive. Two of them are
// acked for good, and the ack of the third is undone. A further message follows in the new generation.
func recovered() *history.Run {
	b := newBook()
	var keys []history.Key
	var ids []history.LogPosition
	publish := func(n int) {
		for range n {
			k, id := b.publish(1, history.OK, true)
			keys, ids = append(keys, k), append(ids, id)
		}
	}
	take := func(messages ...int) {
		for _, i := range messages {
			b.settle(history.Ack, b.deliver(1, keys[i], ids[i], 1), history.OK)
		}
	}
	publish(6)
	take(0, 1)
	b.tick(20 * time.Second)
	publish(2)
	take(2, 6)
	publish(2)
	crash := history.Crash{From: b.tick(time.Second), To: b.tick(time.Second)}
	b.index, b.token = nextGeneration, nextGeneration
	publish(1)
	take(2, 3, 4, 5, 10)
	b.run.Shards, b.run.Drained = []history.Shard{{Memory: true, Crashes: []history.Crash{crash}}}, b.now
	return b.run
}

func TestMemoryAllowsOnlyTheLossOfTheEndOfAGeneration(t *testing.T) {
	c := Memory{Workload: "w", Floors: MemoryFloors{Confirmed: 11, Recoveries: 1, Survived: 4}}
	v := c.Check(recovered())
	require.Equal(t, Valid, v.Result, v)
	require.Equal(t, map[string]int64{"publishes undone": 4, "acks undone": 1}, v.Notes)
	require.Equal(t, Valid, Unique{Floor: 9}.Check(recovered()).Result)

	late := func(seq uint64) func(*history.Op) bool {
		return func(o *history.Op) bool { return o.Key.Seq == seq && o.Token > nextGeneration }
	}
	lose := func(seqs ...uint64) func(*history.Run) {
		return func(r *history.Run) {
			for _, seq := range seqs {
				drop(r, late(seq))
			}
		}
	}
	publish := func(r *history.Run, seq uint64) *history.Op {
		return find(t, r, 0, func(o *history.Op) bool { return o.Kind == history.Publish && o.Key.Seq == seq })
	}
	for name, x := range map[string]struct {
		checker Checker
		kind    string
		plant   func(*history.Run)
	}{
		"before a survivor":          {Memory{LossMax: time.Hour}, KindLost, lose(4)},
		"an undone ack that lasts":   {c, KindLost, lose(3)},
		"in the last generation":     {c, KindLost, lose(11)},
		"long before the crash":      {Memory{}, KindLost, lose(6)},
		"no crash":                   {c, KindRecovered, func(r *history.Run) { r.Shards[0].Crashes = nil }},
		"the old generation goes on": {c, KindSplit, func(r *history.Run) { publish(r, 10).Call = r.Drained }},
		"a refused message":          {c, KindGhost, func(r *history.Run) { publish(r, 4).Outcome = history.Fail }},
		"stored again":               {c, KindDoubled, func(r *history.Run) { find(t, r, 0, late(3)).ID.Index += nextGeneration }},
		"back after its ack":         {c, KindAfterAck, func(r *history.Run) { find(t, r, 0, late(3)).Token = 100 }},
		"an ID twice":                {Unique{}, KindIdentity, func(r *history.Run) { publish(r, 11).At = publish(r, 10).At }},
		"a token twice":              {Unique{}, KindToken, func(r *history.Run) { find(t, r, 0, late(4)).Token = 1 }},
	} {
		run := recovered()
		x.plant(run)
		require.Contains(t, x.checker.Check(run).Found, x.kind, name)
	}
}
