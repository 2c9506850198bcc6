package management

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestAShardThatCommitsNothingFailsTheHealthCheck(t *testing.T) {
	groups := []client.GroupInfo{{Warnings: []string{"near_limit"}}, {Warnings: []string{health.WarningNotCommitting}}}
	require.NoError(t, shardFailure(groups[:1]))
	require.ErrorContains(t, shardFailure(groups), "commits no messages")
}

func TestAHeldQueueIsAnAlarmForItsCause(t *testing.T) {
	for cause, wantsMemory := range map[api.Cause]bool{api.CauseDisk: false, api.CauseMemory: true} {
		memory, disk := alarmsOf(client.GroupInfo{Held: []api.HeldQueue{{Cause: cause}}})
		require.Equal(t, []bool{wantsMemory, !wantsMemory}, []bool{memory, disk}, cause)
	}
}

func TestPacedQueuesAreAnAlarmOnlyIfPublishersWait(t *testing.T) {
	for cause, want := range map[api.Cause]bool{api.CauseNone: false, api.CauseMemory: true} {
		memory, disk := alarmsOf(client.GroupInfo{Held: []api.HeldQueue{{Slowed: api.ExplainPaced, Cause: cause, Detail: "It is paced to save memory."}}})
		require.Equal(t, []bool{want, false}, []bool{memory, disk})
	}
}
