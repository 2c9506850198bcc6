package declaration

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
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

	byPolicy := labelsOf(t, plain.Override(argDeadStrategy, table.Text(atLeastOnce)))
	require.Contains(t, byPolicy[vhost.DeclarationLabel], vhost.AtLeastOnce)
	require.NoError(t, plain.CompareQueue(testQueue, client.QueueRules{}, byPolicy))
}

func TestArgumentsWithoutEffectAreNamed(t *testing.T) {
	const known = `{"x-max-length":1,"x-queue-mode":"lazy","x-dead-letter-strategy":"at-least-once"`
	labels := labelsOf(t, declared(t, known+`,"x-ha-policy":"all"}`))
	require.Equal(t, []string{"x-queue-mode", "x-ha-policy"}, WithoutEffect(labels, true))
	require.Contains(t, WithoutEffect(labels, false), argDeadStrategy)
	require.NoError(t, declared(t, known+`}`).CompareQueue(testQueue, client.QueueRules{}, labels), "unknown arguments are not compared")
}
