package sqs_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/table"
)

func inGroup(group, id string) []string {
	return []string{"MessageGroupId", group, "MessageDeduplicationId", id}
}

// limit gives a queue room for so many messages and bytes.
func (c *caller) limit(queue string, messages, bytes uint64) {
	c.Helper()
	change := client.QueueChange{Settings: client.QueueSettings{MaxMessages: messages, MaxBytes: bytes}}
	require.NoError(c, c.node.Conn.ChangeQueue(c.Context(), queue, change))
}

func TestPublish(t *testing.T) {
	onOneNode(t, map[string]func(c *caller){
		"each subscriber gets its form": func(c *caller) {
			const text = "<a>&\"é\"\n\x1b\uffff"
			topic, wrapped, delayed, bound := c.topic(), c.queue(), c.queue(), c.queue()
			raw := c.subscriber(topic)
			c.subscribe(topic, wrapped)
			c.subscribe(topic, delayed)
			c.ok("SetQueueAttributes", on(delayed, "Attributes", attributes("DelaySeconds", "600")))
			require.NoError(c, c.node.Conn.Bind(c.Context(), client.Binding{Source: nameOf(topic), Destination: bound}))
			more := slices.Concat(typed(1, "n", "Number", "1.50"), typed(2, "b", "Binary", "AAE="), []string{"Subject", `"s"`, "MessageGroupId", "tenant"})
			id := c.publish(topic, "plain", more...).Result.MessageId

			for _, queue := range []string{raw, bound} {
				m := c.one(queue)
				require.Equal(c, []string{"plain", "tenant", "Root=1"}, []string{m.Body, m.Attributes["MessageGroupId"], m.Attributes["AWSTraceHeader"]})
				require.Equal(c, map[string]object{"n": {"DataType": "Number", "StringValue": "1.50"}, "b": {"DataType": "Binary", "BinaryValue": "AAE="}}, m.MessageAttributes)
			}
			m := c.one(wrapped)
			require.Empty(c, m.MessageAttributes)
			require.Equal(c, "Root=1", m.Attributes["AWSTraceHeader"])
			require.Subset(c, decodeJSON(c, m.Body), object{"Type": "Notification", "MessageId": id, "TopicArn": topic, "Subject": `"s"`, "Message": "plain",
				"MessageAttributes": object{"n": object{"Type": "Number", "Value": "1.50"}, "b": object{"Type": "Binary", "Value": "AAE="}}})
			require.Equal(c, "0 0 1", c.counts(delayed))

			c.publish(topic, text)
			require.Equal(c, text, decodeJSON(c, c.one(wrapped).Body)["Message"])
			c.publish(topic, `{"default":"all","sqs":"queues"}`, "MessageStructure", "json")
			require.Equal(c, "queues", decodeJSON(c, c.one(wrapped).Body)["Message"])
		},
		"filters choose the queues": func(c *caller) {
			topic := c.topic()
			large := c.subscriber(topic, "FilterPolicy", `{"total":[{"numeric":[">",100]}],"tags":["eu"]}`)
			paid := c.subscriber(topic, "FilterPolicy", `{"order":{"paid":[true]}}`, "FilterPolicyScope", "MessageBody")
			c.publish(topic, "large", append(typed(1, "total", "Number", "1e3"), typed(2, "tags", "String.Array", `["us","eu"]`)...)...)
			c.publish(topic, `{"order":{"paid":true}}`, typed(1, "total", "String", "1000")...)
			c.publish(topic, `{"order":{"paid":true},"more":"`+strings.Repeat("x", 100_000)+`"}`)
			c.publish(topic, "nobody")
			require.Equal(c, []string{"large"}, bodies(c.receive(large)))
			require.Equal(c, "2 0 0", c.counts(paid))
		},
		"a full queue refuses the message for all": func(c *caller) {
			topic := c.topic()
			healthy, full := c.subscriber(topic), c.subscriber(topic, "FilterPolicy", `{"to":["full"]}`)
			c.limit(full, 1, 1000)
			toFull := typed(1, "to", "String", "full")
			c.snsRefused("InvalidParameter", full, "Publish", append(toFull, "TopicArn", topic, "Message", strings.Repeat("x", 2000))...)
			c.publish(topic, "first", toFull...)
			a := c.sns("Publish", append(toFull, "TopicArn", topic, "Message", "refused")...)
			require.Equal(c, []any{http.StatusTooManyRequests, "Throttling"}, []any{a.Status, a.Error.Code})
			require.Contains(c, a.Error.Message, full)

			refused := append([]string{"Message", "refused"}, toFull...)
			c.snsRefused("Throttling", full, "PublishBatch", batch(topic, refused, refused)...)
			r := c.snsOK("PublishBatch", batch(topic, refused, []string{"Message", "other"}, []string{"Subject", "empty"})...).Result
			require.Equal(c, "[2] [{1 Throttling false} {3 InvalidParameter true}]", fmt.Sprint(r.Successful, r.Failed))
			require.Equal(c, []string{"first", "other"}, bodies(c.receive(healthy)))
		},
		"a FIFO topic stores an ID once": func(c *caller) {
			topic, other, wrapped := c.topic("FifoTopic", "true"), c.topic("FifoTopic", "true", "ContentBasedDeduplication", "true"), c.queue("FifoQueue", "true")
			raw := c.subscriber(topic)
			c.subscribe(topic, wrapped)
			c.subscribe(other, raw, "RawMessageDelivery", "true")
			first := c.publish(topic, "a", inGroup("g", "1")...).Result.SequenceNumber
			c.publish(topic, "a", inGroup("g", "1")...)
			c.publish(topic, "changed", inGroup("h", "1")...)
			c.publish(other, "b", inGroup("g", "1")...)
			c.publish(other, "c", "MessageGroupId", "g")
			c.publish(other, "c", "MessageGroupId", "g")
			entry := func(text, id string) []string { return append(inGroup("g", id), "Message", text) }
			require.Len(c, c.snsOK("PublishBatch", batch(topic, entry("a", "1"), entry("d", "2"), entry("d", "2"), entry("e", "3"))...).Result.Successful, 4)
			got := c.receive(raw)
			require.Equal(c, []string{"a", "b", "c", "d", "e"}, bodies(got))
			require.Equal(c, "1", got[0].Attributes["MessageDeduplicationId"])
			require.NotEmpty(c, first)
			require.Equal(c, "3 0 0", c.counts(wrapped))
		},
		"the scope MessageGroup keeps the IDs of groups apart": func(c *caller) {
			topic := c.topic("FifoTopic", "true", "FifoThroughputScope", "MessageGroup")
			queue := c.subscriber(topic)
			for _, group := range []string{"g", "h", "g"} {
				c.publish(topic, "a", inGroup(group, "1")...)
			}
			require.Equal(c, "2 0 0", c.counts(queue))
		},
		"a FIFO group of a batch stops at its first failure": func(c *caller) {
			topic := c.topic("FifoTopic", "true")
			queue := c.subscriber(topic)
			c.limit(queue, 10, 1000)
			entry := func(group, text string) []string { return append(inGroup(group, text[:1]), "Message", text) }
			r := c.snsOK("PublishBatch", batch(topic, entry("g", "a"), entry("g", strings.Repeat("b", 2000)), entry("h", "c"), entry("g", "d"))...).Result
			require.Equal(c, []string{"1", "3"}, r.Successful)
			require.ElementsMatch(c, []string{"a", "c"}, bodies(c.receive(queue)))
		},
		"a FIFO queue that wants two forms gets each once": func(c *caller) {
			topic, queue := c.topic("FifoTopic", "true"), c.queue("FifoQueue", "true")
			c.subscribe(topic, queue)
			require.NoError(c, c.node.Conn.Bind(c.Context(), client.Binding{Source: nameOf(topic), Destination: queue}))
			c.publish(topic, "a", inGroup("g", "1")...)
			c.publish(topic, "a", inGroup("g", "1")...)
			require.Equal(c, "2 0 0", c.counts(queue))
		},
		"the largest message fits in both forms": func(c *caller) {
			topic, wrapped, delayed := c.topic(), c.queue(), c.queue("DelaySeconds", "1")
			raw, text := c.subscriber(topic), strings.Repeat(`"`, 256<<10)
			c.subscribe(topic, wrapped)
			c.publish(topic, text)
			require.Equal(c, text, decodeJSON(c, c.one(wrapped).Body)["Message"])
			c.subscribe(topic, delayed)
			c.publish(topic, text)
			require.Equal(c, "2 0 0", c.counts(raw))
		},
		"bad input is refused with its cause": func(c *caller) {
			topic, fifo := c.topic(), c.topic("FifoTopic", "true")
			for cause, more := range map[string][]string{
				"Message": {"Message", ""}, "262144": {"Message", strings.Repeat("x", 256<<10+1)}, "UTF-8": {"Message", "\xff"}, "Subject": {"Subject", "a\nb"},
				`"default"`: {"MessageStructure", "json"}, "only a FIFO topic": {"MessageDeduplicationId", "1"}, "PhoneNumber": {"PhoneNumber", "1"},
				"MessageGroupId": {"TopicArn", fifo}, "ContentBasedDeduplication": {"TopicArn", fifo, "MessageGroupId", "g"},
			} {
				c.snsRefused("InvalidParameter", cause, "Publish", append([]string{"TopicArn", topic, "Message", "x"}, more...)...)
			}
			c.snsRefused("ParameterValueInvalid", "not a number", "Publish", append(typed(1, "n", "Number", "x"), "TopicArn", topic, "Message", "x")...)
			c.snsRefused("InvalidParameter", "MessageGroupId", "PublishBatch", batch(fifo, []string{"Message", "x"})...)
			c.snsRefused("EmptyBatchRequest", "entry", "PublishBatch", batch(topic)...)
			c.snsRefused("TooManyEntriesInBatchRequest", "10", "PublishBatch", batch(topic, make([][]string, 11)...)...)
			half := []string{"Message", strings.Repeat("x", 129<<10)}
			c.snsRefused("BatchRequestTooLong", "262144", "PublishBatch", batch(topic, half, half)...)
		},
	})
}

func TestAPublishReachesMoreSubscriptionsThanAPageAndARouteHave(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t)}
	topic := c.topic()
	arguments := table.Append(nil, "FilterPolicy", table.Text(`{"a":["x","`+strings.Repeat("y", 200)+`"]}`))
	var making sync.WaitGroup
	for i := range 1100 {
		making.Go(func() {
			queue := fmt.Sprint("many", i)
			require.NoError(t, c.node.Conn.CreateQueue(t.Context(), queue, client.QueueSettings{}))
			b := client.Binding{Source: nameOf(topic), Destination: queue, Key: snstopic.Key(nameOf(topic), queue), Arguments: arguments}
			require.NoError(t, c.node.Conn.Bind(t.Context(), b))
		})
		if i%50 == 49 {
			making.Wait()
		}
	}
	c.publish(topic, "x", typed(1, "a", "String", "x")...)
	e, err := c.node.Conn.Exchange(t.Context(), nameOf(topic))
	require.NoError(t, err)
	require.EqualValues(t, 1100, e.PublishedOut)
}

func TestPublishesOnEachNodeArriveOnceWhileTheSubscriptionChanges(t *testing.T) {
	t.Parallel()
	var callers []*caller
	for _, node := range doortest.StartCluster(t, false, nil, nil, nil) {
		callers = append(callers, &caller{T: t, node: node})
	}
	topic, queue := callers[0].topic(), callers[1].queue()
	s := callers[2].subscribe(topic, queue)
	var running sync.WaitGroup
	for _, c := range callers {
		running.Go(func() {
			for range 30 {
				c.publish(topic, "x")
			}
		})
		running.Go(func() {
			for i := range 10 {
				c.snsOK("SetSubscriptionAttributes", "SubscriptionArn", s, "AttributeName", "RawMessageDelivery", "AttributeValue", fmt.Sprint(i%2 == 0))
			}
		})
	}
	running.Wait()
	require.Equal(t, "90 0 0", callers[0].counts(queue))
}
