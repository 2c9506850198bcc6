package definitions_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

const eventsARN = "arn:aws:sns:us-east-1:123456789012:events"

type snsSite struct {
	site
	*doortest.Node
	paid string // the ARN of the subscription with a filter
}

func emptySNSSite(t *testing.T) snsSite {
	t.Helper()
	node := doortest.Start(t)
	return snsSite{site: site{t, node.Conn}, Node: node}
}

// newSNSSite returns a site with the topic events. The queue audit gets all messages, and paid those of its kind.
func newSNSSite(t *testing.T) snsSite {
	s := emptySNSSite(t)
	s.apply(plainly, "queues: [{name: audit}, {name: paid}]")
	s.SNS("CreateTopic", "Name", "events", "Tags.member.1.Key", "team", "Tags.member.1.Value", "shop")
	s.Subscribe(eventsARN, "audit")
	s.paid = s.Subscribe(eventsARN, "paid", snstopic.FilterScope, "MessageBody", snstopic.FilterPolicy, `{"kind": ["paid"]}`)
	return s
}

// reached publishes a message, and returns the queue of each copy.
func (s snsSite) reached(kind string) (queues []string) {
	s.SNS("Publish", "TopicArn", eventsARN, "Message", `{"kind": "`+kind+`"}`)
	for _, queue := range []string{"audit", "paid"} {
		taken, err := s.conn.Take(s.Context(), queue, client.TakeOptions{Max: 10})
		s.must(err)
		for range taken {
			queues = append(queues, queue)
		}
	}
	return queues
}

func TestAnExportGivesAnEmptyClusterItsSNSTopics(t *testing.T) {
	t.Parallel()
	file, s := newSNSSite(t).export(), emptySNSSite(t)
	require.Contains(t, file, `FilterPolicy: '{"kind": ["paid"]}'`)
	s.apply(plainly, file)
	require.Equal(t, file, s.export())
	require.Empty(t, s.apply(prune, file))
	require.Equal(t, []string{"audit", "paid"}, s.reached("paid"))
	require.Equal(t, []string{"audit"}, s.reached("sent"))
}

func TestApplyLeavesTheAttributesAndTagsOfAnSNSTopic(t *testing.T) {
	t.Parallel()
	s := newSNSSite(t)
	old := s.export()
	s.SNS("SetTopicAttributes", "TopicArn", eventsARN, "AttributeName", "DisplayName", "AttributeValue", "News")
	s.SNS("UntagResource", "ResourceArn", eventsARN, "TagKeys.member.1", "team")
	changed := s.export()
	result, err := s.try(prune, old)
	require.NoError(t, err)
	require.Empty(t, result.Changes)
	require.Contains(t, strings.Join(result.Notes, "\n"), "the SNS topic has other attributes or tags")
	result, err = s.try(plainly, "exchanges: [{name: events}]")
	require.NoError(t, err)
	require.Empty(t, result.Notes)
	require.Equal(t, changed, s.export())
	s.refuses(plainly, "exchanges: [{name: events, labels: {team: shop}}]", "cannot be changed")
}

func TestApplyUpdatesAnSNSSubscription(t *testing.T) {
	t.Parallel()
	s := newSNSSite(t)
	old := s.export()
	for _, o := range []definitions.Options{plainly, prune} {
		s.SNS("SetSubscriptionAttributes", "SubscriptionArn", s.paid, "AttributeName", snstopic.FilterPolicy, "AttributeValue", `{"kind": ["sent"]}`)
		require.Empty(t, s.apply(definitions.Options{OnlyMissing: true}, old))
		require.Equal(t, []string{"audit", "paid"}, s.reached("sent"))

		changes := s.apply(o, old)
		require.Len(t, changes, 1)
		require.Contains(t, changes[0], "update binding events to paid")
		require.Equal(t, []string{"audit"}, s.reached("sent"))
		require.Equal(t, []string{"audit", "paid"}, s.reached("paid"))
		require.Equal(t, 2, strings.Count(s.export(), "source: events"))
		require.Empty(t, s.apply(prune, old), "a revision is no difference")
	}
	s.apply(plainly, strings.Replace(old, `["paid"]`, `["new"]`, 1))
	require.Equal(t, []string{"audit", "paid"}, s.reached("new"))
}

func TestOnlyTheLastRevisionOfAnSNSSubscriptionIsApplied(t *testing.T) {
	t.Parallel()
	s, empty := newSNSSite(t), emptySNSSite(t)
	for _, arguments := range []string{ // as a change leaves them that was interrupted
		`{"revision": 2}`, `{"revision": 3, "FilterPolicyScope": "MessageBody", "FilterPolicy": "{\"kind\": [\"paid\"]}"}`,
	} {
		b := client.Binding{Source: "events", Destination: "paid", Key: snstopic.Key("events", "paid")}
		s.must(b.Arguments.UnmarshalJSON([]byte(arguments)))
		s.must(s.conn.Bind(t.Context(), b))
	}
	file := s.export()
	empty.apply(plainly, file)
	for _, x := range []snsSite{s, empty} {
		require.Empty(t, x.apply(prune, file))
		require.Equal(t, []string{"audit"}, x.reached("sent"))
	}
}

func TestAnSNSSubscriptionWithoutItsQueueIsExportedAndPruned(t *testing.T) {
	t.Parallel()
	s, empty := newSNSSite(t), emptySNSSite(t)
	s.must(s.conn.DeleteQueue(t.Context(), "paid"))
	file := s.export()
	require.Contains(t, file, "destination: paid")
	result, err := empty.try(plainly, file)
	require.NoError(t, err)
	require.Contains(t, strings.Join(result.Notes, "\n"), "the subscription waits for it")
	empty.apply(plainly, "queues: [{name: paid}]")
	require.Equal(t, []string{"audit", "paid"}, empty.reached("paid"))

	require.Empty(t, s.apply(prune, file))
	s.apply(prune, "queues: []")
	require.NotContains(t, s.export(), "events")
}

func TestAnAppliedFilterSurvivesTheNextSubscribe(t *testing.T) {
	t.Parallel()
	for _, o := range []definitions.Options{plainly, {OnlyMissing: true}} {
		s := newSNSSite(t)
		file := s.export()
		s.must(s.conn.DeleteQueue(t.Context(), "paid"))
		s.apply(o, file)
		require.Empty(t, s.apply(o, file))
		s.Subscribe(eventsARN, "paid") // as a service does at each start
		require.Equal(t, []string{"audit"}, s.reached("sent"))
	}
}

func TestApplyChecksAnSNSSubscriptionBeforeAnyChange(t *testing.T) {
	t.Parallel()
	s := newSNSSite(t)
	file := s.export()
	s.refuses(plainly, strings.Replace(file, `["paid"]`, `"paid"`, 1), `"kind" must have an array of values`)
	s.refuses(plainly, strings.Replace(file, "FilterPolicyScope", "FilterScope", 1), `"FilterScope" of a subscription is unknown`)
	s.refuses(plainly, "bindings: [{source: events, destination: paid, arguments: {filterPolicy: {kind: [sent]}}}]", `"filterPolicy" of a subscription is unknown`)
	s.refuses(plainly, file+"  - {source: events, destination: paid, arguments: {FilterPolicy: {kind: [sent]}}}\n", "another subscription")
	s.refuses(plainly, `{exchanges: [{name: all, type: fanout, labels: {sqs.topic: "true"}}], bindings: [{source: all, destination: paid, arguments: {FilterPolicy: {a: [1]}}}]}`,
		"of the type direct")
	require.Equal(t, file, s.export())
}

func TestApplyCalculatesTheKeyOfAnSNSSubscriptionAndReadsItsPolicyAsAMap(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"", snstopic.Key("events", "paid")} { // written by hand, or copied
		s := emptySNSSite(t)
		file := `
queues: [{name: audit}, {name: paid}]
exchanges: [{name: events, labels: {sqs.topic: "true"}}]
bindings:
  - {source: events, destination: paid, arguments: {FilterPolicyScope: MessageBody, FilterPolicy: '{"kind": ["paid"]}'}}
  - {source: events, destination: audit, key: "` + key + `", arguments: {FilterPolicyScope: MessageBody, FilterPolicy: {kind: [sent]}, RawMessageDelivery: true}}
`
		s.apply(plainly, file)
		require.Empty(t, s.apply(prune, file))
		require.Equal(t, []string{"paid"}, s.reached("paid"))
		require.Equal(t, []string{"audit"}, s.reached("sent"))
		require.Contains(t, s.export(), `FilterPolicy: '{"kind":["sent"]}'`)
	}
}

func TestApplyCorrectsTheFiltersThatAnEarlierReleaseHasStored(t *testing.T) {
	t.Parallel()
	node := doortest.Start(t, "--machine-version", "10")
	s := snsSite{site: site{t, node.Conn}, Node: node}
	s.Restore("../../protocols/sqs/testdata/invalid-filters.backup")
	file := s.export()
	s.refuses(plainly, file, `"type" must have an array of values`)
	s.refuses(plainly, strings.Replace(file, `"type":"created"`, `"type":[{"wildcard":"c*"}]`, 1), "machine version 11")
	file = strings.Replace(file, `"type":"created"`, `"type":["created"]`, 1)
	require.Len(t, s.apply(plainly, file), 3, "one update, and a binding that gets its key")
	require.Empty(t, s.apply(prune, file))
	require.Equal(t, 1, strings.Count(s.export(), "destination: loyalty"))
	require.Contains(t, s.export(), snstopic.Key("copied", "loyalty"))
}

func TestApplyLetsNothingNewLeadToAnSNSTopic(t *testing.T) {
	t.Parallel()
	newSNSSite(t).refuses(plainly, `
exchanges: [{name: shop, alternate: events}]
bindings: [{source: shop, destination: events, to-exchange: true}]
schedules: [{name: tick, to: events, every: 1h}]
`, "alternate: events is a topic of SNS", "destination: events is a topic of SNS", "to: events is a topic of SNS")
}
