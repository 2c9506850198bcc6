package console_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestPublishFormSaysThatADedupIDWasIgnored(t *testing.T) {
	t.Parallel()
	conn, ctx := doortest.Start(t).Conn, t.Context()
	c := console.New(console.Options{Conn: conn, Write: true})
	defer c.Close()
	submit := func(action, fields string) string {
		form, err := url.ParseQuery(fields)
		require.NoError(t, err)
		answer := request(c, "do/"+action, form)
		require.Equal(t, http.StatusSeeOther, answer.Code, answer.Body.String())
		return request(c, strings.TrimPrefix(answer.Header().Get("Location"), console.Path), nil).Body.String()
	}
	require.NoError(t, conn.CreateQueue(ctx, "window", client.QueueSettings{Dedup: time.Minute, DedupCapacity: 10}))
	require.NoError(t, conn.CreateTopic(ctx, "events", client.TopicSettings{}))
	submit("subscribe", "topic=events&queue=audit")
	require.NoError(t, conn.CreateQueue(ctx, "plain", client.QueueSettings{}))
	require.NoError(t, conn.Bind(ctx, client.Binding{Source: "amq.fanout", Destination: "plain"}))
	require.NoError(t, conn.Bind(ctx, client.Binding{Source: "amq.direct", Destination: "window"}))
	for fields, ignored := range map[string]bool{
		"queue=plain":                    false,
		"queue=plain&dedup-id=1":         true,
		"queue=window&dedup-id=2":        false,
		"topic=events&dedup-id=3":        true,
		"exchange=amq.fanout&dedup-id=4": true,
		"exchange=amq.direct&dedup-id=5": false,
	} {
		page := submit("publish", fields)
		require.Contains(t, page, "is published", fields)
		require.Equal(t, ignored, strings.Contains(page, "ID was ignored"), fields)
	}
}
