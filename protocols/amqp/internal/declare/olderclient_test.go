package declare_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/api"
)

// `ferry apply` of 0.3.0 begins an update with ChangeOptions, and gives it the labels of its file.
func TestAnOlderApplyTakesNoPolicyFromAQueue(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("q", durable))
	file := func() map[string]string {
		labels, err := n.Conn.QueueLabels(t.Context(), "q")
		require.NoError(t, err)
		return labels
	}
	apply := func(labels map[string]string) error {
		return n.Conn.Internal().ChangeOptions(t.Context(), "q", client.OptionsChange{SetLabels: labels, RemoveRules: api.RuleDeadLetterRoute})
	}
	withoutPolicy := file()
	require.NoError(t, apply(withoutPolicy))
	setPolicy(t, n.Conn, "", `{"max-length":5}`)
	withFormerPolicy := file()
	setPolicy(t, n.Conn, "", `{"dead-letter-exchange":"failed"}`)
	before := exported(t, n)
	for _, labels := range []map[string]string{withoutPolicy, withFormerPolicy} {
		require.ErrorIs(t, apply(labels), client.ErrConflict)
		require.Equal(t, before, exported(t, n))
	}
	require.NoError(t, apply(file()), "a current export may be edited")
}
