package cli

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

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

// beginRestore creates the queues of a backup, and is interrupted at a write. It reports whether it was done before.
func (x exchangeRig) beginRestore(file string, writes int32) bool {
	data, err := os.ReadFile(file)
	require.NoError(x.t, err)
	archive, err := backup.OpenArchive(bytes.NewReader(data), int64(len(data)))
	require.NoError(x.t, err)
	r, err := restore.Plan(restore.Options{Backup: archive, Pattern: "*", Timeout: time.Minute, Note: x.t.Errorf})
	require.NoError(x.t, err)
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
	if err = r.Create(ctx, conn); ctx.Err() == nil {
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
