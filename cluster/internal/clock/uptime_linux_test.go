package clock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestMachineUptimeIsTheSameInEachProcess: two processes on one boot read the same clock.
func TestMachineUptimeIsTheSameInEachProcess(t *testing.T) {
	a, b := MachineUptime(), MachineUptime()
	require.NotEmpty(t, a.Boot)
	require.Equal(t, a.Boot, b.Boot)
	first := a.Now()
	require.Positive(t, first)
	then := b.Now() - first
	require.GreaterOrEqual(t, then, time.Duration(0))
	require.Less(t, then, time.Minute)
}
