package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestQueuePageNamesTheDeadLetterTarget(t *testing.T) {
	d := queueData{QueueInfo: client.QueueInfo{Name: "jobs"}}
	require.NotContains(t, render(t, view{Page: "queue", Data: d}), "Dead letters move")
	d.DeadLetterTarget, d.DeadLetterOwner = "failed", "billing"
	require.Contains(t, render(t, view{Page: "queue", Data: d}), "Dead letters move to failed, with the rights of billing")
}

func TestQueuePageShowsTheOptions(t *testing.T) {
	d := queueData{QueueInfo: client.QueueInfo{Name: "jobs"}}
	require.NotContains(t, render(t, view{Page: "queue", Data: d}), "Options:")
	d.Rules, d.OwnerDetached = (&client.QueueOptions{Owned: true, MaxReady: new(uint64(0))}).Rules(), true
	page := render(t, view{Page: "queue", Data: d})
	require.Contains(t, page, "Options: owned by a session; drops the oldest above 0 ready messages")
	require.Contains(t, page, "Its owner is not connected")
}
