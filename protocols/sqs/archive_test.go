package sqs_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	subscriptions "github.com/ferrymq/ferrymq/internal/snstopic/subscription"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/table"
)

const (
	aWeek    = `{"MessageRetentionPeriod": 7}`
	longAgo  = `{"PointType": "Timestamp", "StartingPoint": "2020-01-01T00:00:00.000Z"}`
	rawValue = "RawMessageDelivery"
)

func archivePolicy(topic, policy string) []string {
	return []string{"TopicArn", topic, "AttributeName", "ArchivePolicy", "AttributeValue", policy}
}

func replayPolicy(subscription, policy string) []string {
	return []string{"SubscriptionArn", subscription, "AttributeName", "ReplayPolicy", "AttributeValue", policy}
}

func startingAt(point string) string {
	return fmt.Sprintf(`{"PointType":"Timestamp","StartingPoint":%q}`, point)
}

// archived returns a new topic with an archive and some messages.
func (c *caller) archived(messages ...string) string {
	c.Helper()
	topic := c.topic("ArchivePolicy", aWeek)
	for _, m := range messages {
		c.publish(topic, m)
	}
	return topic
}

func (c *caller) ofTopic(topic, attribute string) string {
	c.Helper()
	return c.snsOK("GetTopicAttributes", "TopicArn", topic).attribute(attribute)
}

func (c *caller) ofSubscription(subscription, attribute string) string {
	c.Helper()
	return c.snsOK("GetSubscriptionAttributes", "SubscriptionArn", subscription).attribute(attribute)
}

func (c *caller) history(topic string) client.HistoryInfo {
	c.Helper()
	h, err := c.node.Conn.History(c.Context(), nameOf(topic))
	require.NoError(c, err)
	return h
}

func (c *caller) awaitStatus(subscription, status string) {
	c.Helper()
	c.await(func() bool { return c.ofSubscription(subscription, "ReplayStatus") == status })
}

// texts returns the bodies that a queue has.
func (c *caller) texts(queue string) (all []string) {
	c.Helper()
	for _, m := range c.stored(queue, client.Filter{}) {
		all = append(all, string(m.Body))
	}
	return all
}

// replayed waits for the replay of a subscription, and returns the bodies in its queue.
func (c *caller) replayed(subscription, queue string) []string {
	c.Helper()
	c.awaitStatus(subscription, "Completed")
	return c.texts(queue)
}

func (c *caller) lastReplay(queue string) *client.ReplayInfo {
	c.Helper()
	q, err := c.node.Conn.Queue(c.Context(), queue)
	require.NoError(c, err)
	return q.Replay
}

// tight returns a queue with room for one message, so that a replay of more does not end.
func (c *caller) tight() string {
	c.Helper()
	queue := newName()
	require.NoError(c, c.node.Conn.CreateQueue(c.Context(), queue, client.QueueSettings{MaxMessages: 1}))
	return queue
}

// publishLater publishes a message in a later millisecond than those before, and returns when it was kept.
func (c *caller) publishLater(topic, message string) (kept client.KeptMessage) {
	c.Helper()
	time.Sleep(5 * time.Millisecond)
	c.publish(topic, message)
	for m, err := range c.node.Conn.ReadHistory(c.Context(), nameOf(topic), client.ReplayOptions{Partial: true}) {
		require.NoError(c, err)
		kept = m
	}
	return kept
}

func TestArchivePolicy(t *testing.T) {
	onOneNode(t, map[string]func(c *caller){
		"it is a shared history, and is read back as it was written": func(c *caller) {
			topic := c.archived("a")
			require.Equal(c, aWeek, c.ofTopic(topic, "ArchivePolicy"))
			h := c.history(topic)
			require.True(c, h.Settings.Shared && h.Settings.Exchange)
			require.Equal(c, 7*24*time.Hour, h.Settings.For)
			beginning, err := time.Parse(time.RFC3339, c.ofTopic(topic, "BeginningArchiveTime"))
			require.NoError(c, err)
			require.True(c, beginning.Equal(h.Oldest))

			const aYear = `{"MessageRetentionPeriod":"365"}`
			c.snsOK("SetTopicAttributes", archivePolicy(topic, aYear)...)
			require.Equal(c, aYear, c.ofTopic(topic, "ArchivePolicy"))
			require.Equal(c, 365*24*time.Hour, c.history(topic).Settings.For)
			require.EqualValues(c, 1, c.history(topic).Messages)
		},
		"the topic stays until an empty policy deletes its archive": func(c *caller) {
			for _, empty := range []string{"{}", "", " { } "} {
				topic := c.archived("a")
				c.snsRefused("InvalidState", "Cannot delete a topic with an ArchivePolicy", "DeleteTopic", "TopicArn", topic)
				c.snsOK("SetTopicAttributes", archivePolicy(topic, empty)...)
				c.snsOK("SetTopicAttributes", archivePolicy(topic, empty)...)
				require.Equal(c, "missing", c.ofTopic(topic, "ArchivePolicy"))
				require.Equal(c, "missing", c.ofTopic(topic, "BeginningArchiveTime"))
				_, err := c.node.Conn.History(c.Context(), nameOf(topic))
				require.ErrorIs(c, err, client.ErrNotFound)
				c.snsOK("DeleteTopic", "TopicArn", topic)
			}
		},
		"CreateTopic compares the days, and adds a missing archive": func(c *caller) {
			topic := c.topic("ArchivePolicy", "{}")
			create := func(policy string) []string { return append(entries("ArchivePolicy", policy), "Name", nameOf(topic)) }
			for _, policy := range []string{aWeek, `{"MessageRetentionPeriod":"7"}`, "{}"} {
				c.snsOK("CreateTopic", create(policy)...)
				require.Equal(c, aWeek, c.ofTopic(topic, "ArchivePolicy"))
			}
			c.snsRefused("InvalidParameter", "another ArchivePolicy", "CreateTopic", create(`{"MessageRetentionPeriod":8}`)...)
		},
		"it shows what ferry keep does, and leaves its sizes": func(c *caller) {
			topic, own := c.topic(), client.HistorySettings{Exchange: true, For: 36 * time.Hour, MaxBytes: 2 << 20, MaxMemory: 1 << 20}
			require.NoError(c, c.node.Conn.Keep(c.Context(), nameOf(topic), own))
			require.JSONEq(c, `{"MessageRetentionPeriod":"2"}`, c.ofTopic(topic, "ArchivePolicy"))
			c.snsRefused("InvalidState", "ArchivePolicy", "DeleteTopic", "TopicArn", topic)
			c.snsOK("SetTopicAttributes", archivePolicy(topic, aWeek)...)
			own.For = 7 * 24 * time.Hour
			require.Equal(c, own, c.history(topic).Settings)

			own.For = time.Hour
			require.NoError(c, c.node.Conn.Keep(c.Context(), nameOf(topic), own))
			require.JSONEq(c, `{"MessageRetentionPeriod":"1"}`, c.ofTopic(topic, "ArchivePolicy"))
			require.NoError(c, c.node.Conn.DeleteQueue(c.Context(), client.HistoryName(nameOf(topic))))
			require.Equal(c, "missing", c.ofTopic(topic, "ArchivePolicy"))
			c.snsOK("DeleteTopic", "TopicArn", topic)
		},
		"an empty policy deletes no history that no policy has made": func(c *caller) {
			topic := c.topic()
			require.NoError(c, c.node.Conn.Keep(c.Context(), nameOf(topic), client.HistorySettings{Exchange: true, For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}))
			c.snsRefused("InvalidParameter", "ferry keep --stop", "SetTopicAttributes", archivePolicy(topic, "{}")...)
			require.JSONEq(c, `{"MessageRetentionPeriod":"1"}`, c.ofTopic(topic, "ArchivePolicy"))
		},
		"another queue or history with that name is no archive": func(c *caller) {
			plain, shared := c.topic(), c.topic()
			require.NoError(c, c.node.Conn.CreateQueue(c.Context(), client.HistoryName(nameOf(plain)), client.QueueSettings{}))
			require.NoError(c, c.node.Conn.CreateQueue(c.Context(), nameOf(shared), client.QueueSettings{}))
			require.NoError(c, c.node.Conn.Keep(c.Context(), nameOf(shared), client.HistorySettings{For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}))
			for _, topic := range []string{plain, shared} {
				name := client.HistoryName(nameOf(topic))
				require.Equal(c, "missing", c.ofTopic(topic, "ArchivePolicy"))
				c.snsRefused("InvalidParameter", name, "SetTopicAttributes", archivePolicy(topic, aWeek)...)
				c.snsOK("SetTopicAttributes", archivePolicy(topic, "{}")...)
				c.snsOK("DeleteTopic", "TopicArn", topic)
				_, err := c.node.Conn.Queue(c.Context(), name)
				require.NoError(c, err)
			}
		},
		"bad policies are refused by name": func(c *caller) {
			topic := c.topic()
			for policy, cause := range map[string]string{
				`{"MessageRetentionPeriod":0}`: "1 to 365", `{"MessageRetentionPeriod":"366"}`: "1 to 365", `{"MessageRetentionPeriod":1.5}`: "1 to 365",
				`{"MessageRetentionPeriod":1,"Days":1}`: "Days", "null": "MessageRetentionPeriod", "7": "MessageRetentionPeriod", "{": "JSON",
			} {
				c.snsRefused("InvalidParameter", cause, "SetTopicAttributes", archivePolicy(topic, policy)...)
			}
			long := c.snsOK("CreateTopic", "Name", strings.Repeat("x", 196)).Result.TopicArn
			c.snsRefused("InvalidParameter", "at most 188", "SetTopicAttributes", archivePolicy(long, aWeek)...)
			require.Equal(c, "missing", c.ofTopic(long, "ArchivePolicy"))
			c.snsOK("DeleteTopic", "TopicArn", long)
		},
	})
}

func TestReplayPolicy(t *testing.T) {
	onOneNode(t, map[string]func(c *caller){
		"a new subscriber gets each message once, however often it subscribes": func(c *caller) {
			topic, queue := c.topic("ArchivePolicy", aWeek), c.queue()
			policy, want := startingAt(c.ofTopic(topic, "BeginningArchiveTime")), []string{"old"}
			c.publish(topic, "old")
			request := subscription(topic, queue, rawValue, "true", "ReplayPolicy", policy)
			var all sync.WaitGroup
			for range 4 {
				all.Go(func() { assert.Equal(c, http.StatusOK, c.sns("Subscribe", request...).Status) })
			}
			for i := range 20 {
				want = append(want, fmt.Sprint(i))
				c.publish(topic, fmt.Sprint(i))
			}
			all.Wait()
			s := c.snsOK("Subscribe", request...).Result.SubscriptionArn
			require.ElementsMatch(c, want, c.replayed(s, queue))
			require.Equal(c, policy, c.ofSubscription(s, "ReplayPolicy"))

			other, err := c.node.Conn.Replay(c.Context(), nameOf(c.archived()), client.ReplayOptions{To: queue, All: true})
			require.NoError(c, err)
			c.snsOK("Subscribe", request...)
			c.snsOK("SetSubscriptionAttributes", replayPolicy(s, policy)...)
			require.Equal(c, other.ID, c.lastReplay(queue).ID)
			c.snsRefused("InvalidParameter", "another ReplayPolicy", "Subscribe", subscription(topic, queue, "ReplayPolicy", longAgo)...)
		},
		"a repeat finishes an interrupted request": func(c *caller) {
			topic, queue := c.archived("a"), c.queue()
			s := c.subscribe(topic, queue, rawValue, "true")
			for range 2 { // before the replay has started, and after it has ended
				name := nameOf(topic)
				require.NoError(c, subscriptions.Change(c.Context(), c.node.Conn, name, snstopic.Key(name, queue), func(old *subscriptions.Subscription) (*client.Binding, error) {
					b := old.Binding
					b.Arguments = snstopic.NextRevision(b.Arguments.Without(snstopic.LastReplay), b.Arguments).With(snstopic.LastReplay, table.Text(longAgo)).With(snstopic.ReplayAfter, table.Text("0"))
					return &b, nil
				}))
				require.Equal(c, "Pending", c.ofSubscription(s, "ReplayStatus"))
				c.subscribe(topic, queue, "ReplayPolicy", longAgo)
				require.Equal(c, []string{"a"}, c.replayed(s, queue))
			}
		},
		"a subscriber gets a range again, once for each policy": func(c *caller) {
			topic, queue := c.archived(), c.queue()
			s := c.subscribe(topic, queue, rawValue, "true")
			require.Equal(c, "missing", c.ofSubscription(s, "ReplayStatus"))
			c.publish(topic, "a")
			from, to := c.publishLater(topic, "b").PublishedAt, c.publishLater(topic, "c").PublishedAt
			c.publishLater(topic, "d")
			policy := fmt.Sprintf(`{"PointType":"Timestamp","StartingPoint":%q,"EndingPoint":%q}`,
				from.In(time.FixedZone("", 3600)).Format(time.RFC3339Nano), to.UTC().Format("2006-01-02T15:04:05.000"))
			for range 2 {
				c.snsOK("SetSubscriptionAttributes", replayPolicy(s, policy)...)
				require.Equal(c, "abcdbc", strings.Join(c.replayed(s, queue), ""))
			}
			c.snsOK("SetSubscriptionAttributes", replayPolicy(s, "{}")...)
			require.Equal(c, "missing", c.ofSubscription(s, "ReplayPolicy"))
			c.snsOK("SetSubscriptionAttributes", replayPolicy(s, policy)...)
			require.Equal(c, "abcdbcbc", strings.Join(c.replayed(s, queue), ""))
		},
		"a queue that was created again gets what the deleted one got": func(c *caller) {
			topic, queue := c.archived("a"), c.queue()
			s := c.subscribe(topic, queue, rawValue, "true", "ReplayPolicy", longAgo)
			c.publish(topic, "b")
			c.ok("DeleteQueue", on(queue))
			c.ok("CreateQueue", object{"QueueName": queue})
			c.subscribe(topic, queue, rawValue, "true", "ReplayPolicy", longAgo)
			require.Equal(c, []string{"a", "b"}, c.replayed(s, queue))
		},
		"another policy, an empty one and Unsubscribe end an unfinished replay": func(c *caller) {
			topic, queue := c.archived("a", "b"), c.tight()
			s := c.subscribe(topic, queue, "ReplayPolicy", longAgo)
			require.Equal(c, "In progress", c.ofSubscription(s, "ReplayStatus"))
			c.snsRefused("ReplayLimitExceeded", queue, "Subscribe", subscription(c.archived(), queue, "ReplayPolicy", longAgo)...)
			first := c.lastReplay(queue).ID
			c.snsOK("SetSubscriptionAttributes", replayPolicy(s, startingAt("2021-01-01T00:00:00Z"))...)
			require.Greater(c, c.lastReplay(queue).ID, first)
			c.snsOK("SetSubscriptionAttributes", replayPolicy(s, "{}")...)
			require.Equal(c, client.ReplayCancelled, c.lastReplay(queue).State)
			c.snsOK("SetSubscriptionAttributes", replayPolicy(s, longAgo)...)
			require.Equal(c, client.ReplayRunning, c.lastReplay(queue).State)
			c.snsOK("Unsubscribe", "SubscriptionArn", s)
			require.Equal(c, client.ReplayCancelled, c.lastReplay(queue).State)
		},
		"a replay fails if its archive is deleted": func(c *caller) {
			topic := c.archived("a", "b")
			s := c.subscribe(topic, c.tight(), "ReplayPolicy", longAgo)
			c.snsOK("SetTopicAttributes", archivePolicy(topic, "{}")...)
			c.awaitStatus(s, "Failed")
		},
		"a range that the archive lacks is refused with its beginning": func(c *caller) {
			topic, queue := c.topic(), c.queue()
			c.subscriber(topic)
			c.publish(topic, "before")
			c.snsOK("SetTopicAttributes", archivePolicy(topic, aWeek)...)
			c.publishLater(topic, "after")
			beginning := c.ofTopic(topic, "BeginningArchiveTime")
			c.snsRefused("InvalidParameter", beginning, "Subscribe", subscription(topic, queue, "ReplayPolicy", longAgo)...)
			s := c.subscribe(topic, queue, rawValue, "true", "ReplayPolicy", startingAt(beginning))
			require.Equal(c, []string{"after"}, c.replayed(s, queue))
		},
		"the beginning stays valid while messages reach their age": func(c *caller) {
			topic := c.archived()
			require.NoError(c, c.node.Conn.Keep(c.Context(), nameOf(topic), client.HistorySettings{Exchange: true, Shared: true, For: time.Second}))
			beginning := c.ofTopic(topic, "BeginningArchiveTime")
			c.publish(topic, "old")
			c.await(func() bool { return c.history(topic).Expired == 1 })
			c.snsRefused("InvalidParameter", "lacks messages", "Subscribe", subscription(topic, c.queue(), "ReplayPolicy", longAgo)...)
			c.awaitStatus(c.subscribe(topic, c.queue(), "ReplayPolicy", startingAt(beginning)), "Completed")
		},
		"a refusal names its cause, and leaves no subscription": func(c *caller) {
			topic, queue, ordered := c.archived(), c.queue(), c.topic("FifoTopic", "true", "ArchivePolicy", aWeek)
			fifo := c.queue("FifoQueue", "true")
			with := func(policy string) []string { return subscription(topic, queue, "ReplayPolicy", policy) }
			for cause, parameters := range map[string][]string{
				"PointType must be Timestamp": with(`{"StartingPoint":"2020-01-01T00:00:00Z"}`),
				"StartingPoint must be":       with(startingAt("yesterday")),
				"EndingPoint must be":         with(strings.Replace(longAgo, "}", `,"EndingPoint":"2021"}`, 1)),
				"before the StartingPoint":    with(strings.Replace(longAgo, "}", `,"EndingPoint":"2019-01-01T00:00:00Z"}`, 1)),
				"is in the future":            with(startingAt(time.Now().Add(time.Minute).Format(time.RFC3339))),
				"Speed":                       with(strings.Replace(longAgo, "}", `,"Speed":1}`, 1)),
				"set its ArchivePolicy":       subscription(c.topic(), queue, "ReplayPolicy", longAgo),
				"create it first":             subscription(topic, newName(), "ReplayPolicy", longAgo),
				"--as " + fifo:                subscription(ordered, fifo, "ReplayPolicy", longAgo),
			} {
				c.snsRefused("InvalidParameter", cause, "Subscribe", parameters...)
			}
			require.Equal(c, "0", c.ofTopic(topic, "SubscriptionsConfirmed"))
			c.snsRefused("InvalidParameter", "is in the future", "SetSubscriptionAttributes", replayPolicy(c.subscribe(topic, queue), startingAt("2200-01-01T00:00:00Z"))...)
			c.snsRefused("InvalidParameter", "--as "+fifo, "SetSubscriptionAttributes", replayPolicy(c.subscribe(ordered, fifo), longAgo)...)
		},
	})
}

func TestVersion10AcceptsOnlyEmptyPoliciesOfArchives(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--machine-version", "10")}
	topic, queue := c.topic("ArchivePolicy", "{}"), c.queue()
	c.snsOK("SetTopicAttributes", archivePolicy(topic, "{}")...)
	c.snsRefused("InvalidParameter", "ArchivePolicy needs machine version 11", "SetTopicAttributes", archivePolicy(topic, aWeek)...)
	c.snsRefused("InvalidParameter", "ArchivePolicy needs machine version 11", "CreateTopic", append(entries("ArchivePolicy", aWeek), "Name", newName())...)
	c.snsRefused("InvalidParameter", "ReplayPolicy needs machine version 11", "Subscribe", subscription(topic, queue, "ReplayPolicy", longAgo)...)
	c.snsRefused("InvalidParameter", "ReplayPolicy needs machine version 11", "SetSubscriptionAttributes", replayPolicy(c.subscribe(topic, queue), longAgo)...)
	require.Equal(t, "missing", c.ofTopic(topic, "ArchivePolicy"))
	c.snsOK("DeleteTopic", "TopicArn", topic)
}

func TestArchivesNeedRightsOnTheirHistory(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	admin := as(t, node, access.User{Name: "root", Admin: true})
	plain, topic, queue := admin.topic(), admin.archived("a"), admin.queue()
	names, history := []string{nameOf(plain), nameOf(topic), queue}, client.HistoryName(nameOf(topic))

	c := as(t, node, access.User{Name: "outside", Manage: names, Publish: names, Consume: names})
	require.Equal(t, aWeek, c.ofTopic(topic, "ArchivePolicy"))
	c.snsOK("CreateTopic", append(entries("ArchivePolicy", aWeek), "Name", nameOf(topic))...)
	c.snsRefused("AuthorizationError", history, "SetTopicAttributes", archivePolicy(topic, "{}")...)
	c.snsRefused("InvalidState", "ArchivePolicy", "DeleteTopic", "TopicArn", topic)
	c.snsRefused("AuthorizationError", history, "Subscribe", subscription(topic, queue, "ReplayPolicy", longAgo)...)
	c.snsRefused("AuthorizationError", ".history", "SetTopicAttributes", archivePolicy(plain, aWeek)...)
	require.Equal(t, "missing", c.ofTopic(plain, "ArchivePolicy"))
	c.snsOK("SetTopicAttributes", archivePolicy(plain, "{}")...)
	c.snsOK("DeleteTopic", "TopicArn", plain)

	c = as(t, node, access.User{Name: "reader", Manage: []string{queue}, Publish: []string{queue}, Consume: []string{nameOf(topic), history}})
	require.Equal(t, []string{"a"}, admin.replayed(c.subscribe(topic, queue, rawValue, "true", "ReplayPolicy", longAgo), queue))
	c.snsRefused("AuthorizationError", "manage", "SetTopicAttributes", archivePolicy(topic, "{}")...)
}
