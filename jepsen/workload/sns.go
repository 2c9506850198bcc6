package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// SNS publishes to a standard topic and a FIFO topic through the API of Amazon SNS. Each topic has a queue with raw
// delivery and one with envelopes, which are used as in the workload SQS. A third queue is always full. Its filter
// matches only some publishes, so those are refused and must reach no queue. Meanwhile SNSChanges changes subscriptions.
type SNS struct {
	SQS
	changes *SNSChanges
}

const (
	snsStandard = "sns-events"
	snsFIFO     = "sns-events.fifo"
	snsFull     = "sns-full" // with the suffix of its topic

	snsAPIVersion   = "2010-03-31"
	snsShare        = sqsShare / 2 // each message has two copies
	snsRefusedEvery = 10           // messages of a group
)

var (
	snsTopics = []string{snsStandard, snsFIFO}
	snsQueues = []check.SQSQueue{
		{Name: "sns-raw", Dead: "sns-raw-dead", Topic: snsStandard},
		{Name: "sns-envelope", Dead: "sns-envelope-dead", Topic: snsStandard, Envelope: true},
		{Name: "sns-raw.fifo", Dead: "sns-raw-dead.fifo", Topic: snsFIFO, FIFO: true},
		{Name: "sns-envelope.fifo", Dead: "sns-envelope-dead.fifo", Topic: snsFIFO, FIFO: true, Envelope: true},
	}
)

func topicARN(topic string) string { return "arn:aws:sns:us-east-1:" + sqsAccount + ":" + topic }

// fullQueueOf returns the name of a topic's subscriber that is always full.
func fullQueueOf(topic string) string { return snsFull + strings.TrimPrefix(topic, snsStandard) }

func (w *SNS) Name() string { return "sns" }

func (w *SNS) Setup(ctx context.Context, e *Env) error {
	if err := w.setupQueues(ctx, e, w.Name(), snsQueues); err != nil {
		return err
	}
	for _, topic := range snsTopics {
		if err := w.createFull(ctx, fullQueueOf(topic)); err != nil {
			return err
		}
	}
	if err := w.subscribeAll(ctx); err != nil {
		return fmt.Errorf("subscribe: %w", err)
	}
	w.changes = NewSNSChanges(e)
	return w.changes.Prepare(ctx)
}

// createFull creates a queue that refuses every further message.
func (w *SNS) createFull(ctx context.Context, queue string) error {
	if err := w.create(ctx, queue, map[string]string{}); err != nil {
		return err
	}
	in := sqsInput{"QueueUrl": queueURL(queue), "MessageBody": "filler"}
	if isFIFO(queue) {
		in["MessageGroupId"], in["MessageDeduplicationId"] = "filler", "filler"
	}
	if err := w.nodes.call(ctx, 0, "SendMessage", in, &struct{}{}); err != nil {
		return err
	}
	conn, err := w.Dial(ctx, 0)
	if err != nil {
		return err
	}
	return errors.Join(conn.ChangeQueue(ctx, queue, client.QueueChange{Settings: client.QueueSettings{MaxMessages: 1}}), conn.Close())
}

// subscribeAll creates the topics and their subscriptions.
func (w *SNS) subscribeAll(ctx context.Context) (err error) {
	call := func(action string, form url.Values, attribute string, value any) {
		form.Set("Attributes.entry.1.key", attribute)
		form.Set("Attributes.entry.1.value", fmt.Sprint(value))
		if err == nil {
			err = w.nodes.call(ctx, 0, action, form, &struct{}{})
		}
	}
	subscription := func(topic, queue string) url.Values {
		return url.Values{"TopicArn": {topicARN(topic)}, "Protocol": {"sqs"}, "Endpoint": {queueARN(queue)}}
	}
	for _, topic := range snsTopics {
		call("CreateTopic", url.Values{"Name": {topic}}, "FifoTopic", isFIFO(topic))
		call("Subscribe", subscription(topic, fullQueueOf(topic)), "FilterPolicy", `{"to":["full"]}`)
	}
	for _, q := range snsQueues {
		call("Subscribe", subscription(q.Topic, q.Name), "RawMessageDelivery", !q.Envelope)
	}
	return err
}

func (w *SNS) Run(ctx context.Context, _ *Env) error {
	for _, topic := range snsTopics {
		w.startSenders(ctx, topic, snsShare)
	}
	for i, q := range snsQueues {
		w.startReceivers(q, i%sqsSettled, sqsSettled)
	}
	r := w.fork()
	w.producing.Go(func() { w.changes.Rounds(ctx, r, math.MaxInt, snsRoundPause) })
	w.producing.Wait()
	return w.err()
}

func (w *SNS) Drain(ctx context.Context, e *Env) error {
	return errors.Join(w.SQS.Drain(ctx, e), w.changes.Collect(ctx))
}

// Checkers has floors that the last seconds of an upgrade reach.
func (w *SNS) Checkers(scale float64) []check.Checker {
	return []check.Checker{check.SQS{Workload: w.Name(), Queues: snsQueues, Full: snsFull, MaxReceives: sqsMaxReceives, Floors: check.SQSFloors{
		Confirmed: floor(150, scale), Healed: floor(10, scale), Changes: floor(4, scale), DeadLetters: floor(4, scale), Refused: floor(8, scale),
	}}, check.SNSChanges{Workload: w.Name(), Changes: floor(6, scale), Overlaps: floor(2, scale), Arrivals: floor(2, scale)}}
}

// snsEntry returns the parameters of a publish. The first attempt at some messages is also for the full queue.
func snsEntry(kind history.Kind, key history.Key) sqsInput {
	in := sqsInput{"Message": sqsBody(key)}
	if kind == history.Publish && (key.Seq+uint64(key.Producer))%snsRefusedEvery == 1 {
		const attribute = "MessageAttributes.entry.1."
		maps.Copy(in, sqsInput{attribute + "Name": "to", attribute + "Value.DataType": "String", attribute + "Value.StringValue": "full"})
	}
	return in
}

// snsForm returns the parameters of Publish or PublishBatch in the Query protocol.
func snsForm(topic string, in sqsInput) url.Values {
	form := url.Values{"TopicArn": {topicARN(topic)}}
	add := func(prefix string, in sqsInput) {
		for name, value := range in {
			form.Set(prefix+name, fmt.Sprint(value))
		}
	}
	entries, batch := in["Entries"].([]sqsInput)
	if !batch {
		add("", in)
	}
	for i, e := range entries {
		add(fmt.Sprintf("PublishBatchRequestEntries.member.%d.", i+1), e)
	}
	return form
}

// unwrap returns the message in an envelope of the topic, and its MessageId. Of any other body it returns nothing.
func unwrap(topic, body string) (message, id string) {
	var e struct{ Type, MessageID, TopicARN, Message string }
	if json.Unmarshal([]byte(body), &e) != nil || e.Type != "Notification" || e.TopicARN != topicARN(topic) || e.MessageID == "" {
		return "", ""
	}
	return e.Message, e.MessageID
}
