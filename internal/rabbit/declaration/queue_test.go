package declaration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/table"
)

var testQueue = NewResource(KindQueue, "shop", "q")

func declared(t *testing.T, arguments string) Declaration {
	given, err := table.FromJSON([]byte(arguments))
	require.NoError(t, err)
	d, err := OfQueue(testQueue, Queue{Arguments: given})
	require.NoError(t, err)
	return d
}

func labelsOf(t *testing.T, d Declaration) map[string]string {
	o, err := d.Options(testQueue)
	require.NoError(t, err)
	return o.Labels
}

func TestLabelShowsAtLeastOnceOfAnArgumentOrPolicy(t *testing.T) {
	require.Contains(t, labelsOf(t, declared(t, `{"x-dead-letter-strategy":"at-least-once"}`))[vhost.DeclarationLabel], vhost.AtLeastOnce)
	plain := declared(t, `{"x-dead-letter-exchange":"x-dead-letter-strategy\":\"at-least-once"}`)
	require.NotContains(t, labelsOf(t, plain)[vhost.DeclarationLabel], vhost.AtLeastOnce)

	byPolicy := labelsOf(t, plain.WithPolicy(policy.Choice{Definition: table.Table{}.With("dead-letter-strategy", table.Text(atLeastOnce))}))
	require.Contains(t, byPolicy[vhost.DeclarationLabel], vhost.AtLeastOnce)
	require.NoError(t, plain.CompareQueue(testQueue, &client.QueueInfo{}, byPolicy))
}

func TestArgumentsWithoutEffectAreNamed(t *testing.T) {
	const known = `{"x-max-length":1,"x-queue-mode":"lazy","x-dead-letter-strategy":"at-least-once"`
	labels := labelsOf(t, declared(t, known+`,"x-ha-policy":"all"}`))
	require.Equal(t, []string{"x-queue-mode", "x-ha-policy"}, WithoutEffect(labels, true))
	require.Contains(t, WithoutEffect(labels, false), argDeadStrategy)
	require.NoError(t, declared(t, known+`}`).CompareQueue(testQueue, &client.QueueInfo{}, labels), "unknown arguments are not compared")
}

func TestAQueueWithoutADeclarationAcceptsArgumentsThatEqualItsSettings(t *testing.T) {
	compare := func(existing client.QueueInfo, arguments string) error {
		existing.Rules.Owned = true // like the declarations here, it is not durable
		return declared(t, arguments).CompareQueue(testQueue, &existing, nil)
	}
	values := map[string][2]string{ // that of the queue, and another
		argExpires: {"5", "6"}, argTTL: {"0", "2"}, argDeadExchange: {`"again!"`, `""`},
		argDeadKey:   {`"","x-dead-letter-exchange":""`, `"k","x-dead-letter-exchange":""`},
		argMaxLength: {"0", "1"}, argMaxBytes: {"9", "0"}, argOverflow: {`"reject-publish"`, `"drop-head"`},
		argMaxPriority: {"255", "5"}, argSingleActive: {"true", "false"}, argDeliveryLimit: {"3", "-1"},
	}
	require.Len(t, values, len(effectiveArguments)-1, "all but the queue type, which is no setting")
	for name, v := range values {
		same, other := `{"`+name+`":`+v[0]+`}`, `{"`+name+`":`+v[1]+`}`
		o := declared(t, same).optionsIn(testQueue.Vhost)
		existing := client.QueueInfo{Settings: declared(t, same).Settings(), Rules: o.Rules()}
		require.NoError(t, compare(existing, same))
		require.NoError(t, compare(existing, `{}`), name)
		require.ErrorContains(t, compare(existing, other), "inequivalent arg '"+name+"'")
		require.Error(t, compare(client.QueueInfo{}, same), name)
	}
	const again = `{"x-dead-letter-exchange":"again"}`
	elsewhere := declared(t, again).optionsIn(vhost.Default)
	require.Error(t, compare(client.QueueInfo{Rules: elsewhere.Rules()}, again), "the exchange of another virtual host")
}

func TestTheOnlyStreamIsTheProbeOfNServiceBus(t *testing.T) {
	stream := Queue{Durable: true, Arguments: table.Table{}.With(argQueueType, table.Text("stream"))}
	_, err := OfQueue(NewResource(KindQueue, "shop", "nsb.v2.verify-stream-flag-enabled"), stream)
	require.NoError(t, err)
	_, err = OfQueue(testQueue, stream)
	require.ErrorContains(t, err, "'stream' is not supported")
}

func TestDelayedRetryBecomesARetryPolicy(t *testing.T) {
	const day = 24 * time.Hour
	none := client.RetryPolicy{Kind: client.RetryImmediate}
	for _, c := range []struct {
		queueType, kind, least, most string
		want                         client.RetryPolicy
		ignored                      int
	}{
		{"quorum", "all", "1000", "60000", client.RetryPolicy{Kind: client.RetryLinear, Base: time.Second, Max: time.Minute}, 0},
		{"quorum", "failed", "1000", "0", client.RetryPolicy{Kind: client.RetryLinear, Base: time.Second, Max: time.Second}, 1},
		{"quorum", "returned", "60000", "1000", client.RetryPolicy{Kind: client.RetryFixed, Base: time.Second, Max: time.Second}, 0},
		{"quorum", "all", "9223372036854775807", "9223372036854775807", client.RetryPolicy{Kind: client.RetryLinear, Base: day, Max: day}, 0},
		{"quorum", "disabled", "1", "2", none, 0},
		{"quorum", "some", `"1"`, "2", none, 2},
		{"classic", "all", "1", "2", none, 3},
	} {
		given, err := table.FromJSON(fmt.Appendf(nil, `{%q:%q,%q:%q,%q:%s,%q:%s}`,
			argQueueType, c.queueType, argRetryType, c.kind, argRetryMin, c.least, argRetryMax, c.most))
		require.NoError(t, err)
		d, err := OfQueue(testQueue, Queue{Durable: true, Arguments: given})
		require.NoError(t, err)
		require.Equal(t, c.want, d.Settings().Retry, "%v", given)
		require.Len(t, WithoutEffect(labelsOf(t, d), true), c.ignored, "%v", given)
	}
}
