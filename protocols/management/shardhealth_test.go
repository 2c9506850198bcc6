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
	for wantsMemory, all := range map[bool][]api.HeldQueue{
		false: {{Cause: api.CauseDisk}, {Detail: "It is too large for the disk space that is left."}},
		true:  {{Cause: api.CauseMemory}, {Detail: "It is too large for the memory that is left."}},
	} {
		for _, h := range all {
			memory, disk := alarmsOf(client.GroupInfo{Held: []api.HeldQueue{h}})
			require.Equal(t, []bool{wantsMemory, !wantsMemory}, []bool{memory, disk}, h)
		}
	}
}

func TestPacedQueuesAreAnAlarmOnlyIfPublishersWait(t *testing.T) {
	for cause, want := range map[api.Cause]bool{api.CauseNone: false, api.CauseMemory: true} {
		memory, disk := alarmsOf(client.GroupInfo{Held: []api.HeldQueue{{Slowed: api.ExplainPaced, Cause: cause, Detail: "It is paced to save memory."}}})
		require.Equal(t, []bool{want, false}, []bool{memory, disk})
	}
}
