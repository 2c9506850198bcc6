package declare_test

import (
	"io"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func setOperatorPolicy(t *testing.T, n *amqptest.Node, host, pattern, definition string) {
	t.Helper()
	p := access.Policy{Vhost: host, Name: "cap", Operator: true, Pattern: pattern, Definition: []byte(definition)}
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, p))
}

func setRules(r api.QueueRules) client.QueueChange {
	return client.QueueChange{OptionsChange: client.OptionsChange{SetRules: r}}
}

func TestOnlyAnAdministratorLiftsAnOperatorPolicy(t *testing.T) {
	t.Parallel()
	n, ctx := amqptest.StartSecure(t), t.Context()
	ann, conn := login(t, n, owner("ann", ">"))
	setOperatorPolicy(t, n, "/", "^my jobs", `{"max-length":3,"max-length-bytes":99,"message-ttl":5000,"expires":900000,"delivery-limit":2,"overflow":"reject-publish"}`)
	run(t, ann.Channel, queue("my jobs", durable, "x-queue-type", "quorum", "x-max-length", 1000))
	q, before := vhost.Default.Map("my jobs"), exported(t, n)
	labels, err := conn.QueueLabels(ctx, q)
	require.NoError(t, err)
	relabel := func(name, old, next string) client.OptionsChange {
		require.Contains(t, labels[vhost.DeclarationLabel], old)
		return client.OptionsChange{SetLabels: map[string]string{
			vhost.NameLabel: name, vhost.DeclarationLabel: strings.Replace(labels[vhost.DeclarationLabel], old, next, 1)}}
	}
	for way, change := range map[string]client.OptionsChange{
		"length":         {SetRules: api.QueueRules{MaxReady: api.LimitOf(4)}},
		"no length":      {RemoveRules: api.RuleMaxReady},
		"bytes":          {RemoveRules: api.RuleMaxReadyBytes},
		"expiry":         {RemoveRules: api.RuleExpiresAfter},
		"overflow":       {RemoveRules: api.RuleRefuseWhenFull},
		"minimum age":    {SetRules: api.QueueRules{MinAgeMs: 5001}},
		"no declaration": {RemoveLabels: []string{vhost.DeclarationLabel}},
		"no name":        {RemoveLabels: []string{vhost.NameLabel}},
		"spoiled":        relabel("my jobs", "{", ""),
		"other type":     relabel("my jobs", `"quorum"`, `"classic"`),
		"other limit":    relabel("my jobs", `"max-length":3`, `"max-length":9`),
		"no policy":      relabel("my jobs", `"cap"`, `""`),
		"line break":     relabel("\nmy jobs", `"cap"`, `""`),
	} {
		assert.ErrorIs(t, conn.ChangeQueue(ctx, q, client.QueueChange{OptionsChange: change}), client.ErrDenied, way)
		assert.ErrorIs(t, conn.Internal().ChangeOptions(ctx, q, change), client.ErrDenied, way)
	}
	for key, s := range map[string]client.QueueSettings{"message-ttl": {TTL: time.Hour, FailureLimit: 3}, "delivery-limit": {TTL: time.Second, FailureLimit: 4}} {
		assert.ErrorContains(t, conn.ChangeQueue(ctx, q, client.QueueChange{Settings: s}), `operator policy "cap" sets `+key)
		assert.ErrorIs(t, conn.ChangeQueue(ctx, q, client.QueueChange{Named: api.AllSettings, Settings: s}), client.ErrDenied, key)
	}
	apply := func(limit string) error {
		d, err := definitions.Read("f", []byte(strings.Replace(before, "max-ready: 3", "max-ready: "+limit, 1)))
		require.NoError(t, err)
		_, err = definitions.Apply(ctx, conn, d, definitions.Options{})
		return err
	}
	assert.ErrorIs(t, apply("4"), client.ErrDenied)
	require.Equal(t, before, exported(t, n))

	require.NoError(t, apply("2"))
	require.NoError(t, apply("3"))
	require.NoError(t, n.Conn.ChangeQueue(ctx, q, setRules(api.QueueRules{MaxReady: api.LimitOf(100)})))
	require.NoError(t, conn.ChangeQueue(ctx, q, client.QueueChange{Settings: client.QueueSettings{TTL: time.Second}}))
	require.NoError(t, conn.DeleteQueue(ctx, q))
	require.NoError(t, apply("3"))
}

func TestANewQueueDoesNotEscapeAnOperatorPolicy(t *testing.T) {
	t.Parallel()
	n, ctx := amqptest.StartSecure(t), t.Context()
	ann, conn := login(t, n, owner("ann", ">"))
	create := func(name string, labels map[string]string) error {
		_, err := conn.CreateQueueWithOptions(ctx, name, client.QueueSettings{}, client.QueueOptions{Labels: labels})
		return err
	}
	require.NoError(t, create("vhost.shop.jobs.old", nil))
	require.NoError(t, conn.CreateTopic(ctx, "t", client.TopicSettings{}))
	for _, host := range []string{"/", "shop"} {
		setOperatorPolicy(t, n, host, "^jobs|^my jobs", `{"max-length":3}`)
	}
	run(t, ann.Channel, queue("jobs", durable))
	labels, err := conn.QueueLabels(ctx, "jobs")
	require.NoError(t, err)

	assert.ErrorIs(t, create("jobs.a", labels), client.ErrDenied)
	assert.ErrorIs(t, create("jobs.b", declaration.WithoutPolicy(labels)), client.ErrDenied)
	assert.ErrorContains(t, create("vhost.shop.jobs", nil), "declare it through AMQP")
	assert.ErrorIs(t, create(vhost.Name("shop").Map("my jobs"), nil), client.ErrDenied)
	assert.ErrorIs(t, conn.Subscribe(ctx, client.Subscription{Topic: "t", Queue: "vhost.shop.jobs.s"}), client.ErrDenied)

	for _, name := range []string{"vhost.shop.jobs.old", "vhost.shop.other", "jobs.native"} {
		assert.NoError(t, create(name, nil), name)
	}
	assert.NoError(t, n.Conn.CreateQueue(ctx, "vhost.shop.jobs.admin", client.QueueSettings{}))
}

func TestSettingAnOperatorPolicyLowersWhatUpdatesHaveRaised(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("q", durable, "x-max-length", 2))
	for range 2 {
		require.NoError(t, n.Conn.ChangeQueue(t.Context(), "q", setRules(api.QueueRules{MaxReady: api.LimitOf(100), MinAgeMs: 9000})))
		setPolicy(t, n.Conn, "other", `{"max-length":1}`)
		require.EqualValues(t, 100, infoOf(t, n, "q").Rules.MaxReady.Max)
		setOperatorPolicy(t, n, "/", "", `{"max-length":3,"message-ttl":5000}`)
		require.EqualValues(t, 2, infoOf(t, n, "q").Rules.MaxReady.Max)
		require.Zero(t, infoOf(t, n, "q").Rules.MinAgeMs)
	}
}

func TestAPasswordCreatesNoQueueWithoutItsOperatorPolicyInTheConsole(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--console", "write")
	n.AddUser(owner("ann", ">"))
	password := amqptest.Password(t, "ann", "ann", "example")
	_, err := n.Conn.ChangeExtras(t.Context(), func(_ *access.Document, x *access.Extras) error { x.SetPassword(password); return nil })
	require.NoError(t, err)
	setOperatorPolicy(t, n, "/", "", `{"max-length":3}`)
	browser := *n.Client
	browser.Jar, err = cookiejar.New(nil)
	require.NoError(t, err)
	post := func(path string, form url.Values) string {
		answer, err := browser.PostForm("http://"+n.Config.HTTP+"/console/"+path, form)
		require.NoError(t, err)
		defer answer.Body.Close()
		page, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		return string(page)
	}
	post("login", url.Values{"name": {"ann"}, "token": {"example"}})
	require.Contains(t, post("do/create", url.Values{"queue": {"jobs"}}), "would lack the operator policy")
}
