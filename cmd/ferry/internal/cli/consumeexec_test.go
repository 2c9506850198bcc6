//go:build unix && e2e

package cli

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/shell/pulse"
)

func TestCommandsWorkOnQueues(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	o.start(t)
	env := map[string]string{"FERRY_URL": o.url, "FERRY_TIMEOUT": patience}

	t.Run("the exit code settles each message", func(t *testing.T) {
		asked(t, o.url, "", "queue", "create", "each")
		asked(t, o.url, "a\nbad\nb\nc\n", "publish", "each", "--lines")
		const script = `m=$(cat); [ $m != bad ] || { echo no good >&2; exit 65; }; echo "$FERRY_QUEUE $m"`
		r := ferry(t, env, "", "consume", "each", "--exec", script, "--count", "3")
		require.Equal(t, []any{ExitFailed, "each a\neach b\n"}, []any{r.code, r.out}, r.err)
		require.Contains(t, r.err, "failed for 1 of 3 messages")
		require.Contains(t, asked(t, o.url, "", "message", "browse", "each.dlq"), "no good")
		require.Equal(t, "each c\n", asked(t, o.url, "", "consume", "each", "--exec", "sleep 0.5; "+script, "--idle", "200ms"))
		require.Empty(t, browsed(t, o.url, "each"))
	})
	t.Run("batches", func(t *testing.T) {
		asked(t, o.url, "", "queue", "create", "batches")
		asked(t, o.url, "1\n2\n3\n4\n5\n6\n", "publish", "batches", "--lines")
		require.Equal(t, "3: 1 2 3\n2: 4 5\n", asked(t, o.url, "", "consume", "batches", "--exec", `echo $FERRY_BATCH_SIZE: $(cat)`,
			"--batch", "3", "--batch-wait", "1h", "--count", "5"))
		require.Contains(t, asked(t, o.url, "", "consume", "batches", "--exec", "cat", "--batch", "3", "--batch-wait", "50ms", "--count", "1", "-o", "json"), `"body":"6"`)
	})
	t.Run("the time limit kills the process group", func(t *testing.T) {
		asked(t, o.url, "", "queue", "create", "hangs", "--failure-limit", "1", "--dlq-ttl", "7d")
		asked(t, o.url, "", "publish", "hangs", "x")
		w := pulse.New(t)
		consumed, script := make(chan ran, 1), w.Begin()+"wait"
		go func() {
			consumed <- ferry(t, env, "", "consume", "hangs", "--exec", script, "--time-limit", "3s", "--count", "1")
		}()
		w.Alive()
		r := <-consumed
		require.Equal(t, ExitFailed, r.code, r.err)
		w.Gone()
		require.Contains(t, asked(t, o.url, "", "message", "browse", "hangs.dlq", "-o", "json"), "exceeded its time limit of 3s")

		file := filepath.Join(t.TempDir(), "backup")
		asked(t, o.url, "", "backup", "create", file)
		asked(t, o.url, "", "queue", "delete", "hangs")
		asked(t, o.url, "", "backup", "restore", file, "--queues", "hangs")
		require.Contains(t, asked(t, o.url, "", "queue", "show", "hangs"), "dead letters expire after")
		asked(t, o.url, "", "backup", "restore", file, "--queues", "hangs.dlq", "--to", "rescued")
		require.NotContains(t, browsed(t, o.url, "rescued")[0], "expires_at")
	})
	t.Run("a command whose output stays open after the time limit has failed", func(t *testing.T) {
		asked(t, o.url, "", "queue", "create", "open")
		asked(t, o.url, "", "publish", "open", "x")
		const script = `perl -e 'setpgrp; sleep 3' & wait`
		r := ferry(t, env, "", "consume", "open", "--exec", script, "--time-limit", "1s", "--count", "1")
		require.Equal(t, ExitFailed, r.code, r.err)
		require.Contains(t, r.err, "failed for 1 of 1 message")
	})
	t.Run("a requester learns of the time limit", func(t *testing.T) {
		asked(t, o.url, "", "queue", "create", "slow")
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		replied := make(chan ran, 1)
		go func() {
			replied <- ferryContext(ctx, env, "", "reply", "slow", "--exec", "sleep 600", "--time-limit", "100ms")
		}()
		r := ran{code: ExitNoResponder}
		for r.code == ExitNoResponder && len(replied) == 0 {
			r = ferry(t, env, "", "request", "slow", "x", "--no-retry")
		}
		require.Equal(t, ExitDead, r.code, r.err)
		interrupt()
		require.Contains(t, (<-replied).out, "failed: the handler exceeded its time limit of 100ms")
	})
}
