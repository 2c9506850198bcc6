package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// The model test counts all other drops. It has no users and no recoveries.

func newDropsDriver(t *testing.T) *driver {
	d := newUsersDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionDrops})
	return d
}

// latestDrops describes the drops that a snapshot of the state has.
func (d *driver) latestDrops() (all []string) {
	for _, x := range copyOf(d.t, d.s).LatestDrops() {
		all = append(all, fmt.Sprint(x.Name, " ", x.Reason, " ", x.Messages))
	}
	return all
}

// fillAndPurge drops n messages in a queue, which it creates if it is missing.
func (d *driver) fillAndPurge(queue string, n int) {
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: queue})
	d.ok(&command.Publish{OpHeader: d.as(""), Queue: queue, Count: uint32(n), Records: testRecords(n, 4)})
	d.ok(&command.QueuePurge{OpHeader: d.as(""), Queue: queue})
}

func TestMessagesForStoppedBindingsAndSubscriptionsAreCounted(t *testing.T) {
	d := newDropsDriver(t)
	root := access.User{Name: "root", Admin: true}
	d.setUsers(root, access.User{Name: "a", Admin: true})
	d.ok(&command.TopicCreate{OpHeader: d.as("a"), Topic: "t"})
	d.ok(&command.Subscribe{OpHeader: d.as("a"), Topic: "t", Queue: "sub", Filter: "eu.*"})
	d.ok(&command.ExchangeCreate{OpHeader: d.as("a"), Name: "x", Exchange: api.Exchange{Alternate: "amq.fanout"}})
	for _, user := range []string{"a", "root"} { // the other queue still gets the message
		d.ok(&command.QueueCreate{OpHeader: d.as(user), Queue: user})
		d.ok(&command.Bind{OpHeader: d.as(user), Binding: api.Binding{Source: "amq.direct", Destination: user, Key: "eu.de"}})
	}
	d.setUsers(root)
	for _, key := range []string{"eu.de", "eu", "us.ny"} {
		d.ok(&command.Publish{OpHeader: d.as("root"), Queue: "t", Count: 2, Records: recordsOfKind(2, 4, record.Message{Subject: key})})
		for _, exchange := range []string{"amq.direct", "x"} {
			c := &command.Route{}
			c.OpHeader, c.Count, c.Records = d.as("root"), 1, routedMessage(t, record.Message{}, exchange, key)
			d.do(c)
		}
	}
	require.Equal(t, []string{"t unroutable 4", "amq.direct unroutable 2", "t stopped 2", "amq.direct stopped 1", "x stopped 3"}, d.latestDrops())
}

func TestMessagesThatARecoveryGivesUpAreCountedAtItsTime(t *testing.T) {
	d := newDropsDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	index := d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 3, Records: testRecords(3, 4)}).Index
	const now = 1_900_000_000_000
	require.NoError(t, d.s.StartNewCluster(0, now))
	require.NoError(t, d.s.GiveUp([]body.ID{{Index: index}, {Index: index, Position: 2}}))
	require.Equal(t, []api.DropInfo{{Name: "q", Reason: api.DropDamaged, Messages: 2, LastMs: now}}, copyOf(t, d.s).LatestDrops())
}

func TestGroupRemembersTheLastNamesAndQueuesAllTheirDrops(t *testing.T) {
	d := newDropsDriver(t)
	d.fillAndPurge("first", 2)
	for i := range dropNamesMax {
		d.fillAndPurge(fmt.Sprint("q", i), 1)
	}
	require.NotContains(t, d.latestDrops(), "first purged 2")
	d.fillAndPurge("first", 3)
	d.ok(&command.QueueDelete{OpHeader: d.as(""), Queue: "first"})
	require.Len(t, d.latestDrops(), dropNamesMax)
	require.Contains(t, d.latestDrops(), "first purged 5")
}

func TestReplicasAgreeOnDropsWhenTheVersionIsRaised(t *testing.T) {
	d := &driver{t: t, s: newState(1)}
	d.ok(&command.SetVersion{Version: command.VersionDrops - 1})
	d.fillAndPurge("q", 1)
	require.Len(t, d.s.LatestDrops(), 1)
	restarted := &driver{t: t, s: copyOf(t, d.s)}
	for _, replica := range []*driver{d, restarted} {
		replica.ok(&command.SetVersion{Version: command.VersionDrops})
	}
	require.Equal(t, d.s.Hash(), restarted.s.Hash())
}

// Short runs of the model test seldom have such a queue.
func TestDroppedDeadLettersKeepTheReasonOfTheirDeath(t *testing.T) {
	d := newDropsDriver(t)
	rules := api.QueueRules{DropDeadLetters: true, MaxReady: api.LimitOf(1)}
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q", Options: api.QueueOptions{Rules: rules}})
	d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 3, Records: testRecords(3, 4)})
	d.ok(&command.Settle{OpHeader: d.as(""), Items: d.takeFrom("q", 1, api.ActionReject)})
	require.Equal(t, []string{"q overflow 2", "q rejected 1"}, d.latestDrops())
}
