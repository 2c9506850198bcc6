package cli

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestQueueIsRestoredBesideLeakedQueues(t *testing.T) {
	t.Parallel()
	n, file := amqptest.Start(t, "--memory-limit", "32MiB"), filepath.Join(t.TempDir(), "backup")
	run := func(args ...string) string {
		r := ferry(t, map[string]string{"FERRY_URL": n.NativeURL}, "", args...)
		require.Equal(t, ExitOK, r.code, r.err)
		return r.out + r.err
	}
	_, err := n.Channel().QueueDeclare("orders", true, false, false, false, nil)
	require.NoError(t, err)
	run("policy", "set", "protect", ".*", `{"keep-rejected":true}`)
	run("publish", "orders", "a chair")
	run("backup", "create", file)
	run("queue", "delete", "orders")
	// Large labels fill the memory with few queues, and queues without labels take the rest.
	for round, labels := range []map[string]string{{"l": strings.Repeat("x", 32000)}, nil} {
		var err error
		for i := 0; err == nil && i < 1000; i++ {
			_, err = n.Conn.CreateQueueWithOptions(t.Context(), fmt.Sprint(round, "-", i), client.QueueSettings{}, client.QueueOptions{Labels: labels})
		}
		require.ErrorIs(t, err, client.ErrTooMany)
	}
	require.Contains(t, run("backup", "restore", file, "--queues", "orders"), "If a policy has changed since")
	info, err := n.Conn.Queue(t.Context(), "orders")
	require.NoError(t, err)
	require.EqualValues(t, 1, info.Ready)
	require.True(t, info.Rules.KeepRejected)
}
