package sqs_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/accepted"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

// This file has a verdict on each attribute and parameter in Amazon's model of SQS. For one that works, it checks
// the plainest effect. Other tests check its rules.

const manual = "../../docs/reference/sqs-api.md"

type check = func(c *caller, input string)

func callers(t *testing.T) func(*testing.T) *caller {
	t.Parallel()
	node := doortest.Start(t)
	return func(t *testing.T) *caller { return &caller{T: t, node: node, keyID: "dummy", secret: "dummy"} }
}

func (c *caller) orderedQueue(list ...string) string {
	return c.queue(append(list, "FifoQueue", "true", "ContentBasedDeduplication", "true")...)
}

func TestEachAttributeOfAQueueHasAVerdict(t *testing.T) {
	// afterTwo checks the counts of a FIFO queue with attributes, after equal bodies in two groups and a receive.
	afterTwo := func(counts, value string, others ...string) check {
		return func(c *caller, input string) {
			q := c.orderedQueue(append([]string{input, value}, others...)...)
			c.send(q, "job", "MessageGroupId", "a")
			c.send(q, "job", "MessageGroupId", "b")
			c.receive(q)
			assert.Equal(c, counts, c.counts(q))
			assert.Equal(c, value, c.attributes(q)[input])
		}
	}
	refused := func(code, value string) check {
		return func(c *caller, input string) {
			c.refused(code, input, "CreateQueue", object{"QueueName": newName(), "Attributes": attributes(input, value)})
		}
	}
	const unsupported = "UnsupportedOperation"
	accepted.Run(t, manual, "queue attribute", callers(t),
		accepted.Works("FifoQueue ContentBasedDeduplication", afterTwo("0 1 0", "true")),
		accepted.Works("DeduplicationScope", afterTwo("0 2 0", "messageGroup")),
		accepted.Works("DelaySeconds", afterTwo("0 0 1", "900")),
		accepted.Works("VisibilityTimeout MessageRetentionPeriod", func(c *caller, input string) {
			q, err := c.node.Conn.Queue(c.Context(), c.queue(input, "77"))
			require.NoError(c, err)
			assert.Contains(c, []float64{q.Settings.Lease.Seconds(), q.Settings.TTL.Seconds()}, 77.0)
		}),
		accepted.Works("ReceiveMessageWaitTimeSeconds", func(c *caller, input string) {
			q := c.queue(input, "20")
			c.send(q, "job", "DelaySeconds", 1)
			assert.Len(c, c.receive(q), 1)
		}),
		accepted.Works("MaximumMessageSize", func(c *caller, input string) {
			c.refused("InvalidParameterValue", input, "SendMessage", on(c.queue(input, "1024"), "MessageBody", strings.Repeat("a", 1025)))
		}),
		accepted.Works("RedrivePolicy", func(c *caller, input string) {
			dead := c.queue()
			q := c.queue(input, redrive(dead, 1))
			c.send(q, "job")
			c.hide(q, c.one(q), 0)
			assert.Equal(c, "job", c.one(dead).Body)
		}),
		accepted.Works("RedriveAllowPolicy", func(c *caller, input string) {
			dead := c.queue(input, `{"redrivePermission":"denyAll"}`)
			c.refused("InvalidParameterValue", input, "SetQueueAttributes", on(c.queue(), "Attributes", attributes("RedrivePolicy", redrive(dead, 1))))
		}),

		accepted.Refused("KmsMasterKeyId", refused(unsupported, "alias/aws/sqs")),
		accepted.Refused("SqsManagedSseEnabled", refused(unsupported, "true")),
		accepted.Refused("Policy", refused(unsupported, `{"Statement":[{"Effect":"Deny"}]}`)),
		accepted.Refused("QueueArn CreatedTimestamp LastModifiedTimestamp ApproximateNumberOfMessages ApproximateNumberOfMessagesNotVisible "+
			"ApproximateNumberOfMessagesDelayed", refused("InvalidAttributeName", "1")),

		accepted.Harmless("Policy", "one that only allows gives nobody a right", afterTwo("0 1 0", `{"Statement":[{"Effect":"Allow"}]}`)),
		accepted.Harmless("FifoThroughputLimit", "it raises a quota that FerryMQ lacks", afterTwo("0 2 0", "perMessageGroupId", "DeduplicationScope", "messageGroup")),
		accepted.Harmless("KmsDataKeyReusePeriodSeconds", "there is no key", afterTwo("0 1 0", "60")))
}

func TestEachParameterHasAVerdict(t *testing.T) {
	text := object{"DataType": "String", "StringValue": "a"}
	// sent checks a message that was sent with a parameter, alone and in a batch.
	sent := func(fifo bool, value any, want func(c *caller, queue string)) check {
		return func(c *caller, input string) {
			for _, inBatch := range []bool{false, true} {
				q, message := c.queue(), object{"MessageBody": "job"}
				if fifo {
					q, message["MessageGroupId"] = c.orderedQueue(), "g"
				}
				if message[input] = value; inBatch {
					message["Id"] = "1"
					assert.Empty(c, c.ok("SendMessageBatch", on(q, "Entries", []object{message})).Failed)
				} else {
					message["QueueUrl"] = q
					c.ok("SendMessage", message)
				}
				want(c, q)
			}
		}
	}
	hasAttribute := func(name string) func(*caller, string) {
		return func(c *caller, q string) { assert.Equal(c, "a", c.one(q).Attributes[name]) }
	}
	// received checks a receive with parameters, from a queue with two messages.
	received := func(value any, want func(c *caller, queue string, got []answer)) check {
		return func(c *caller, input string) {
			q := c.queue()
			c.send(q, "a", "MessageAttributes", object{"a": text})
			c.send(q, "b")
			got := c.ok("ReceiveMessage", on(q, input, value)).Messages
			require.NotEmpty(c, got)
			want(c, q, got)
		}
	}
	repeats := func(c *caller, q, input string) bool {
		c.send(q, "job", "MessageGroupId", "g")
		c.one(q, input, "id")
		return len(c.receive(q, input, "id")) == 1
	}
	accepted.Run(t, manual, "parameter", callers(t),
		accepted.Works("MessageBody", sent(false, "a", func(c *caller, q string) { assert.Equal(c, "a", c.one(q).Body) })),
		accepted.Works("DelaySeconds", sent(false, 900, func(c *caller, q string) { assert.Equal(c, "0 0 1", c.counts(q)) })),
		accepted.Works("MessageGroupId", sent(false, "a", hasAttribute("MessageGroupId"))),
		accepted.Works("MessageDeduplicationId", sent(true, "a", hasAttribute("MessageDeduplicationId"))),
		accepted.Works("MessageSystemAttributes", sent(false, object{"AWSTraceHeader": text}, hasAttribute("AWSTraceHeader"))),
		accepted.Works("MessageAttributes", sent(false, object{"a": text}, func(c *caller, q string) { assert.Equal(c, text, c.one(q).MessageAttributes["a"]) })),
		accepted.Refused("StringListValues BinaryListValues", func(c *caller, input string) {
			c.refused("UnsupportedOperation", input, "SendMessage", on(c.queue(), "MessageBody", "job",
				"MessageAttributes", object{"a": object{"DataType": "String", "StringValue": "a", input: []string{"YQ=="}}}))
		}),
		accepted.Refused("MessageDeduplicationId", func(c *caller, input string) {
			c.refused("InvalidParameterValue", input, "SendMessage", on(c.queue(), "MessageBody", "job", input, "a"))
		}),
		accepted.Refused("DelaySeconds", func(c *caller, input string) {
			c.refused("InvalidParameterValue", input, "SendMessage", on(c.orderedQueue(), "MessageBody", "job", "MessageGroupId", "g", input, 1))
		}),

		accepted.Works("MaxNumberOfMessages", received(2, func(c *caller, _ string, got []answer) { assert.Len(c, got, 2) })),
		accepted.Works("VisibilityTimeout", received(0, func(c *caller, q string, _ []answer) { assert.Len(c, c.receive(q), 2) })),
		accepted.Works("MessageAttributeNames", received(all, func(c *caller, _ string, got []answer) { assert.Len(c, got[0].MessageAttributes, 1) })),
		accepted.Works("AttributeNames MessageSystemAttributeNames",
			received([]string{"SentTimestamp"}, func(c *caller, _ string, got []answer) { assert.Len(c, got[0].Attributes, 1) })),
		accepted.Works("WaitTimeSeconds", func(c *caller, input string) {
			q := c.queue()
			c.send(q, "job", "DelaySeconds", 1)
			assert.Len(c, c.receive(q, input, 20), 1)
		}),
		accepted.Works("ReceiveRequestAttemptId", func(c *caller, input string) { assert.True(c, repeats(c, c.orderedQueue(), input)) }),
		accepted.Harmless("ReceiveRequestAttemptId", "Amazon's standard queues ignore it too", func(c *caller, input string) {
			assert.False(c, repeats(c, c.queue(), input))
		}),
		accepted.Works("ReceiptHandle,Entries,Id", func(c *caller, _ string) {
			q := c.queue()
			c.send(q, "job")
			c.ok("ChangeMessageVisibilityBatch", on(q, "Entries", []object{{"Id": "1", "ReceiptHandle": c.one(q).ReceiptHandle, "VisibilityTimeout": 0}}))
			assert.Equal(c, []string{"2"}, outcomes(c.ok("DeleteMessageBatch", on(q, "Entries", []object{{"Id": "2", "ReceiptHandle": c.one(q).ReceiptHandle}}))))
			assert.Equal(c, "0 0 0", c.counts(q))
		}),

		accepted.Works("QueueName,tags,Tags,TagKeys", func(c *caller, _ string) {
			q := newName()
			c.ok("CreateQueue", object{"QueueName": q, "tags": attributes("a", "1", "b", "2")})
			c.ok("TagQueue", on(q, "Tags", attributes("c", "3")))
			c.ok("UntagQueue", on(q, "TagKeys", []string{"a"}))
			assert.Equal(c, attributes("b", "2", "c", "3"), c.ok("ListQueueTags", on(q)).Tags)
		}),
		accepted.Works("QueueNamePrefix,MaxResults,NextToken", func(c *caller, _ string) {
			q := c.queue()
			c.ok("CreateQueue", object{"QueueName": q + "-next"})
			first := c.ok("ListQueues", object{"QueueNamePrefix": q, "MaxResults": 1})
			assert.Equal(c, []string{c.url(q + "-next")}, c.ok("ListQueues", object{"QueueNamePrefix": q, "NextToken": first.NextToken}).QueueURLs)
		}),
		accepted.Works("SourceArn,DestinationArn,MaxNumberOfMessagesPerSecond", func(c *caller, _ string) {
			dead, to := c.queue(), c.queue()
			c.queue("RedrivePolicy", redrive(dead, 1))
			c.send(dead, "job")
			c.ok("StartMessageMoveTask", object{"SourceArn": arn(dead), "DestinationArn": arn(to), "MaxNumberOfMessagesPerSecond": 500})
			assert.Equal(c, "job", c.one(to).Body)
		}),
		accepted.Works("TaskHandle", func(c *caller, input string) {
			c.refused("InvalidParameterValue", input, "CancelMessageMoveTask", object{input: "unknown"})
		}),
		accepted.Refused("AddPermission RemovePermission", func(c *caller, action string) {
			c.refused("UnsupportedOperation", action, action, on(c.queue(), "Label", "a"))
		}),
		accepted.Refused("ParameterOfALaterSDK", func(c *caller, input string) {
			c.refused("InvalidParameterValue", input, "SendMessage", on(c.queue(), "MessageBody", "job", input, "a"))
		}),
		accepted.Harmless("QueueOwnerAWSAccountId", "a cluster is one account, and rights go by the queue's name", func(c *caller, input string) {
			q := c.queue()
			assert.Equal(c, c.url(q), c.ok("GetQueueUrl", object{"QueueName": q, input: "000000000000"}).QueueURL)
		}))
}
