package sqs_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestRepeatedReceives(t *testing.T) {
	inBothForms(t, map[string]func(*caller){
		"get the same messages of a FIFO queue": repeatedFIFOReceive,
		"are new receives in a standard queue":  repeatedStandardReceive,
	})
}

const attemptID = "ReceiveRequestAttemptId"

func receiptHandles(list []answer) []string {
	return each(list, func(a answer) string { return a.ReceiptHandle })
}

func repeatedFIFOReceive(c *caller) {
	for _, id := range []string{"try-1", strings.Repeat("x", 128), strings.Repeat("x", 1000)} {
		q := c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true")
		c.send(q, "a0", "MessageGroupId", "a")
		c.send(q, "a1", "MessageGroupId", "a")
		first := c.receive(q, attemptID, id)
		require.Equal(c, []string{"a0", "a1"}, bodies(first))
		assert.Empty(c, c.receive(q))
		assert.Empty(c, c.receive(q, attemptID, id+"y"))
		for _, wait := range []int{0, 20} {
			again := c.receive(q, attemptID, id, "WaitTimeSeconds", wait)
			require.Equal(c, receiptHandles(first), receiptHandles(again))
			assert.Equal(c, "1", again[0].Attributes["ApproximateReceiveCount"])
		}
		c.delete(q, first[0])
		assert.Empty(c, c.receive(q, attemptID, id))
		c.hide(q, first[1], 0)
		assert.Equal(c, "2", c.one(q, attemptID, id).Attributes["ApproximateReceiveCount"])
	}
}

func repeatedStandardReceive(c *caller) {
	q := c.queue()
	c.send(q, "a")
	assert.Len(c, c.receive(q, attemptID, "try-1"), 1)
	assert.Empty(c, c.receive(q, attemptID, "try-1"))
}

func TestReceiveIsRepeatedAfterItsLeaderHasStopped(t *testing.T) {
	t.Parallel()
	nodes := doortest.StartCluster(t, false, nil, nil, nil)
	info, err := nodes[0].Conn.Cluster(t.Context())
	require.NoError(t, err)
	leader := slices.IndexFunc(nodes, func(n *doortest.Node) bool { return n.Config.Node == info.Groups[0].Leader })
	c := &caller{T: t, node: nodes[leader]}
	q := c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true", "VisibilityTimeout", "600")
	c.send(q, "a0", "MessageGroupId", "a")
	first := c.one(q, attemptID, "try-1")
	nodes[leader].Stop()
	for _, c.node = range slices.Delete(slices.Clone(nodes), leader, leader+1) {
		assert.Equal(t, first.ReceiptHandle, c.one(q, attemptID, "try-1").ReceiptHandle)
	}
	c.delete(q, first)
}
