package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// TestConsumeWithoutLeader: a queue counts as empty only if its leader could have sent
// messages.
func TestConsumeWithoutLeader(t *testing.T) {
	if testing.Short() {
		t.Skip("depends on real time")
	}
	t.Parallel()
	drain := []string{"consume", "q", "--idle", "10ms", "--ack=false", "--timeout", "3s"}
	queue := transport.QueueReply{Name: "q"}
	one := func(body string) []transport.Delivery {
		return []transport.Delivery{{Incarnation: 5, Place: 1, Index: 1, Token: 1, Attempt: 1, LeaseMs: 60_000,
			Record: recordOf(t, &record.Message{Body: []byte(body)})}}
	}

	t.Run("an empty queue", func(t *testing.T) {
		t.Parallel()
		n := newFakeNode(t)
		n.replies["queue"] = queue
		require.Empty(t, n.run(ExitOK, "", drain...).out)
	})
	t.Run("no leader at any time", func(t *testing.T) {
		t.Parallel()
		n := newFakeNode(t)
		n.replies["queue"] = queue
		n.results[transport.OpAttach] = transport.Result{Code: api.CodeNoLeader}
		n.run(ExitUnavailable, "", drain...)
	})
	t.Run("the leader is lost", func(t *testing.T) {
		t.Parallel()
		n := newFakeNode(t)
		n.replies["queue"] = queue
		n.deliver = one("chair")
		n.loses = true
		r := n.run(ExitUnavailable, "", drain...)
		require.Equal(t, "chair\n", r.out)
		require.Contains(t, r.err, "not attached to the queue's leader for 3s, so messages may wait")
	})
	t.Run("messages delayed together with the answer", func(t *testing.T) {
		t.Parallel()
		n := newFakeNode(t)
		n.replies["queue"] = queue
		n.held = one("table")
		require.Equal(t, "table\n", n.run(ExitOK, "", drain...).out)
	})
	t.Run("a message that comes after the answer and the timeout", func(t *testing.T) {
		t.Parallel()
		n := newFakeNode(t)
		n.replies["queue"] = transport.QueueReply{Name: "q", Delivered: 1}
		n.results[transport.OpCancel] = transport.Result{Index: 100, Code: api.CodeNotFound}
		n.large = one("piano")
		require.Equal(t, "piano\n", n.run(ExitOK, "", drain...).out)
	})
	t.Run("the leader does not answer", func(t *testing.T) {
		t.Parallel()
		n := newFakeNode(t)
		n.queryCode = api.CodeNoLeader
		require.Contains(t, n.run(ExitUnavailable, "", drain...).err, "whether messages wait")
	})
	t.Run("the leader changed after its answer", func(t *testing.T) {
		t.Parallel()
		n := newFakeNode(t)
		n.replies["queue"] = queue
		n.changes = true
		require.Contains(t, n.run(ExitUnavailable, "", drain...).err, "whether messages wait")
	})
}
