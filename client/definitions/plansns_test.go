package definitions_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/table"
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
	left := table.Append(nil, snstopic.Revision, table.Int(0)) // by a change that was interrupted
	s.must(s.conn.Bind(t.Context(), client.Binding{Source: "events", Destination: "paid", Key: snstopic.Key("events", "paid"), Arguments: left}))
	file := s.export()
	empty.apply(plainly, file)
	for _, x := range []snsSite{s, empty} {
		require.Empty(t, x.apply(prune, file))
		require.Equal(t, []string{"audit"}, x.reached("sent"))
	}
}
