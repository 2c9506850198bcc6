package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestAQueueHasItsMostHarmfulState(t *testing.T) {
	cluster := client.ClusterInfo{Groups: []client.GroupInfo{{}, {Held: []api.HeldQueue{
		{Name: "held"}, {Name: "paced", Slowed: api.ExplainPaced}, {Name: "topic", Topic: true},
		{Name: "both", Slowed: api.ExplainPaced, Cause: api.CauseMemory}, {Name: "trims", Slowed: api.ExplainReadyLimit},
	}}}}
	for _, c := range []struct {
		info            client.QueueInfo
		state, obstacle QueueState
	}{
		{client.QueueInfo{}, Empty, ""},
		{client.QueueInfo{Ready: 1, Polled: true}, Works, ""},
		{client.QueueInfo{Ready: 1, Consumers: 1, ConsumersDetached: 1}, NoConsumer, NoConsumer},
		{client.QueueInfo{Ready: 1, ForwardedLetters: 1}, HasLetters, HasLetters},
		{client.QueueInfo{Ready: 1, Consumers: 1, GroupsParked: 1}, GroupsParked, GroupsParked},
		{client.QueueInfo{Ready: 1, Stopped: true}, Stopped, NoConsumer},
		{client.QueueInfo{Name: "held", Ready: 1}, PublishersWait, NoConsumer},
		{client.QueueInfo{Name: "both", Paused: true}, PublishersWait, Paused},
		{client.QueueInfo{Name: "paced", Leased: 1}, Paced, ""},
		{client.QueueInfo{Name: "topic", Leased: 1}, Works, ""},
		{client.QueueInfo{Name: "trims", Leased: 1}, Works, ""},
	} {
		c.info.DeadLetter = "q.dlq"
		q := QueueOf(&c.info, &cluster)
		require.Equal(t, c.state, q.State(), "%+v", c.info)
		require.Equal(t, c.obstacle, q.Obstacle(), "%+v", c.info)
	}
	require.Equal(t, HasLetters, QueueOf(&client.QueueInfo{Name: "q.dlq", Ready: 1}, &cluster).State())
}

func TestRatesCountEveryWayOut(t *testing.T) {
	before := CountersOf(&client.QueueInfo{Published: 10, Ready: 30})
	now := CountersOf(&client.QueueInfo{Published: 50, Acked: 20, Ready: 8, Retrying: 2})
	r, known := now.Since(before, 2*time.Second)
	require.True(t, known)
	require.Equal(t, Rates{Published: 20, Originals: 20, Acked: 10, Left: 30}, r)

	_, known = now.Since(before, 0)
	require.False(t, known, "no time has passed")
	r, known = before.Since(now, time.Second)
	require.False(t, known, "the counters went back")
	require.Zero(t, r)
}
