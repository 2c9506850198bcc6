package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

var enforcePolicies = &command.SetVersion{Version: command.VersionEnforcedPolicies}

// newPolicyDriver returns a state of version 4 with the administrator ops and the user ann.
func newPolicyDriver(t *testing.T, policies ...access.Policy) *driver {
	d, x := newExtrasDriver(t), access.Extras{Policies: policies}
	d.ok(&command.AccessSet{Extras: x.Encode()})
	d.setUsers(access.User{Name: "ops", Admin: true}, access.User{Name: "ann"})
	return d
}

func declaredAs(text string) []api.Label {
	return []api.Label{{Name: vhost.DeclarationLabel, Value: text}}
}

func TestOnlyTheFeedsOfPoliciesOutliveTheirOwner(t *testing.T) {
	const plain = `{"durable":true}`
	for name, c := range map[string]struct {
		leave           func(*driver)
		owner, anywhere string
	}{
		"version 4":          {func(d *driver) { d.setUsers() }, "ops", "ops"},
		"before the upgrade": {func(d *driver) { d.setUsers(); d.ok(enforcePolicies) }, "admin", "ops"},
		"after the upgrade":  {func(d *driver) { d.ok(enforcePolicies); d.setUsers() }, "admin", "admin"},
		"another user":       {func(d *driver) { d.ok(enforcePolicies); d.setUsers(access.User{Name: "ops", Admin: true}) }, "ops", "ops"},
		"restore": {func(d *driver) {
			other := newPolicyDriver(d.t.(*testing.T), d.s.access.Rules.Extras().Policies...)
			other.setUsers()
			d.s = copyOf(d.t, d.s)
			d.s.ReplaceAccess(other.s.access)
		}, "admin", "admin"},
	} {
		t.Run(name, func(t *testing.T) {
			d := newPolicyDriver(t,
				access.Policy{Vhost: "/", Name: "a", Owner: "ops", Definition: []byte(`{"dead-letter-exchange":"x","alternate-exchange":"x"}`)},
				access.Policy{Vhost: "/", Name: "b", Owner: "ops", Definition: []byte(`{"dead-letter-exchange":""}`)})
			queues := []struct{ name, user, label, exchange, key, want string }{
				{"policy", "ops", plain, "x", "", c.owner},
				{"anywhere", "ops", plain, "", "", c.anywhere},
				{"tenant", "ann", plain, "x", "", "ann"},
				{"native", "ops", "", "x", "", "ops"},
				{"argument", "ops", `{"x-dead-letter-exchange":"x"}`, "x", "", "ops"},
				{"exchange", "ops", plain, "y", "", "ops"},
				{"key", "ops", plain, "", "k", "ops"},
				{"vhost.shop.q", "ops", plain, "x", "", "ops"},
			}
			for _, q := range queues {
				route := api.DeadLetterRoute{Set: true, Exchange: q.exchange, HasKey: q.key != "", Key: q.key}
				d.ok(&command.QueueCreate{OpHeader: d.as(q.user), Queue: q.name,
					Options: api.QueueOptions{Labels: declaredAs(q.label), Rules: api.QueueRules{DeadLetterRoute: route}}})
			}
			d.ok(&command.ExchangeCreate{OpHeader: d.as("ann"), Name: "e", PolicyOwner: "ops",
				Exchange: api.Exchange{Type: api.ExchangeTopic, Alternate: "x", Labels: declaredAs(plain)}})
			c.leave(d)
			for _, q := range queues {
				require.Equal(t, q.want, d.queue(q.name).DeadLetterOwner, q.name)
			}
			require.Equal(t, c.owner, d.s.exchanges.Get("e").Owner)
			require.Equal(t, name == "version 4", d.s.exchanges.Get("e").Stopped)
			d.savedRules()
		})
	}
}

func TestAnOperatorPolicyBindsFromVersion5(t *testing.T) {
	d := newPolicyDriver(t, access.Policy{Vhost: "/", Name: "cap", Operator: true, Definition: []byte(`{"message-ttl":5}`)})
	d.ok(&command.QueueCreate{OpHeader: d.as("ann"), Queue: "q", Settings: api.QueueSettings{TTLMs: 5}, Options: api.QueueOptions{
		Labels: declaredAs(`{"operator_policy":"cap","policy_definition":{"message-ttl":5,"max-length":1}}`), Rules: api.QueueRules{MaxReady: api.LimitOf(1)}}})
	ttl := func(user string, ms uint64) api.Code {
		return d.code(&command.QueueUpdate{OpHeader: d.as(user), Queue: "q", Settings: api.QueueSettings{TTLMs: ms}})
	}
	require.Equal(t, api.CodeOK, ttl("ann", 9))
	d.ok(enforcePolicies)
	require.Equal(t, api.CodeOK, ttl("ann", 8))
	require.Equal(t, api.CodeDenied, ttl("ann", 9))
	require.Equal(t, api.CodeDenied, ttl("ann", 0))
	require.Equal(t, api.CodeOK, ttl("ops", 0))
	d.ok(&command.QueueOptions{OpHeader: d.as("ann"), Queue: "q", Change: api.OptionsChange{RemoveRules: api.RuleMaxReady}}) // of the ordinary policy
}

func TestAStandardExchangeIsStoredWhileAPolicyGivesItAnAlternate(t *testing.T) {
	d := newPolicyDriver(t, access.Policy{Vhost: "/", Name: "a", Owner: "ops", Definition: []byte(`{"alternate-exchange":"x"}`)})
	set := func(alternate string) {
		d.do(&command.ExchangeCreate{OpHeader: d.as("ops"), Name: "amq.topic", PolicyOwner: "ops", Exchange: api.Exchange{Type: api.ExchangeTopic, Alternate: alternate}})
	}
	d.ok(&command.SetVersion{Version: 10})
	set("x")
	require.False(t, d.s.HasName("amq.topic"))

	d.ok(&command.SetVersion{Version: 11})
	set("x")
	b := api.Binding{Source: "amq.topic", Destination: "amq.direct", ToExchange: true}
	for _, change := range []func(){
		func() { d.ok(&command.Bind{OpHeader: d.as("ops"), Binding: b}) },
		func() { d.ok(&command.Unbind{OpHeader: d.as("ops"), Binding: b}) },
	} {
		change()
		definitions, err := concrete(d.s.CopyDefinitions())
		require.NoError(t, err)
		for _, s := range []*state{d.s, copyOf(t, d.s), definitions} {
			require.NoError(t, s.Check())
			list, _ := s.Exchanges().List("amq.topic", "", 10)
			require.Len(t, list, 1)
			require.Equal(t, "x", list[0].Exchange.Alternate)
			require.Equal(t, "ops", list[0].Owner)
			require.True(t, s.HasName("amq.topic"), "its name cannot move")
		}
	}

	d.setUsers(access.User{Name: "ops"})
	require.Equal(t, access.AdminUser, d.s.exchanges.Get("amq.topic").Owner)
	set("amq.topic")
	require.False(t, d.s.HasName("amq.topic"))
	require.NoError(t, d.s.Check())
}
