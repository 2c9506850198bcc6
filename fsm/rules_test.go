package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

func createWith(h command.OpHeader, name string, r api.QueueRules) *command.QueueCreate {
	return &command.QueueCreate{OpHeader: h, Queue: name, Options: api.QueueOptions{Rules: r}}
}

func TestASessionOwnsALimitedNumberOfQueues(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	d := newOptionsDriver(t)
	h := d.as("")
	next := func() command.OpHeader {
		h.Number, h.AnsweredThrough = h.Number+1, h.Number
		return h
	}
	owned := api.QueueRules{Owned: true}
	for i := range api.MaxOwnedQueues {
		d.ok(createWith(next(), fmt.Sprint("q", i), owned))
	}
	require.Equal(t, api.CodeTooLarge, d.code(createWith(next(), "more", owned)))
	d.ok(&command.QueueDelete{OpHeader: next(), Queue: "q0"})
	d.ok(createWith(next(), "more", owned))

	d.ok(&command.End{Session: h.Session, Connection: h.Connection, Epoch: h.Epoch})
	require.Zero(t, d.s.queues.Len())
}

func TestPriorityZeroNeedsNoSubqueueWithAHighestPriority(t *testing.T) {
	d := newOptionsDriver(t)
	data, err := record.Append(nil, &record.Message{Priority: new(uint8(0)), Body: []byte("task")})
	require.NoError(t, err)
	for _, highest := range []uint64{0, 9} {
		name := fmt.Sprint("q", highest)
		d.ok(createWith(d.as(""), name, api.QueueRules{MaxPriority: api.LimitOf(highest)}))
		d.ok(&command.Publish{OpHeader: d.as(""), Queue: name, Count: 1, Records: wire.AppendBytes(nil, data)})
		require.EqualValues(t, packedBytes, d.s.queueNamed(name).memory())
	}
}

func TestCopiesLoseOwnedQueuesAndKeepAutoDeleteOnes(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(createWith(d.as(""), "owned", api.QueueRules{Owned: true}))
	d.ok(createWith(d.as(""), "auto", api.QueueRules{AutoDelete: true}))
	d.ok(&command.Consume{OpHeader: d.as(""), Consumer: 1, Queue: "auto"})

	definitions, err := concrete(d.s.CopyDefinitions())
	require.NoError(t, err)
	restored := copyOf(t, d.s)
	require.NoError(t, restored.StartNewCluster(0, 1_800_000_000_000))
	for _, s := range []*state{definitions, restored} {
		require.Equal(t, []string{"auto", "auto.dlq"}, s.names.Keys())
		info, _ := s.Queue("auto")
		require.True(t, info.Rules.AutoDelete)
	}
}

func TestDeadLetterRouteHasAnOwner(t *testing.T) {
	d := newOptionsDriver(t)
	a, b := access.User{Name: "a", Admin: true}, access.User{Name: "b", Admin: true}
	d.setUsers(a, b)
	route := api.QueueRules{DeadLetterRoute: api.DeadLetterRoute{Set: true, Exchange: "x"}}
	change := func(user string, c api.OptionsChange) api.QueueInfo {
		d.ok(&command.QueueOptions{OpHeader: d.as(user), Queue: "q", Change: c})
		return d.queue("q")
	}
	d.ok(createWith(d.as("a"), "q", route))
	require.Equal(t, "a", change("b", api.OptionsChange{RemoveTarget: true}).DeadLetterOwner, "it has a route, and no target")
	require.Equal(t, "b", change("b", api.OptionsChange{Set: api.QueueOptions{Rules: route}}).DeadLetterOwner)

	require.True(t, ownerMayForward(&d.s.view, d.s.queueNamed("q")))
	d.setUsers(a, access.User{Name: "b", Consume: []string{"q"}})
	require.False(t, ownerMayForward(&d.s.view, d.s.queueNamed("q")))
	d.setUsers(a, access.User{Name: "b", Consume: []string{"q"}, Publish: []string{"x"}})
	require.True(t, ownerMayForward(&d.s.view, d.s.queueNamed("q")))

	info := change("a", api.OptionsChange{Set: api.QueueOptions{DeadLetterTarget: "to"}})
	require.Equal(t, []any{"a", api.QueueRules{}}, []any{info.DeadLetterOwner, info.Rules.OrNone()}, "a target replaces the route")
	change("b", api.OptionsChange{Set: api.QueueOptions{Rules: route}})
	require.Empty(t, change("a", api.OptionsChange{RemoveRules: api.RuleDeadLetterRoute}).DeadLetterOwner)
}
