package sqs_test

import (
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/sqs"
	"github.com/ferrymq/ferrymq/transport/api"
)

// These tests are about the copy of a notification that a history keeps, and the forms that a replay gives it.

// latecomer returns a new queue that has got the whole archive of a topic.
func (c *caller) latecomer(topic string, attributes ...string) string {
	c.Helper()
	queue := c.queue()
	c.awaitStatus(c.subscribe(topic, queue, append(attributes, "ReplayPolicy", longAgo)...), "Completed")
	return queue
}

// seen returns the bodies, attributes and groups of a queue's messages, as its consumers get them.
func (c *caller) seen(queue string) (all []object) {
	c.Helper()
	for range c.stored(queue, client.Filter{}) {
		m := c.one(queue)
		body := fmt.Sprintf("%.600s, %d bytes, %s", m.Body, len(m.Body), m.MD5OfBody)
		all = append(all, object{"body": body, "attributes": m.MessageAttributes, "group": m.Attributes["MessageGroupId"], "trace": m.Attributes["AWSTraceHeader"]})
		c.delete(queue, m)
	}
	return all
}

// envelopes returns the envelopes of a queue, without what differs between two topics.
func (c *caller) envelopes(topic, queue string) (all []object) {
	c.Helper()
	for _, text := range c.texts(queue) {
		e := decodeJSON(c, text)
		require.Equal(c, topic, e["TopicArn"])
		require.NotEmpty(c, e["Timestamp"])
		maps.DeleteFunc(e, func(name string, _ any) bool { return name == "TopicArn" || name == "Timestamp" || name == "MessageId" })
		all = append(all, e)
	}
	return all
}

// publishSamples publishes notifications of all kinds that a raw subscriber can get, and returns their IDs.
func (c *caller) publishSamples(topic string) (ids []any) {
	c.Helper()
	binary := base64.StdEncoding.EncodeToString([]byte{0, 1, 0xff})
	for _, m := range [][]string{
		{"Message", "plain"},
		{"Message", "\"<ü>\\ \t\n\u2028\U0001F6A2", "Subject", `Sold "ü"`, "MessageGroupId", "tenant"},
		slices.Concat([]string{"Message", `{"total":5}`}, typed(1, "z", "String", "last"), typed(2, "n", "Number.int", "5"), typed(3, "b", "Binary", binary),
			typed(4, "list", "String.Array", `["x",1]`)),
		{"Message", `{"default":"other","sqs":"own"}`, "MessageStructure", "json"},
		append(numbered(1, client.MaxHeaders-1), "Message", "no header is left", "Subject", "Sold"),
		{"Message", strings.Repeat("x", api.MaxMessageBytes-40), "Subject", "nearly large"},
		{"Message", strings.Repeat(`"`, 1<<20)},
	} {
		ids = append(ids, c.snsOK("Publish", append(m, "TopicArn", topic)...).Result.MessageId)
	}
	return ids
}

// withSubscribers returns tests for topics whose histories keep each form.
func withSubscribers(test func(c *caller, subscribe func(topic string))) map[string]func(c *caller) {
	tests := map[string]func(c *caller){}
	for name, attributes := range map[string][]string{
		"no subscriber":        nil,
		"a raw subscriber":     {rawValue, "true"},
		"a wrapped subscriber": {rawValue, "false"},
		"no matching filter":   {"FilterPolicy", `{"absent":["x"]}`},
	} {
		tests[name] = func(c *caller) {
			test(c, func(topic string) {
				if attributes != nil {
					c.subscribe(topic, c.queue(), attributes...)
				}
			})
		}
	}
	return tests
}

func TestAReplayGivesEachFormFromEachHistory(t *testing.T) {
	onOneNode(t, withSubscribers(func(c *caller, subscribe func(string)) {
		live, wrapped := c.topic("MaximumMessageSize", "1048576"), c.queue()
		raw := c.subscriber(live)
		c.subscribe(live, wrapped)
		c.publishSamples(live)

		topic := c.topic("MaximumMessageSize", "1048576", "ArchivePolicy", aWeek)
		subscribe(topic)
		ids := c.publishSamples(topic)
		require.EqualValues(c, len(ids), c.history(topic).Messages)
		require.Equal(c, c.seen(raw), c.seen(c.latecomer(topic, rawValue, "true")))
		late := c.latecomer(topic)
		want, got := c.envelopes(live, wrapped), c.envelopes(topic, late)
		require.Len(c, got, len(ids))
		for i, text := range c.texts(late) {
			require.True(c, fmt.Sprint(want[i]) == fmt.Sprint(got[i]), "%.900s", text)
			require.Equal(c, ids[i], decodeJSON(c, text)["MessageId"])
		}
	}))
}

func TestAReplayAppliesTheFilter(t *testing.T) {
	onOneNode(t, withSubscribers(func(c *caller, subscribe func(string)) {
		topic := c.archived()
		subscribe(topic)
		c.publish(topic, `{"total":5}`, slices.Concat(typed(1, "kind", "String", "paid"), typed(2, "n", "Number", "1e1"))...)
		c.publish(topic, `{"total":50}`, slices.Concat(typed(1, "kind", "String.Array", `["sent","paid"]`), typed(2, "n", "String", "10"))...)
		c.publish(topic, "no JSON", typed(1, "kind", "Binary", "paid")...)
		for _, x := range []struct{ policy, scope, want string }{
			{`{"kind":["paid"]}`, "MessageAttributes", `{"total":5} {"total":50}`},
			{`{"n":[{"numeric":["=",10]}]}`, "MessageAttributes", `{"total":5}`},
			{`{"total":[{"numeric":[">",10]}]}`, "MessageBody", `{"total":50}`},
			{`{"Type":["Notification"]}`, "MessageBody", ""},
		} {
			queue := c.latecomer(topic, rawValue, "true", "FilterPolicy", x.policy, "FilterPolicyScope", x.scope)
			require.Equal(c, x.want, strings.Join(c.texts(queue), " "), x.policy)
		}
	}))
}

func TestAFIFOTopicKeepsRepeatsOnceAndReplaysGroups(t *testing.T) {
	onOneNode(t, withSubscribers(func(c *caller, subscribe func(string)) {
		topic, plain := c.topic("FifoTopic", "true", "ArchivePolicy", aWeek), c.topic("FifoTopic", "true")
		subscribe(topic)
		subscribe(plain)
		for _, m := range [][]string{inGroup("g", "1"), inGroup("g", "1"), append(numbered(1, client.MaxHeaders-2), inGroup("h", "2")...), inGroup("g", "3")} {
			want, got := c.publish(plain, "x", m...).Result.SequenceNumber, c.publish(topic, "x", m...).Result.SequenceNumber
			require.True(c, want == "" || got != "", "a history must not cost the SequenceNumber")
		}
		require.EqualValues(c, 3, c.history(topic).Messages)
		for _, raw := range []string{"true", "false"} {
			standard := c.receive(c.latecomer(topic, rawValue, raw))
			require.ElementsMatch(c, []string{"g", "h", "g"}, each(standard, func(m answer) string { return m.Attributes["MessageGroupId"] }), "no group blocks")

			first, second := c.queue("FifoQueue", "true"), c.queue("FifoQueue", "true")
			c.subscribe(topic, first, rawValue, raw)
			for range 2 { // the window of the queue drops none
				_, err := c.node.Conn.Replay(c.Context(), nameOf(topic), client.ReplayOptions{To: second, As: first})
				require.NoError(c, err)
			}
			var got []string
			for _, m := range c.stored(second, client.Filter{}) {
				got = append(got, m.GroupKey+m.Tenant+m.Header.Get("ferry-dedup-id"))
			}
			require.Equal(c, "g1 h2 g3 g1 h2 g3", strings.Join(got, " "))
		}
	}))
}

func TestKeptNotifications(t *testing.T) {
	onOneNode(t, map[string]func(c *caller){
		"replayed envelopes equal the originals": func(c *caller) {
			topic, wrapped := c.topic("MaximumMessageSize", "1048576", "ArchivePolicy", aWeek), c.queue()
			c.subscriber(topic)
			c.subscribe(topic, wrapped)
			c.publishSamples(topic)
			c.snsOK("PublishBatch", batch(topic, []string{"Message", "a"}, []string{"Message", "b\x01\uffff"})...)
			require.Equal(c, c.seen(wrapped), c.seen(c.latecomer(topic)))
		},
		"attributes that fit no headers are kept, and fail only a raw replay": func(c *caller) {
			topic := c.archived()
			c.publish(topic, "many", numbered(1, 70)...)
			c.publish(topic, "long", typed(1, "a", "String", strings.Repeat("x", 100_000))...)
			got := c.envelopes(topic, c.latecomer(topic))
			require.Len(c, got[0]["MessageAttributes"], 70)
			require.Equal(c, "long", got[1]["Message"])
			require.Len(c, c.texts(c.latecomer(topic, "FilterPolicy", `{"a70":["x"]}`)), 1)

			queue := c.queue()
			c.awaitStatus(c.subscribe(topic, queue, rawValue, "true", "ReplayPolicy", longAgo), "Failed")
			require.Contains(c, c.lastReplay(queue).Failure, "headers")
		},
		"the DelaySeconds of the receiver apply, and no others": func(c *caller) {
			topic, delayed := c.archived(), c.queue("DelaySeconds", "900")
			c.subscribe(topic, c.queue("DelaySeconds", "800"))
			c.publish(topic, "x")
			require.Equal(c, "1 0 0", c.counts(c.latecomer(topic)))
			c.awaitStatus(c.subscribe(topic, delayed, "ReplayPolicy", longAgo), "Completed")
			require.Equal(c, "0 0 1", c.counts(delayed))
		},
		"a refused notification is not kept": func(c *caller) {
			topic := c.archived()
			c.subscribe(topic, c.tight())
			c.publish(topic, "a")
			c.snsRefused("Throttling", "no subscriber got the message", "Publish", "TopicArn", topic, "Message", "b")
			require.EqualValues(c, 1, c.history(topic).Kept)
		},
		"a full history refuses nothing": func(c *caller) {
			topic := c.topic()
			queue := c.subscriber(topic)
			require.NoError(c, c.node.Conn.Keep(c.Context(), nameOf(topic), client.HistorySettings{Exchange: true, For: 1 << 50, MaxBytes: 1, MaxMemory: 1}))
			for range 3 {
				c.publish(topic, "x")
			}
			require.Equal(c, "3 0 0", c.counts(queue))
		},
	})
}

func TestTheCopyForAHistoryMakesNoPublishTooLarge(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--message-max", "1MiB")}
	// No header is left for the topic's ARN, and the envelope is too large.
	text, attributes := strings.Repeat(`"`, 600_000), numbered(1, client.MaxHeaders-1)
	for _, subscribed := range []bool{true, false} {
		topic := c.topic("MaximumMessageSize", "1048576", "ArchivePolicy", aWeek)
		if subscribed {
			c.subscriber(topic)
		}
		c.publish(topic, text, attributes...)
		c.snsOK("PublishBatch", batch(topic, []string{"Message", "small"}, slices.Concat(attributes, []string{"Message", text}))...)
		require.True(t, slices.Equal([]string{text, "small", text}, c.texts(c.latecomer(topic, rawValue, "true"))))
	}

	// No form fits, so the history has a gap.
	topic, queue := c.topic("MaximumMessageSize", "1048576", "ArchivePolicy", aWeek), c.queue()
	c.publish(topic, text, numbered(1, 70)...)
	c.awaitStatus(c.subscribe(topic, queue, "ReplayPolicy", longAgo), "Failed")
	require.Contains(t, c.lastReplay(queue).Failure, "not kept")
}

func TestAPublishDuringSubscribeReachesTheNewSubscriberOnce(t *testing.T) {
	during := make(chan func(), 100)
	sqs.AfterReadingKeys(t, func() {
		select {
		case f := <-during:
			f()
		default:
		}
	})
	c := &caller{T: t, node: doortest.Start(t)}
	topic := c.archived("old")
	var first, second string
	during <- func() { first = c.latecomer(topic, rawValue, "true") }
	c.publish(topic, "a")
	during <- func() { second = c.latecomer(topic, rawValue, "true") }
	c.snsOK("PublishBatch", batch(topic, []string{"Message", "b"}, []string{"Message", ""}, []string{"Message", "c"})...)
	for _, queue := range []string{first, second} {
		require.Equal(t, []string{"old", "a", "b", "c"}, c.texts(queue))
	}
	require.EqualValues(t, 4, c.history(topic).Kept)

	for range cap(during) {
		during <- func() { c.subscriber(topic) }
	}
	c.publish(topic, "endless subscribing stops no publisher")
	require.NotEmpty(t, during)
}
