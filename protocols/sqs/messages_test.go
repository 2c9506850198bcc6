package sqs_test

import (
	"crypto/md5"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestMessages(t *testing.T) {
	inBothForms(t, map[string]func(*caller){
		"have the names of Amazon":                            namesOfAmazon,
		"keep the trace of a request":                         traceOfRequest,
		"answer a late change":                                lateChange,
		"arrive unchanged":                                    bodyArrives,
		"keep their attributes":                               attributesArrive,
		"are refused by name":                                 badMessages,
		"cross doors":                                         crossDoors,
		"a large message of another client is received whole": largeMessageOfAnotherClient,
		"are hidden and return":                               visibility,
		"are deleted by their newest handle":                  handles,
		"are deleted after a visibility timeout of 0":         deleteAfterRelease,
		"have a result each in a batch":                       batches,
		"keep their order in a FIFO queue":                    fifoOrder,
		"are deduplicated in a FIFO queue":                    fifoDeduplication,
		"are unique jobs if the queue has them":               uniqueJobs,
		"can be sent again after a purge":                     sentAfterPurge,
		"pass one that always fails":                          othersPassFailure,
		"are not refused by an old cache":                     staleCache,
	})
}

func md5Of(text string) string { return fmt.Sprintf("%x", md5.Sum([]byte(text))) }

func text(dataType, value string) object { return object{"DataType": dataType, "StringValue": value} }

func bodyArrives(c *caller) {
	q := c.queue()
	for _, body := range []string{" <a b=\"c\">&amp; + %20 ]]> \\ \t\r\n ä 字 🚢 ", strings.Repeat("<", 1<<20)} {
		sent := c.send(q, body, "MessageGroupId", "tenant")
		m := c.one(q)
		assert.True(c, body == m.Body)
		assert.Equal(c, []string{md5Of(body), md5Of(body), sent.MessageID, ""}, []string{sent.MD5OfMessageBody, m.MD5OfBody, m.MessageID, sent.SequenceNumber})
		assert.Subset(c, m.Attributes, attributes("ApproximateReceiveCount", "1", "MessageGroupId", "tenant"))

		id, err := client.ParseMessageID(m.MessageID)
		require.NoError(c, err)
		trace, err := c.node.Conn.TimelineOf(c.Context(), id)
		require.NoError(c, err)
		assert.NotEmpty(c, trace.Events)
	}
	assert.Equal(c, "0 2 0", c.counts(q), "a group does not block a standard queue")
}

func attributesArrive(c *caller) {
	q := c.queue()
	given := map[string]object{
		"shop.name": text("String", "a&b ä"), "shop.count": text("Number.int", "7"), "raw": {"DataType": "Binary", "BinaryValue": "AP8="},
	}
	// Name, type and value each follow their length, and a byte before the value says whether it is binary.
	const ofShop = "\x00\x00\x00\x0ashop.count\x00\x00\x00\x0aNumber.int\x01\x00\x00\x00\x017" +
		"\x00\x00\x00\x09shop.name\x00\x00\x00\x06String\x01\x00\x00\x00\x06a&b ä"
	sum := md5Of("\x00\x00\x00\x03raw\x00\x00\x00\x06Binary\x02\x00\x00\x00\x02\x00\xff" + ofShop)
	sent := c.send(q, "x", "MessageAttributes", given, "MessageSystemAttributes", map[string]object{"AWSTraceHeader": text("String", "Root=1")})
	m := c.one(q, "VisibilityTimeout", 0)
	assert.Equal(c, given, m.MessageAttributes)
	assert.Equal(c, []string{sum, sum, "Root=1"}, []string{sent.MD5OfMessageAttributes, m.MD5OfMessageAttributes, m.Attributes["AWSTraceHeader"]})

	m = c.one(q, "VisibilityTimeout", 0, "MessageAttributeNames", []string{"shop.*"}, "AttributeNames", []string{"ApproximateReceiveCount"})
	assert.Len(c, m.MessageAttributes, 2)
	assert.Equal(c, md5Of(ofShop), m.MD5OfMessageAttributes)
	assert.Equal(c, attributes("ApproximateReceiveCount", "2"), m.Attributes)

	celery := c.ok("ReceiveMessage", on(q, "WaitTimeSeconds", 20, "AttributeName.1", "ApproximateReceiveCount")).Messages
	require.Len(c, celery, 1)
	assert.Equal(c, attributes("ApproximateReceiveCount", "3"), celery[0].Attributes)
	assert.Empty(c, celery[0].MD5OfMessageAttributes)
}

func badMessages(c *caller) {
	q := c.queue("MaximumMessageSize", "1024")
	c.refused("MissingParameter", "MessageBody", "SendMessage", on(q))
	c.refused("InvalidMessageContents", "base64", "SendMessage", on(q, "MessageBody", "a\x01b"))
	c.refused("InvalidParameterValue", "1024 bytes", "SendMessage", on(q, "MessageBody", strings.Repeat("a", 1025)))
	for name, value := range (object{"DelaySeconds": 901, "MessageGroupId": "a b", "MessageDeduplicationId": "1"}) {
		c.refused("InvalidParameterValue", name, "SendMessage", on(q, "MessageBody", "x", name, value))
	}
	for name, value := range map[string]object{
		"§": text("String", "x"), "a..b": text("String", "x"), "AWS.x": text("String", "x"), "ferry-types": text("String", "x"),
		"type": text("Float", "1"), "number": text("Number", "one"), "empty": text("String", ""), "binary": text("Binary", "x"),
	} {
		c.refused("InvalidParameterValue", name, "SendMessage", on(q, "MessageBody", "x", "MessageAttributes", map[string]object{name: value}))
	}
	c.refused("InvalidParameterValue", "headers", "SendMessage",
		on(c.queue(), "MessageBody", "x", "MessageAttributes", map[string]object{"large": text("String", strings.Repeat("a", 64<<10))}))
	for name, value := range (object{"MaxNumberOfMessages": 11, "WaitTimeSeconds": 21, "VisibilityTimeout": -1}) {
		c.refused("InvalidParameterValue", name, "ReceiveMessage", on(q, name, value))
	}

	assert.Equal(c, "0 0 0", c.counts(q))
}

func largeMessageOfAnotherClient(c *caller) {
	q := c.queue()
	_, err := c.node.Conn.Publish(c.Context(), q, client.Message{Body: make([]byte, 3<<20)})
	require.NoError(c, err)
	c.send(q, "behind")
	m := c.one(q, "MaxNumberOfMessages", 1)
	assert.True(c, m.Body == strings.Repeat("A", 4<<20) && m.MD5OfBody == md5Of(m.Body))
	c.delete(q, m)
	assert.Equal(c, "behind", c.one(q).Body)
}

func crossDoors(c *caller) {
	q := c.queue()
	_, err := c.node.Conn.Publish(c.Context(), q, client.Message{
		Body: []byte{0, 0xff}, Header: client.Header{"plain": {"x"}, "twice": {"a", "b"}, "control": {"\x01"}},
	})
	require.NoError(c, err)
	m := c.one(q, "VisibilityTimeout", 0)
	assert.Equal(c, []string{"AP8=", md5Of("AP8=")}, []string{m.Body, m.MD5OfBody})
	assert.Equal(c, map[string]object{
		"plain": text("String", "x"), "twice": text("String", "a,b"), "control": {"DataType": "Binary", "BinaryValue": "AQ=="},
		"ferry-encoding": text("String", "base64"),
	}, m.MessageAttributes)
	m = c.one(q, "MessageAttributeNames", []string{"other"})
	assert.Equal(c, map[string]object{"ferry-encoding": text("String", "base64")}, m.MessageAttributes)

	c.send(q, "ä", "MessageGroupId", "shop", "MessageAttributes", map[string]object{"plain": text("String", "x"), "raw": {"DataType": "Binary", "BinaryValue": "AP8="}})
	taken, err := c.node.Conn.Take(c.Context(), q, client.TakeOptions{})
	require.NoError(c, err)
	require.Len(c, taken, 1)
	assert.Equal(c, client.Message{
		Body: []byte("ä"), Tenant: "shop", Header: client.Header{"plain": {"x"}, "raw": {"AP8="}, "ferry-types": {"raw=Binary"}},
	}, taken[0].Message)
	c.delete(q, answer{ReceiptHandle: string(taken[0].Handle)})
	assert.Equal(c, "0 1 0", c.counts(q))

	p := table.Properties{Headers: table.Table(nil).With("list", table.Array(table.Int(7)))}
	_, err = c.node.Conn.Publish(c.Context(), q, client.Message{Body: []byte("amqp"), Envelope: &client.Envelope{Properties: p.AppendTo(nil)}})
	require.NoError(c, err)
	assert.Equal(c, map[string]object{"list": text("String", "[7]")}, c.one(q).MessageAttributes)
}

func visibility(c *caller) {
	q := c.queue("DelaySeconds", "900", "VisibilityTimeout", "600", "ReceiveMessageWaitTimeSeconds", "20")
	c.send(q, "later")
	c.send(q, "now", "DelaySeconds", 0)
	first := c.one(q)
	assert.Equal(c, "0 1 1", c.counts(q))
	assert.Empty(c, c.receive(q, "WaitTimeSeconds", 0))
	c.hide(q, first, 1)
	second := c.receive(q) // waits as the queue says
	require.Equal(c, []string{"now"}, bodies(second))
	c.hide(q, first, 5)
	c.hide(q, first, 0)
	assert.Equal(c, "0 1 1", c.counts(q), "an older handle takes the message from no receiver")
	c.refused("InvalidParameterValue", "43200", "ChangeMessageVisibility", on(q, "ReceiptHandle", second[0].ReceiptHandle, "VisibilityTimeout", 43201))
	c.refused("MissingParameter", "VisibilityTimeout", "ChangeMessageVisibility", on(q, "ReceiptHandle", second[0].ReceiptHandle))
	c.hide(q, second[0], 0)
	assert.Equal(c, "3", c.one(q).Attributes["ApproximateReceiveCount"])
}

func handles(c *caller) {
	q, other := c.queue(), c.queue()
	c.send(q, "x")
	older, newest := c.one(q, "VisibilityTimeout", 0), c.one(q, "VisibilityTimeout", 0)
	c.refused("ReceiptHandleIsInvalid", other, "DeleteMessage", on(other, "ReceiptHandle", newest.ReceiptHandle))
	c.refused("ReceiptHandleIsInvalid", "invented", "DeleteMessage", on(q, "ReceiptHandle", "invented"))
	c.delete(q, older)
	assert.NotEqual(c, "0 0 0", c.counts(q))
	c.delete(q, newest) // late
	c.delete(q, newest)
	assert.Equal(c, "0 0 0", c.counts(q))
}

func deleteAfterRelease(c *caller) {
	release := func(q string) answer {
		m := c.one(q)
		c.hide(q, m, 0)
		return m
	}
	deleteBatch := func(q string, m answer) []string {
		return outcomes(c.ok("DeleteMessageBatch", on(q, "Entries", []object{{"Id": "a", "ReceiptHandle": m.ReceiptHandle}})))
	}
	q := c.queue()
	c.send(q, "x")
	older, newest := release(q), release(q)
	c.delete(q, older)
	assert.Equal(c, "1 0 0", c.counts(q))
	c.delete(q, newest)
	require.Equal(c, "0 0 0", c.counts(q))

	c.send(q, "x", "MessageGroupId", "tenant")
	m := release(q)
	c.hide(q, m, 0) // an SDK repeats it if the answer is lost
	assert.Equal(c, []string{"a"}, deleteBatch(q, m))
	assert.Equal(c, "0 0 0", c.counts(q))

	c.send(q, "x")
	m = release(q)
	c.one(q)
	c.delete(q, m)
	assert.Equal(c, "0 1 0", c.counts(q), "the next receiver keeps it")

	q = c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true")
	c.send(q, "x", "MessageGroupId", "g")
	m = release(q)
	c.refused("InvalidParameterValue", "expired", "DeleteMessage", on(q, "ReceiptHandle", m.ReceiptHandle))
	assert.Equal(c, []string{"a InvalidParameterValue"}, deleteBatch(q, m))
	assert.Equal(c, "1 0 0", c.counts(q))
}

func batches(c *caller) {
	q := c.queue()
	var entries []object
	for i := range 11 {
		entries = append(entries, object{"Id": strconv.Itoa(i), "MessageBody": strconv.Itoa(i)})
	}
	large := strings.Repeat("a", 600_000)
	for code, bad := range map[string][]object{
		"TooManyEntriesInBatchRequest": entries, "EmptyBatchRequest": {}, "BatchEntryIdsNotDistinct": {entries[0], entries[0]},
		"InvalidBatchEntryId": {{"Id": "a.b"}}, "BatchRequestTooLong": {{"Id": "a", "MessageBody": large}, {"Id": "b", "MessageBody": large}},
	} {
		c.refused(code, "", "SendMessageBatch", on(q, "Entries", bad))
	}
	late := object{"Id": "bad", "MessageBody": "x", "DelaySeconds": 901}
	assert.Equal(c, []string{"bad InvalidParameterValue"}, outcomes(c.ok("SendMessageBatch", on(q, "Entries", []object{late}))))
	sent := c.ok("SendMessageBatch", on(q, "Entries", []object{entries[0], late, entries[1]}))
	require.Equal(c, []string{"0", "1", "bad InvalidParameterValue"}, outcomes(sent))
	assert.Equal(c, []string{"true", md5Of("1")}, []string{fmt.Sprint(sent.Failed[0].SenderFault), sent.Successful[1].MD5OfMessageBody})

	got := c.receive(q)
	require.Equal(c, []string{"0", "1"}, bodies(got))
	assert.Equal(c, sent.Successful[1].MessageID, got[1].MessageID)
	assert.Equal(c, []string{"b", "a ReceiptHandleIsInvalid"}, outcomes(c.ok("DeleteMessageBatch",
		on(q, "Entries", []object{{"Id": "a", "ReceiptHandle": "invented"}, {"Id": "b", "ReceiptHandle": got[0].ReceiptHandle}}))))
	assert.Equal(c, []string{"a ReceiptHandleIsInvalid"}, outcomes(c.ok("DeleteMessageBatch", on(q, "Entries", []object{{"Id": "a", "ReceiptHandle": "invented"}}))))
	assert.Equal(c, []string{"b", "a ReceiptHandleIsInvalid"}, outcomes(c.ok("ChangeMessageVisibilityBatch", on(q, "Entries", []object{
		{"Id": "a", "ReceiptHandle": got[0].ReceiptHandle, "VisibilityTimeout": 5}, {"Id": "b", "ReceiptHandle": got[1].ReceiptHandle, "VisibilityTimeout": 0},
	}))))
	assert.Equal(c, "1 0 0", c.counts(q))
}

func fifoOrder(c *caller) {
	q := c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true")
	var entries []object
	for _, body := range []string{"a0", "a1", "a2", "a3"} {
		entries = append(entries, object{"Id": body, "MessageBody": body, "MessageGroupId": "a"})
	}
	sent := c.ok("SendMessageBatch", on(q, "Entries", entries)).Successful
	leased := c.receive(q, "MaxNumberOfMessages", 2)
	require.Equal(c, []string{"a0", "a1"}, bodies(leased))
	assert.Subset(c, leased[1].Attributes, attributes("MessageGroupId", "a", "SequenceNumber", sent[1].SequenceNumber))
	assert.Less(c, sent[0].SequenceNumber, sent[1].SequenceNumber)

	c.send(q, "b0", "MessageGroupId", "b")
	assert.Equal(c, []string{"b0"}, bodies(c.receive(q)))
	c.delete(q, leased[0])
	c.delete(q, leased[0])
	c.hide(q, leased[1], 0)
	expired := c.one(q, "VisibilityTimeout", 0)
	rest := c.receive(q, "WaitTimeSeconds", 20)
	assert.Equal(c, []string{"a1", "a2", "a3"}, bodies(rest))
	c.refused("InvalidParameterValue", "expired", "DeleteMessage", on(q, "ReceiptHandle", expired.ReceiptHandle))
	c.refused("InvalidParameterValue", "DelaySeconds", "SendMessage", on(q, "MessageBody", "x", "MessageGroupId", "a", "DelaySeconds", 1))
}

func fifoDeduplication(c *caller) {
	q := c.queue("FifoQueue", "true")
	c.refused("MissingParameter", "MessageGroupId", "SendMessageBatch", on(q, "Entries", []object{{"Id": "a", "MessageBody": "x"}}))
	c.refused("InvalidParameterValue", "MessageDeduplicationId", "SendMessage", on(q, "MessageBody", "x", "MessageGroupId", "g"))
	first := c.send(q, "first", "MessageGroupId", "g", "MessageDeduplicationId", "1")
	for _, body := range []string{"first", "other"} {
		again := c.send(q, body, "MessageGroupId", "h", "MessageDeduplicationId", "1")
		assert.Equal(c, []string{first.MessageID, first.SequenceNumber, md5Of(body)}, []string{again.MessageID, again.SequenceNumber, again.MD5OfMessageBody})
	}
	assert.Equal(c, []string{"first"}, bodies(c.receive(q)))

	q, id := c.queue("FifoQueue", "true", "DeduplicationScope", "messageGroup"), strings.Repeat("1", 128)
	for _, group := range []string{"a", "a", "b"} {
		c.send(q, group, "MessageGroupId", strings.Repeat(group, 128), "MessageDeduplicationId", id)
	}
	got := c.receive(q)
	require.ElementsMatch(c, []string{"a", "b"}, bodies(got))
	assert.Equal(c, id, got[0].Attributes["MessageDeduplicationId"])
	assert.Empty(c, got[0].MessageAttributes)
}

func uniqueJobs(c *caller) {
	q := c.queue()
	require.NoError(c, c.node.Conn.ChangeQueue(c.Context(), q, client.QueueChange{OptionsChange: client.OptionsChange{SetRules: client.QueueRules{Unique: true}}}))
	first := c.send(q, "first", "MessageDeduplicationId", "1")
	assert.Equal(c, first.MessageID, c.send(q, "other", "MessageDeduplicationId", "1").MessageID)
	c.delete(q, c.one(q))
	assert.NotEqual(c, first.MessageID, c.send(q, "next", "MessageDeduplicationId", "1").MessageID)
}

// staleCache replaces a queue as a request to another node would.
func staleCache(c *caller) {
	q := c.queue("MaximumMessageSize", "1024")
	c.send(q, "fills the cache")
	require.NoError(c, c.node.Conn.DeleteQueue(c.Context(), q))
	require.NoError(c, c.node.Conn.CreateQueue(c.Context(), q, client.QueueSettings{}))
	c.send(q, strings.Repeat("a", 1025))
	c.delete(q, c.one(q))
	assert.Equal(c, "0 0 0", c.counts(q))
}

// A Celery worker exits if a receive gets the status 429.
func TestABusyReceiveIsUnavailable(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--connections", "4"), query: true}
	q := c.queue()
	answers := make(chan answer, 4)
	for range cap(answers) {
		go func() { answers <- c.call("ReceiveMessage", on(q, "WaitTimeSeconds", 20)) }()
	}
	refused := <-answers
	assert.Equal(t, "503 ServiceUnavailable", fmt.Sprint(refused.Status, " ", refused.Code))
	assert.Contains(t, refused.Message, "3 long polls")
	c.node.Stop()
	for range 3 {
		assert.Equal(t, 200, (<-answers).Status)
	}
}

func namesOfAmazon(c *caller) {
	q, sent := c.queue(), map[string]object{"größe.1": {"DataType": "Number", "StringValue": "1"}}
	c.send(q, "x", "MessageAttributes", sent)
	m := c.one(q, "AttributeNames", []string{"VisibilityTimeout", "ApproximateReceiveCount"})
	assert.Equal(c, sent, m.MessageAttributes)
	assert.Equal(c, attributes("ApproximateReceiveCount", "1"), m.Attributes)
}

func traceOfRequest(c *caller) {
	const own = "&MessageSystemAttribute.1."
	q := c.queue()
	for want, more := range map[string]string{
		"Root=1": "", "own": own + "Name=AWSTraceHeader" + own + "Value.DataType=String" + own + "Value.StringValue=own", "": strings.Repeat("x", 1<<20-1),
	} {
		c.do(http.MethodPost, "/1/"+q, http.Header{"X-Amzn-Trace-Id": {"Root=1"}}, []byte("Action=SendMessage&MessageBody=x"+more))
		assert.Equal(c, want, c.one(q).Attributes["AWSTraceHeader"])
	}
}

func lateChange(c *caller) {
	q := c.queue()
	c.send(q, "x")
	m := c.one(q, "VisibilityTimeout", 0)
	c.await(func() bool { return c.ready(q) == 1 })
	c.hide(q, m, 0)
	c.hide(q, m, 600)
	assert.Equal(c, "1 0 0", c.counts(q))
	entries := []object{{"Id": "a", "ReceiptHandle": m.ReceiptHandle, "VisibilityTimeout": 0}}
	assert.Empty(c, c.ok("ChangeMessageVisibilityBatch", on(q, "Entries", entries)).Failed)
	c.delete(q, m)
	c.refused("InvalidParameterValue", "does not exist", "ChangeMessageVisibility", on(q, "ReceiptHandle", m.ReceiptHandle, "VisibilityTimeout", 5))

	q = c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true")
	c.send(q, "x", "MessageGroupId", "g")
	m = c.one(q, "VisibilityTimeout", 0)
	c.await(func() bool { return c.ready(q) == 1 })
	c.refused("MessageNotInflight", "in flight", "ChangeMessageVisibility", on(q, "ReceiptHandle", m.ReceiptHandle, "VisibilityTimeout", 5))
}

func sentAfterPurge(c *caller) {
	q := c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true")
	for _, use := range []func(){func() {}, func() { c.one(q) }, func() { c.delete(q, c.one(q)) }, func() {}} {
		c.send(q, "x", "MessageGroupId", "g")
		c.send(q, "x", "MessageGroupId", "g")
		require.Equal(c, "1 0 0", c.counts(q))
		use()
		c.ok("PurgeQueue", on(q))
	}
}

func othersPassFailure(c *caller) {
	for q, group := range map[string]string{c.queue(): "a", c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true"): "b"} {
		c.send(q, "bad", "MessageGroupId", "a")
		c.send(q, "good", "MessageGroupId", group)
		for m, n := c.one(q), 0; m.Body == "bad"; m, n = c.one(q), n+1 {
			require.Less(c, n, 30, "the other message starves")
			c.hide(q, m, 0)
		}
		assert.Equal(c, []string{"bad"}, bodies(c.receive(q, "WaitTimeSeconds", 20)))
	}
}

func TestOnlyTheStoredEntriesOfABatchAreConfirmed(t *testing.T) {
	inBothForms(t, map[string]func(*caller){"full queue": func(c *caller) {
		q := newName()
		require.NoError(c, c.node.Conn.CreateQueue(c.Context(), q, client.QueueSettings{MaxMessages: 3}))
		var entries []object
		for i, body := range []string{"a", "", "b", "c", "d", "e"} { // the empty one does not reach the queue
			entries = append(entries, object{"Id": strconv.Itoa(i), "MessageBody": body})
		}
		got := c.ok("SendMessageBatch", on(q, "Entries", entries))
		assert.Equal(c, []string{"0", "2", "3", "1 MissingParameter", "4 RequestThrottled", "5 RequestThrottled"}, outcomes(got))
		stored, id := c.receive(q), func(a answer) string { return a.MessageID }
		assert.Equal(c, []string{"a", "b", "c"}, bodies(stored))
		assert.Equal(c, each(stored, id), each(got.Successful, id))
	}})
}
