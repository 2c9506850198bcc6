package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

func TestDeclaringAQueueAgainStopsNoDeadLetter(t *testing.T) {
	const queue = "vhost.shop.new"
	user := func(name string, publish ...string) access.User {
		return access.User{Name: name, Consume: []string{queue}, Manage: []string{queue}, Publish: publish}
	}
	for _, c := range []struct {
		why, key, first, again string
		want3, want            string // the owner in machine version 3, and later
	}{
		{"it may not publish to the target", "retry", "setup", "worker", "worker", "setup"},
		{"it may publish to the target", "retry", "setup", "retrier", "retrier", "retrier"},
		{"the owner may not", "retry", "worker", "setup", "setup", "setup"},
		{"anonymous replaces only an owner who may not", "retry", "worker", "", "worker", "anonymous"},
		{"without a key it needs the rights of the owner", "", "setup", "retrier", "retrier", "setup"},
		{"it has them", "", "retrier", "setup", "setup", "setup"},
		{"an administrator has all", "", "", "setup", "setup", "anonymous"},
		{"the owner is removed", "", "gone", "retrier", "retrier", "retrier"},
	} {
		for version, want := range map[command.Version]string{3: c.want3, command.VersionCurrent: c.want} {
			d := newOptionsDriver(t)
			d.ok(&command.SetVersion{Version: version})
			d.setUsers(access.OpenDocument().Users[0], user("setup", "vhost.shop.>"), user("retrier", "vhost.shop.retry"), user("worker", "retry"))
			rules := api.QueueRules{DeadLetterRoute: api.DeadLetterRoute{Set: true, HasKey: c.key != "", Key: c.key}}
			d.ok(createWith(d.as(c.first), queue, rules))
			d.ok(createWith(d.as(c.again), queue, rules))
			require.Equal(t, want, d.queue(queue).DeadLetterOwner, "version %d: %s", version, c.why)

			d.ok(&command.QueueOptions{OpHeader: d.as("retrier"), Queue: queue, Change: api.OptionsChange{Set: api.QueueOptions{Rules: rules}}})
			require.Equal(t, "retrier", d.queue(queue).DeadLetterOwner, "an update passes it on")
		}
	}
}

func TestAllFeedsAreAdoptedAndNamedAlike(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionCurrent})
	anonymous, worker := access.OpenDocument().Users[0], access.User{Name: "worker"}
	d.setUsers(anonymous, worker, access.User{Name: "setup", Admin: true})
	declare := func(user string) {
		for _, c := range []command.Command{
			&command.TopicCreate{OpHeader: d.as(user), Topic: "t"},
			&command.Subscribe{OpHeader: d.as(user), Topic: "t", Queue: "q", Filter: ">", Options: api.QueueOptions{DeadLetterTarget: "to"}},
			&command.QueueCreate{OpHeader: d.as(user), Queue: "to"},
			&command.ExchangeCreate{OpHeader: d.as(user), Name: "x", Exchange: api.Exchange{Type: api.ExchangeFanout, Alternate: "rest"}},
			&command.Bind{OpHeader: d.as(user), Binding: api.Binding{Source: "x", Destination: "to"}},
			&command.Schedule{OpHeader: d.as(user), Action: api.ScheduleCreate, Schedule: scheduleOf(t, "to", "often", record.Message{})},
		} {
			require.True(t, d.code(c).Accepted(), "%T", c)
		}
		require.Empty(t, d.s.StoppedFeeds(), "declared by %q", user)
	}
	declare("setup")
	declare("worker")
	declare("")
	d.setUsers(anonymous, worker)
	for _, line := range []string{"q (topic t, ", "q (target to, ", "x (alternate rest, ", `x to queue to (key "", `, "often to to ("} {
		require.Contains(t, d.s.StoppedFeeds(), line+"owner setup)")
	}
	declare("")
}
