package ferrytest_test

import (
	"io/fs"
	"net/http"
	"net/url"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/ferrytest"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestParallelBrokersServeEveryProtocolAndShareNothing(t *testing.T) {
	for i := range 8 {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			t.Parallel()
			b, ctx := ferrytest.Start(t), t.Context()
			rabbit, err := amqp.Dial(b.AMQPURL) // stays open: the broker must stop all the same
			require.NoError(t, err)
			ch := amqptest.Channel(t, rabbit)
			_, err = ch.QueueDeclare("orders", true, false, false, false, nil)
			require.NoError(t, err)

			native, err := client.Dial(ctx, b.URL)
			require.NoError(t, err)
			defer native.Close()
			_, err = native.Publish(ctx, "orders", client.Message{Body: []byte("native")})
			require.NoError(t, err)
			succeeds := func(r *http.Response, err error) {
				require.NoError(t, err)
				require.NoError(t, r.Body.Close())
				require.Less(t, r.StatusCode, http.StatusMultipleChoices, r.Request.URL)
			}
			succeeds(http.Post(b.HTTPURL+"/v1/queues/orders/messages", "text/plain", strings.NewReader("http")))
			succeeds(http.PostForm(b.HTTPURL, url.Values{"Action": {"SendMessage"}, "QueueUrl": {b.HTTPURL + "/000000000000/orders"}, "MessageBody": {"sqs"}}))

			q, err := b.Conn.Queue(ctx, "orders")
			require.NoError(t, err)
			require.EqualValues(t, 3, q.Published)
			for _, want := range []string{"native", "http", "sqs"} {
				d, _, err := ch.Get("orders", true)
				require.NoError(t, err)
				require.Equal(t, want, string(d.Body))
			}
		})
	}
}

func TestBrokerLeavesTheProcessAndTheDiskAlone(t *testing.T) {
	t.Setenv("GOGC", "")
	t.Setenv("FERRY_SECURE", "missing")
	t.Setenv("FERRY_CREDENTIALS", "missing")
	defer debug.SetGCPercent(debug.SetGCPercent(123))
	limit := debug.SetMemoryLimit(-1)
	var b *ferrytest.Broker
	var dir string
	require.True(t, t.Run("a test", func(t *testing.T) {
		b, dir = ferrytest.Start(t), filepath.Dir(t.TempDir())
		var size int64
		require.NoError(t, filepath.Walk(dir, func(_ string, file fs.FileInfo, err error) error {
			if err == nil { // the node may have renamed it
				size += file.Size()
			}
			return nil
		}))
		require.Less(t, size, int64(10<<20))
	}))
	require.Equal(t, 123, debug.SetGCPercent(123))
	require.Equal(t, limit, debug.SetMemoryLimit(-1))
	require.NoDirExists(t, dir)
	require.ErrorIs(t, b.Conn.PauseQueue(t.Context(), "orders"), client.ErrClosed)
}
