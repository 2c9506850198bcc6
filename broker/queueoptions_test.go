package broker

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestOptionsReachTheLogOnlyWithinLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		c := attached(t, p.b, 1) // through the follower
		c.create("q")
		options := api.QueueOptions{Labels: []api.Label{{Name: "n", Value: "v"}}, DeadLetterTarget: "to"}
		create := func(o api.QueueOptions) api.Code {
			return c.outcome(transport.OpQueueCreate, transport.QueueCreate{OpHeader: c.header(), Queue: "r", Options: &o})
		}
		change := func(o api.QueueOptions) api.Code {
			return c.outcome(transport.OpQueueOptions, transport.QueueOptions{OpHeader: c.header(), Queue: "q", Change: api.OptionsChange{Set: o}})
		}
		refused := func(want api.Code, o api.QueueOptions) {
			t.Helper()
			synctest.Wait()
			before, _ := p.g.counted()
			require.Equal(t, want, create(o))
			require.Equal(t, want, change(o))
			after, _ := p.g.counted()
			require.Equal(t, before, after, "entries")
		}
		refused(api.CodeTooLarge, api.QueueOptions{Labels: []api.Label{{Name: "n", Value: strings.Repeat("v", api.MaxLabelBytes)}}})
		require.Equal(t, api.CodeOK, create(options))
		require.Equal(t, api.CodeOK, change(options))
		for _, name := range []string{"q", "r"} {
			var list transport.LabelList
			c.ask(transport.Query{Kind: transport.QueryLabels, Name: name}, &list)
			require.Equal(t, options.Labels, list.Labels)
		}
		require.Equal(t, api.CodeNotFound, c.outcome(transport.OpQuery, transport.Query{Kind: transport.QueryLabels, Name: "missing"}))
	})
}

// A node of 0.10.0 would drop the upper 16 bits, and a newer client would take the option for removed.
func TestAChangeThatRemovesUnknownOptionsIsRefusedBeforeTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.g.raise(command.VersionCurrent)
		c := attached(t, p.b, 1)
		c.create("q")
		synctest.Wait()
		before, _ := p.g.counted()
		change := api.OptionsChange{RemoveRules: api.RuleMaxReady | 1<<31}
		require.Equal(t, api.CodeInvalid, c.outcome(transport.OpQueueOptions, transport.QueueOptions{OpHeader: c.header(), Queue: "q", Change: change}))
		require.Equal(t, api.CodeInvalid, c.outcome(transport.OpQueueChange, transport.QueueChange{OpHeader: c.header(), Queue: "q", Change: api.QueueChange{Options: change}}))
		after, _ := p.g.counted()
		require.Equal(t, before, after, "entries")
		_, text := change.Fault()
		require.Contains(t, text, "unknown options (bits 0x80000000)")

		c.ok(transport.OpQueueOptions, transport.QueueOptions{OpHeader: c.header(), Queue: "q", Change: api.OptionsChange{RemoveRules: api.RuleMaxReady}})
	})
}

func TestDeadLetterTargetIsHiddenFromAUserWithoutARightOnIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, access.User{Name: "u", Consume: []string{"q"}})
		s.root.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: s.root.header(), Queue: "q", Options: &api.QueueOptions{DeadLetterTarget: "secret"}})
		var info transport.QueueReply
		var list transport.QueueList
		s.root.ask(transport.Query{Kind: transport.QueryQueue, Name: "q"}, &info)
		require.Equal(t, []string{"secret", "root"}, []string{info.DeadLetterTarget, info.DeadLetterOwner})

		u := s.attach(s.b, "u", 2)
		u.ask(transport.Query{Kind: transport.QueryQueue, Name: "q"}, &info)
		u.ask(transport.Query{Kind: transport.QueryQueues}, &list)
		require.Equal(t, []string{hiddenName, hiddenName}, []string{info.DeadLetterTarget, list.Queues[0].DeadLetterTarget})
	})
}

func TestManageAloneCannotDivertMessagesToATarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith("manage:q", "manage:plain", "consume:shared"))
		s.root.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: s.root.header(), Queue: "q", Options: &api.QueueOptions{DeadLetterTarget: "shared"}})
		s.root.create("plain")
		u := s.attach(s.b, "u", 2)
		for _, settings := range []api.QueueSettings{{TTLMs: 1, ExpiredDead: true}, {MaxMessages: 1, Overflow: api.OverflowDropOldest}} {
			require.Equal(t, "denied", u.outcome(transport.OpQueueUpdate, transport.QueueUpdate{OpHeader: u.header(), Queue: "q", Settings: settings}).String())
			u.ok(transport.OpQueueUpdate, transport.QueueUpdate{OpHeader: u.header(), Queue: "plain", Settings: settings})
			s.root.ok(transport.OpQueueUpdate, transport.QueueUpdate{OpHeader: s.root.header(), Queue: "q", Settings: settings})
			settings.LeaseMs = 5000
			u.ok(transport.OpQueueUpdate, transport.QueueUpdate{OpHeader: u.header(), Queue: "q", Settings: settings})
		}
		limit := api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{MaxReady: api.LimitOf(0)}}}
		require.Equal(t, api.CodeDenied, u.outcome(transport.OpQueueOptions, transport.QueueOptions{OpHeader: u.header(), Queue: "q", Change: limit}))
		u.ok(transport.OpQueueOptions, transport.QueueOptions{OpHeader: u.header(), Queue: "plain", Change: limit})
		for _, what := range []string{"these settings", "these limits"} {
			require.NotEmpty(t, s.audited("user=u", "outcome=denied", what, "the right consume"))
		}

		change := func(c api.QueueChange) api.Code {
			return u.outcome(transport.OpQueueChange, transport.QueueChange{OpHeader: u.header(), Queue: "q", Change: c})
		}
		require.Equal(t, api.CodeDenied, change(api.QueueChange{Options: limit}))
		require.Equal(t, api.CodeDenied, change(api.QueueChange{Settings: api.QueueSettings{TTLMs: 1, ExpiredDead: true}}))
		require.Equal(t, api.CodeOK, change(api.QueueChange{Options: limit, Named: api.SettingOverflow}))
		require.Equal(t, api.CodeDenied, change(api.QueueChange{Settings: api.QueueSettings{Overflow: api.OverflowDropOldest}, Named: api.SettingMaxMessages}))
		s.root.ok(transport.OpQueueUpdate, transport.QueueUpdate{OpHeader: s.root.header(), Queue: "q", Settings: api.QueueSettings{TTLMs: 1, ExpiredDead: true}})
		keep, expire := api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{MinAgeMs: 60_000}}}, api.OptionsChange{RemoveRules: api.RuleMinAge}
		u.ok(transport.OpQueueOptions, transport.QueueOptions{OpHeader: u.header(), Queue: "q", Change: keep})
		require.Equal(t, api.CodeDenied, u.outcome(transport.OpQueueOptions, transport.QueueOptions{OpHeader: u.header(), Queue: "q", Change: expire}))
		s.root.ok(transport.OpQueueOptions, transport.QueueOptions{OpHeader: s.root.header(), Queue: "q", Change: expire})
	})
}
