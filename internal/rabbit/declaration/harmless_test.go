package declaration

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestEveryKeyHasARuleForTheLeader(t *testing.T) {
	judged := []string{policy.Alternate} // see Unfinished.Finish
	for _, r := range keyRules {
		judged = append(judged, r.keys...)
	}
	require.ElementsMatch(t, slices.Concat(policy.Keys, policy.SettingKeys), judged, "say in keyRules which changes of a key can cost messages")
}

// checkPart changes the policy of a quorum queue, and compares the keys that the leader gives it.
func checkPart(t *testing.T, from, to, want string, updates ...func(*settings.Queue)) {
	t.Helper()
	const version = api.VersionServed
	choose := func(keys string) policy.Choice {
		p := access.Policy{Vhost: "/", Name: "p", Definition: []byte("{" + keys + "}")}
		require.NoError(t, CheckPolicy(p))
		c, err := policy.Choose(&access.Extras{Policies: []access.Policy{policy.ToStore(p)}}, "/", policy.Quorum, "q")
		require.NoError(t, err)
		return c
	}
	r := NewResource(KindQueue, "/", "q")
	d, err := OfQueue(r, Queue{Durable: true, Arguments: table.Table{}.With(argQueueType, table.Text(typeQuorum))})
	require.NoError(t, err)
	d = d.WithPolicy(choose(from))
	q := settings.Queue{QueueSettings: d.Settings()}
	q.QueueOptions, err = d.Options(r)
	require.NoError(t, err)
	for _, update := range updates {
		update(&q)
	}
	part := harmlessPart("q", q, choose(to), version)
	assert.True(t, part.SameKeys(choose(want)), "from %s to %s: %v %v", from, to, part.Definition, part.Settings)

	between, _ := ChangePolicy("q", q, part, version)
	assert.Equal(t, part, harmlessPart("q", between, choose(to), version), "a second pass changes nothing")
	direct, _ := ChangePolicy("q", q, choose(to), version)
	repeated, _ := ChangePolicy("q", between, choose(to), version)
	assert.Equal(t, direct, repeated, "from %s to %s: the repeated command has the result of an uninterrupted one", from, to)
}

func TestTheLeaderChangesAKeyOnlyTowardsKeepingMessages(t *testing.T) {
	const routed = `"dead-letter-exchange":"x"`
	for _, stricter := range [][]string{
		{``, `"message-ttl":9`, `"message-ttl":0`},
		{``, `"expires":9`, `"expires":5`},
		{``, `"dlq-ttl":"2h"`, `"dlq-ttl":"1h"`},
		{``, `"max-length":9`, `"max-length":0`},
		{``, `"max-length-bytes":9`, `"max-length-bytes":0`},
		{`"max-length":9,"overflow":"reject-publish"`, `"max-length":9`},
		{`"delivery-limit":-1`, `"delivery-limit":99`, ``, `"failure-limit":9`, `"delivery-limit":0`},
		{`"failure-limit":"unlimited"`, `"failure-limit":99`, ``},
		{routed + `,"failure-limit":21`, routed},
		{routed + `,"dead-letter-strategy":"at-least-once"`, routed},
		{`"keep-rejected":true`, ``},
		{`"drop-dead-letters":false`, ``},
		{``, `"consumer-timeout":9000`, `"consumer-timeout":5000`},
		{``, `"dispatch-rate":900`, `"dispatch-rate":9,"dispatch-burst":5`, `"dispatch-rate":9`, `"dispatch-rate":"1000/h"`, `"dispatch-rate":"12/m"`},
		{``, `"tenant-max-leased":9`, `"tenant-max-leased":5`},
		{``, `"dedup-window":"1m","dedup-capacity":9`, `"dedup-window":"1m","dedup-capacity":5`},
		{``, `"unique":true`},
		{``, `"unique-replace":true`},
	} {
		for i, loose := range stricter {
			for _, strict := range stricter[i+1:] {
				checkPart(t, loose, strict, loose)
				checkPart(t, strict, loose, loose)
			}
		}
	}
	for _, other := range []string{``, `"dead-letter-exchange":"y"`, routed + `,"dead-letter-routing-key":"k"`} {
		checkPart(t, routed, other, routed)
		checkPart(t, other, routed, other)
	}
}

func TestTheLeaderSplitsAChangeByItsKeys(t *testing.T) {
	const protect = `"retry":"exponential","breaker":true,"keep-rejected":true`
	checkPart(t, ``, protect+`,"failure-limit":10`, protect)
	checkPart(t, protect+`,"failure-limit":10`, ``, `"keep-rejected":true`)
	checkPart(t, `"message-ttl":5,"dead-letter-exchange":"x"`, ``, `"dead-letter-exchange":"x"`)
	checkPart(t, `"max-length":5,"overflow":"reject-publish"`, `"expires":5`, ``)
	checkPart(t, `"max-length":5,"overflow":"reject-publish"`, `"max-length":9`, `"max-length":9,"overflow":"reject-publish"`)
	checkPart(t, `"drop-dead-letters":false`, `"keep-rejected":true`, `"drop-dead-letters":false,"keep-rejected":true`)
	checkPart(t, `"message-ttl":5`, `"message-ttl":9`, `"message-ttl":5`, func(q *settings.Queue) { q.TTL = time.Hour })
}
