package sqs_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/api"
)

// stored returns the messages of a queue that a search finds.
func (c *caller) stored(queue string, f client.Filter) (all []*client.Message) {
	c.Helper()
	for m, err := range c.node.Conn.BrowseMessages(c.Context(), queue, f) {
		require.NoError(c, err)
		all = append(all, m.Message)
	}
	return all
}

// numbered returns n short attributes, which begin with the number first.
func numbered(first, n int) (parameters []string) {
	for i := first; i < first+n; i++ {
		parameters = append(parameters, typed(i, fmt.Sprint("a", i), "String", "x")...)
	}
	return parameters
}

func TestCopiesOfANotification(t *testing.T) {
	onOneNode(t, map[string]func(c *caller){
		"a search finds the attributes inside an envelope": func(c *caller) {
			topic, wrapped := c.topic(), c.queue()
			raw := c.subscriber(topic)
			c.subscribe(topic, wrapped)
			c.publish(topic, "other")
			c.publish(topic, "chair", slices.Concat(typed(1, "correlation-id", "String", "order-17"), typed(2, "total", "Number", "5"), []string{"Subject", "Sold"})...)
			for _, queue := range []string{raw, wrapped} {
				require.Len(c, c.stored(queue, client.Filter{SenderID: "order-17"}), 1)
				require.Len(c, c.stored(queue, client.Filter{Header: "total", HeaderValue: "5"}), 1)
			}
			require.Equal(c, "Sold", c.stored(raw, client.Filter{SenderID: "order-17"})[0].Header.Get(snstopic.SubjectHeader))
			require.Len(c, c.receive(raw)[1].MessageAttributes, 2)
			m := c.receive(wrapped)[1]
			require.Empty(c, m.MessageAttributes)
			require.NotContains(c, decodeJSON(c, m.Body), "SequenceNumber")
		},
		"an envelope has more attributes than its headers": func(c *caller) {
			topic, queue := c.topic(), c.queue()
			c.subscribe(topic, queue)
			c.publish(topic, "x", slices.Concat(numbered(1, 70), typed(71, "large", "String", strings.Repeat("x", 100_000)),
				typed(72, "orderId", "String", "a long ID"), typed(73, "Correlation-ID", "String", "order-17"))...)
			c.publish(topic, "x", slices.Concat(typed(1, "a", "String", strings.Repeat("x", 40_000)), typed(2, "b", "String", strings.Repeat("x", 30_000)))...)
			require.Len(c, c.stored(queue, client.Filter{SenderID: "order-17", Header: "orderId", HeaderValue: "a long ID"}), 1)
			require.Len(c, decodeJSON(c, c.receive(queue)[0].Body)["MessageAttributes"], 73)
		},
		"a raw copy with all headers in use has no subject": func(c *caller) {
			topic := c.topic()
			queue := c.subscriber(topic)
			c.publish(topic, "x", append(numbered(1, client.MaxHeaders-1), "Subject", "Sold")...) // and the trace
			require.Len(c, c.one(queue).MessageAttributes, client.MaxHeaders-1)
			c.snsRefused("InvalidParameter", "headers", "Publish", append(numbered(1, 70), "TopicArn", topic, "Message", "x")...)
		},
		"headers for searches make no copy large": func(c *caller) {
			topic, queue := c.topic("MaximumMessageSize", "1048576"), c.queue()
			c.subscribe(topic, queue)
			c.publish(topic, strings.Repeat("x", api.MaxMessageBytes-30_000), typed(1, "a", "String", strings.Repeat("x", 20_000))...)
			require.Empty(c, c.stored(queue, client.Filter{})[0].Header.Get("a"))
		},
		"another body with the headers of an envelope keeps its attributes": func(c *caller) {
			queue := c.queue()
			_, err := c.node.Conn.Publish(c.Context(), queue, client.Message{Body: []byte("{}"), Header: client.Header{snstopic.EnvelopeHeader: {snstopic.FIFO}, "a": {"x"}}})
			require.NoError(c, err)
			m := c.one(queue)
			require.Equal(c, "{}", m.Body)
			require.Equal(c, map[string]object{"a": {"DataType": "String", "StringValue": "x"}}, m.MessageAttributes)
		},
		"the envelope of a FIFO topic has the SequenceNumber of its publish": func(c *caller) {
			topic, queue := c.topic("FifoTopic", "true"), c.queue("FifoQueue", "true")
			c.subscribe(topic, queue)
			c.subscriber(topic)
			number := c.publish(topic, "x", inGroup("g", "1")...).Result.SequenceNumber
			require.NotEmpty(c, number)
			require.Subset(c, decodeJSON(c, c.one(queue).Body), object{"SequenceNumber": number, "Message": "x"})
		},
		"MaximumMessageSize limits a message and a batch": func(c *caller) {
			topic, wrapped := c.topic(), c.queue()
			raw, text := c.subscriber(topic), strings.Repeat(`"`, 1<<20)
			c.subscribe(topic, wrapped)
			set := func(bytes string) []string {
				return []string{"TopicArn", topic, "AttributeName", "MaximumMessageSize", "AttributeValue", bytes}
			}
			c.snsOK("CreateTopic", append(entries("MaximumMessageSize", "262144"), "Name", nameOf(topic))...)
			require.Equal(c, "missing", c.snsOK("GetTopicAttributes", "TopicArn", topic).attribute("MaximumMessageSize"))
			c.snsRefused("InvalidParameter", "1048576", "SetTopicAttributes", set("1048577")...)

			c.snsOK("SetTopicAttributes", set("1024")...)
			c.snsRefused("InvalidParameter", "MaximumMessageSize is 1024", "Publish", "TopicArn", topic, "Message", text[:1025])
			c.snsRefused("BatchRequestTooLong", "MaximumMessageSize is 1024", "PublishBatch", batch(topic, []string{"Message", text[:1025]})...)

			c.snsOK("SetTopicAttributes", set("1048576")...)
			require.Equal(c, "1048576", c.snsOK("GetTopicAttributes", "TopicArn", topic).attribute("MaximumMessageSize"))
			c.publish(topic, text)
			require.True(c, text == c.one(raw).Body)
			require.True(c, text == decodeJSON(c, c.one(wrapped).Body)["Message"])
			half := []string{"Message", text[:len(text)/2]}
			require.Len(c, c.snsOK("PublishBatch", batch(topic, half, half)...).Result.Successful, 2)
		},
		"a bad attribute fails its whole batch": func(c *caller) {
			topic := c.topic()
			queue, bad := c.subscriber(topic), append(typed(1, "n", "Number", "x"), "Message", "bad")
			c.snsRefused("ParameterValueInvalid", "not a number", "PublishBatch", batch(topic, []string{"Message", "good"}, bad)...)
			require.Equal(c, "0 0 0", c.counts(queue))
		},
	})
}

func TestCopiesBeyondTheLargestMessageAreRefusedByName(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--message-max", "1MiB")}
	topic, queue := c.topic(), ""
	for delay := range 5 {
		queue = c.queue("DelaySeconds", fmt.Sprint(600+delay))
		c.subscribe(topic, queue)
	}
	for _, cause := range []string{"DelaySeconds", "--message-max"} {
		c.snsRefused("InvalidParameter", cause, "Publish", "TopicArn", topic, "Message", strings.Repeat("x", 250_000))
	}
	require.Equal(c, "0 0 0", c.counts(queue))
	half := []string{"Message", strings.Repeat("x", 125_000)}
	require.Len(c, c.snsOK("PublishBatch", batch(topic, half, half)...).Result.Successful, 2, "each fits by itself")
}

func TestVersion10StoresNothingThatAnOlderDoorWouldShowOrIgnore(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--machine-version", "10")}
	topic, wrapped := c.topic(), c.queue()
	raw := c.subscriber(topic)
	c.subscribe(topic, wrapped)
	c.publish(topic, "x", append(typed(1, "a", "String", "x"), "Subject", "Sold")...)
	require.Equal(c, client.Header{"ferry-aws-trace": {"Root=1"}}, c.stored(wrapped, client.Filter{})[0].Header)
	require.Equal(c, client.Header{"ferry-aws-trace": {"Root=1"}, "a": {"x"}}, c.stored(raw, client.Filter{})[0].Header)
	c.snsRefused("InvalidParameter", "machine version 11", "CreateTopic", append(entries("MaximumMessageSize", "1024"), "Name", newName())...)
}
