package sqs_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestALowerDelayKeepsTheOrderOfAFIFOGroup(t *testing.T) {
	inBothForms(t, map[string]func(c *caller){"send": func(c *caller) {
		q := c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true", "DelaySeconds", "900")
		c.send(q, "ann:open", "MessageGroupId", "ann")
		c.ok("SetQueueAttributes", on(q, "Attributes", attributes("DelaySeconds", "0")))
		c.send(q, "ann:deposit", "MessageGroupId", "ann")
		c.send(q, "bob:open", "MessageGroupId", "bob")
		require.Equal(c, []string{"bob:open"}, bodies(c.receive(q, "WaitTimeSeconds", 20)))
		require.Equal(c, "0 1 2", c.counts(q))
	}})
}
