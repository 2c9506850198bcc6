package cli

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/restore"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

// watchedConn calls a function before each write.
type watchedConn struct {
	net.Conn
	writes func()
}

func (c watchedConn) Write(p []byte) (int, error) {
	c.writes()
	return c.Conn.Write(p)
}

func (x exchangeRig) planRestore(file, pattern string, note func(string, ...any)) *restore.Restore {
	data, err := os.ReadFile(file)
	require.NoError(x.t, err)
	archive, err := backup.OpenArchive(bytes.NewReader(data), int64(len(data)))
	require.NoError(x.t, err)
	r, err := restore.Plan(restore.Options{Backup: archive, Pattern: pattern, Timeout: time.Minute, Note: note,
		Progress: func(_, _ uint64) {}, Unavailable: func(err error) bool { return exitCode(err) == ExitUnavailable }})
	require.NoError(x.t, err)
	return r
}

// beginRestore creates the queues of a backup, and is interrupted at a write. It reports whether it was done before.
func (x exchangeRig) beginRestore(file string, writes int32) bool {
	r := x.planRestore(file, "*", x.t.Errorf)
	ctx, interrupt := context.WithCancel(x.t.Context())
	defer interrupt()
	var left atomic.Int32
	conn := x.node.Connect(client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		return watchedConn{c, func() {
			if left.Add(-1) == 0 {
				interrupt()
			}
		}}, err
	}))
	defer conn.Close()
	left.Store(writes)
	if err := r.Create(ctx, conn); ctx.Err() == nil {
		require.NoError(x.t, err)
	}
	return ctx.Err() == nil
}

func TestARepeatedRestoreCompletesWhatItHasCreated(t *testing.T) {
	t.Parallel()
	x, file := exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "backup")
	want := x.ok("queue create q --max-priority 3 --expires-after 1h --dead-letter-to s", "topic create t", "topic subscribe t s",
		"exchange create first", "exchange create second", "exchange bind first second --to-exchange", "exchange bind second q --key a",
		"exchange bind second q --key b", "cron add one --every 24h --to q x", "cron add two --every 24h --to t x", "publish q x",
		"backup create "+file, "export")
	deleteAll := []string{"queue delete q", "topic delete t", "exchange delete first", "exchange delete second"}
	again := "backup restore " + file + " --queues *"
	for writes, done := int32(1), false; !done; writes += 3 {
		x.ok(deleteAll...)
		done = x.beginRestore(file, writes)
		require.Equal(t, want, x.ok(again, "export"), "interrupted at write %d", writes)
	}

	x.ok(deleteAll...)
	require.True(t, x.beginRestore(file, -1))
	changed := x.ok("exchange unbind second q --key b", "exchange bindings")
	require.Equal(t, changed, x.ok(again, "exchange bindings"), "a complete queue keeps an operator's changes")
}

func TestARestoreThatIsInterruptedInItsCleanupPublishesNothingAgain(t *testing.T) {
	t.Parallel()
	x, file := exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "backup")
	x.ok("shard create one b", "shard create two c", "queue create a", "queue create b", "queue create c",
		"publish a x", "publish b x", "publish c x", "backup create "+file)
	count := func() (progress, messages int) {
		for q, err := range x.node.Conn.Queues(t.Context(), "") {
			assert.NoError(t, err)
			if !strings.Contains(q.Name, "restore.") {
				messages += int(q.Ready)
			} else if q.DeadLetter != "" {
				progress++
			}
		}
		return progress, messages
	}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var cleansUp atomic.Bool
	conn := x.node.Connect(client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		return watchedConn{c, func() {
			if !cleansUp.Load() {
				return
			}
			if progress, _ := count(); progress < 3 {
				cleansUp.Store(false)
				interrupt()
			}
		}}, err
	}))
	r := x.planRestore(file, ">", t.Logf)
	require.NoError(t, r.Create(ctx, conn))
	require.NoError(t, r.Publish(ctx))
	cleansUp.Store(true)
	assert.ErrorContains(t, r.Finish(ctx), "run the same command again")
	_ = conn.Close()

	require.NotContains(t, x.ok("backup restore "+file+" --queues >", "export"), "restore.")
	_, messages := count()
	require.Equal(t, 6, messages)
}
