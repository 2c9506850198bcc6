package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/route"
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

// keepingRoutes returns the change to these users that the management API would make.
func (d *driver) keepingRoutes(users ...access.User) *command.AccessSet {
	return &command.AccessSet{Revision: d.s.access.Rules.Revision(), Document: access.Document{Users: users}.Encode(),
		Extras: new(access.Extras).Encode(), Whole: true, KeepRoutes: true}
}

// shopUser has all rights in the vhost shop, except that it publishes only as given.
func shopUser(name string, publish ...string) access.User {
	return access.User{Name: name, Consume: []string{"vhost.shop.>"}, Manage: []string{"vhost.shop.>"}, Publish: publish}
}

func TestAKeptDeadLetterExchangeReachesNoFurtherQueue(t *testing.T) {
	const queue, all, exchanges = "vhost.shop.q", "vhost.shop.>", "exchanges:vhost.shop.>"
	named := api.DeadLetterRoute{Set: true, Exchange: "vhost.shop.x"}
	keyed, keyless := api.DeadLetterRoute{Set: true, HasKey: true, Key: "retry"}, api.DeadLetterRoute{Set: true}
	for _, c := range []struct {
		why     string
		route   api.DeadLetterRoute
		publish string
		after   []access.User
		owner   string
	}{
		{"an exchange", named, exchanges, nil, ""},
		{"a stopped one", named, "other", nil, "u"},
		{"the owner keeps the rights for it", named, all, []access.User{shopUser("u", exchanges)}, "u"},
		{"one queue", keyed, "vhost.shop.retry", nil, ""},
		{"a forbidden queue", keyed, exchanges, nil, "u"},
		{"any queue of the vhost", keyless, all, nil, ""},
		{"the owner loses only the default exchange", keyless, all, []access.User{shopUser("u", exchanges)}, ""},
		{"only some queues", keyless, "vhost.shop.retry", nil, "u"},
		{"only queues of another vhost", keyless, access.DefaultVhost, nil, "u"},
	} {
		d := newShardDriver(t, route.Main)
		d.setUsers(shopUser("u", c.publish))
		d.ok(createWith(d.as("u"), queue, api.QueueRules{DeadLetterRoute: c.route}))
		d.ok(d.keepingRoutes(c.after...))
		require.Equal(t, c.owner, d.queue(queue).DeadLetterOwner, c.why)

		d.setUsers(shopUser("u")) // the name again, with fewer rights
		d.ok(createWith(d.as("u"), queue, api.QueueRules{DeadLetterRoute: c.route}))
		require.Equal(t, c.owner, d.queue(queue).DeadLetterOwner, c.why)
		d.savedRules()
	}
}

func TestOnlyTheRoutesThatWorkOutlastTheirOwner(t *testing.T) {
	d := newShardDriver(t, route.Main)
	u, heir := access.User{Name: "u", Admin: true}, access.User{Name: "heir", Admin: true}
	d.setUsers(u, heir, access.User{Name: "weak"})
	d.ok(&command.TopicCreate{OpHeader: d.as("u"), Topic: "t"})
	d.ok(&command.Subscribe{OpHeader: d.as("u"), Topic: "t", Queue: "q", Filter: ">", Options: api.QueueOptions{DeadLetterTarget: "to"}})
	d.ok(&command.QueueCreate{OpHeader: d.as("u"), Queue: "to"})
	d.ok(&command.Schedule{OpHeader: d.as("u"), Action: api.ScheduleCreate, Schedule: scheduleOf(t, "to", "often", record.Message{})})
	for _, user := range []string{"u", "weak"} {
		d.ok(&command.ExchangeCreate{OpHeader: d.as(user), Name: user, Exchange: api.Exchange{Type: api.ExchangeFanout, Alternate: "rest"}})
		d.ok(&command.Bind{OpHeader: d.as(user), Binding: api.Binding{Source: user, Destination: "to"}})
	}
	pinned, hash := d.s.Snapshot(), d.s.Hash()
	d.ok(d.keepingRoutes(heir))
	require.Equal(t, hash, pinned.Hash())
	d.savedRules()
	d.s = copyOf(t, d.s)
	stopped := d.s.StoppedFeeds()
	for _, line := range []string{"q (topic t, ", "q (target to, ", "often to to (", "weak (alternate rest, ", "weak to queue to ("} {
		require.Contains(t, stopped, line)
	}
	require.Equal(t, 5, strings.Count(stopped, "owner u)")+strings.Count(stopped, "owner weak)"), stopped)

	binding := api.Binding{Source: "u", Destination: "to"}
	d.do(&command.Bind{OpHeader: d.as("heir"), Binding: binding})
	d.setUsers()
	require.True(t, d.s.exchanges.Find(binding).Stopped, "a user who binds again is its owner, and another change stops it")
	require.False(t, d.s.exchanges.Get("u").Stopped)
}

func TestAShardKeepsRoutesUnlessItHasMissedAnotherRevocation(t *testing.T) {
	u, other := access.User{Name: "u", Admin: true}, access.User{Name: "other", Admin: true}
	binding := api.Binding{Source: "h.x", Destination: "h.q"}
	for name, c := range map[string]struct {
		change func(main *driver)
		kept   bool
	}{
		"one change":       {func(d *driver) { d.ok(d.keepingRoutes(other)) }, true},
		"two":              {func(d *driver) { d.ok(d.keepingRoutes(other)); d.ok(d.keepingRoutes()) }, true},
		"between grants":   {func(d *driver) { d.setUsers(u, other, shopUser("a")); d.ok(d.keepingRoutes()); d.setUsers(other) }, true},
		"revoked before":   {func(d *driver) { d.setUsers(shopUser("u"), other); d.ok(d.keepingRoutes(other)) }, false},
		"revoked after it": {func(d *driver) { d.ok(d.keepingRoutes(u)); d.setUsers() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			main, shard := newShardDriver(t, route.Main), newShardDriver(t, groupHere)
			main.setUsers(u, other)
			shard.takeLayout(owning(t, 3, assigned("h.>", groupHere)))
			shard.ok(main.s.Catalog().CopyFor(0, 0))
			shard.ok(&command.QueueCreate{OpHeader: shard.as("u"), Queue: "h.q"})
			shard.ok(&command.ExchangeCreate{OpHeader: shard.as("u"), Name: "h.x", Exchange: api.Exchange{Type: api.ExchangeFanout}})
			shard.ok(&command.Bind{OpHeader: shard.as("u"), Binding: binding})
			recovered, restored := copyOf(t, shard.s), copyOf(t, shard.s)
			c.change(main)
			catalog := copyOf(t, main.s).Catalog()

			shard.ok(catalog.CopyFor(0, 0))
			require.Equal(t, !c.kept, copyOf(t, shard.s).exchanges.Find(binding).Stopped)
			_, err := recovered.StartGeneration(founding(t, 5, NextStart(0, december2026)).Newest(catalog), 0, december2026)
			require.NoError(t, err)
			require.Equal(t, !c.kept, recovered.exchanges.Find(binding).Stopped, "a new generation")
			restored.ReplaceAccess(catalog.Access)
			require.True(t, restored.exchanges.Find(binding).Stopped, "the users of a restore may be those of another cluster")
		})
	}
}

func TestVersion5KeepsNoRoutes(t *testing.T) {
	main, old := newShardDriver(t, route.Main), &driver{t: t, s: newState(groupHere)}
	main.ok(main.keepingRoutes())
	old.ok(&command.SetVersion{Version: 5})
	require.Equal(t, api.CodeUnsupported, old.code(old.keepingRoutes()))
	require.Equal(t, api.CodeInvalid, old.code(main.s.Catalog().CopyFor(0, 0)))
}

func TestARestorePassesOnOnlyTheRoutesThatWorkedAndReachNoFurther(t *testing.T) {
	const queue, all = "vhost.shop.q", "vhost.shop.>"
	named, keyless := api.DeadLetterRoute{Set: true, Exchange: "vhost.shop.x"}, api.DeadLetterRoute{Set: true}
	for _, c := range []struct {
		why     string
		route   api.DeadLetterRoute
		publish string
		after   string // a user of the new cluster, who may not publish
		owner   string
	}{
		{"the owner is missing", named, all, "other", access.AdminUser},
		{"it was stopped in the backup", named, "other", "other", "u"},
		{"the new cluster denies its owner the right", named, all, "u", "u"},
		{"it reached any queue of the vhost", keyless, all, "other", access.AdminUser},
		{"it reached only some queues", keyless, "vhost.shop.retry", "other", "u"},
	} {
		d, cluster := newShardDriver(t, route.Main), newShardDriver(t, route.Main)
		d.setUsers(shopUser("u", c.publish))
		d.ok(createWith(d.as("u"), queue, api.QueueRules{DeadLetterRoute: c.route}))
		cluster.setUsers(shopUser(c.after))
		saved := d.s.Access().Rules
		d.s.ReplaceAccess(cluster.s.Access())
		warning, _ := d.s.PassOrphans(saved)
		require.Equal(t, c.owner, d.queue(queue).DeadLetterOwner, c.why)
		require.Equal(t, c.owner != "u", strings.Contains(warning, queue), c.why)
		require.NoError(t, copyOf(t, d.s).Check())
	}
}
