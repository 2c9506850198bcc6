package sqs_test

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/protocols/sqs"
	"github.com/ferrymq/ferrymq/transport/access"
)

const (
	startMove  = "StartMessageMoveTask"
	listMoves  = "ListMessageMoveTasks"
	cancelMove = "CancelMessageMoveTask"
)

func TestMoveTasks(t *testing.T) {
	inBothForms(t, map[string]func(*caller){
		"return each letter to its queue":      lettersReturn,
		"keep the order of a FIFO queue":       lettersKeepOrder,
		"keep the order at a full destination": smallLetterWaits,
		"wait for a message in flight":         taskWaitsForLease,
		"leave a message without an origin":    originIsUnknown,
		"fail when the destination is deleted": destinationIsDeleted,
		"fail when their node is silent":       nodeIsSilent,
		"are listed, and not exported":         tenTasksAreKept,
		"refuse bad parameters":                badTasks,
	})
}

// deadLetterQueue returns a queue, and its dead-letter queue with n messages that were sent there directly.
func (c *caller) deadLetterQueue(n int) (q, dead string) {
	dead = c.queue()
	if n > 0 {
		_, err := c.node.Conn.PublishBatch(c.Context(), dead, make([]client.Message, n))
		require.NoError(c, err)
	}
	return c.queue("RedrivePolicy", redrive(dead, 1)), dead
}

// kill lets a new message fail, and waits until it is in the dead-letter queue.
func (c *caller) kill(q, dead, body string, more ...any) {
	before := c.ready(dead)
	c.send(q, body, more...)
	c.hide(q, c.one(q), 0)
	c.await(func() bool { return c.ready(dead) > before })
}

func (c *caller) ready(q string) int {
	n, _ := strconv.Atoi(c.attributes(q)["ApproximateNumberOfMessages"])
	return n
}

func (c *caller) await(done func() bool) {
	c.Helper()
	for end := time.Now().Add(time.Minute); !done(); time.Sleep(20 * time.Millisecond) {
		require.True(c, time.Now().Before(end), "timeout")
	}
}

func from(dead string) object { return object{"SourceArn": arn(dead)} }

func slowly(dead, to string) object {
	return object{"SourceArn": arn(dead), "DestinationArn": arn(to), "MaxNumberOfMessagesPerSecond": 1}
}

func (c *caller) task(dead string) task { return c.ok(listMoves, from(dead)).Results[0] }

// ended waits for the end of the newest task, and checks its status.
func (c *caller) ended(dead, status string) (t task) {
	c.Helper()
	c.await(func() bool { t = c.task(dead); return t.Status != "RUNNING" && t.Status != "CANCELLING" })
	require.Equal(c, status, t.Status, t.FailureReason)
	return t
}

func lettersReturn(c *caller) {
	first, dead := c.deadLetterQueue(0)
	second := c.queue("RedrivePolicy", redrive(dead, 1))
	c.kill(first, dead, first)
	c.kill(second, dead, second)
	for _, m := range []answer{c.one(dead), c.one(dead)} {
		assert.Equal(c, arn(m.Body), m.Attributes["DeadLetterQueueSourceArn"])
		c.hide(dead, m, 0)
	}
	c.ok(startMove, from(dead))
	assert.Equal(c, task{Status: "COMPLETED", SourceArn: arn(dead), Moved: "2", Total: "2"}, c.ended(dead, "COMPLETED"))
	for _, q := range []string{first, second} {
		m := c.one(q)
		assert.Equal(c, []string{q, "1", ""}, []string{m.Body, m.Attributes["ApproximateReceiveCount"], m.Attributes["DeadLetterQueueSourceArn"]})
	}
	assert.Equal(c, "0 0 0", c.counts(dead))
}

func lettersKeepOrder(c *caller) {
	dead, want := c.queue("FifoQueue", "true"), []string{"1", "2", "3"}
	q := c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true", "RedrivePolicy", redrive(dead, 1))
	for _, body := range want {
		c.kill(q, dead, body, "MessageGroupId", "g")
	}
	first := c.one(dead, "VisibilityTimeout", 600)
	c.ok(startMove, from(dead))
	assert.Empty(c, c.receive(q, "WaitTimeSeconds", 1), "none overtakes the one in flight")
	c.hide(dead, first, 0)
	c.ended(dead, "COMPLETED")
	assert.Equal(c, want, bodies(c.receive(q)), "although the queue remembers their deduplication IDs")
}

func smallLetterWaits(c *caller) {
	dead, to := c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true"), newName()+".fifo"
	c.queue("FifoQueue", "true", "RedrivePolicy", redrive(dead, 1))
	require.NoError(c, c.node.Conn.CreateQueue(c.Context(), to, client.QueueSettings{MaxBytes: 3000}))
	want := []string{strings.Repeat("1", 2000), strings.Repeat("2", 2000), "3"}
	for _, body := range want {
		c.send(dead, body, "MessageGroupId", "g")
	}
	c.ok(startMove, object{"SourceArn": arn(dead), "DestinationArn": arn(to)})
	for _, body := range want {
		m := c.one(to)
		require.Equal(c, body[:1], m.Body[:1])
		c.delete(to, m)
	}
	c.ended(dead, "COMPLETED")
}

func taskWaitsForLease(c *caller) {
	q, dead := c.deadLetterQueue(2)
	m := c.one(dead, "VisibilityTimeout", 600)
	handle := c.ok(startMove, slowly(dead, q)).TaskHandle
	c.await(func() bool { return c.task(dead).Moved != "0" })
	assert.Equal(c, task{Status: "RUNNING", TaskHandle: handle, SourceArn: arn(dead), DestinationArn: arn(q), Moved: "1", Total: "2"}, c.task(dead))
	c.send(dead, "came later")
	c.hide(dead, m, 0)
	c.ended(dead, "COMPLETED")
	assert.Equal(c, []string{"came later"}, bodies(c.receive(dead)))
	c.refused("ResourceNotFoundException", "ended", cancelMove, object{"TaskHandle": handle})
}

func originIsUnknown(c *caller) {
	q, dead := c.deadLetterQueue(1)
	c.kill(q, dead, "x")
	c.ok(startMove, from(dead))
	t := c.ended(dead, "FAILED")
	assert.Contains(c, t.FailureReason, "CouldNotDetermineMessageSource")
	assert.Equal(c, []any{"1", 1, 1}, []any{t.Moved.String(), c.ready(q), c.ready(dead)})
}

func destinationIsDeleted(c *caller) {
	q, dead := c.deadLetterQueue(100)
	c.ok(startMove, slowly(dead, q))
	c.one(q)
	c.ok("DeleteQueue", on(q))
	t := c.ended(dead, "FAILED")
	assert.Contains(c, t.FailureReason, "NonExistentQueue")
	assert.Equal(c, strconv.Itoa(100-c.ready(dead)), t.Moved.String())
}

func nodeIsSilent(c *caller) {
	q, dead := c.deadLetterQueue(1)
	savedAgo := func(d time.Duration) {
		labels := attributes("sqs.move.1", fmt.Sprintf(`{"status":"RUNNING","saved":%d}`, time.Now().Add(-d).UnixMilli()), "sqs.move.2", "no JSON")
		require.NoError(c, c.node.Conn.ChangeQueue(c.Context(), dead, client.QueueChange{OptionsChange: client.OptionsChange{SetLabels: labels}}))
	}
	savedAgo(0)
	c.refused("InvalidParameterValue", "already", startMove, slowly(dead, q))
	savedAgo(31 * time.Second)
	assert.Contains(c, c.task(dead).FailureReason, "start another")
	c.ok(startMove, slowly(dead, q))
	c.ended(dead, "COMPLETED")
}

func tenTasksAreKept(c *caller) {
	_, dead := c.deadLetterQueue(0)
	labels := func() map[string]string {
		all, err := c.node.Conn.QueueLabels(c.Context(), dead)
		require.NoError(c, err)
		return all
	}
	before := labels()
	assert.Empty(c, c.ok(listMoves, from(dead)).Results)
	for range 12 {
		c.ok(startMove, from(dead))
		c.ended(dead, "COMPLETED")
	}
	assert.Len(c, c.ok(listMoves, from(dead)).Results, 1)
	assert.Len(c, c.ok(listMoves, object{"SourceArn": arn(dead), "MaxResults": 10}).Results, 10)
	assert.Len(c, labels(), len(before)+10)

	d, err := definitions.Export(c.Context(), c.node.Conn, definitions.ExportOptions{Prefix: dead})
	require.NoError(c, err)
	assert.Equal(c, before, d.Queues[0].Options.Labels)
}

func badTasks(c *caller) {
	q, dead := c.deadLetterQueue(0)
	c.refused("InvalidParameterValue", "SourceArn", startMove, object{})
	c.refused("InvalidParameterValue", "dead-letter queue", startMove, from(q))
	c.refused("UnsupportedOperation", "ferry dlq redrive", startMove, from(q+".dlq"))
	c.refused("ResourceNotFoundException", "SourceArn", listMoves, from("missing"))
	c.refused("ResourceNotFoundException", "DestinationArn", startMove, slowly(dead, "missing"))
	memory := newName()
	require.NoError(c, c.node.Conn.CreateQueue(c.Context(), memory, client.QueueSettings{Durability: client.DurabilityMemory}))
	for _, to := range []string{dead, q + ".dlq", c.queue("FifoQueue", "true"), memory} {
		c.refused("InvalidParameterValue", "DestinationArn", startMove, slowly(dead, to))
	}
	c.refused("InvalidParameterValue", "500", startMove, object{"SourceArn": arn(dead), "MaxNumberOfMessagesPerSecond": 501})
	c.refused("InvalidParameterValue", "MaxResults", listMoves, object{"SourceArn": arn(dead), "MaxResults": 11})
	c.refused("InvalidParameterValue", "TaskHandle", cancelMove, object{"TaskHandle": "x"})
	assert.Empty(c, c.ok(listMoves, from(dead)).Results)
}

func TestAMoveOutOfMemoryIsRefusedWithAdviceThatWorks(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t)}
	q, dead := newName(), newName()
	for _, name := range []string{q, dead} {
		require.NoError(t, c.node.Conn.CreateQueue(t.Context(), name, client.QueueSettings{Durability: client.DurabilityMemory}))
	}
	c.ok("SetQueueAttributes", on(q, "Attributes", attributes("RedrivePolicy", redrive(dead, 1))))
	c.kill(q, dead, "x")
	c.refused("InvalidParameterValue", "and shard as", startMove, slowly(dead, c.queue()))
	c.ok(startMove, slowly(dead, q))
	c.ended(dead, "COMPLETED")
	assert.Equal(t, []int{1, 0}, []int{c.ready(q), c.ready(dead)})
}

func TestTheFirstShardDoesNotPartTwoQueuesOfMain(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t)}
	q, dead := c.deadLetterQueue(0)
	source, err := c.node.Conn.Queue(t.Context(), dead)
	require.NoError(t, err)
	require.NoError(t, c.node.Conn.CreateQueue(t.Context(), newName(), client.QueueSettings{Durability: client.DurabilityMemory}))
	destination, err := c.node.Conn.Queue(t.Context(), q)
	require.NoError(t, err)
	require.NotEqual(t, source.Shard, destination.Shard)
	assert.True(t, sqs.CanMove(&source, &destination))
}

func TestEveryNodeAnswersForAMoveTask(t *testing.T) {
	t.Parallel()
	nodes := doortest.StartCluster(t, false, nil, nil, nil)
	a, b := &caller{T: t, node: nodes[0]}, &caller{T: t, node: nodes[1]}
	q, dead := a.deadLetterQueue(300)
	handle := a.ok(startMove, slowly(dead, q)).TaskHandle
	assert.Equal(t, handle, b.task(dead).TaskHandle)
	b.ok(cancelMove, object{"TaskHandle": handle})
	b.ended(dead, "CANCELLED")

	a.ok(startMove, slowly(dead, q))
	a.node.Stop()
	assert.Contains(t, b.ended(dead, "FAILED").FailureReason, "start another")
	b.ok(startMove, object{"SourceArn": arn(dead), "DestinationArn": arn(q)})
	b.ended(dead, "COMPLETED")
	assert.Equal(t, []int{300, 0}, []int{b.ready(q), b.ready(dead)})
}

func TestMoveTasksAreLimitedForEachQueueAndNode(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--memory-limit", "4GiB")}
	q, dead := c.deadLetterQueue(300)
	var started atomic.Int32
	for rivals := 8; started.Load() == 0 && rivals > 0; rivals-- { // all may withdraw
		var wg sync.WaitGroup
		for range rivals {
			wg.Go(func() {
				if c.call(startMove, slowly(dead, q)).Status == http.StatusOK {
					started.Add(1)
				}
			})
		}
		wg.Wait()
	}
	require.EqualValues(t, 1, started.Load())
	for range door.MaxJobs - 1 {
		q, dead = c.deadLetterQueue(300)
		c.ok(startMove, slowly(dead, q))
	}
	_, another := c.deadLetterQueue(0)
	c.refused("RequestThrottled", "32 tasks", startMove, from(another))
	c.ok("DeleteQueue", on(dead))
	c.await(func() bool { return c.call(startMove, from(another)).Status == http.StatusOK })
}

func TestAMoveTaskHasTheRightsOfItsCaller(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	admin := as(t, node, access.User{Name: "root", Admin: true})
	q, dead := admin.deadLetterQueue(0)
	admin.kill(q, dead, "x")
	both := []string{q, dead}
	for _, lacks := range []access.User{
		{Name: "manage", Consume: both, Look: both, Publish: both}, {Name: "consume", Manage: both, Look: both, Publish: both},
		{Name: "look", Manage: both, Consume: both, Publish: both}, {Name: "publish", Manage: both, Consume: both, Look: both},
	} {
		as(t, node, lacks).refused("AccessDenied", "the right "+lacks.Name, startMove, slowly(dead, q))
	}
	u := access.User{Name: "mover", Manage: both[1:], Consume: both[1:], Look: both[1:]}
	narrow := as(t, node, u)
	assert.NotContains(t, narrow.one(dead, "VisibilityTimeout", 0).Attributes, "DeadLetterQueueSourceArn")
	narrow.ok(startMove, from(dead))
	reason := narrow.ended(dead, "FAILED").FailureReason
	assert.Contains(t, reason, "AccessDenied")
	assert.NotContains(t, reason, q)

	u.Publish = both[:1]
	as(t, node, u).ok(startMove, from(dead))
	admin.ended(dead, "COMPLETED")
	assert.Equal(t, "x", admin.one(q).Body)
}
