package check

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

func TestSNSChangesFindsWhatNoOrderExplains(t *testing.T) {
	// Operations with the same second overlap.
	op := func(second int64, kind history.Kind, value uint64) history.Op {
		return history.Op{Queue: "q", Kind: kind, Value: value, Call: second*10 + 1, Return: second*10 + 9, Outcome: history.OK}
	}
	get := func(second int64, filter, policy uint64) history.Op {
		o := op(second, SNSGet, 0)
		o.Subscription = &history.Subscription{Filter: filter, Policy: policy}
		return o
	}
	with := func(outcome history.Outcome, code string, o history.Op) history.Op {
		o.Outcome, o.Code = outcome, code
		return o
	}
	ofProbe := func(o history.Op) history.Op {
		o.Key = history.Key{Producer: 1, Seq: 1}
		return o
	}
	gone, filter, policy, end := with(history.Fail, snsNotFound, op(5, SNSGet, 0)), op(1, SNSSetFilter, 2), op(1, SNSSetPolicy, 3), op(1, SNSUnsubscribe, 0)
	probe, arrived := ofProbe(op(2, SNSProbe, 1)), ofProbe(op(9, SNSArrived, 0))
	for name, x := range map[string]struct {
		problem string
		ops     []history.Op
	}{
		"both changes hold":           {"", []history.Op{filter, policy, get(2, 2, 3)}},
		"a change is lost":            {KindSubscription, []history.Op{filter, policy, get(2, 1, 3)}},
		"it is gone":                  {"", []history.Op{filter, end, probe, gone}},
		"it outlives Unsubscribe":     {KindSubscription, []history.Op{filter, end, get(2, 2, 0)}},
		"it delivers after that":      {KindSubscription, []history.Op{end, probe, arrived, gone}},
		"it vanishes":                 {KindSubscription, []history.Op{gone}},
		"an unknown change is late":   {"", []history.Op{with(history.Unknown, "", filter), get(2, 1, 0), get(3, 2, 0)}},
		"an unknown change is lost":   {"", []history.Op{with(history.Unknown, "", end), get(2, 1, 0)}},
		"an unknown change revives":   {KindSubscription, []history.Op{with(history.Unknown, "", filter), end, get(2, 2, 0)}},
		"a refused change holds":      {KindSubscription, []history.Op{with(history.Fail, "ServiceUnavailable", filter), get(2, 2, 0)}},
		"two subscribe":               {KindSubscription, []history.Op{op(0, SNSSubscribe, 2)}},
		"the second is refused":       {"", []history.Op{with(history.Fail, snsExists, op(0, SNSSubscribe, 2)), probe, arrived}},
		"a probe meets an old filter": {KindSubscription, []history.Op{filter, probe, arrived}},
		"a probe is lost":             {KindSubscription, []history.Op{probe}},
		"a probe is doubled":          {KindDoubled, []history.Op{probe, arrived, arrived}},
		"a refused probe arrives":     {KindGhost, []history.Op{with(history.Fail, "Throttling", probe), arrived}},
		"Unsubscribe fails for good":  {KindOutcome, []history.Op{with(history.Fail, snsNotFound, end)}},
	} {
		v := SNSChanges{}.Check(&history.Run{Drained: 1, Ops: append([]history.Op{op(0, SNSSubscribe, 1)}, x.ops...)})
		require.Equal(t, slices.DeleteFunc([]string{x.problem}, func(s string) bool { return s == "" }), slices.AppendSeq([]string{}, maps.Keys(v.Found)), name)
	}
}
