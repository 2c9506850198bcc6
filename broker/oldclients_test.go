package broker

import (
	"testing"
	"testing/synctest"

	"github.com/dlclark/regexp2/v2"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// oldAndNew returns a client of 0.4.0 and a current one, at a follower.
func oldAndNew(t *testing.T, v command.Version) (old, current *testClient) {
	return olderAndNew(t, 0, v)
}

// olderAndNew is like oldAndNew, for an old client whose hello names a machine version.
func olderAndNew(t *testing.T, knows, active command.Version) (old, current *testClient) {
	p := newPair(t)
	p.g.raise(active)
	var clients [2]*testClient
	for i, v := range []command.Version{knows, command.VersionCurrent} {
		c := connectTo(t, p.b)
		c.send(transport.OpHello, transport.Hello{VersionMin: 1, VersionMax: 1, MachineVersion: uint16(v)})
		c.nextOp(transport.OpHelloOK)
		c.ok(transport.OpOpen, transport.Open{Session: sessionID(byte(i + 1))})
		c.attach(byte(i+1), 1)
		clients[i] = c
	}
	return clients[0], clients[1]
}

// setPolicy adds or replaces a policy, and updates no queue.
func (c *testClient) setPolicy(vhost, name, definition string) api.Code {
	var d transport.AccessDocument
	c.ask(transport.Query{Kind: transport.QueryAccess}, &d)
	x, _ := access.ParseExtras(d.Extras) // there are none at first
	x.SetPolicy(access.Policy{Vhost: vhost, Name: name, Owner: access.AnonymousUser, Definition: []byte(definition)})
	d = transport.AccessDocument{Revision: d.FullRevision, Extras: x.Encode()}
	return c.outcome(transport.OpControl, transport.Control{Kind: transport.ControlSetExtras, Body: d.AppendTo(nil)})
}

func TestAKeyIsGuardedFromItsVersionOnAgainstOlderClients(t *testing.T) {
	for _, tc := range []struct {
		key           string
		knows, active command.Version
		want          api.Code
	}{
		{"max-length", 0, 6, api.CodeOK},
		{"delayed-retry-min", 0, 6, api.CodeInvalid},
		{"delayed-retry-min", 5, 6, api.CodeOK},
		{"consumer-timeout", 0, 5, api.CodeOK},
		{"consumer-timeout", 5, 5, api.CodeOK},
		{"consumer-timeout", 0, 6, api.CodeInvalid},
		{"consumer-timeout", 5, 6, api.CodeInvalid},
		{"unique", 5, 6, api.CodeInvalid},
		{"keep-rejected", 6, 7, api.CodeInvalid},
		{"tenant-max-leased", 6, 7, api.CodeInvalid},
		{"drop-dead-letters", 6, 7, api.CodeOK},
		{"fair", 5, 6, api.CodeInvalid},
		{"dedup-window", 5, 6, api.CodeInvalid},
	} {
		synctest.Test(t, func(t *testing.T) {
			old, current := olderAndNew(t, tc.knows, tc.active)
			for queue, label := range map[string]string{
				"argument": `{"` + policy.Argument(tc.key) + `":5}`,
				"policy":   `{"policy_definition":{"` + tc.key + `":5}}`,
			} {
				has := api.QueueOptions{Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: label}}}
				change := func(c *testClient, o api.OptionsChange) api.Code {
					return c.outcome(transport.OpQueueChange, transport.QueueChange{OpHeader: c.header(), Queue: queue, Change: api.QueueChange{Options: o}})
				}
				erase := api.OptionsChange{Set: api.QueueOptions{Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: `{"durable":true}`}}}}
				current.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: current.header(), Queue: queue, Options: &has})
				require.Equal(t, api.CodeOK, change(old, api.OptionsChange{Set: has}), "%s: %v", queue, tc)
				require.Equal(t, tc.want, change(old, erase), "%s: %v", queue, tc)
				require.Equal(t, api.CodeOK, change(current, erase), "%s: %v", queue, tc)
			}
			stored := policy.ToStore(access.Policy{Definition: []byte(`{"` + tc.key + `":5}`)}, int(tc.active))
			require.Equal(t, api.CodeOK, current.setPolicy("a", "p", string(stored.Definition)))
			require.Equal(t, api.CodeOK, old.setPolicy("b", "p", `{}`), tc)
			require.Equal(t, tc.want, old.setPolicy("a", "other", `{}`), tc)
		})
	}
}

func TestAPolicyWithAQuotaIsGuardedAgainstOlderClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, current := olderAndNew(t, 7, 8)
		for rate, want := range map[string]api.Code{`12`: api.CodeOK, `"12/m"`: api.CodeInvalid} {
			require.Equal(t, api.CodeOK, current.setPolicy("a", "p", `{"dispatch-rate":`+rate+`}`))
			require.Equal(t, want, old.setPolicy("a", "p", `{}`), rate)
		}
	})
}

func TestAnOldClientCreatesNoQueueWithoutItsQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer regexp2.StopTimeoutClock() // a match of a policy's pattern starts its goroutine
		old, current := olderAndNew(t, 7, 8)
		create := func(c *testClient, queue, label string, rate uint32) api.Code {
			m := transport.QueueCreate{OpHeader: c.header(), Queue: queue, Settings: api.QueueSettings{DispatchRate: rate}}
			if label != "" {
				m.Options = &api.QueueOptions{Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: label}}}
			}
			return c.outcome(transport.OpQueueCreate, m)
		}
		const declared = `{"durable":true}`
		require.Equal(t, api.CodeOK, current.setPolicy("/", "p", `{"dispatch-rate":12}`))
		require.Equal(t, api.CodeOK, create(old, "exists", declared, 0))

		require.Equal(t, api.CodeOK, current.setPolicy("/", "p", `{"dispatch-rate":"12/m"}`))
		require.Equal(t, api.CodeInvalid, create(old, "unlimited", declared, 0))
		require.Equal(t, api.CodeInvalid, create(old, "other-policy", `{"policy_settings":{"dispatch-rate":100}}`, 100))
		require.True(t, create(old, "exists", declared, 0).Accepted())
		require.Equal(t, api.CodeOK, create(old, "native", "", 0))
		require.Equal(t, api.CodeOK, create(old, "own-rate", declared, 5))
		require.Equal(t, api.CodeOK, create(current, "unlimited", declared, 0))
	})
}

func TestAnOldClientRewritesNoRecordOfAQuota(t *testing.T) {
	record := func(rate string) *api.QueueOptions {
		return &api.QueueOptions{Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: `{"policy_settings":{"dispatch-rate":` + rate + `}}`}}}
	}
	for rates, want := range map[[2]string]api.Code{
		{`"12/m"`, `100`}:    api.CodeInvalid,
		{`"12/m"`, `"30/m"`}: api.CodeInvalid,
		{`100`, `"12/m"`}:    api.CodeInvalid,
		{`"12/m"`, `"12/m"`}: api.CodeOK,
		{`100`, `5`}:         api.CodeOK,
	} {
		synctest.Test(t, func(t *testing.T) {
			old, current := olderAndNew(t, 7, 8)
			current.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: current.header(), Queue: "q", Options: record(rates[0])})
			change := api.QueueChange{Options: api.OptionsChange{Set: *record(rates[1])}}
			require.Equal(t, want, old.outcome(transport.OpQueueChange, transport.QueueChange{OpHeader: old.header(), Queue: "q", Change: change}), rates)
			current.ok(transport.OpQueueChange, transport.QueueChange{OpHeader: current.header(), Queue: "q", Change: change})
		})
	}
}

func TestAnOldClientChangesAPolicyWhoseNewKeyHasNoEffectYet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, _ := olderAndNew(t, 5, command.VersionCurrent)
		require.Equal(t, api.CodeOK, old.setPolicy("a", "p", `{"consumer-timeout":5}`))
		require.Equal(t, api.CodeOK, old.setPolicy("a", "p", `{"consumer-timeout":5,"max-length":1}`))
	})
}

func TestAClientOfVersion5ChangesWhatVersion5HasAdded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, _ := olderAndNew(t, 5, command.VersionCurrent)
		old.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: old.header(), Queue: "q", Settings: api.QueueSettings{Breaker: true},
			Options: &api.QueueOptions{Labels: []api.Label{{Name: vhost.BindingKeysLabel, Value: "rabbitmq"},
				{Name: vhost.DeclarationLabel, Value: `{"x-queue-type":"quorum","policy_settings":{"breaker":true}}`}}}})
		old.ok(transport.OpQueueChange, transport.QueueChange{OpHeader: old.header(), Queue: "q", Change: api.QueueChange{Named: api.SettingBreaker,
			Options: api.OptionsChange{RemoveLabels: []string{vhost.BindingKeysLabel, vhost.DeclarationLabel},
				Set: api.QueueOptions{Rules: api.QueueRules{MaxPriority: api.Limit{Set: true}}}}}})
		old.ok(transport.OpExchangeCreate, transport.ExchangeCreate{OpHeader: old.header(), Name: "x", Exchange: api.Exchange{Type: api.ExchangeConsistentHash}})
		old.ok(transport.OpExchangeDelete, transport.ExchangeDelete{OpHeader: old.header(), Name: "x"})
	})
}

func TestAnOldClientErasesTheRecordOfWaitForRetryOnlyWithTheBackoff(t *testing.T) {
	declared := func(label string) api.QueueOptions {
		return api.QueueOptions{Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: label}}}
	}
	for label, want := range map[string]api.Code{
		`{"policy_settings":{"retry":"fixed"}}`:                                api.CodeInvalid,
		`{"policy_waits_for_retry":true,"policy_settings":{"retry":"linear"}}`: api.CodeOK,
		`{"durable":true}`: api.CodeOK,
	} {
		synctest.Test(t, func(t *testing.T) {
			old, current := olderAndNew(t, 5, command.VersionCurrent)
			has := declared(`{"policy_waits_for_retry":true,"policy_settings":{"retry":"fixed"}}`)
			current.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: current.header(), Queue: "q", Options: &has})
			change := api.OptionsChange{Set: declared(label)}
			require.Equal(t, want, old.outcome(transport.OpQueueOptions, transport.QueueOptions{OpHeader: old.header(), Queue: "q", Change: change}), label)
			current.ok(transport.OpQueueOptions, transport.QueueOptions{OpHeader: current.header(), Queue: "q", Change: change})
		})
	}
}

func TestAnOldClientErasesNothingNewInAQueue(t *testing.T) {
	declared := func(fields string) api.QueueOptions {
		return api.QueueOptions{Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: `{"x-queue-type":"quorum"` + fields + "}"}}}
	}
	plain, retries := api.OptionsChange{Set: declared("")}, declared(`,"x-delayed-retry-min":5`)
	noPriorities := api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{MaxPriority: api.Limit{Set: true}}}}
	for name, tc := range map[string]struct {
		version command.Version
		has     api.QueueOptions
		change  api.OptionsChange
		want    api.Code
	}{
		"priorities":        {5, declared(""), noPriorities, api.CodeInvalid},
		"retry argument":    {5, retries, plain, api.CodeInvalid},
		"declaration":       {5, retries, api.OptionsChange{RemoveLabels: []string{vhost.DeclarationLabel}}, api.CodeInvalid},
		"new policy key":    {5, declared(`,"policy_definition":{"delayed-retry-min":5}`), plain, api.CodeInvalid},
		"FerryMQ's keys":    {5, declared(`,"policy_settings":{"breaker":true}`), plain, api.CodeInvalid},
		"binding keys":      {5, api.QueueOptions{Labels: []api.Label{{Name: vhost.BindingKeysLabel, Value: "rabbitmq"}}}, api.OptionsChange{RemoveLabels: []string{vhost.BindingKeysLabel}}, api.CodeInvalid},
		"old policy key":    {5, declared(`,"policy_definition":{"max-length":1}`), plain, api.CodeOK},
		"other option":      {5, retries, api.OptionsChange{RemoveTarget: true}, api.CodeOK},
		"native priorities": {5, api.QueueOptions{}, noPriorities, api.CodeOK},
		"during an upgrade": {4, declared(""), noPriorities, api.CodeOK},
	} {
		synctest.Test(t, func(t *testing.T) {
			old, current := oldAndNew(t, tc.version)
			change := func(c *testClient) api.Code {
				return c.outcome(transport.OpQueueChange, transport.QueueChange{OpHeader: c.header(), Queue: "q", Change: api.QueueChange{Options: tc.change}})
			}
			require.Equal(t, api.CodeNotFound, change(old), name)
			current.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: current.header(), Queue: "q", Options: &tc.has})
			require.Equal(t, tc.want, change(old), name)
			require.Equal(t, tc.want, old.outcome(transport.OpQueueOptions, transport.QueueOptions{OpHeader: old.header(), Queue: "q", Change: tc.change}), name)
			require.Equal(t, api.CodeOK, change(current), name)
		})
	}
}

func TestAnOldClientChangesTheSettingsThatNoPolicyGives(t *testing.T) {
	changes := map[string]api.QueueChange{
		"retry": {Named: api.SettingRetry}, "retry-base": {Named: api.SettingRetryBase}, "retry-max": {Named: api.SettingRetryMax},
		"retry-factor": {Named: api.SettingRetryFactor}, "failure-limit": {Settings: api.QueueSettings{FailureLimit: 3}},
		"breaker": {Named: api.SettingBreaker}, "dispatch-rate": {Named: api.SettingDispatchRate}, "dispatch-burst": {Named: api.SettingDispatchBurst},
		"drop-dead-letters": {Options: api.OptionsChange{RemoveRules: api.RuleDropDeadLetters}},
		"keep-rejected":     {Options: api.OptionsChange{RemoveRules: api.RuleKeepRejected}},
		"tenant-max-leased": {Options: api.OptionsChange{RemoveRules: api.RuleTenantMaxLeased}},
		"dlq-ttl":           {Options: api.OptionsChange{RemoveRules: api.RuleDeadLetterTTL}},
		"dedup-window":      {Settings: api.QueueSettings{DedupMs: 2000}},
		"dedup-capacity":    {Settings: api.QueueSettings{DedupCapacity: 2}},
		"unique":            {Options: api.OptionsChange{RemoveRules: api.RuleUnique}},
		"unique-replace":    {Options: api.OptionsChange{RemoveRules: api.RuleUniqueReplace}},
		"fair":              {Named: api.SettingFair},
	}
	synctest.Test(t, func(t *testing.T) {
		old, current := oldAndNew(t, command.VersionCurrent)
		for _, key := range policy.SettingKeys {
			current.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: current.header(), Queue: key,
				Settings: api.QueueSettings{Retry: api.RetryFixed, Breaker: true, DispatchRate: 5, DedupMs: 1000, DedupCapacity: 1, Fair: true},
				Options: &api.QueueOptions{Rules: api.QueueRules{DropDeadLetters: true, KeepRejected: true, TenantMaxLeased: 1, DeadLetterTTLMs: 60_000, Unique: true, UniqueReplace: true},
					Labels: []api.Label{{Name: vhost.DeclarationLabel, Value: `{"policy_settings":{"` + key + `":1}}`}}}})
			old.ok(transport.OpQueueChange, transport.QueueChange{OpHeader: old.header(), Queue: key, Change: api.QueueChange{Settings: api.QueueSettings{MaxMessages: 7}}})
			refusal := old.outcome(transport.OpQueueChange, transport.QueueChange{OpHeader: old.header(), Queue: key, Change: changes[key]})
			require.Equal(t, api.CodeInvalid, refusal, key)
		}
	})
}

func TestAnOldClientPrunesNoConsistentHashExchange(t *testing.T) {
	for kind, want := range map[api.ExchangeType]api.Code{api.ExchangeConsistentHash: api.CodeInvalid, api.ExchangeTopic: api.CodeOK} {
		synctest.Test(t, func(t *testing.T) {
			old, current := oldAndNew(t, 5)
			b := api.Binding{Source: "x", Destination: "q", Key: "1"}
			current.create("q")
			current.ok(transport.OpExchangeCreate, transport.ExchangeCreate{OpHeader: current.header(), Name: "x", Exchange: api.Exchange{Type: kind}})
			current.ok(transport.OpBind, transport.Bind{OpHeader: current.header(), Binding: b})
			require.Equal(t, want, old.outcome(transport.OpUnbind, transport.Unbind{OpHeader: old.header(), Binding: b}))
			require.Equal(t, want, old.outcome(transport.OpExchangeDelete, transport.ExchangeDelete{OpHeader: old.header(), Name: "x"}))
		})
	}
}

func TestAnOldClientChangesNoPolicyInAVhostWithNewKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, current := oldAndNew(t, 5)
		set := (*testClient).setPolicy
		require.Equal(t, api.CodeOK, set(current, "a", "p", `{"delayed-retry-min":5}`))
		require.Equal(t, api.CodeInvalid, set(old, "a", "p", `{}`))
		require.Equal(t, api.CodeInvalid, set(old, "a", "other", `{}`))
		require.Equal(t, api.CodeOK, set(old, "b", "p", `{"ha-mode":"all","max-length":1}`))
		require.Equal(t, api.CodeOK, set(old, "b", "p", `{}`))
		require.Equal(t, api.CodeOK, set(current, "a", "p", `{}`))
	})
}

// An older client removes the alternates of a policy itself, and cannot say which of them its file takes over.
func TestOldClientsKeepTheirAlternatesWhenAPolicyChanges(t *testing.T) {
	for lists, want := range map[bool][]string{false: {command.AllExchanges}, true: nil} {
		x := access.Extras{}
		c, err := parseExtrasSet(transport.AccessDocument{Extras: x.Encode(), ListsAlternates: lists}.AppendTo(nil))
		require.NoError(t, err)
		require.ElementsMatch(t, want, c.(*command.AccessSet).OwnAlternates)
	}
}
