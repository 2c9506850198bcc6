package sqs_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	checker "github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/workload"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestConcurrentChangesOfSubscriptionsFitTheModel(t *testing.T) {
	t.Parallel()
	const seed = 1
	nodes, rounds := doortest.StartCluster(t, false, nil, nil, nil), 400
	if testing.Short() {
		rounds = 60
	}
	e := &workload.Env{Recorder: history.NewRecorder(), Rand: rand.New(rand.NewPCG(seed, 0)),
		Dial: func(_ context.Context, i int, opts ...client.Option) (*client.Conn, error) {
			return nodes[i%len(nodes)].Connect(opts...), nil
		},
		DialSQS: func(ctx context.Context, i int) (net.Conn, error) {
			u, err := url.Parse(nodes[i%len(nodes)].URL)
			if err != nil {
				return nil, err
			}
			return new(net.Dialer).DialContext(ctx, "tcp", u.Host)
		},
	}
	w := workload.NewSNSChanges(e)
	require.NoError(t, w.Prepare(t.Context()))
	w.Rounds(t.Context(), e.Rand, rounds, 0)
	require.NoError(t, w.Collect(t.Context()))
	floor := int64(rounds / 10)
	v := checker.SNSChanges{Changes: floor, Overlaps: floor, Arrivals: floor}.Check(&history.Run{Ops: e.Recorder.Ops(), Drained: 1})
	require.Empty(t, v.Found, "%v", v)
	t.Log(v)
}

// dropped returns the number of messages that a topic has dropped, by reason.
func (c *caller) dropped(topic string) map[api.DropReason]uint64 {
	drops, err := c.node.Conn.Drops(c.Context(), "")
	require.NoError(c, err)
	all := map[api.DropReason]uint64{}
	for _, d := range drops {
		if d.Name == nameOf(topic) {
			all[d.Reason] = d.Messages
		}
	}
	return all
}

func (c *caller) createQueue(name string, list ...string) {
	c.Helper()
	c.ok("CreateQueue", object{"QueueName": name, "Attributes": attributes(list...)})
}

func TestSubscriptionsWithoutAQueue(t *testing.T) {
	onOneNode(t, map[string]func(c *caller){
		"a subscription precedes and outlives its queue": func(c *caller) {
			topic, queue := c.topic(), newName()
			other := c.subscriber(topic)
			c.subscribe(topic, queue, "RawMessageDelivery", "true")
			for i, delay := range []string{"900", "0"} {
				c.publish(topic, "missed")
				require.Equal(c, map[api.DropReason]uint64{api.DropNoQueue: uint64(i + 1)}, c.dropped(topic))
				c.createQueue(queue, "DelaySeconds", delay)
				c.publish(topic, "stored")
				a := c.attributes(queue)
				require.Equal(c, fmt.Sprint(i, 1-i), a["ApproximateNumberOfMessages"]+" "+a["ApproximateNumberOfMessagesDelayed"])
				c.ok("DeleteQueue", on(queue))
			}
			require.Len(c, c.receive(other), 4)
			require.Len(c, c.snsOK("ListSubscriptionsByTopic", "TopicArn", topic).Result.Endpoints, 2)
		},
		"Subscribe replaces the subscription of a deleted queue once": func(c *caller) {
			topic := c.topic()
			queue := c.subscriber(topic, "FilterPolicy", `{"a":["never"]}`)
			c.ok("DeleteQueue", on(queue))
			c.createQueue(queue)
			s := c.subscribe(topic, queue)
			require.Equal(c, "missing", c.snsOK("GetSubscriptionAttributes", "SubscriptionArn", s).attribute("FilterPolicy"))
			c.snsRefused("InvalidParameter", "different attributes", "Subscribe", subscription(topic, queue, "RawMessageDelivery", "true")...)
			c.publish(topic, "wrapped")
			require.Equal(c, "wrapped", decodeJSON(c, c.one(queue).Body)["Message"])
		},
		"the queue of the RedrivePolicy gets the messages meanwhile": func(c *caller) {
			topic, dead := c.topic(), c.queue()
			queue := c.subscriber(topic, "RedrivePolicy", `{"deadLetterTargetArn": "`+arn(dead)+`"}`)
			c.snsRefused("InvalidParameter", "invalid arn", "Subscribe", subscription(topic, dead, "RedrivePolicy", `{"deadLetterTargetArn": "dead"}`)...)
			c.publish(topic, "before")
			c.ok("DeleteQueue", on(queue))
			c.publish(topic, "meanwhile")
			require.Equal(c, []string{"meanwhile"}, bodies(c.receive(dead)))
			require.Empty(c, c.dropped(topic))
		},
	})
}

func TestTheStatusNamesSubscriptionsWithoutAQueue(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	c := as(t, node, access.User{Name: "root", Admin: true})
	guest := node.Connect(client.WithCredentials(node.Credentials(node.AddUser(&access.User{Name: "guest"}))))
	await := func(conn *client.Conn, want ...string) {
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			info, err := conn.Cluster(c.Context())
			require.NoError(t, err)
			var problems []string
			for _, w := range info.Warnings {
				if w.Kind == snstopic.WarningNoQueue {
					problems = append(problems, w.Problem)
				}
			}
			require.Equal(t, want, problems)
		}, time.Minute, 20*time.Millisecond)
	}
	topic := c.topic()
	c.subscribe(topic, "later")
	await(node.Conn, snstopic.NoQueue+". Topic "+nameOf(topic)+", queue later")
	await(guest, snstopic.NoQueue)
	c.createQueue("later")
	await(node.Conn)
}

func TestARedrivePolicyOfASubscriptionNeedsTheRightOnItsQueue(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	topic := as(t, node, access.User{Name: "root", Admin: true}).topic()
	user := as(t, node, access.User{Name: "shop", Consume: []string{">"}, Manage: []string{"own"}, Publish: []string{"own", "dead"}})
	s := user.subscribe(topic, "own", "RedrivePolicy", redrive("dead", 1))
	user.snsRefused("AuthorizationError", "publish", "SetSubscriptionAttributes", "SubscriptionArn", s, "AttributeName", "RedrivePolicy", "AttributeValue", redrive("payments", 1))
}

func TestErrorsOfSNSBeginWithAmazonsWords(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t)}
	topic, fifo := c.topic(), c.topic("FifoTopic", "true")
	queue := c.subscriber(topic)
	subscribe := func(queue string, attributes ...string) []string {
		return append([]string{"Subscribe"}, subscription(topic, queue, attributes...)...)
	}
	const invalid = "Invalid parameter: "
	for words, call := range map[string][]string{
		invalid + "Tags Reason: Topic already exists with different tags":                    {"CreateTopic", "Name", nameOf(topic), "Tags.member.1.Key", "a", "Tags.member.1.Value", "1"},
		invalid + "Attributes Reason: Topic already exists with different attributes":        append([]string{"CreateTopic", "Name", nameOf(topic)}, entries("DisplayName", "x")...),
		invalid + "Attributes Reason: Subscription already exists with different attributes": subscribe(queue, "RawMessageDelivery", "false"),
		invalid + "Attributes Reason: RawMessageDelivery: ":                                  subscribe(queue, "RawMessageDelivery", "perhaps"),

		invalid + "Topic Name":                               {"CreateTopic", "Name", "a b"},
		invalid + "TopicArn Reason: ":                        {"GetTopicAttributes", "TopicArn", "orders"},
		invalid + "Empty message":                            {"Publish", "TopicArn", topic},
		invalid + "Message too long":                         {"Publish", "TopicArn", topic, "Message", strings.Repeat("x", 300<<10)},
		invalid + "The MessageGroupId parameter is required": {"Publish", "TopicArn", fifo, "Message", "x"},

		"Topic does not exist":        {"GetTopicAttributes", "TopicArn", topic + "x"},
		"Subscription does not exist": {"GetSubscriptionAttributes", "SubscriptionArn", topic + ":x"},
	} {
		assert.Regexp(t, "^"+words, c.sns(call[0], call[1:]...).Error.Message)
	}
}

func TestSubscriptionsChangeDuringAnUpgrade(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--machine-version", "10")}
	topic, queue := c.topic(), c.queue()
	c.snsRefused("InvalidParameter", "finish the upgrade", "Subscribe", subscription(topic, "missing")...)
	s := c.subscribe(topic, queue)
	require.Equal(t, s, c.subscribe(topic, queue))
	c.snsOK("SetSubscriptionAttributes", "SubscriptionArn", s, "AttributeName", "RawMessageDelivery", "AttributeValue", "true")
	c.publish(topic, "raw")
	require.Equal(t, []string{"raw"}, bodies(c.receive(queue)))
	c.snsOK("Unsubscribe", "SubscriptionArn", s)
	e, err := c.node.Conn.Exchange(t.Context(), nameOf(topic))
	require.NoError(t, err)
	require.Zero(t, e.Bindings)
}
