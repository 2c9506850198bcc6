package sqs_test

import (
	"encoding/json"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

// snsAnswer has the results of all actions of SNS, and errors.
type snsAnswer struct {
	Status int
	Error  struct{ Code, Message string }
	Result struct {
		TopicArn, SubscriptionArn, MessageId, SequenceNumber, NextToken string

		Topics     []string `xml:"Topics>member>TopicArn"`
		Endpoints  []string `xml:"Subscriptions>member>Endpoint"`
		Keys       []string `xml:"Attributes>entry>key"`
		Values     []string `xml:"Attributes>entry>value"`
		Tags       []tag    `xml:"Tags>member"`
		Successful []string `xml:"Successful>member>Id"`
		Failed     []struct {
			Id, Code    string
			SenderFault bool
		} `xml:"Failed>member"`
	}
}

type tag struct{ Key, Value string }

func (a snsAnswer) attribute(name string) string {
	if i := slices.Index(a.Result.Keys, name); i >= 0 {
		return a.Result.Values[i]
	}
	return "missing"
}

// sns calls an action with names and values that take turns.
func (c *caller) sns(action string, parameters ...string) (a snsAnswer) {
	c.Helper()
	values := url.Values{"Action": {action}, "Version": {"2010-03-31"}}
	for pair := range slices.Chunk(parameters, 2) {
		values.Set(pair[0], pair[1])
	}
	body := values.Encode()
	r, err := http.NewRequest(http.MethodPost, c.node.URL, strings.NewReader(body))
	require.NoError(c, err)
	r.Header.Set("X-Amzn-Trace-Id", "Root=1")
	signer := *c
	signer.service = "sns"
	signer.sign(r, []byte(body))
	response, err := c.node.Client.Do(r)
	require.NoError(c, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(c, err)
	require.NoError(c, xml.Unmarshal([]byte(strings.ReplaceAll(string(text), action+"Result>", "Result>")), &a), "%.300s", text)
	a.Status = response.StatusCode
	return a
}

func (c *caller) snsOK(action string, parameters ...string) snsAnswer {
	c.Helper()
	a := c.sns(action, parameters...)
	require.Equal(c, http.StatusOK, a.Status, "%s: %+v", action, a.Error)
	return a
}

func (c *caller) snsRefused(code, names, action string, parameters ...string) {
	c.Helper()
	a := c.sns(action, parameters...)
	assert.Equal(c, code, a.Error.Code, "%s %.200q: %s", action, parameters, a.Error.Message)
	assert.Contains(c, a.Error.Message, names)
}

// entries returns the parameters for attributes, whose names and values take turns.
func entries(list ...string) (parameters []string) {
	for i := 0; i < len(list); i += 2 {
		prefix := fmt.Sprint("Attributes.entry.", i/2+1)
		parameters = append(parameters, prefix+".key", list[i], prefix+".value", list[i+1])
	}
	return parameters
}

// topic creates a topic, and returns its ARN.
func (c *caller) topic(attributes ...string) string {
	c.Helper()
	name := newName()
	if slices.Contains(attributes, "FifoTopic") {
		name += ".fifo"
	}
	return c.snsOK("CreateTopic", append(entries(attributes...), "Name", name)...).Result.TopicArn
}

func nameOf(topic string) string { return strings.Split(topic, ":")[5] }

func subscription(topic, queue string, attributes ...string) []string {
	return append(entries(attributes...), "TopicArn", topic, "Protocol", "sqs", "Endpoint", arn(queue))
}

func (c *caller) subscribe(topic, queue string, attributes ...string) string {
	c.Helper()
	return c.snsOK("Subscribe", subscription(topic, queue, attributes...)...).Result.SubscriptionArn
}

// subscriber returns a new queue with a raw subscription.
func (c *caller) subscriber(topic string, attributes ...string) string {
	c.Helper()
	var fifo []string
	if strings.HasSuffix(topic, ".fifo") {
		fifo = []string{"FifoQueue", "true"}
	}
	queue := c.queue(fifo...)
	c.subscribe(topic, queue, append([]string{"RawMessageDelivery", "True"}, attributes...)...)
	return queue
}

func (c *caller) publish(topic, message string, more ...string) snsAnswer {
	c.Helper()
	return c.snsOK("Publish", append(more, "TopicArn", topic, "Message", message)...)
}

// typed returns the parameters of the n-th attribute of a message.
func typed(n int, name, dataType, value string) []string {
	prefix, field := fmt.Sprint("MessageAttributes.entry.", n), ".Value.StringValue"
	if dataType == "Binary" {
		field = ".Value.BinaryValue"
	}
	return []string{prefix + ".Name", name, prefix + ".Value.DataType", dataType, prefix + field, value}
}

// batch returns the parameters of a batch. Each entry has names and values that take turns, and its number as its Id.
func batch(topic string, list ...[]string) []string {
	parameters := []string{"TopicArn", topic}
	for i, entry := range list {
		prefix := fmt.Sprint("PublishBatchRequestEntries.member.", i+1, ".")
		parameters = append(parameters, prefix+"Id", fmt.Sprint(i+1))
		for pair := range slices.Chunk(entry, 2) {
			parameters = append(parameters, prefix+pair[0], pair[1])
		}
	}
	return parameters
}

// onOneNode runs the tests at the same time against one node.
func onOneNode(t *testing.T, tests map[string]func(c *caller)) {
	t.Parallel()
	node := doortest.Start(t)
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(&caller{T: t, node: node, keyID: "dummy", secret: "dummy"})
		})
	}
}

func decodeJSON(t require.TestingT, text string) (o object) {
	require.NoError(t, json.Unmarshal([]byte(text), &o), "%.200s", text)
	return o
}
