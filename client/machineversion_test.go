package client

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (c *fakeCluster) setVersion(v uint16) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.machineVersion = v
}

// Otherwise a node would take the client of its own build for an old one.
func TestClientKnowsTheCurrentMachineVersion(t *testing.T) {
	require.EqualValues(t, command.VersionCurrent, versionKnown)
}

func TestDialRefusesAnOlderClusterByName(t *testing.T) {
	for version := range uint16(api.VersionServed) {
		if version == 1 {
			continue
		}
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster(t, "n1")
			c.setVersion(version)
			start := time.Now()
			_, err := Dial(t.Context(), "ferry://n1:7700", WithDialer(c.dial))
			require.ErrorIs(t, err, ErrVersion)
			require.ErrorContains(t, err, fmt.Sprintf("the cluster has machine version %d,", max(1, version)))
			require.ErrorContains(t, err, "upgrade the cluster to "+api.ReleaseServed)
			require.Zero(t, time.Since(start))
			require.Equal(t, 1, c.dials("n1"))
			require.Zero(t, c.view().sessions)
		})
	}
}

// A node shows version 1 until it has applied an entry.
func TestDialAcceptsANewNodeAndTheLastRelease(t *testing.T) {
	for _, version := range []uint16{1, api.VersionServed} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster(t, "n1")
			c.setVersion(version)
			conn := c.connect()
			defer conn.Close()
			info, err := conn.Cluster(t.Context(), Stale())
			require.NoError(t, err)
			require.EqualValues(t, version, info.Groups[0].MachineVersion)
		})
	}
}

// A restarted node shows the version of its snapshot until it has applied its log.
func TestAReconnectAcceptsANodeThatShowsAnOlderVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		publishTo(t, conn, "q", "before")
		c.setVersion(api.VersionServed - 1)
		c.cut("n1")
		publishTo(t, conn, "q", "after")
		require.Equal(t, 2, c.dials("n1"))
		require.Equal(t, []string{"before", "after"}, c.bodies())
	})
}

func TestConnectionNoticesARaisedVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		c.setVersion(versionKnown - 1)
		conn := c.connect()
		defer conn.Close()
		require.ErrorIs(t, conn.requireVersion(t.Context(), versionKnown, "take", "jobs"), ErrUnsupported)

		time.AfterFunc(versionWait/2, func() { c.setVersion(versionKnown) })
		require.NoError(t, conn.requireVersion(t.Context(), versionKnown, "take", "jobs"))

		c.setVersion(versionKnown - 1) // a further query would now fail
		require.NoError(t, conn.requireVersion(t.Context(), versionKnown, "take", "jobs"))
	})
}
