package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

const eventsARN = "arn:aws:sns:us-east-1:123456789012:events"

type snsRig struct {
	t *testing.T
	*doortest.Node
}

func (x snsRig) ok(lines ...string) (out string) {
	x.t.Helper()
	for _, line := range lines {
		r := ferry(x.t, map[string]string{urlVariable: x.NativeURL}, "", strings.Fields(line)...)
		require.Equal(x.t, ExitOK, r.code, "%s: %s", line, r.err)
		out = r.out
	}
	return out
}

func (x snsRig) publish(kind string) (messageID string) {
	return x.SNS("Publish", "TopicArn", eventsARN, "Message", `{"kind": "`+kind+`"}`)
}

// newSNSRig returns a node with the topic events. The queue audit gets envelopes, and paid the raw messages of its kind.
func newSNSRig(t *testing.T) snsRig {
	x := snsRig{t, doortest.Start(t)}
	x.ok("queue create audit", "queue create paid")
	x.SNS("CreateTopic", "Name", "events")
	x.SNS("TagResource", "ResourceArn", eventsARN, "Tags.member.1.Key", "team", "Tags.member.1.Value", "shop")
	x.Subscribe(eventsARN, "audit")
	x.Subscribe(eventsARN, "paid", "RawMessageDelivery", "true", "FilterPolicyScope", "MessageBody", "FilterPolicy", `{"kind": ["paid"]}`)
	return x
}

func TestTraceFindsTheCopiesOfAnSNSMessage(t *testing.T) {
	t.Parallel()
	x := newSNSRig(t)
	const lookalike = "00000007-1c2d-4e3f-8a9b-0c1d2e3f4a5b" // one of 65,536 begins like an ID of a shard
	for _, queue := range []string{"audit", "paid"} {
		_, err := x.Conn.Publish(t.Context(), queue, client.Message{CorrelationID: lookalike})
		require.NoError(t, err)
	}
	for _, shard := range []string{"", "other"} {
		if shard != "" {
			x.ok("shard create " + shard)
		}
		for _, id := range []string{x.publish("paid"), lookalike} {
			for _, queue := range []string{"audit", "paid"} {
				require.Regexp(t, "published +"+queue, x.ok("trace "+id))
				require.Contains(t, x.ok("trace --all-queues "+id), "is ready in "+queue)
			}
			require.Contains(t, x.ok("trace -o json "+id), `{"id":"`+id+`"`)
		}
	}
}

func TestARestoredQueueFindsTheSubscriptionThatHasOutlivedIt(t *testing.T) {
	t.Parallel()
	x, file := newSNSRig(t), filepath.Join(t.TempDir(), "backup")
	x.ok("backup create " + file)
	x.SNS("Unsubscribe", "SubscriptionArn", x.Subscribe(eventsARN, "paid"))
	x.Subscribe(eventsARN, "paid", "FilterPolicyScope", "MessageBody", "FilterPolicy", `{"kind": ["sent"]}`)
	require.NoError(t, x.Conn.DeleteQueue(t.Context(), "paid"))
	require.Regexp(t, "paid .* no queue", x.ok("exchange bindings events"))
	listed := x.ok("backup restore "+file+" --queues paid", "exchange bindings events --to paid")
	require.Regexp(t, `^[^\n]*\n[^\n]*sent[^\n]* active\n$`, listed)
	x.Subscribe(eventsARN, "paid") // as a service does at each start
	require.Contains(t, x.ok("exchange bindings events --to paid"), "sent")
}

func TestRevokingTheRightOnARedriveQueueNeedsForce(t *testing.T) {
	t.Parallel()
	x, file := exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "shop.cred")
	x.ok("user add shop --manage > --consume > --publish dead --publish q --out "+file, "exchange create x",
		`exchange bind x q --arguments {"RedrivePolicy":{"deadLetterTargetArn":"arn:aws:sqs:r:1:dead"}} --key `+snstopic.Key("x", "q")+" --credentials "+file)
	require.Regexp(t, `x to queue dead \(RedrivePolicy for q, owner shop\)`, x.run(ExitRefused, "user revoke shop --publish dead").err)
}

func TestARestoreKeepsSNSTopics(t *testing.T) {
	t.Parallel()
	old, file := newSNSRig(t), filepath.Join(t.TempDir(), "backup")
	old.publish("paid")
	exported := old.ok("backup create "+file, "export")
	for _, flags := range []string{"", " --queues *"} {
		x := snsRig{t, doortest.Start(t)}
		require.Equal(t, exported, x.ok("backup restore "+file+flags, "export"))
		x.publish("paid")
		x.publish("sent")
		require.Contains(t, x.ok("queue show audit -o json"), `"ready":3,`)
		require.Contains(t, x.ok("queue show paid -o json"), `"ready":2,`)
	}
}

func TestCommandsSayThatANameIsAnSNSTopic(t *testing.T) {
	t.Parallel()
	x := newSNSRig(t)
	for _, line := range []string{"topic show events", "publish events hello", "exchange publish events hello", "cron add nightly --to events --every 1h hello"} {
		r := ferry(t, map[string]string{urlVariable: x.NativeURL}, "", strings.Fields(line)...)
		require.NotEqual(t, ExitOK, r.code, line)
		require.Regexp(t, "is a topic of SNS.*publish through SNS", r.err, line)
		require.NotContains(t, r.err, "create it", line)
	}
}
