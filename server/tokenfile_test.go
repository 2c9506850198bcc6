//go:build e2e

package server_test

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/internal/testkit/oidctest"
	"github.com/ferrymq/ferrymq/server/oidc"
	"github.com/ferrymq/ferrymq/transport/access"
)

// mountToken replaces the token in a directory as Kubernetes does: it points the link ..data to a new directory.
func mountToken(t *testing.T, dir, token string) {
	data := filepath.Join(dir, "..data")
	old, missing := os.Readlink(data)
	next, err := os.MkdirTemp(dir, "..")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(next, "token"), []byte(token), 0o640))
	require.NoError(t, os.Symlink(next, data+"_tmp"))
	require.NoError(t, os.Rename(data+"_tmp", data))
	if missing != nil {
		require.NoError(t, os.Symlink("..data/token", filepath.Join(dir, "token")))
		return
	}
	require.NoError(t, os.RemoveAll(old))
}

// Each login must end within the 2 s that its token has left, which a busy machine can miss.
func TestGoClientKeepsItsMessagesWhileItsTokensEnd(t *testing.T) {
	t.Parallel()
	const tokens, late = 6, 500 * time.Millisecond
	issuer, dir := oidctest.Start(t), t.TempDir()
	n := doortest.StartSecure(t, issuer.Flags("shop:sub="+oidctest.Subject)...)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	n.SetUser(access.User{Name: "shop", Publish: []string{"orders"}, Consume: []string{"orders"}})
	require.NoError(t, n.Conn.CreateQueue(ctx, "orders", client.QueueSettings{}))
	require.NoError(t, os.Symlink(n.Folder.CA(), filepath.Join(dir, "ca.crt")))
	mount := func(life time.Duration) {
		mountToken(t, dir, issuer.Token(oidctest.Claims{"exp": time.Now().Add(life - oidc.Leeway).Unix()}))
	}

	mount(4 * time.Second)
	var ends atomic.Int64
	conn, err := client.Dial(ctx, n.NativeURL, client.WithCredentials(dir), client.WithStateFunc(func(s client.State, err error) {
		assert.NotErrorIs(t, err, client.ErrDenied)
		if s == client.Reconnecting {
			ends.Add(1)
		}
	}))
	require.NoError(t, err)
	defer conn.Close()

	var sent, handled atomic.Int64
	published := make(chan struct{})
	_, err = conn.Consume(ctx, "orders", func(_ context.Context, d *client.Delivery) error {
		assert.False(t, d.Redelivered)
		if string(d.Body) == "1" { // it stays unacked through all tokens
			<-published
		}
		handled.Add(1)
		return nil
	}, client.WithConcurrency(4), client.WithErrorFunc(func(err error) { assert.NoError(t, err) }))
	require.NoError(t, err)
	go func() {
		defer close(published)
		for ends.Load() < tokens && !t.Failed() {
			_, err := conn.Publish(ctx, "orders", client.Message{Body: strconv.AppendInt(nil, sent.Add(1), 10)})
			assert.NoError(t, err)
			time.Sleep(5 * time.Millisecond)
		}
	}()
	defer func() { <-published }()

	renewUntil := func(life time.Duration, done func() bool) {
		for !done() {
			require.NoError(t, ctx.Err())
			mount(life)
			time.Sleep(50 * time.Millisecond)
		}
	}
	for end := int64(1); end < tokens; end += 2 { // one token comes late, and the next in time
		mount(-time.Second)
		require.Eventually(t, func() bool { return ends.Load() >= end }, time.Minute, 10*time.Millisecond)
		time.Sleep(late)
		renewUntil(3*time.Second, func() bool { return ends.Load() > end && conn.State() == client.Connected })
	}
	mount(time.Hour)
	<-published
	require.Eventually(t, func() bool { return handled.Load() >= sent.Load() }, time.Minute, 10*time.Millisecond)
	require.NoError(t, conn.Drain(ctx))
	require.Equal(t, sent.Load(), handled.Load())
	t.Logf("%d messages, %d tokens ended", sent.Load(), ends.Load())
}
