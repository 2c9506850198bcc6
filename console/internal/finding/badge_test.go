package finding

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
)

func TestAStateHasTheColourOfItsFinding(t *testing.T) {
	for _, c := range []struct {
		harm  Harm
		queue status.Queue
	}{
		{Stalled, status.Queue{QueueInfo: &client.QueueInfo{Paused: true}}},
		{Stalled, status.Queue{QueueInfo: &client.QueueInfo{Breaker: client.BreakerInfo{State: client.BreakerOpen}}}},
		{Stalled, status.Queue{QueueInfo: &client.QueueInfo{GroupsParked: 1}}},
		{Stalled, status.Queue{QueueInfo: &client.QueueInfo{Ready: 1}}},
		{Stalled, status.Queue{QueueInfo: &client.QueueInfo{Parked: 1}, Stalled: true}},
		{Dead, status.Queue{QueueInfo: &client.QueueInfo{Ready: 1, ForwardedLetters: 1}}},
		{Stuck, status.Queue{QueueInfo: &client.QueueInfo{Leased: 1}, Stuck: true}},
		{Stuck, status.Queue{QueueInfo: &client.QueueInfo{}, Looping: true}},
		{Degraded, status.Queue{QueueInfo: &client.QueueInfo{}, Paced: true}},
		{Blocked, status.Queue{QueueInfo: &client.QueueInfo{}, PublishersWait: true}},
		{Lost, status.Queue{QueueInfo: &client.QueueInfo{Stopped: true}}},
	} {
		state := c.queue.Shown()
		require.Equal(t, state, Finding{Harm: c.harm}.Badge(c.queue))
		require.Equal(t, state.Class, c.harm.Label().Class, state.Text)
		for harm := range Notice + 1 {
			require.Equal(t, harm.Label().Class, Finding{Harm: harm}.Badge(c.queue).Class, "%s, %s", state.Text, harm.Label().Text)
		}
	}
}
