package sqs_test

import (
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestQueues(t *testing.T) {
	inBothForms(t, map[string]func(*caller){
		"are created, found and deleted":              createFindDelete,
		"have the settings of the mapping":            settingsOfNewQueues,
		"save waiting messages by a longer retention": longerRetention,
		"take a FIFO dead letter back":                deadLetterIsSentBack,
		"fill a FIFO receive from one group":          receiveStaysWithGroup,
		"have attributes that change":                 attributesChange,
		"refuse bad attributes by name":               badAttributes,
		"of other doors keep their settings":          queuesOfOtherDoors,
		"keep options and schedules":                  optionsAreKept,
		"of other kinds are found":                    otherKinds,
		"forward their dead letters":                  deadLetters,
		"are listed in pages":                         listsHavePages,
		"read attributes back as written":             attributesReadBack,
		"obey a redrive allow policy":                 allowPolicyIsObeyed,
		"have tags":                                   tagsAreKept,
		"are purged with their taken message":         purgeIncludesTaken,
		"refuse what is not offered":                  notOffered,
	})
}

func createFindDelete(c *caller) {
	name := newName()
	in := object{"QueueName": name, "Attributes": attributes("VisibilityTimeout", "40"), "tags": attributes("a", "1")}
	assert.Equal(c, c.url(name), c.ok("CreateQueue", in).QueueURL)
	assert.Equal(c, c.url(name), c.ok("CreateQueue", in).QueueURL)
	c.ok("CreateQueue", object{"QueueName": name, "Attributes": attributes("DelaySeconds", "0")})
	c.refused("QueueAlreadyExists", "VisibilityTimeout", "CreateQueue", object{"QueueName": name, "Attributes": attributes("VisibilityTimeout", "41")})
	c.refused("QueueAlreadyExists", "tag", "CreateQueue", object{"QueueName": name, "tags": attributes("a", "2")})
	assert.Equal(c, c.url(name), c.ok("GetQueueUrl", object{"QueueName": name}).QueueURL)

	c.send("https://sqs.example/000000000000/"+name, "only the name counts")
	c.ok("DeleteQueue", on(c.url(name)))
	c.refused("NonExistentQueue", name, "GetQueueUrl", object{"QueueName": name})
	c.refused("NonExistentQueue", name, "SendMessage", on(name, "MessageBody", "x"))
	c.refused("NonExistentQueue", name, "DeleteQueue", on(name))
	c.refused("NonExistentQueue", "a b", "ReceiveMessage", on("a b"))
	c.refused("MissingParameter", "QueueUrl", "PurgeQueue", object{})

	for _, bad := range []string{"", "a b", strings.Repeat("a", 81), "a.dlq", "a.fifo"} {
		c.refused("InvalidParameterValue", "name", "CreateQueue", object{"QueueName": bad})
	}
	require.NoError(c, c.node.Conn.CreateTopic(c.Context(), name, client.TopicSettings{}))
	c.refused("QueueAlreadyExists", name, "CreateQueue", object{"QueueName": name})
}

func (c *caller) settings(queue string) client.QueueSettings {
	q, err := c.node.Conn.Queue(c.Context(), queue)
	require.NoError(c, err)
	return q.Settings
}

func settingsOfNewQueues(c *caller) {
	s := c.settings(c.queue())
	assert.Equal(c, []any{30 * time.Second, client.RetryImmediate, client.FailureLimitUnlimited, true, time.Duration(0)},
		[]any{s.Lease, s.Retry.Kind, s.FailureLimit, s.Fair, s.TTL})
	s = c.settings(c.queue("FifoQueue", "true", "MessageRetentionPeriod", "60"))
	assert.Equal(c, []any{10, 5 * time.Minute, client.MaxDedupCapacity, false, time.Minute}, []any{s.GroupBatch, s.Dedup, s.DedupCapacity, s.Fair, s.TTL})
}

func attributesChange(c *caller) {
	q := c.queue()
	got := c.attributes(q)
	assert.Subset(c, got, attributes("QueueArn", arn(q), "VisibilityTimeout", "30", "DelaySeconds", "0", "MaximumMessageSize", "1048576",
		"MessageRetentionPeriod", "345600", "ReceiveMessageWaitTimeSeconds", "0"))
	assert.NotContains(c, got, "DeduplicationScope")
	created, _ := strconv.Atoi(got["CreatedTimestamp"])
	assert.InDelta(c, time.Now().Unix(), created, 300)

	c.send(q, "fills the cache")
	changed := attributes("DelaySeconds", "900", "MessageRetentionPeriod", "100", "VisibilityTimeout", "0", "MaximumMessageSize", "1024")
	for name, value := range changed {
		c.ok("SetQueueAttributes", on(q, "Attributes", attributes(name, value)))
	}
	assert.Subset(c, c.attributes(q), changed)
	c.send(q, "is delayed at once")
	assert.Equal(c, c.one(q).MessageID, c.one(q).MessageID, "with a visibility timeout of 0")
	assert.True(c, strings.HasSuffix(c.counts(q), " 1"))
	assert.Equal(c, attributes("DelaySeconds", "900"), c.ok("GetQueueAttributes", on(q, "AttributeNames", []string{"DelaySeconds", "Policy"})).Attributes)
}

func attributesReadBack(c *caller) {
	q, dead := newName(), c.queue()
	written := attributes("KmsDataKeyReusePeriodSeconds", "300", "RedriveAllowPolicy", `{ "redrivePermission": "allowAll" }`,
		"RedrivePolicy", `{"deadLetterTargetArn":"arn:aws-cn:sqs:cn-north-1:000000000000:`+dead+`","maxReceiveCount":4}`,
		"Policy", `{"Version":"2012-10-17","Id":"<a>","Statement":[{"Effect":"Allow","Principal":{"Service":"sns.amazonaws.com"}}]}`)
	c.ok("CreateQueue", object{"QueueName": q, "Attributes": written})
	c.ok("CreateQueue", object{"QueueName": q, "Attributes": attributes("RedrivePolicy", redrive(dead, 4))})
	assert.Subset(c, c.attributes(q), written)
	for name := range written {
		c.ok("SetQueueAttributes", on(q, "Attributes", attributes(name, "")))
		assert.NotContains(c, c.attributes(q), name)
	}
}

func allowPolicyIsObeyed(c *caller) {
	q := c.queue()
	dead := c.queue("RedriveAllowPolicy", `{"redrivePermission":"byQueue","sourceQueueArns":["`+arn(q)+`"]}`)
	policy := attributes("RedrivePolicy", redrive(dead, 5))
	c.ok("SetQueueAttributes", on(q, "Attributes", policy))
	c.refused("InvalidParameterValue", "RedriveAllowPolicy", "CreateQueue", object{"QueueName": q[1:], "Attributes": policy})
	c.ok("SetQueueAttributes", on(dead, "Attributes", attributes("RedriveAllowPolicy", `{"redrivePermission":"denyAll"}`)))
	c.refused("InvalidParameterValue", "RedriveAllowPolicy", "SetQueueAttributes", on(q, "Attributes", policy))
}

func TestOnlyTheOperatorStatesThatDisksAreEncrypted(t *testing.T) {
	t.Parallel()
	const sse = "SqsManagedSseEnabled"
	nodes := doortest.StartCluster(t, false, []string{"--encrypted-disks"}, nil, nil)
	stated, plain := &caller{T: t, node: nodes[0]}, &caller{T: t, node: nodes[1]}
	q := stated.queue(sse, "true")
	assert.Equal(t, "true", stated.attributes(q)[sse])
	assert.Equal(t, "false", stated.attributes(stated.queue())[sse])
	assert.Equal(t, "false", plain.attributes(q)[sse])
	plain.refused("UnsupportedOperation", "--encrypted-disks", "CreateQueue", object{"QueueName": "q", "Attributes": attributes(sse, "true")})
	stated.refused("UnsupportedOperation", "KmsMasterKeyId", "SetQueueAttributes", on(q, "Attributes", attributes("KmsMasterKeyId", "alias/a")))
}

func badAttributes(c *caller) {
	q, fifo := c.queue(), c.queue("FifoQueue", "true")
	for _, bad := range []struct{ queue, name, value, code string }{
		{q, "Colour", "red", "InvalidAttributeName"},
		{q, "QueueArn", "x", "InvalidAttributeName"},
		{q, "ContentBasedDeduplication", "true", "InvalidAttributeName"},
		{q, "VisibilityTimeout", "43201", "InvalidAttributeValue"},
		{q, "MessageRetentionPeriod", "59", "InvalidAttributeValue"},
		{q, "FifoQueue", "true", "InvalidParameterValue"},
		{q, "Policy", `{"Statement":[{"Effect":"Allow"},{"Effect":"Deny"}]}`, "UnsupportedOperation"},
		{q, "Policy", `{"Statement":{"Effect":"Deny"}}`, "UnsupportedOperation"},
		{q, "Policy", "{", "InvalidAttributeValue"},
		{q, "RedriveAllowPolicy", `{"redrivePermission":"some"}`, "InvalidAttributeValue"},
		{q, "RedriveAllowPolicy", `{"redrivePermission":"byQueue","sourceQueueArns":["q"]}`, "InvalidAttributeValue"},
		{q, "KmsDataKeyReusePeriodSeconds", "59", "InvalidAttributeValue"},
		{q, "KmsMasterKeyId", "alias/a", "UnsupportedOperation"},
		{q, "SqsManagedSseEnabled", "true", "UnsupportedOperation"},
		{q, "RedrivePolicy", redrive("missing", 1), "InvalidParameterValue"},
		{q, "RedrivePolicy", redrive(q, 1), "InvalidAttributeValue"},
		{q, "RedrivePolicy", redrive(fifo, 1), "InvalidAttributeValue"},
		{q, "RedrivePolicy", redrive("other", 0), "InvalidAttributeValue"},
		{q, "RedrivePolicy", `{"colour":1}`, "InvalidAttributeValue"},
		{fifo, "FifoThroughputLimit", "perMessageGroupId", "InvalidAttributeValue"},
	} {
		c.refused(bad.code, bad.name, "SetQueueAttributes", on(bad.queue, "Attributes", attributes("DelaySeconds", "5", bad.name, bad.value)))
		assert.Equal(c, "0", c.attributes(bad.queue)["DelaySeconds"], "nothing has changed")
	}
	c.refused("InvalidAttributeName", "Colour", "GetQueueAttributes", on(q, "AttributeNames", []string{"Colour"}))
	c.ok("SetQueueAttributes", on(q, "Attributes", attributes("Policy", "", "SqsManagedSseEnabled", "false")))
}

func queuesOfOtherDoors(c *caller) {
	q := newName() + strings.Repeat("x", 100)
	settings := client.QueueSettings{MaxMessages: 1, Lease: 1500 * time.Millisecond, Retry: client.RetryPolicy{Base: time.Hour, Max: time.Hour}}
	_, err := c.node.Conn.CreateQueueWithOptions(c.Context(), q, settings,
		client.QueueOptions{Labels: attributes("sqs.DelaySeconds", "-5", "sqs.VisibilityTimeout", "0", "other", "x")})
	require.NoError(c, err)
	assert.Subset(c, c.attributes(q), attributes("VisibilityTimeout", "2", "DelaySeconds", "0", "CreatedTimestamp", "0"))
	assert.Empty(c, c.ok("ListQueueTags", on(q)).Tags)

	want := c.settings(q)
	want.Lease = time.Minute
	c.ok("SetQueueAttributes", on(q, "Attributes", attributes("VisibilityTimeout", "60")))
	assert.Equal(c, want, c.settings(q))

	c.send(q, "x", "MessageGroupId", "g")
	full := c.call("SendMessageBatch", on(q, "Entries", []object{{"Id": "a", "MessageBody": "y"}}))
	assert.Equal(c, []any{http.StatusTooManyRequests, "RequestThrottled"}, []any{full.Status, full.Code})
	c.hide(q, c.one(q), 0)
	m := c.one(q) // without the hour of the retry policy
	errs, err := c.node.Conn.Settle(c.Context(), client.Handle(m.ReceiptHandle).Reject("bad"))
	require.NoError(c, err)
	require.NoError(c, errs[0])
	assert.Equal(c, m.MessageID, c.one(q+".dlq").MessageID)

	fifo := newName() + ".fifo"
	require.NoError(c, c.node.Conn.CreateQueue(c.Context(), fifo, client.QueueSettings{}))
	c.refused("InvalidParameterValue", "--dedup-window", "SendMessage", on(fifo, "MessageBody", "x", "MessageGroupId", "g", "MessageDeduplicationId", "1"))
}

func otherKinds(c *caller) {
	memory, topic, subscription := newName(), newName(), newName()
	require.NoError(c, c.node.Conn.CreateQueue(c.Context(), memory, client.QueueSettings{Durability: client.DurabilityMemory}))
	require.NoError(c, c.node.Conn.CreateTopic(c.Context(), topic, client.TopicSettings{}))
	require.NoError(c, c.node.Conn.Subscribe(c.Context(), client.Subscription{Topic: topic, Queue: subscription}))
	_, err := c.node.Conn.Publish(c.Context(), topic, client.Message{Body: []byte("x")})
	require.NoError(c, err)
	c.send(memory, "x")
	for _, q := range []string{memory, subscription} {
		assert.Equal(c, c.url(q), c.ok("CreateQueue", object{"QueueName": q}).QueueURL)
		c.ok("SetQueueAttributes", on(q, "Attributes", attributes("VisibilityTimeout", "100")))
		c.delete(q, c.one(q))
		assert.Equal(c, "0 0 0", c.counts(q))
	}
	c.refused("UnsupportedOperation", "shard memory: create a new one with durability memory", "SetQueueAttributes", on(memory, "Attributes", attributes("RedrivePolicy", redrive(c.queue(), 1))))
	target := newName()
	require.NoError(c, c.node.Conn.CreateQueue(c.Context(), target, client.QueueSettings{Durability: client.DurabilityMemory}))
	c.ok("SetQueueAttributes", on(memory, "Attributes", attributes("RedrivePolicy", redrive(target, 1))))
}

func deadLetters(c *caller) {
	dead := c.queue()
	first, second := c.queue("RedrivePolicy", redrive(dead, 2)), c.queue()
	c.ok("SetQueueAttributes", on(second, "Attributes", attributes("RedrivePolicy", strings.Replace(redrive(dead, 2), ":2}", `:"2"}`, 1))))
	assert.JSONEq(c, redrive(dead, 2), c.attributes(second)["RedrivePolicy"])
	page := c.ok("ListDeadLetterSourceQueues", on(dead, "MaxResults", 1))
	assert.Equal(c, []string{c.url(first)}, page.QueueURLs)
	assert.Equal(c, []string{c.url(second)}, c.ok("ListDeadLetterSourceQueues", on(dead, "NextToken", page.NextToken)).QueueURLs)

	id := c.send(first, "x").MessageID
	c.hide(first, c.one(first), 0)
	c.hide(first, c.one(first), 0)
	c.ok("DeleteQueue", on(first))
	assert.Equal(c, id, c.one(dead).MessageID)

	c.ok("SetQueueAttributes", on(second, "Attributes", attributes("RedrivePolicy", "")))
	assert.NotContains(c, c.attributes(second), "RedrivePolicy")
	assert.Equal(c, client.FailureLimitUnlimited, c.settings(second).FailureLimit)
	assert.Empty(c, c.ok("ListDeadLetterSourceQueues", on(dead)).QueueURLs)
}

func deadLetterIsSentBack(c *caller) {
	const dedupID = "MessageDeduplicationId"
	for _, scope := range []string{"queue", "messageGroup"} {
		dead := c.queue("FifoQueue", "true")
		q, id := c.queue("FifoQueue", "true", "DeduplicationScope", scope, "RedrivePolicy", redrive(dead, 1)), "order"
		for range 2 {
			sent := c.send(q, "x", "MessageGroupId", "g", dedupID, id)
			m := c.one(q)
			require.Equal(c, id, m.Attributes[dedupID])
			c.hide(q, m, 0)
			letter := c.one(dead)
			id = letter.Attributes[dedupID]
			require.Equal(c, sent.MessageID, id)
			c.delete(dead, letter)
		}
		c.send(q, "x", "MessageGroupId", "g", dedupID, "order")
		assert.Equal(c, "0 0 0", c.counts(q), "a producer's repetition is still a duplicate")
	}
}

func receiveStaysWithGroup(c *caller) {
	q := c.queue("FifoQueue", "true", "ContentBasedDeduplication", "true")
	for _, body := range []string{"a1", "b1", "c1", "a2", "b2", "c2"} {
		c.send(q, body, "MessageGroupId", body[:1])
	}
	assert.Equal(c, []string{"a1", "a2"}, bodies(c.receive(q, "MaxNumberOfMessages", 2)))
	assert.Equal(c, []string{"b1", "b2", "c1"}, bodies(c.receive(q, "MaxNumberOfMessages", 3)))
}

func longerRetention(c *caller) {
	const retention = "MessageRetentionPeriod"
	q := c.queue(retention, "3600")
	hoursLeft := func() (hours []float64) {
		for m, err := range c.node.Conn.Browse(c.Context(), q, client.Filter{}) {
			require.NoError(c, err)
			hours = append(hours, time.Until(m.ExpiresAt).Round(time.Hour).Hours())
		}
		return hours
	}
	c.send(q, "old")
	c.ok("SetQueueAttributes", on(q, "Attributes", attributes(retention, "36000")))
	c.send(q, "new")
	assert.Equal(c, []float64{10, 10}, hoursLeft())

	c.ok("SetQueueAttributes", on(q, "Attributes", attributes(retention, "7200")))
	c.send(q, "newest")
	assert.Equal(c, []float64{2, 10, 2}, hoursLeft())

	require.NoError(c, c.node.Conn.ChangeQueue(c.Context(), q, client.QueueChange{Named: api.AllSettings, Settings: client.QueueSettings{TTL: time.Minute, Fair: true}}))
	assert.Equal(c, "7200", c.attributes(q)[retention], "the minimum age counts")
}

func listsHavePages(c *caller) {
	prefix := newName()
	var want []string
	for i := range 4 {
		want = append(want, c.ok("CreateQueue", object{"QueueName": prefix + "." + strconv.Itoa(i)}).QueueURL)
	}
	first := c.ok("ListQueues", object{"QueueNamePrefix": prefix, "MaxResults": 2})
	second := c.ok("ListQueues", object{"QueueNamePrefix": prefix, "MaxResults": 2, "NextToken": first.NextToken})
	assert.Equal(c, [][]string{want[:2], want[2:]}, [][]string{first.QueueURLs, second.QueueURLs})
	assert.Empty(c, second.NextToken)
	assert.Subset(c, c.ok("ListQueues", object{}).QueueURLs, want)
	assert.Empty(c, c.ok("ListQueues", object{"QueueNamePrefix": "a b"}).QueueURLs)
	c.refused("InvalidParameterValue", "NextToken", "ListQueues", object{"NextToken": "?"})
	c.refused("InvalidParameterValue", "MaxResults", "ListQueues", object{"MaxResults": 1001})
}

func tagsAreKept(c *caller) {
	q, kept := c.queue(), attributes("<team> 字", `"shop"`, "empty", "")
	c.ok("TagQueue", on(q, "Tags", kept))
	c.ok("TagQueue", on(q, "Tags", attributes("old", "x")))
	c.ok("UntagQueue", on(q, "TagKeys", []string{"old", "missing"}))
	c.ok("SetQueueAttributes", on(q, "Attributes", attributes("VisibilityTimeout", "5")))
	many := attributes()
	for i := range 49 {
		many[strconv.Itoa(i)] = "x"
	}
	c.refused("InvalidParameterValue", "51 tags", "TagQueue", on(q, "Tags", many))
	c.refused("InvalidParameterValue", "128", "TagQueue", on(q, "Tags", attributes(strings.Repeat("k", 129), "")))
	assert.Equal(c, kept, c.ok("ListQueueTags", on(q)).Tags)
}

func purgeIncludesTaken(c *caller) {
	q := c.queue()
	c.send(q, "taken")
	m := c.one(q)
	c.send(q, "waiting")
	c.ok("PurgeQueue", on(q))
	assert.Equal(c, "0 0 0", c.counts(q))
	c.delete(q, m)
}

func notOffered(c *caller) {
	q := c.queue()
	c.refused("UnsupportedOperation", "AddPermission", "AddPermission", on(q, "Label", "x"))
	c.refused("InvalidAction", "Publish", "Publish", object{})
	c.refused("InvalidParameterValue", "Priority", "SendMessage", on(q, "MessageBody", "x", "Priority", 1))

	send := []byte("Action=SendMessage&MessageBody=x")
	for _, bad := range [][3]string{
		{http.MethodGet, "/123456789012/" + q, "UnsupportedOperation"},
		{http.MethodPost, "/123456789012/" + q + "?X-Amz-Signature=0", "UnsupportedOperation"},
		{http.MethodPost, "/queues/" + q + "/messages", "InvalidAddress"},
	} {
		assert.Equal(c, bad[2], c.do(bad[0], bad[1], http.Header{}, send).Code, bad[1])
	}
	assert.Equal(c, "AccessDenied", c.do(http.MethodPost, "/123456789012/"+q, http.Header{"Origin": {"https://example.org"}}, send).Code)
	assert.Equal(c, "0 0 0", c.counts(q))
	assert.Equal(c, http.StatusOK, c.do(http.MethodPost, "/123456789012/"+q, http.Header{}, send).Status)
	assert.Equal(c, "1 0 0", c.counts(q))
}

func optionsAreKept(c *caller) {
	q, conn, rules := c.queue(), c.node.Conn, client.QueueRules{Unique: true, UniqueReplace: true, DeadLetterTTLMs: 60_000, MinAgeMs: 5000}
	require.NoError(c, conn.ChangeQueue(c.Context(), q, client.QueueChange{OptionsChange: client.OptionsChange{SetRules: rules}}))
	_, err := conn.Schedules().Create(c.Context(), client.Schedule{Target: q, Name: "daily", Every: 24 * time.Hour})
	require.NoError(c, err)

	c.ok("CreateQueue", object{"QueueName": q})
	c.ok("SetQueueAttributes", on(q, "Attributes", attributes("VisibilityTimeout", "40", "RedrivePolicy", redrive(c.queue(), 3))))
	info, err := conn.Queue(c.Context(), q)
	require.NoError(c, err)
	assert.Equal(c, []any{40 * time.Second, rules}, []any{info.Settings.Lease, info.Rules})
	_, err = conn.Schedules().Get(c.Context(), q, "daily")
	assert.NoError(c, err)
}
