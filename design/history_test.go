package design

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestAHistoryIsPlannedWithItsDiskSpaceAndMemory(t *testing.T) {
	n := Defaults()
	n.Rate, n.Handler = 100, time.Millisecond
	plan := func() *Setup {
		s, err := Plan("jobs", n)
		require.NoError(t, err)
		return s
	}
	require.Nil(t, plan().History())

	n.History = 7 * 24 * time.Hour
	h, f := plan().History(), plan().Forecast()
	require.Equal(t, "60,480,000 messages of 7d take 59.5 GiB of disk and 922.9 MiB of memory on each node", h.String())
	require.Equal(t, "ferry keep jobs --for 7d --max-bytes 90GiB --max-memory 2GiB", plan().Commands()[1])
	require.Greater(t, f.Disk, 3*h.Settings.MaxBytes, "a node refuses limits above a third")
	require.Greater(t, float64(f.Memory), 3*memoryFactor*float64(h.Settings.MaxMemory))

	n.To, n.Order = ToMany, OrderTenants
	require.Equal(t, "jobs-events", plan().History().Source)
	require.Equal(t, 3*h.Memory, plan().History().Memory, "tenants take memory")

	n.Rate, n.Size, n.History = rateMax/10, 1<<20, client.MaxTTL
	require.EqualValues(t, keptMax, plan().History().Settings.MaxBytes)
	_, err := Plan(strings.Repeat("q", 185), n)
	require.ErrorContains(t, err, "--history")
	n.Durability, n.History = client.DurabilityMemory, time.Millisecond
	require.Regexp(t, "--history: 1ms is not within.*\n--history: a memory queue", n.Validate())
}
