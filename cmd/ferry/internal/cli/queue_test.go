//go:build e2e

package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUpdateSaysThatWaitingMessagesKeepTheirExpiry(t *testing.T) {
	t.Parallel()
	d := startDev(t)
	update := func(flags ...string) string {
		return d.run(t, ExitOK, "", append([]string{"queue", "update", "q"}, flags...)...).err
	}
	d.run(t, ExitOK, "", "queue", "create", "q")
	require.Empty(t, update("--ttl", "1h"), "the queue is empty")
	d.run(t, ExitOK, "", "publish", "q", "now")
	d.run(t, ExitOK, "", "publish", "q", "later", "--delay", "10m")
	require.Empty(t, update("--ttl", "1h", "--max-messages", "9"), "the time to live is the same")
	for _, ttl := range []string{"0", "1ms"} {
		require.Contains(t, update("--ttl", ttl), "does not change the expiry of the 2 messages in the queue")
	}
	require.Equal(t, "now\n", d.run(t, ExitOK, "", "consume", "q", "--count", "1").out)
}
