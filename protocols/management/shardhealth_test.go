package management

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
)

func TestAShardThatCommitsNothingFailsTheHealthCheck(t *testing.T) {
	groups := []client.GroupInfo{{Warnings: []string{"near_limit"}}, {Warnings: []string{health.WarningNotCommitting}}}
	require.NoError(t, shardFailure(groups[:1]))
	require.ErrorContains(t, shardFailure(groups), "commits no messages")
}
