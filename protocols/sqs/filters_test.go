package sqs_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// bindingOf returns the binding of a subscription, with arguments in JSON.
func (c *caller) bindingOf(topic, queue, arguments string) client.Binding {
	b := client.Binding{Source: nameOf(topic), Destination: queue, Key: snstopic.Key(nameOf(topic), queue)}
	require.NoError(c, b.Arguments.UnmarshalJSON([]byte(arguments)))
	return b
}

func (c *caller) setAttribute(subscription, name, value string) {
	c.Helper()
	c.snsOK("SetSubscriptionAttributes", "SubscriptionArn", subscription, "AttributeName", name, "AttributeValue", value)
}

func TestFilters(t *testing.T) {
	onOneNode(t, map[string]func(c *caller){
		"a binding passes the check of SNS": func(c *caller) {
			topic, queue := c.topic(), c.queue()
			for arguments, cause := range map[string]string{
				`{"FilterPolicy":"{\"type\":\"created\"}"}`: "array of values",
				`{"FilterPolicy":{"type":"created"}}`:       "array of values",
				`{"Filterpolicy":"{}"}`:                     "unknown",
			} {
				err := c.node.Conn.Bind(c.Context(), c.bindingOf(topic, queue, arguments))
				require.ErrorIs(c, err, client.ErrInvalid)
				require.ErrorContains(c, err, cause)
			}
			b := c.bindingOf(topic, queue, `{"FilterPolicy":{"type":["created"]},"RawMessageDelivery":"true"}`)
			stray := b
			stray.Key = snstopic.Key(nameOf(topic), "other")
			require.ErrorContains(c, c.node.Conn.Bind(c.Context(), stray), "not its key")
			require.NoError(c, c.node.Conn.Bind(c.Context(), b))
			for _, kind := range []string{"created", "paid"} {
				c.publish(topic, kind, typed(1, "type", "String", kind)...)
			}
			require.Equal(c, []string{"created"}, bodies(c.receive(queue)))
		},
		"text that is no policy is refused with its cause": func(c *caller) {
			topic, queue := c.topic(), c.queue()
			for policy, cause := range map[string]string{
				`{"a":["b"],}`: "not valid JSON at byte", "\ufeff" + `{"a":["b"]}`: "byte-order mark", `{"a":["caf` + "\xe9" + `"]}`: "not UTF-8",
				`{"a":["` + strings.Repeat("x", 40_000) + `"]}`: "at most",
			} {
				c.snsRefused("InvalidParameter", cause, "Subscribe", subscription(topic, queue, "FilterPolicy", policy)...)
			}
		},
		"an empty policy and the defaults are not stored": func(c *caller) {
			topic, queue := c.topic(), c.queue()
			s := c.subscribe(topic, queue, "FilterPolicy", `{"a":[1]}`, "FilterPolicyScope", "MessageBody", "RawMessageDelivery", "False", "RedrivePolicy", "{}")
			c.setAttribute(s, "FilterPolicy", "{ }")
			a := c.snsOK("GetSubscriptionAttributes", "SubscriptionArn", s)
			require.Equal(c, []string{"missing", "missing", "false"}, []string{a.attribute("FilterPolicy"), a.attribute("FilterPolicyScope"), a.attribute("RawMessageDelivery")})
			c.setAttribute(s, "FilterPolicyScope", "MessageAttributes")
			require.Equal(c, s, c.subscribe(topic, queue, "FilterPolicy", "{}", "FilterPolicyScope", "MessageAttributes"))
			for b, err := range c.node.Conn.Bindings(c.Context(), client.BindingFilter{Source: nameOf(topic)}) {
				require.NoError(c, err)
				require.Empty(c, b.Arguments.Without(snstopic.Revision, snstopic.Endpoint))
			}
		},
		"a message that is too costly for a filter is refused alone": func(c *caller) {
			topic, queue := c.topic(), c.queue()
			all := c.subscriber(topic)
			s := c.subscribe(topic, queue, "FilterPolicyScope", "MessageBody", "FilterPolicy", `{"a":[`+strings.Repeat(`{"prefix":"x"},`, 149)+`"x"]}`)
			costly := []string{"Message", `{"a":[` + strings.Repeat("1,", 60_000) + "1]}"}
			c.snsRefused("InvalidParameter", s, "Publish", append(costly, "TopicArn", topic)...)
			require.Equal(c, []string{"2"}, c.snsOK("PublishBatch", batch(topic, costly, []string{"Message", "cheap"})...).Result.Successful)
			require.Equal(c, []string{"1 0 0", "0 0 0"}, []string{c.counts(all), c.counts(queue)})
		},
	})
}

func TestEachChangeCountsForTheNextPublishOnEveryNode(t *testing.T) {
	t.Parallel()
	nodes := doortest.StartCluster(t, false, nil, nil, nil)
	c := &caller{T: t, node: nodes[0]}
	topic, queue := c.topic(), c.queue()
	publish := func(counts string) {
		t.Helper()
		for _, node := range nodes {
			node.SNS("Publish", append(typed(1, "a", "String", "x"), "TopicArn", topic, "Message", "x")...)
		}
		require.Equal(t, counts, c.counts(queue))
	}
	publish("0 0 0")
	s := c.subscribe(topic, queue)
	publish("3 0 0")
	c.setAttribute(s, "FilterPolicy", `{"a":["y"]}`)
	publish("3 0 0")
	c.setAttribute(s, "FilterPolicy", `{"a":[{"wildcard":"x*"}]}`)
	publish("6 0 0")
	c.ok("SetQueueAttributes", on(queue, "Attributes", attributes("DelaySeconds", "600")))
	publish("6 0 3")
	c.snsOK("DeleteTopic", "TopicArn", topic)
	c.snsOK("CreateTopic", "Name", nameOf(topic))
	c.subscribe(topic, queue, "FilterPolicy", `{"a":["y"]}`)
	publish("6 0 3")
}

func TestFiltersThatOlderNodesWouldIgnoreWaitForTheUpgrade(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--machine-version", "10")}
	topic, queue := c.topic(), c.queue()
	c.snsRefused("InvalidParameter", "machine version 11", "Subscribe", subscription(topic, queue, "FilterPolicy", `{"a":[{"cidr":"10.0.0.0/8"}]}`)...)
	require.ErrorIs(t, c.node.Conn.Bind(t.Context(), c.bindingOf(topic, queue, `{"FilterPolicy":{"a":[1]}}`)), client.ErrUnsupported)
}

const invalidFilters = "testdata/invalid-filters.backup"

// filterWarning returns the problem of the warning about filters, or "".
func filterWarning(t *testing.T, conn *client.Conn) string {
	info, err := conn.Cluster(t.Context())
	if i := slices.IndexFunc(info.Warnings, func(w client.NodeWarning) bool { return w.Kind == snstopic.WarningFilters }); err == nil && i >= 0 {
		return info.Warnings[i].Problem
	}
	return ""
}

const (
	brokenTopic = "arn:aws:sns:eu-west-1:123456789012:broken"
	copiedTopic = "arn:aws:sns:eu-west-1:123456789012:copied"
	wideTopic   = "arn:aws:sns:eu-west-1:123456789012:wide"
)

func TestAStoredInvalidFilterIsNamedAndPassesAllUntilTheUpgradeEnds(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t, "--machine-version", "10")
	node.Restore(invalidFilters)
	c := as(t, node, access.User{Name: "root", Admin: true})
	require.Eventually(t, func() bool { return filterWarning(t, c.node.Conn) != "" }, time.Minute, 20*time.Millisecond)
	require.Regexp(t, `from machine version 11 on\. Topic broken, queue payment: .*array of values.*\. Topic copied, queue loyalty: .*lacks the key of a subscription$`,
		filterWarning(t, c.node.Conn))
	c.publish(brokenTopic, "x")
	require.Equal(t, "1 0 0", c.counts("payment"))

	guest := c.node.AddUser(&access.User{Name: "guest", Publish: []string{"other"}})
	require.Equal(t, snstopic.InvalidFilters, filterWarning(t, c.node.Connect(client.WithCredentials(node.Credentials(guest)))))
}

func TestAStoredInvalidFilterRefusesPublishesUntilItIsCorrected(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t)}
	c.node.Restore(invalidFilters)
	require.Eventually(t, func() bool { return version(c) >= snstopic.VersionFilters }, time.Minute, 20*time.Millisecond)
	s := brokenTopic + ":" + snstopic.Key("broken", "payment")
	c.snsRefused("InvalidParameter", s, "Publish", "TopicArn", brokenTopic, "Message", "x")
	c.snsRefused("InvalidParameter", "lacks the key", "Publish", "TopicArn", copiedTopic, "Message", "x")
	for _, value := range []string{"x", "y"} { // a filter beyond the limits works
		c.publish(wideTopic, value, typed(1, "a", "Number", map[string]string{"x": "2e9", "y": "1"}[value])...)
	}
	require.Equal(t, []string{"0 0 0", "0 0 0", "1 0 0"}, []string{c.counts("payment"), c.counts("loyalty"), c.counts("audit")})

	c.setAttribute(s, "FilterPolicy", `{"type":["created"]}`)
	c.publish(brokenTopic, "x", typed(1, "type", "String", "created")...)
	require.Equal(t, "1 0 0", c.counts("payment"))
	c.snsOK("DeleteTopic", "TopicArn", copiedTopic)
	require.Eventually(t, func() bool { return filterWarning(t, c.node.Conn) == "" }, time.Minute, 20*time.Millisecond)
}

func TestABindingBelowTheRevisionOfItsSubscriptionIsRefused(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t)}
	topic := c.topic()
	c.subscribe(topic, "q")
	err := c.node.Conn.Bind(t.Context(), c.bindingOf(topic, "q", `{"FilterPolicy":"{\"a\":[1]}"}`))
	require.ErrorIs(t, err, client.ErrConflict)
	require.ErrorContains(t, err, "later revision")
	require.NoError(t, c.node.Conn.Bind(t.Context(), c.bindingOf(topic, "q", `{"revision":2}`))) // as ferry apply of 0.10.0 does
}

func TestTheFilterOfAStoppedSubscriptionRefusesNoPublish(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	c := as(t, node, access.User{Name: "root", Admin: true})
	topic, prefixes := c.topic(), strings.Repeat(`{"prefix":"x"},`, 149)
	user := as(t, node, access.User{Name: "shop", Consume: []string{">"}, Manage: []string{">"}, Publish: []string{"own"}})
	user.subscribe(topic, "own", "FilterPolicyScope", "MessageBody", "FilterPolicy", `{"a":[`+prefixes+`"y"]}`)
	long := `{"a":[` + strings.Repeat("1,", 100_000) + `1]}`
	c.snsRefused("InvalidParameter", "too many comparisons", "Publish", "TopicArn", topic, "Message", long)
	_, err := node.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
		d.Users = slices.DeleteFunc(d.Users, func(u access.User) bool { return u.Name == "shop" })
		return nil
	})
	require.NoError(t, err)
	c.publish(topic, long)
}

func version(c *caller) int {
	info, err := c.node.Conn.Cluster(c.Context())
	if err != nil {
		return 0
	}
	return info.Groups[0].MachineVersion
}
