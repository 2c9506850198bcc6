package broker

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// rightsOf returns the rights of a user like userWith.
func rightsOf(t *testing.T, granted ...string) rights {
	user := userWith(granted...)
	rules, err := access.Compile(1, access.Document{Users: []access.User{user}}.Encode())
	require.NoError(t, err)
	return newRights(rules, user.Name)
}

// rawBody is the body of a reply as it was sent.
type rawBody string

func (b *rawBody) Decode(p []byte) error {
	*b = rawBody(p)
	return nil
}

// TestAUserWithoutRightsLearnsNoName searches the bytes of replies, so it holds for any wording. The administrator
// gets each name, which shows that the reply would have it.
func TestAUserWithoutRightsLearnsNoName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, replica := newSecured(t, userWith("look:my.>", "publish:my.>", "consume:my.>", "manage:my.>")), newFakeGroup(t)
		s.applyUsers(replica)
		s.g.raise(command.VersionCurrent)
		replica.raise(command.VersionCurrent)
		s.g.mu.Lock()
		s.g.state.SetTrace(s.trace.Add)
		s.g.mu.Unlock()
		root, one := s.root, api.QueueSettings{MaxMessages: 1}
		route := func(c *testClient, exchange, key string) transport.Result {
			return c.result(c.send(transport.OpRoute, transport.Route{OpHeader: c.header(), Count: 1, Records: routedTo("", exchange, key)}))
		}

		for topic, required := range map[string]string{"secret.topic": "secret.sibling", "my.topic": "secret.subscription"} {
			root.ok(transport.OpTopicCreate, transport.TopicCreate{OpHeader: root.header(), Topic: topic})
			root.ok(transport.OpSubscribe, transport.Subscribe{OpHeader: root.header(), Topic: topic, Queue: required, Filter: ">", Required: true, Settings: one})
		}
		root.ok(transport.OpSubscribe, transport.Subscribe{OpHeader: root.header(), Topic: "secret.topic", Queue: "my.subscription", Filter: ">"})
		root.wantCode(root.publish("secret.topic", "x"), api.CodeOK)
		root.wantCode(root.publish("my.topic", "x"), api.CodeOK)
		schedule := pausedSchedule("my.topic", "refused", 1)
		schedule.Paused, schedule.Timing = false, api.Timing{EveryMs: 60_000}
		root.ok(transport.OpSchedule, root.onSchedule(api.ScheduleCreate, schedule))

		var published transport.Result
		for _, b := range []api.Binding{{Source: "my.exchange", Destination: "secret.queue"}, {Source: "secret.exchange", Destination: "my.bound", Key: "secret.key"}} {
			root.ok(transport.OpExchangeCreate, transport.ExchangeCreate{OpHeader: root.header(), Name: b.Source})
			root.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: root.header(), Queue: b.Destination, Settings: one})
			root.ok(transport.OpBind, transport.Bind{OpHeader: root.header(), Binding: b})
			published = route(root, b.Source, b.Key)
		}
		root.create("my.empty") // only an empty queue has its bindings among its reasons
		root.ok(transport.OpBind, transport.Bind{OpHeader: root.header(), Binding: api.Binding{Source: "secret.exchange", Destination: "my.empty", Key: "secret.key"}})
		for queue, options := range map[string]api.QueueOptions{
			"my.target":  {DeadLetterTarget: "secret.target"},
			"my.routed":  {Rules: api.QueueRules{DeadLetterRoute: api.DeadLetterRoute{Set: true, Exchange: "secret.exchange", HasKey: true, Key: "unbound"}}},
			"my.default": {Rules: api.QueueRules{DeadLetterRoute: api.DeadLetterRoute{Set: true, HasKey: true, Key: "secret.missing"}}},
		} {
			options.Labels = []api.Label{{Name: vhost.DeclarationLabel, Value: declaredAtLeastOnce}} // so that letters wait for a route
			root.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: root.header(), Queue: queue, Settings: api.QueueSettings{TTLMs: 1, ExpiredDead: true}, Options: &options})
			root.wantCode(root.publish(queue, "x"), api.CodeOK)
		}
		for range 14 {
			time.Sleep(5 * time.Second)
			root.ok(transport.OpPing, nil)
		}

		ask := func(kind, name string, body []byte) func(*testClient) string {
			return func(c *testClient) string {
				var reply rawBody
				c.ask(transport.Query{Kind: kind, Name: name, Body: body}, &reply)
				return string(reply)
			}
		}
		asAdmin := transport.Marshal(&transport.ExplainQuery{User: access.AdminUser})
		id := transport.Marshal(&transport.TraceQuery{Index: published.Index, Position: published.Position})
		follower, link := s.follower(replica)
		link()
		users := []*testClient{s.attach(s.b, "u", 2), s.attach(follower, "u", 3)}
		for i, c := range []struct {
			name  string
			reply func(*testClient) string
		}{
			{"secret.sibling", ask(transport.QueryExplain, "my.subscription", nil)},
			{"secret.key", ask(transport.QueryExplain, "my.empty", nil)},
			{"secret.target", ask(transport.QueryExplain, "my.target", nil)},
			{"secret.target", ask(transport.QueryExplain, "my.target", asAdmin)},
			{"secret.exchange", ask(transport.QueryExplain, "my.routed", nil)},
			{"secret.missing", ask(transport.QueryExplain, "my.default", nil)},
			{"secret.topic", ask(transport.QueryQueues, "my.", nil)},
			{"secret.subscription", ask(transport.QuerySchedules, "my.topic", nil)},
			{"secret.exchange", ask(transport.QueryTrace, "", id)},
			{"secret.key", ask(transport.QueryTimeline, "", id)},
			{"secret.subscription", func(c *testClient) string { return c.result(c.publish("my.topic", "x")).Detail }},
			{"secret.queue", func(c *testClient) string { return route(c, "my.exchange", "").Detail }},
			{"secret.topic", func(c *testClient) string {
				again := transport.Subscribe{OpHeader: c.header(), Topic: "my.topic", Queue: "my.subscription", Filter: ">"}
				return c.result(c.send(transport.OpSubscribe, again)).Detail
			}},
		} {
			assert.Contains(t, c.reply(root), c.name, "case %d", i)
			for _, user := range users {
				reply := c.reply(user)
				assert.NotContains(t, reply, "secret", "case %d", i)
				assert.Contains(t, reply, hiddenName, "case %d", i)
			}
		}
	})
}

// TestNoKindOfReasonShowsAHiddenName also covers the kinds that are added later.
func TestNoKindOfReasonShowsAHiddenName(t *testing.T) {
	source, err := os.ReadFile("../transport/api/explain.go")
	require.NoError(t, err)
	kinds := regexp.MustCompile(`(?m)^\tExplain\w+ += "(\w+)"`).FindAllStringSubmatch(string(source), -1)
	require.Greater(t, len(kinds), 40)
	var causes []fsm.ExplainedCause
	for _, kind := range kinds {
		if !slices.Contains(ownNames, kind[1]) {
			causes = append(causes, fsm.ExplainedCause{Kind: kind[1], Name: "secret", Key: "secret"},
				fsm.ExplainedCause{Kind: kind[1], Name: fsm.DefaultExchangeName, Key: "secret", Routed: true})
		}
	}
	w := wording{reader: rightsOf(t, "look:q", "look:"+fsm.DefaultExchangeName), queue: "q"}
	newFakeGroup(t).View(func(s fsm.View) {
		for _, reason := range w.reasons(s, causes) {
			require.NotContains(t, fmt.Sprint(reason), "secret")
		}
	})
}

func TestSentencesOfAnOlderNodeShowNoHiddenNameInAnyWording(t *testing.T) {
	const sentence = "secret, in words that nobody expects"
	r := rightsOf(t, "look:q", "look:"+fsm.DefaultExchangeName)
	x := transport.ExplainReply{Reasons: []transport.ExplainReason{
		{Kind: api.ExplainTargetFull, Name: "q", Text: "it stays"},
		{Kind: api.ExplainGroupWaits, Name: "a group", Text: "it stays"},
		{Kind: api.ExplainTargetMissing, Name: fsm.DefaultExchangeName, Text: sentence},
		{Kind: api.ExplainRequeueLoop, Name: "0-1-0", Text: sentence},
	}}
	for _, kind := range olderNames {
		x.Reasons = append(x.Reasons, transport.ExplainReason{Kind: kind, Name: "secret", Text: sentence})
	}
	r.hideOlderReasons(&x)
	trace := transport.TraceReply{Events: []transport.TraceEvent{{Queue: "q", Kind: api.TracePublished, Detail: sentence}}}
	r.hideEvents(&trace)
	status := transport.ClusterInfo{Groups: []transport.GroupStatus{{Held: []api.HeldQueue{{Name: "q", Detail: sentence}}}}}
	r.hideHeld(&status)

	require.NotContains(t, fmt.Sprint(x, trace, status), "secret")
	require.Equal(t, "it staysit stays", x.Reasons[0].Text+x.Reasons[1].Text)
	require.Len(t, trace.Events, 1)
	require.Equal(t, "q", status.Groups[0].Held[0].Name)
}

func TestANodeWithOlderRulesExplainsWithoutNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith("look:q"))
		revision := s.b.Rules().Revision()
		for users, hides := range map[uint64]bool{revision: false, revision + 1: true} {
			q := transport.Query{Body: transport.Marshal(&transport.ExplainQuery{User: "u", Users: users})}
			require.Equal(t, hides, s.b.queries.readerOf(&q).hides("q"))
		}
	})
}

// TestTheLastReleaseFindsTheNamesThatItHides: a node of release 0.10.0 names no user, and finds the names in the
// sentences of a newer node by the words before them.
func TestTheLastReleaseFindsTheNamesThatItHides(t *testing.T) {
	var w wording
	for before, kinds := range map[string][]string{
		"of topic ": {api.ExplainMissed, api.ExplainTopicUnseen}, "on topic ": {api.ExplainStopped}, "by topic ": {api.ExplainLimit},
		"subscription ": {api.ExplainTopicRefuses},
		"the target ": {api.ExplainTargetMissing, api.ExplainTargetFull, api.ExplainTargetAlarm, api.ExplainTargetDenied,
			api.ExplainTargetTooSmall, api.ExplainTargetTaken, api.ExplainTargetHeld},
	} {
		for _, kind := range kinds {
			text := w.text(&fsm.ExplainedCause{Kind: kind, Name: "secret"})
			require.Regexp(t, before+"secret", text)
			require.NotRegexp(t, "secret.*secret", text)
		}
	}
	require.Contains(t, w.text(&fsm.ExplainedCause{Kind: api.ExplainTargetMissing, Routed: true, Name: "x", Key: "k"}), `the target x with the key "k"`)
	require.Equal(t, `through exchange x with key "k"`, transport.RouteText("x", "k"))
}
