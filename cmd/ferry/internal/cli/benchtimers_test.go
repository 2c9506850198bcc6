//go:build e2e

package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestTimersBesideALoad: a short run of the benchmark with three processes. Every timer
// arrives once, and none arrives early. The limit for late timers is generous, because the
// machine may be busy.
func TestTimersBesideALoad(t *testing.T) {
	r := ferry(t, nil, "", "bench", "timers", "--data", t.TempDir(),
		"--n", "4000", "--window", "2s", "--rate", "300", "--limit", patience)
	require.Equal(t, ExitOK, r.code, r.err)
	require.Regexp(t, `(?m)^timers: due=4000 lost=0 early=0 repeated=0 p50=\S+ p90=\S+ p99=\S+ p99.9=\S+ max=\S+ background=\d+/s ok\n\z`, r.out)
}
