package declaration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Tools such as Terraform set several policies at once. A queue would delete its rejected messages until the next pass.
func TestASlowChangeOfAPolicyDoesNotUndoALaterOneOfAnother(t *testing.T) {
	n := amqptest.Start(t)
	set := func(queue string) access.Policy {
		_, err := n.Channel().QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
		p := access.Policy{Vhost: "/", Name: queue, Pattern: queue, Definition: []byte(`{"dead-letter-exchange":"amq.fanout"}`)}
		require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, p))
		return p
	}
	slow := set("first")
	read, err := n.Conn.Extras(t.Context())
	require.NoError(t, err)
	set("second")
	require.Eventually(t, func() bool { // the slow command has read these before, too
		changes, err := n.Conn.Internal().UnfinishedPolicies(t.Context())
		return err == nil && len(changes) == 0
	}, amqptest.Patience, 10*time.Millisecond)

	_, err = declaration.UpdateTo(t.Context(), n.Conn, slow, &access.Extras{}, &read, &read)
	require.NoError(t, err)
	q, err := n.Conn.Queue(t.Context(), "second")
	require.NoError(t, err)
	require.Equal(t, "amq.fanout", q.Rules.DeadLetterRoute.Exchange)
}
