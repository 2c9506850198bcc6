//go:build console

package console_test

import (
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func replaysAHistory(u user) {
	u.create("receipts", client.QueueSettings{})
	u.create("copies", client.QueueSettings{MaxMessages: 1}) // so the replay waits
	u.visit("queues/receipts")
	u.click("#history button", "Keep a history")
	u.fill("for", "2d", "max-bytes", "8MiB", "max-memory", "1MiB")
	u.confirm("keeps all messages from now on")
	publishMany(u.T, u.conn, "receipts", 2)

	u.visit("queues")
	u.click("#histories", "Histories")
	u.isAt("histories")
	u.click("tbody a", "receipts")
	u.isAt("queues/receipts.history")
	u.press("Replay")
	u.fill("to", "copies")
	u.submit()
	u.sees("dialog #preview", "This publishes 2 messages to “copies”.")
	u.confirm("has started")
	u.isAt("queues/copies")
	u.click("#replays button", "Cancel the replay")
	u.sees("#done", "is cancelled")
	require.Equal(u, client.ReplayCancelled, u.queue("copies").Replay.State)

	u.visit("queues/receipts.history")
	u.press("Stop keeping")
	u.fill("typed", "receipts")
	u.confirm("is deleted")
	u.isAt("histories")
}
