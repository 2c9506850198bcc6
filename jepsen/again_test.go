//go:build linux

package jepsen

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/report"
)

// Today's checkers would look for queues that an earlier workload did not have.
func TestWorkloadsOfAnEarlierEditionKeepTheirVerdicts(t *testing.T) {
	for _, e := range []int{workloadEdition - 1, workloadEdition} {
		dir := t.TempDir()
		run := &history.Run{Nemesis: "none", Edition: e, Ops: []history.Op{{Workload: "timed", Kind: history.Publish, Outcome: history.Fail}}}
		require.NoError(t, report.Write(dir, report.Data{
			Run: run, Verdicts: []check.Verdict{check.NewVerdict("of that time", "timed").Done()},
			Options: map[string]string{keepNemesis: "none", keepSeed: "1", keepTime: "6s", keepRate: "1", keepNodes: "0", keepSet: "features"},
		}))
		_, err := recheck(dir, "")
		require.NoError(t, err)
		d, err := report.Read(dir)
		require.NoError(t, err)
		has := func(checker string) bool {
			return slices.ContainsFunc(d.Verdicts, func(v check.Verdict) bool { return v.Checker == checker })
		}
		require.Equal(t, e != workloadEdition, has("of that time"))
		require.Equal(t, e == workloadEdition, has(check.Timed{}.Name()))
		require.True(t, has(check.Digests{}.Name()))
	}
}
