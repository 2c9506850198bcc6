package doors

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sns/types"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// snsBeside returns a client of SNS with the endpoint, connections and keys of a client of SQS.
func snsBeside(queues *sqs.Client) *sns.Client {
	o := queues.Options()
	return sns.New(sns.Options{Region: o.Region, BaseEndpoint: o.BaseEndpoint, HTTPClient: o.HTTPClient, Credentials: o.Credentials})
}

// allRights adds a user who may do everything with queues and topics, and returns its keys.
func (s *site) allRights(t *testing.T) aws.Credentials {
	return s.awsKeys(t, s.cluster.AddUser(t, "shop", "--publish", ">", "--consume", ">", "--manage", ">"))
}

func subscribedTopic(t *testing.T, sdk *sns.Client, name, queue string) (topic, subscription *string) {
	created, err := sdk.CreateTopic(t.Context(), &sns.CreateTopicInput{Name: &name})
	require.NoError(t, err)
	subscribed, err := sdk.Subscribe(t.Context(), &sns.SubscribeInput{
		TopicArn: created.TopicArn, Protocol: new("sqs"), Endpoint: new("arn:aws:sqs:us-east-1:123456789012:" + queue),
	})
	require.NoError(t, err)
	return created.TopicArn, subscribed.SubscriptionArn
}

func TestSNSWithTheGoSDK(t *testing.T) {
	t.Parallel()
	s := startServers(t, true)
	queues := newSDK(t, s.api[0], s.ca, s.allRights(t))
	sdk, ctx := snsBeside(queues), t.Context()
	url := createQueue(t, queues, "billing", nil)
	topic, subscription := subscribedTopic(t, sdk, "orders", "billing")
	receive := func(t *testing.T) string {
		got, err := queues.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: &url, WaitTimeSeconds: 20})
		require.NoError(t, err)
		require.Len(t, got.Messages, 1)
		_, err = queues.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: &url, ReceiptHandle: got.Messages[0].ReceiptHandle})
		require.NoError(t, err)
		return *got.Messages[0].Body
	}
	const text = "a <table> & ä"

	t.Run("lists", func(t *testing.T) {
		topics, err := sdk.ListTopics(ctx, nil)
		require.NoError(t, err)
		assert.Equal(t, []types.Topic{{TopicArn: topic}}, topics.Topics)
		assert.Nil(t, topics.NextToken)
		want := []types.Subscription{{
			TopicArn: topic, SubscriptionArn: subscription, Owner: new("123456789012"),
			Protocol: new("sqs"), Endpoint: new("arn:aws:sqs:us-east-1:123456789012:billing"),
		}}
		all, err := sdk.ListSubscriptions(ctx, nil)
		require.NoError(t, err)
		assert.Equal(t, want, all.Subscriptions)
		own, err := sdk.ListSubscriptionsByTopic(ctx, &sns.ListSubscriptionsByTopicInput{TopicArn: topic})
		require.NoError(t, err)
		assert.Equal(t, want, own.Subscriptions)
	})

	t.Run("attributes and tags of a topic", func(t *testing.T) {
		_, err := sdk.SetTopicAttributes(ctx, &sns.SetTopicAttributesInput{TopicArn: topic, AttributeName: new("DisplayName"), AttributeValue: new(text)})
		require.NoError(t, err)
		got, err := sdk.GetTopicAttributes(ctx, &sns.GetTopicAttributesInput{TopicArn: topic})
		require.NoError(t, err)
		assert.Subset(t, got.Attributes, map[string]string{"DisplayName": text, "SubscriptionsConfirmed": "1"})

		tags := []types.Tag{{Key: new("stage"), Value: new("test")}, {Key: new("team"), Value: new("shop")}}
		_, err = sdk.TagResource(ctx, &sns.TagResourceInput{ResourceArn: topic, Tags: tags})
		require.NoError(t, err)
		_, err = sdk.UntagResource(ctx, &sns.UntagResourceInput{ResourceArn: topic, TagKeys: []string{"stage"}})
		require.NoError(t, err)
		left, err := sdk.ListTagsForResource(ctx, &sns.ListTagsForResourceInput{ResourceArn: topic})
		require.NoError(t, err)
		assert.Equal(t, tags[1:], left.Tags)
	})

	t.Run("a message arrives in its envelope", func(t *testing.T) {
		sent, err := sdk.Publish(ctx, &sns.PublishInput{TopicArn: topic, Subject: new("new"), Message: new(text)})
		require.NoError(t, err)
		var envelope map[string]any
		require.NoError(t, json.Unmarshal([]byte(receive(t)), &envelope))
		assert.Subset(t, envelope, map[string]any{"MessageId": *sent.MessageId, "TopicArn": *topic, "Subject": "new", "Message": text})
	})

	t.Run("a batch arrives raw and filtered", func(t *testing.T) {
		attributes := map[string]string{"RawMessageDelivery": "true", "FilterPolicy": `{"kind":["paid"]}`}
		for name, value := range attributes {
			_, err := sdk.SetSubscriptionAttributes(ctx, &sns.SetSubscriptionAttributesInput{SubscriptionArn: subscription, AttributeName: &name, AttributeValue: &value})
			require.NoError(t, err)
		}
		got, err := sdk.GetSubscriptionAttributes(ctx, &sns.GetSubscriptionAttributesInput{SubscriptionArn: subscription})
		require.NoError(t, err)
		assert.Subset(t, got.Attributes, attributes)

		paid := map[string]types.MessageAttributeValue{"kind": {DataType: new("String"), StringValue: new("paid")}}
		sent, err := sdk.PublishBatch(ctx, &sns.PublishBatchInput{TopicArn: topic, PublishBatchRequestEntries: []types.PublishBatchRequestEntry{
			{Id: new("unpaid"), Message: new("x")},
			{Id: new("paid"), Message: new(text), MessageAttributes: paid},
			{Id: new("bad"), Message: new("no JSON"), MessageStructure: new("json")},
		}})
		require.NoError(t, err)
		assert.Len(t, sent.Successful, 2)
		require.Len(t, sent.Failed, 1)
		assert.Equal(t, []any{"bad", "InvalidParameter", true}, []any{*sent.Failed[0].Id, *sent.Failed[0].Code, sent.Failed[0].SenderFault})
		assert.Equal(t, text, receive(t))
		s.awaitMessages(t, "billing", 0)
	})

	t.Run("errors have their types", func(t *testing.T) {
		_, err := sdk.Subscribe(ctx, &sns.SubscribeInput{TopicArn: topic, Protocol: new("email"), Endpoint: new("shop@example.com")})
		assert.ErrorAs(t, err, new(*types.InvalidParameterException))
		_, err = sdk.ListTagsForResource(ctx, &sns.ListTagsForResourceInput{ResourceArn: new(*topic + "-missing")})
		assert.ErrorAs(t, err, new(*types.ResourceNotFoundException))
		reader := s.awsKeys(t, s.cluster.AddUser(t, "reader", "--consume", "orders"))
		_, err = snsBeside(newSDK(t, s.api[1], s.ca, reader)).Publish(ctx, &sns.PublishInput{TopicArn: topic, Message: new("x")})
		assert.ErrorAs(t, err, new(*types.AuthorizationErrorException))

		batch := func(n int, id, message string) error {
			entries := slices.Repeat([]types.PublishBatchRequestEntry{{Id: &id, Message: &message}}, n)
			_, err := sdk.PublishBatch(ctx, &sns.PublishBatchInput{TopicArn: topic, PublishBatchRequestEntries: entries})
			return err
		}
		assert.ErrorAs(t, batch(0, "a", "x"), new(*types.EmptyBatchRequestException))
		assert.ErrorAs(t, batch(2, "a", "x"), new(*types.BatchEntryIdsNotDistinctException))
		assert.ErrorAs(t, batch(11, "a", "x"), new(*types.TooManyEntriesInBatchRequestException))
		assert.ErrorAs(t, batch(1, "a b", "x"), new(*types.InvalidBatchEntryIdException))
		assert.ErrorAs(t, batch(1, "a", strings.Repeat("x", 256<<10+1)), new(*types.BatchRequestTooLongException))
	})

	t.Run("the SDK repeats a publish that a full queue has refused", func(t *testing.T) {
		require.NoError(t, s.admin.CreateQueue(ctx, "small", client.QueueSettings{MaxMessages: 1}))
		s.publish(t, "small", "fills the queue")
		alerts, _ := subscribedTopic(t, sdk, "alerts", "small")
		var statuses []int
		makeRoom := smithyhttp.ClientDoFunc(func(r *http.Request) (*http.Response, error) {
			if len(statuses) == 1 {
				_, err := queues.PurgeQueue(ctx, &sqs.PurgeQueueInput{QueueUrl: new(s.api[0] + "/123456789012/small")})
				require.NoError(t, err)
			}
			response, err := sdk.Options().HTTPClient.Do(r)
			require.NoError(t, err)
			statuses = append(statuses, response.StatusCode)
			return response, nil
		})
		_, err := sdk.Publish(ctx, &sns.PublishInput{TopicArn: alerts, Message: new("x")}, func(o *sns.Options) { o.HTTPClient = makeRoom })
		require.NoError(t, err)
		assert.Equal(t, []int{http.StatusTooManyRequests, http.StatusOK}, statuses)
		s.awaitMessages(t, "small", 1)

		_, err = sdk.Publish(ctx, &sns.PublishInput{TopicArn: alerts, Message: new("x")}, func(o *sns.Options) { o.Retryer = aws.NopRetryer{} })
		assert.ErrorContains(t, err, "api error Throttling:")
		assert.ErrorContains(t, err, "small")
	})

	t.Run("what is deleted is not found", func(t *testing.T) {
		_, err := sdk.Unsubscribe(ctx, &sns.UnsubscribeInput{SubscriptionArn: subscription})
		require.NoError(t, err)
		_, err = sdk.GetSubscriptionAttributes(ctx, &sns.GetSubscriptionAttributesInput{SubscriptionArn: subscription})
		assert.ErrorAs(t, err, new(*types.NotFoundException))
		_, err = sdk.DeleteTopic(ctx, &sns.DeleteTopicInput{TopicArn: topic})
		require.NoError(t, err)
		_, err = sdk.Publish(ctx, &sns.PublishInput{TopicArn: topic, Message: new("x")})
		assert.ErrorAs(t, err, new(*types.NotFoundException))
	})
}

func TestSNSExampleLosesNoOrderWithTheLeader(t *testing.T) {
	t.Parallel()
	s := startServers(t, true)
	keys, leader := s.allRights(t), s.cluster.SettledLeader(t, s.admin)
	endpoint, _ := balance(t, s.api...)
	example := start(t, []string{
		"AWS_ENDPOINT_URL=" + endpoint, "AWS_CA_BUNDLE=" + s.ca, "AWS_DEFAULT_REGION=eu-west-1",
		"AWS_ACCESS_KEY_ID=" + keys.AccessKeyID, "AWS_SECRET_ACCESS_KEY=" + keys.SecretAccessKey,
	}, python, examples+"sns_orders.py", "500")
	example.await(t, "placed 100 orders")
	require.NoError(t, leader.Kill())
	require.NotContains(t, example.output(), "placed 500 orders", "too late")
	example.await(t, "placed 500 orders")
	require.NoError(t, example.wait(t))
	assert.Contains(t, example.output(), `payment: 480 orders, 0 missing, 0 unexpected
declined: 20 orders, 0 missing, 0 unexpected
review: 100 orders, 0 missing, 0 unexpected
archive: 500 orders, 0 missing, 0 unexpected
`)

	for q, err := range s.admin.Queues(t.Context(), "") {
		require.NoError(t, err)
		assert.Fail(t, "a queue is left", q.Name)
	}
	topics, err := snsBeside(newSDK(t, endpoint, s.ca, keys)).ListTopics(t.Context(), nil)
	require.NoError(t, err)
	assert.Empty(t, topics.Topics)
}
