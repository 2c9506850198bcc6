package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDefaultTimeoutGrowsWithALargeBody(t *testing.T) {
	t.Parallel()
	g := globals{timeout: defaultTimeout}
	require.Equal(t, defaultTimeout, g.timeoutFor(1<<20))
	require.Equal(t, 74*time.Second, g.timeoutFor(16<<20))
	g.timeoutGiven = true
	require.Equal(t, defaultTimeout, g.timeoutFor(16<<20))
}
