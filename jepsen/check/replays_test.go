package check

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// replayRun describes a run in which message n is published and stored at 10*n, with n from 1 to 6. Message 5 is
// refused. The replay is called at 45, and begins with message 2.
type replayRun struct {
	kept, copies []uint64
	nemesis      string
	change       func(*history.Op)
}

func (r replayRun) run() *history.Run {
	run := &history.Run{Nemesis: r.nemesis, Drained: 100}
	add := func(o history.Op) {
		o.Workload = "replay"
		if o.Outcome == history.Pending {
			o.Outcome = history.OK
		}
		if r.change != nil {
			r.change(&o)
		}
		run.Ops = append(run.Ops, o)
	}
	add(history.Op{Kind: Keep, Call: 1, Return: 2})
	for n := uint64(1); n <= 6; n++ {
		o := history.Op{Kind: history.Publish, Key: history.Key{Seq: n}, At: history.LogPosition{Index: n}, Call: int64(10 * n), Return: int64(10*n + 1)}
		if n == 5 {
			o.Outcome = history.Fail
		}
		add(o)
	}
	add(history.Op{Kind: Replay, Queue: "to", Call: 45, Return: 90, Range: &history.Range{Since: 20, Until: 99}, Value: uint64(len(r.copies))})
	add(history.Op{Kind: ReplayCall, Queue: "to", Call: 45, Return: 90})
	for _, n := range r.kept {
		add(history.Op{Kind: Kept, Key: history.Key{Seq: n}, ID: history.LogPosition{Index: n}, Stored: int64(10 * n)})
	}
	for _, n := range r.copies {
		add(history.Op{Kind: Replayed, Queue: "to", Key: history.Key{Seq: n}, ID: history.LogPosition{Index: n}})
	}
	return run
}

func TestReplaysMustBeExact(t *testing.T) {
	type keys = []uint64
	whole, exact := keys{1, 2, 3, 4, 6}, keys{2, 3, 4}
	in := func(kind history.Kind, change func(*history.Op)) func(*history.Op) {
		return func(o *history.Op) {
			if o.Kind == kind {
				change(o)
			}
		}
	}
	stopped := in(ReplayCall, func(o *history.Op) { o.Code = CodeStopped })
	for name, c := range map[string]struct {
		replayRun
		want string
	}{
		"exact":                  {replayRun{kept: whole, copies: exact}, ""},
		"with a later message":   {replayRun{kept: whole, copies: keys{2, 3, 4, 6}}, ""},
		"not kept":               {replayRun{kept: keys{2, 3, 4, 6}, copies: exact}, KindLost},
		"kept twice":             {replayRun{kept: keys{1, 1, 2, 3, 4, 6}, copies: exact}, KindDoubled},
		"refused and kept":       {replayRun{kept: keys{1, 2, 3, 4, 5, 6}, copies: exact}, KindGhost},
		"never published":        {replayRun{kept: keys{1, 2, 3, 4, 6, 7}, copies: exact}, KindUnexpected},
		"kept out of order":      {replayRun{kept: keys{2, 1, 3, 4, 6}, copies: exact}, KindOrder},
		"first skipped":          {replayRun{kept: whole, copies: keys{3, 4}}, KindSkipped},
		"last skipped":           {replayRun{kept: whole, copies: keys{2, 3}}, KindSkipped},
		"replayed twice":         {replayRun{kept: whole, copies: keys{2, 3, 3, 4}}, KindDoubled},
		"replayed out of order":  {replayRun{kept: whole, copies: keys{3, 2, 4}}, KindOrder},
		"from before the range":  {replayRun{kept: whole, copies: keys{1, 2, 3, 4}}, KindUnexpected},
		"another first ID":       {replayRun{kept: whole, copies: exact, change: in(Replayed, func(o *history.Op) { o.ID.Index++ })}, KindIdentity},
		"a wrong count":          {replayRun{kept: whole, copies: exact, change: in(Replay, func(o *history.Op) { o.Value++ })}, KindTotals},
		"stopped":                {replayRun{kept: whole, copies: exact, change: stopped}, KindStopped},
		"stopped by damage":      {replayRun{kept: whole, copies: exact, change: stopped, nemesis: damaging}, ""},
		"kept after an upgrade":  {replayRun{kept: keys{2, 3, 4, 6}, copies: exact, change: in(Keep, func(o *history.Op) { o.Return = 15 })}, ""},
		"the cluster is too old": {replayRun{change: in(Keep, func(o *history.Op) { o.Kind = NoHistories })}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			v := Replays{Workload: "replay", Kept: 1}.Check(c.run())
			if c.want == "" {
				require.Equal(t, Valid, v.Result, v.String())
				return
			}
			require.Equal(t, []string{c.want}, slices.Collect(maps.Keys(v.Found)), v.String())
		})
	}
}
