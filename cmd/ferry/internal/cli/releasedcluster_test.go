//go:build e2e

package cli

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	machine "github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// Any two data directories of three killed nodes open with every confirmed message, although their logs are
// unequal. They reach the served machine version without the third. record-cluster.sh describes the logs.
func TestTwoOfThreeReleasedDataFoldersOpen(t *testing.T) {
	t.Parallel()
	for _, commit := range []string{"a5fe9ad", "f0fe39af"} {
		for lost := range 3 {
			t.Run(fmt.Sprint(commit, " without n", lost+1), func(t *testing.T) {
				t.Parallel()
				directory := untar(t, released(commit, "cluster.tar.gz"))
				c := nodestest.New(t, nodes.Options{Binary: itself, Dir: directory, Args: []string{"--bootstrap-expect", "0"}})
				nodestest.StartNodes(t, slices.Delete(c.Nodes(), lost, lost+1)...)
				r := &shardRig{Cluster: c, t: t}
				awaitVersion(t, machine.VersionServed, func() ran { return r.run("cluster status -o json") })
				for _, queue := range []string{"orders", "billing.in"} {
					r.requireRecordedNumbers(queue)
				}
			})
		}
	}
}

// requireRecordedNumbers consumes a queue of record-cluster.sh up to a new message.
func (r *shardRig) requireRecordedNumbers(queue string) {
	const acked, confirmed = 200, 1010
	line := func(n int) string { return fmt.Sprintf("%0100d\n", n) }
	var want strings.Builder
	for n := acked + 1; n <= confirmed; n++ {
		want.WriteString(line(n))
	}
	consume := func(count int) string { return r.ok(fmt.Sprint("consume ", queue, " --idle 1m --count ", count)) }
	require.Equal(r.t, want.String(), consume(confirmed-acked), queue)

	r.ok("publish " + queue + " new")
	next := consume(1)
	if next == line(confirmed+1) { // it was not confirmed, so it may be lost
		next = consume(1)
	}
	require.Equal(r.t, "new\n", next, queue)
}
