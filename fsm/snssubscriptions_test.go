package fsm

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/route"
	"github.com/ferrymq/ferrymq/transport/table"
)

// redriving returns a subscription to amq.fanout with a RedrivePolicy.
func redriving(queue, target string) api.Binding {
	policy := table.Text(`{"deadLetterTargetArn": "arn:aws:sqs:r:1:` + target + `"}`)
	return api.Binding{Source: "amq.fanout", Destination: queue, Key: snstopic.Key("amq.fanout", queue), Arguments: table.Append(nil, snstopic.RedrivePolicy, policy)}
}

func TestARedrivePolicyNeedsTheRightOnItsQueue(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionSubscriptions})
	root := access.User{Name: "root", Admin: true}
	team := func(publish ...string) access.User {
		return access.User{Name: "team", Consume: []string{"amq.fanout"}, Manage: []string{"q"}, Publish: publish}
	}
	d.setUsers(root, team("q", "dead"))
	d.ok(&command.Bind{OpHeader: d.as("team"), Binding: redriving("q", "dead")})
	route := func(reason api.DropReason, dropped uint64) {
		t.Helper()
		d.do(&command.Route{OpHeader: d.as("root"), Count: 1, Records: routedMessage(t, record.Message{}, "amq.fanout", "")})
		require.Equal(t, dropped, d.s.DropTotals()[reason-1].Messages)
	}
	route(api.DropNoQueue, 1)
	d.ok(&command.QueueCreate{OpHeader: d.as("root"), Queue: "dead"})
	route(api.DropNoQueue, 1)
	d.setUsers(root, team("q"))
	route(api.DropStopped, 1)
	d.ok(d.keepingRoutes(root))
	route(api.DropStopped, 2)
	route(api.DropUnroutable, 0)
	require.EqualValues(t, 1, d.queue("dead").Ready)
}

func TestASubscriptionWithoutItsQueueStaysInOneShard(t *testing.T) {
	d := newShardDriver(t, route.Main)
	d.ok(&command.SetVersion{Version: command.VersionSubscriptions})
	d.takeLayout(owning(t, 1, assigned("far", groupMemory)))
	for _, b := range []api.Binding{redriving("far", "dead"), redriving("q", "far")} {
		require.Equal(t, api.CauseOtherShard, d.do(&command.Bind{OpHeader: d.as(""), Binding: b}).Results[0].Cause)
	}
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	d.ok(&command.Bind{OpHeader: d.as(""), Binding: redriving("q", "dead")})
	d.ok(&command.QueueDelete{OpHeader: d.as(""), Queue: "q"})
	require.Equal(t, []string{"q", "dead"}, slices.Collect(d.s.Destinations()))

	copied, err := d.s.CopyDefinitions()
	require.NoError(t, err)
	list, _ := copied.Exchanges().From("amq.fanout", nil, 10)
	require.Equal(t, []api.BindingInfo{{Binding: redriving("q", "dead"), NoQueue: true, Outlived: true}}, list)

	c := d.s.Catalog()
	c.Layout = owning(t, 2, assigned("q", groupMemory))
	_, err = d.s.StartGeneration(c, 0, 1)
	require.NoError(t, err)
	_, bindings := d.s.Exchanges().Count()
	require.Zero(t, bindings, "the queue can no longer come to this shard")
}
