package httpapi_test

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestLargeMessagesArePublishedBrowsedAndTaken(t *testing.T) {
	t.Parallel()
	c := caller{T: t, node: doortest.Start(t, "--message-max", "3MiB")}
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	binary, text := strings.Repeat("\xff", 3<<20), strings.Repeat("€\"\n<😀a", 100_000) // its parts end inside of characters
	encoded := base64.StdEncoding.EncodeToString([]byte(binary))
	c.want(201, "PUT queues/q")
	c.with("traceparent", parent).want(200, "POST queues/q/messages", binary)
	c.want(200, "POST queues/q/messages", text)
	c.want(413, "POST queues/q/messages", binary, "x").warns("error.message", "3145728 bytes at this node: see --message-max")

	page := c.want(200, "GET queues/q/messages?bodies=true").has("more", true, "messages.1", nil, "messages.0.body", nil)
	require.True(t, page.str("messages.0.body_base64") == encoded)
	page = c.want(200, "GET queues/q/messages?bodies=true&after="+page.str("messages.0.place")).has("more", false)
	require.True(t, page.str("messages.0.body") == text)

	require.True(t, c.takeOne("q", "").has("header.traceparent.0", parent, "body", nil).str("body_base64") == encoded)
	require.True(t, c.takeOne("q", "").str("body") == text)
}
