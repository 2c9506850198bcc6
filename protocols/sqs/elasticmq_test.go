package sqs_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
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
