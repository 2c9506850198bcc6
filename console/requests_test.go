package console_test

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/api"
)

// request returns the answer of a console without a browser. With a form, it is a POST.
func request(c *console.Console, path string, form url.Values) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodGet, "http://localhost"+console.Path+path, strings.NewReader(form.Encode()))
	if form != nil {
		r.Method = http.MethodPost
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	w := httptest.NewRecorder()
	c.ServeHTTP(w, r)
	return w
}

// hookedConn calls a function before each write.
type hookedConn struct {
	net.Conn
	before func([]byte)
}

func (c hookedConn) Write(b []byte) (int, error) {
	c.before(b)
	return c.Conn.Write(b)
}

func TestSettingsKeepAChangeThatIsMadeWhileTheOptionsAreSaved(t *testing.T) {
	t.Parallel()
	node := doortest.Start(t)
	other, ctx := node.Conn, t.Context()
	require.NoError(t, other.CreateQueue(ctx, "jobs", client.QueueSettings{}))
	meanwhile := sync.OnceFunc(func() {
		assert.NoError(t, other.CreateQueue(ctx, "failed-jobs", client.QueueSettings{}))
		assert.NoError(t, other.ChangeQueue(ctx, "jobs", client.QueueChange{Named: api.AllSettings, Settings: client.QueueSettings{MaxMessages: 77}}))
	})
	c := console.New(console.Options{Write: true, Conn: node.Connect(client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		return hookedConn{conn, func(b []byte) {
			if bytes.Contains(b, []byte("failed-jobs")) {
				meanwhile()
			}
		}}, err
	}))})
	defer c.Close()
	answer := request(c, "do/settings", url.Values{"queue": {"jobs"}, "lease": {"2m"}, "dead-letter-to": {"failed-jobs"}})
	require.Equal(t, http.StatusSeeOther, answer.Code, answer.Body.String())
	q, err := other.Queue(ctx, "jobs")
	require.NoError(t, err)
	require.Equal(t, []any{2 * time.Minute, "failed-jobs", uint64(77)}, []any{q.Settings.Lease, q.DeadLetterTarget, q.Settings.MaxMessages})
}
