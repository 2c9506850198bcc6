package load

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/design"
)

func TestVerdict(t *testing.T) {
	const ms = time.Millisecond
	result := func(predicted, measured time.Duration, left uint64) *TryResult {
		return &TryResult{Messages: 100, Predicted: design.Wait{Mean: predicted}, Measured: design.Wait{Mean: measured}, Left: left}
	}
	require.NoError(t, result(0, 26*ms, 0).Verdict())
	require.NoError(t, result(121*ms, 100*ms, 0).Verdict())
	require.NoError(t, result(55*ms, 100*ms, 0).Verdict())
	require.ErrorContains(t, result(54*ms, 100*ms, 0).Verdict(), "waited for 100ms on average, and 54ms were predicted")
	require.ErrorContains(t, result(146*ms, 100*ms, 0).Verdict(), "146ms were predicted")
	require.ErrorContains(t, result(0, 0, 3).Verdict(), "3 of 100 messages were not processed")
}
