//go:build linux && e2e

package jepsen

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/jepsen/ferryfs"
)

func TestStatusNamesASlowDiskOfAFollower(t *testing.T) {
	data, disks := faultyDisks(t)
	s := start(t, nodes.Options{Data: data})
	require.NoError(t, s.admin.CreateQueue(s.ctx, "slow", client.QueueSettings{}))
	disk := (*disks)[0]
	require.NoError(t, disk.Arm(ferryfs.SlowSync, ferryfs.Arming{Delay: 250 * time.Millisecond}))
	defer disk.Calm()
	for { // until s.ctx ends
		_, err := s.admin.Publish(s.ctx, "slow", client.Message{})
		require.NoError(t, err)
		c, err := health.Read(s.ctx, s.admin, false)
		if err == nil && slices.ContainsFunc(c.Warnings, func(w client.NodeWarning) bool {
			return w.Kind == health.WarningSlowDisk && w.Node != c.Groups[0].Leader
		}) {
			require.False(t, c.Healthy())
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}
