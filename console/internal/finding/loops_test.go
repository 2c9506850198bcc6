package finding

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestLoopFindingHasTheCommandOfTheCluster(t *testing.T) {
	const command = `ferry policy set protect '^pay\.' '{"retry":"exponential"}' --operator`
	q := &sampleOf(start, client.QueueInfo{Name: "pay", Ready: 1}).Queues[0]
	f := requeueLoop(q, client.Reasoned{Text: "messages loop\nin any words", Remedy: api.Remedy{Text: "Add backoff:", Command: command}})
	require.Contains(t, f.Detail, "Its messages loop. The trace")
	require.Equal(t, "Add backoff:", f.Remedy)
	require.Equal(t, command, f.Command.String())
	require.Equal(t, health.Looping, q.State(), "also between two crashes of its only consumer")
	require.Equal(t, "ferry explain pay", requeueLoop(q, client.Reasoned{Text: "of an older node"}).Command.String())
}

func TestOnlyRecentRedeliveriesAreAskedAbout(t *testing.T) {
	s := sampleOf(start, client.QueueInfo{Name: "pay", Ready: 1, Redelivered: 50}, client.QueueInfo{Name: "hidden", Ready: 1, Redelivered: 50})
	s.MayLook = func(queue string) bool { return queue == "pay" }
	r := redeliveries{}.next(s)
	require.Len(t, r, 1)
	require.EqualValues(t, 50, r["pay"].count)
	s.At = start.Add(2 * loopAsked)
	require.Empty(t, requeueLoops(t.Context(), nil, s, r.next(s)))
}
