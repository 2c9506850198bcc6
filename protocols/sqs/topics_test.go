package sqs_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestTopicsAndSubscriptions(t *testing.T) {
	onOneNode(t, map[string]func(c *caller){
		"creating, subscribing and deleting can be repeated": func(c *caller) {
			topic, queue := c.topic("DisplayName", "Orders"), c.queue()
			require.Equal(c, topic, c.snsOK("CreateTopic", append(entries("FifoTopic", "false"), "Name", nameOf(topic))...).Result.TopicArn)
			c.snsRefused("InvalidParameter", "DisplayName", "CreateTopic", append(entries("DisplayName", "Other"), "Name", nameOf(topic))...)
			s := c.subscribe(topic, queue, "FilterPolicy", `{"a":[1]}`)
			require.Equal(c, s, c.subscribe(topic, queue, "FilterPolicy", `{ "a": [1] }`, "RawMessageDelivery", "false"))
			c.snsRefused("InvalidParameter", "exists", "Subscribe", subscription(topic, queue, "RawMessageDelivery", "true")...)
			require.Equal(c, []string{arn(queue)}, c.snsOK("ListSubscriptionsByTopic", "TopicArn", topic).Result.Endpoints)
			for range 2 {
				c.snsOK("Unsubscribe", "SubscriptionArn", s)
			}
			c.snsRefused("NotFound", "no subscription", "GetSubscriptionAttributes", "SubscriptionArn", s)
			for range 2 {
				c.snsOK("DeleteTopic", "TopicArn", topic)
			}
			c.snsOK("Unsubscribe", "SubscriptionArn", s)
			c.snsRefused("NotFound", nameOf(topic), "Publish", "TopicArn", topic, "Message", "x")
		},
		"attributes and tags change, and text stays text": func(c *caller) {
			const text = `<b>&"é"</b>`
			topic := c.topic("FifoTopic", "true")
			c.snsOK("SetTopicAttributes", "TopicArn", topic, "AttributeName", "DisplayName", "AttributeValue", text)
			c.snsOK("SetTopicAttributes", "TopicArn", topic, "AttributeName", "ContentBasedDeduplication", "AttributeValue", "True")
			c.snsOK("SetTopicAttributes", "TopicArn", topic, "AttributeName", "SQSSuccessFeedbackSampleRate", "AttributeValue", "0") // as Terraform does
			a := c.snsOK("GetTopicAttributes", "TopicArn", topic)
			require.Equal(c, []string{text, "true", "true"}, []string{a.attribute("DisplayName"), a.attribute("ContentBasedDeduplication"), a.attribute("FifoTopic")})
			require.NotEmpty(c, decodeJSON(c, a.attribute("Policy")))
			c.snsOK("SetTopicAttributes", "TopicArn", topic, "AttributeName", "DisplayName")
			require.Empty(c, c.snsOK("GetTopicAttributes", "TopicArn", topic).attribute("DisplayName"))

			c.snsOK("TagResource", "ResourceArn", topic, "Tags.member.1.Key", "a", "Tags.member.1.Value", "", "Tags.member.2.Key", text, "Tags.member.2.Value", text,
				"Tags.member.3.Key", "gone", "Tags.member.3.Value", "1")
			c.snsOK("UntagResource", "ResourceArn", topic, "TagKeys.member.1", "gone", "TagKeys.member.2", "never")
			require.Equal(c, []tag{{text, text}, {"a", ""}}, c.snsOK("ListTagsForResource", "ResourceArn", topic).Result.Tags)
			c.snsRefused("ResourceNotFound", "does not exist", "ListTagsForResource", "ResourceArn", strings.Replace(topic, ".fifo", "", 1))
		},
		"a large filter and all 50 tags fit": func(c *caller) {
			var values, tags []string
			for i := range 150 {
				values = append(values, fmt.Sprintf("%0200d", i))
			}
			topic := c.topic()
			for i, value := range values[:50] {
				tags = append(tags, fmt.Sprint("Tags.member.", i+1, ".Key"), value[100:], fmt.Sprint("Tags.member.", i+1, ".Value"), value)
			}
			c.snsOK("TagResource", append(tags, "ResourceArn", topic)...)
			require.Len(c, c.snsOK("ListTagsForResource", "ResourceArn", topic).Result.Tags, 50)
			c.snsOK("CreateTopic", append(tags, "Name", newName())...)

			queue := c.queue()
			s := c.subscribe(topic, queue, "FilterPolicy", `{"tenant":["`+strings.Join(values, `","`)+`"]}`)
			c.snsOK("SetSubscriptionAttributes", "SubscriptionArn", s, "AttributeName", "RawMessageDelivery", "AttributeValue", "true")
			c.publish(topic, "wanted", typed(1, "tenant", "String", values[149])...)
			c.publish(topic, "other", typed(1, "tenant", "String", "other")...)
			require.Equal(c, []string{"wanted"}, bodies(c.receive(queue)))
			c.snsOK("Unsubscribe", "SubscriptionArn", s)
			require.Empty(c, c.snsOK("ListSubscriptionsByTopic", "TopicArn", topic).Result.Endpoints)
		},
		"a change leaves one binding": func(c *caller) {
			topic, queue := c.topic(), c.queue()
			s := c.subscribe(topic, queue)
			set := func(name, value string) []string {
				return []string{"SubscriptionArn", s, "AttributeName", name, "AttributeValue", value}
			}
			c.snsRefused("InvalidParameter", "MessageBody", "SetSubscriptionAttributes", set("FilterPolicy", `{"a":{"b":[1]}}`)...)
			c.snsOK("SetSubscriptionAttributes", set("FilterPolicyScope", "MessageBody")...)
			c.snsOK("SetSubscriptionAttributes", set("FilterPolicy", `{"a":{"b":[1]}}`)...)
			c.snsRefused("InvalidParameter", "MessageBody", "SetSubscriptionAttributes", set("FilterPolicyScope", "MessageAttributes")...)
			require.Equal(c, `{"a":{"b":[1]}}`, c.snsOK("GetSubscriptionAttributes", "SubscriptionArn", s).attribute("FilterPolicy"))
			c.snsOK("SetSubscriptionAttributes", set("FilterPolicy", "")...)
			require.Equal(c, "missing", c.snsOK("GetSubscriptionAttributes", "SubscriptionArn", s).attribute("FilterPolicy"))
			e, err := c.node.Conn.Exchange(c.Context(), nameOf(topic))
			require.NoError(c, err)
			require.Equal(c, 1, e.Bindings)
			for b, err := range c.node.Conn.Bindings(c.Context(), client.BindingFilter{Source: e.Name}) {
				require.NoError(c, err)
				require.EqualValues(c, 4, snstopic.RevisionOf(b.Arguments))
			}
		},
		"the rest is refused by name": func(c *caller) {
			topic, queue, exchange := c.topic(), c.queue(), newName()
			_, err := c.node.Conn.CreateExchange(c.Context(), exchange, client.Exchange{})
			require.NoError(c, err)
			create := func(name string, attributes ...string) []string { return append(entries(attributes...), "Name", name) }
			for cause, parameters := range map[string][]string{
				"no topic of SNS": create(exchange), "1 to 196": create(strings.Repeat("x", 197)), "unlike": create("a.b"),
				"FifoTopic": create("a.fifo"), "only a FIFO topic": create("a", "ContentBasedDeduplication", "true"),
				"KmsMasterKeyId": create("a", "KmsMasterKeyId", "key"),
				"Effect Allow":   create("a", "Policy", `{"Statement":{"Effect":"Deny"}}`), `"Other"`: create("a", "Other", "1"),
				"at most 32768":        create("a", "DeliveryPolicy", `{"a":"`+strings.Repeat("x", 33000)+`"}`),
				"delivery logs":        create("a", "SQSFailureFeedbackRoleArn", "arn"),
				"DataProtectionPolicy": {"Name", "a", "DataProtectionPolicy", "{}"},
			} {
				c.snsRefused("InvalidParameter", cause, "CreateTopic", parameters...)
			}
			for cause, parameters := range map[string][]string{
				`"http"`:               append(subscription(topic, queue), "Protocol", "http"),
				"only to a FIFO topic": subscription(topic, c.queue("FifoQueue", "true")), "QueueArn": append(subscription(topic, queue), "Endpoint", c.url(queue)),
				`"regex"`: subscription(topic, queue, "FilterPolicy", `{"a":[{"regex":"x"}]}`), `"SubscriptionRoleArn"`: subscription(topic, queue, "SubscriptionRoleArn", "arn"),
				"TopicArn Reason: it must be": subscription("orders", queue),
			} {
				c.snsRefused("InvalidParameter", cause, "Subscribe", parameters...)
			}
			c.snsRefused("InvalidAction", "ConfirmSubscription", "ConfirmSubscription")
			c.snsRefused("InvalidParameter", "ferry user grant", "AddPermission")
			other := strings.Replace(topic, nameOf(topic), exchange, 1)
			c.snsRefused("NotFound", "no topic of SNS", "Publish", "TopicArn", other, "Message", "x")
			c.snsOK("DeleteTopic", "TopicArn", other)
			_, err = c.node.Conn.Exchange(c.Context(), exchange)
			require.NoError(c, err, "DeleteTopic deletes only topics")
		},
	})
}

func TestTheListsOfSNSHavePagesOf100(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--aws-account", "000000000000")}
	first, queue := c.topic(), c.queue()
	require.Equal(t, "arn:aws:sns:eu-west-1:000000000000:"+nameOf(first), first)
	require.Equal(t, "arn:aws:sqs:us-east-1:000000000000:"+queue, c.attributes(queue)["QueueArn"])
	for range 101 {
		c.subscriber(first)
		c.subscribe(c.topic(), queue)
	}
	for action, want := range map[string][]int{"ListTopics": {100, 2}, "ListSubscriptions": {100, 100, 2}, "ListSubscriptionsByTopic": {100, 1}} {
		var sizes []int
		var topic []string
		if action == "ListSubscriptionsByTopic" {
			topic = []string{"TopicArn", first}
		}
		for token := ""; token != "" || sizes == nil; {
			r := c.snsOK(action, append(topic, "NextToken", token)...).Result
			sizes, token = append(sizes, len(r.Topics)+len(r.Endpoints)), r.NextToken
		}
		require.Equal(t, want, sizes, action)
		c.snsRefused("InvalidParameter", "NextToken", action, append(topic, "NextToken", "!")...)
	}
}

func TestTheRightsOfSNS(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	admin := as(t, node, access.User{Name: "root", Admin: true})
	topic, first, second := admin.topic(), admin.queue(), admin.queue()
	name := []string{nameOf(topic)}
	team := func(user, queue string) access.User {
		return access.User{Name: user, Consume: append([]string{queue}, name...), Manage: []string{queue}, Publish: []string{queue}}
	}
	publisher, a, b := as(t, node, access.User{Name: "shop", Publish: name}), as(t, node, team("a", first)), as(t, node, team("b", second))
	ofA := a.subscribe(topic, first, "RawMessageDelivery", "true")
	b.subscribe(topic, second, "RawMessageDelivery", "true")

	require.Equal(t, topic, publisher.snsOK("CreateTopic", "Name", name[0]).Result.TopicArn, "a publisher can look up the ARN")
	require.Empty(t, publisher.snsOK("ListSubscriptionsByTopic", "TopicArn", topic).Result.Endpoints)
	for c, actions := range map[*caller][][]string{
		publisher: {{"DeleteTopic", "TopicArn", topic}, {"CreateTopic", "Name", "new"}, {"TagResource", "ResourceArn", topic},
			{"SetTopicAttributes", "TopicArn", topic, "AttributeName", "DisplayName", "AttributeValue", "x"}},
		a: {{"Publish", "TopicArn", topic, "Message", "x"}, append([]string{"Subscribe"}, subscription(topic, second)...)},
	} {
		for _, call := range actions {
			got := c.sns(call[0], call[1:]...)
			require.Equal(t, fmt.Sprint(http.StatusForbidden, "AuthorizationError"), fmt.Sprint(got.Status, got.Error.Code), call)
		}
	}
	b.snsRefused("NotFound", "no right on its queue", "Unsubscribe", "SubscriptionArn", ofA)

	// A binding with the key of another subscription does not change what that one gets.
	forged := client.Binding{Source: name[0], Destination: second, Key: ofA[len(topic)+1:], Arguments: table.Append(nil, "revision", table.Int(99))}
	require.NoError(t, node.Conn.Bind(t.Context(), forged))
	forged.Arguments = forged.Arguments.With("FilterPolicy", table.Text(`{"never":[1]}`))
	require.ErrorIs(t, node.Conn.Bind(t.Context(), forged), client.ErrInvalid)
	publisher.publish(topic, "both")
	node.SetUser(access.User{Name: "a"})
	publisher.publish(topic, "stopped")
	require.Equal(t, []string{"both"}, bodies(admin.receive(first)))
	require.Equal(t, []string{"both", "stopped"}, bodies(admin.receive(second)))
	drops, err := node.Conn.Drops(t.Context(), "")
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(drops, func(d client.DropInfo) bool { return strings.Contains(fmt.Sprint(d), "stopped") }), "%v", drops)

	admin.subscribe(topic, first)
	publisher.publish(topic, "again")
	require.Equal(t, []string{"again"}, bodies(admin.receive(first)), "a repeated Subscribe takes the subscription over")
}
