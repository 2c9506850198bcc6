package sqs_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestQueuesOfElasticMQAreThoseOfCreateQueue(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "elasticmq.conf")
	require.NoError(t, os.WriteFile(file, []byte(`queues {
		mails { defaultVisibilityTimeout = 2 minutes, delay = 1500, receiveMessageWait = 3s, contentBasedDeduplication = false, tags.team = shop }
		orders { fifo = true, content-based-deduplication = on, dead-letters-queue { name = dead, max-receive-count = 3 } }
		dead { fifo = true, default-visibility-timeout = 0, message-retention-period = 1 day, maximum-message-size = 2 KiB }
	}`), 0o600))
	c := &caller{T: t, node: doortest.Start(t, "--definitions", file), keyID: "x", secret: "x"}
	for name, list := range map[string][]string{
		"mails":       {"VisibilityTimeout", "120", "DelaySeconds", "1", "ReceiveMessageWaitTimeSeconds", "3"},
		"orders.fifo": {"FifoQueue", "true", "ContentBasedDeduplication", "true", "RedrivePolicy", redrive("dead.fifo", 3)},
		"dead.fifo":   {"FifoQueue", "true", "VisibilityTimeout", "0", "MessageRetentionPeriod", "86400", "MaximumMessageSize", "2048"},
	} {
		c.ok("CreateQueue", object{"QueueName": name, "Attributes": attributes(list...)}) // it refuses a difference
		c.ok("CreateQueue", object{"QueueName": "twin-" + name, "Attributes": attributes(list...)})
		assert.Equal(t, c.settings("twin-"+name), c.settings(name))
	}
	assert.Equal(t, attributes("team", "shop"), c.ok("ListQueueTags", on("mails")).Tags)
}

func TestCopyToAndMoveToOfElasticMQForwardSends(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "elasticmq.conf")
	require.NoError(t, os.WriteFile(file, []byte(`queues {
		old { moveTo = mails }, mails { copy-to = audit }, audit {}
		orders { fifo = true, contentBasedDeduplication = true, copyTo = "twin.fifo" }, twin { fifo = true, copyTo = audit }
		plain { copyTo = twin }, lonely { copyTo = missing }, ping { copyTo = pong }, pong { copyTo = ping }
	}`), 0o600))
	c := &caller{T: t, node: doortest.Start(t, "--definitions", file), keyID: "x", secret: "x"}
	c.ok("SetQueueAttributes", on("old", "Attributes", attributes("VisibilityTimeout", "60")))
	id := c.send("old", "mail").MessageID
	assert.Empty(t, c.receive("old"))
	assert.Equal(t, id, c.one("mails").MessageID)
	assert.Equal(t, "mail", c.one("audit").Body)

	c.send("orders.fifo", "order", "MessageGroupId", "g")
	for _, queue := range []string{"orders.fifo", "twin.fifo", "audit"} {
		assert.Equal(t, "order", c.one(queue).Body, queue)
	}

	c.send("plain", "no group")
	assert.Equal(t, "no group", c.one("twin.fifo").Body)
	assert.Equal(t, "no group", c.one("audit").Body)

	batch := c.ok("SendMessageBatch", on("mails", "Entries", []object{{"Id": "a", "MessageBody": "\x01"}, {"Id": "b", "MessageBody": "good"}}))
	assert.Len(t, batch.Failed, 1)
	assert.Equal(t, "good", c.one("audit").Body)

	c.send("lonely", "as in ElasticMQ, a target that the file lacks does not count")
	c.refused("UnsupportedOperation", "circle", "SendMessage", on("ping", "MessageBody", "x"))
	c.ok("DeleteQueue", on("audit"))
	c.refused("UnsupportedOperation", "audit", "SendMessage", on("mails", "MessageBody", "x"))
}

// A user who may manage a queue can write its labels, and must not get its messages in that way.
func TestSendToAForwardingQueueIsRefusedInAClusterWithUsers(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "elasticmq.conf")
	require.NoError(t, os.WriteFile(file, []byte("queues { mails { copyTo = audit }, audit {} }"), 0o600))
	c := &caller{T: t, node: doortest.Start(t, "--definitions", file), keyID: "x", secret: "x"}
	_, err := c.node.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
		token, _ := access.NewToken("root", time.Now(), time.Time{})
		d.Users = []access.User{{Name: "root", Admin: true, Tokens: []access.Token{token}}, {Name: access.AnonymousUser, Publish: []string{">"}}}
		return nil
	})
	require.NoError(t, err)
	c.refused("UnsupportedOperation", "copyTo", "SendMessage", on("mails", "MessageBody", "x"))
}
