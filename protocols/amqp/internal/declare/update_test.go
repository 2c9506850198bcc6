package declare_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// update changes a queue as an operator does, and returns the notes.
func update(t *testing.T, n *amqptest.Node, queue string, flags map[string]any) []string {
	t.Helper()
	change := settings.Change{Values: map[*settings.Setting]any{}, Flags: true}
	for flag, value := range flags {
		change.Values[settings.ByFlag(flag)] = value
	}
	u, err := change.Plan(t.Context(), n.Conn, new(infoOf(t, n, queue)))
	require.NoError(t, err)
	require.NoError(t, u.Apply(t.Context(), n.Conn))
	return u.Notes
}

// A declared queue deletes its dead letters, and makes none of expired messages.
func TestAnUpdateThatKeepsMessagesTakesEffectInADeclaredQueue(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "/")
	declare := []step{queue("expires", durable, "x-message-ttl", 1), queue("routes", durable, "x-message-ttl", 1), queue("parks", durable),
		queue("failed", durable), bind("amq.fanout", "failed", "")}
	run(t, c.Channel, declare...)
	assert.Equal(t, []string{"--expired-to-dlq: it also switches on --keep-rejected, because the queue would delete these messages"},
		update(t, n, "expires", map[string]any{"expired-to-dlq": true}))
	assert.Len(t, update(t, n, "routes", map[string]any{"dead-letter-exchange": "amq.fanout"}), 1)
	assert.Len(t, update(t, n, "parks", map[string]any{"group-failure": "park"}), 1)
	run(t, c.Channel, declare...)

	c.send("", "expires", "late")
	c.send("", "routes", "late")
	c.sendAndReject("parks")
	for _, name := range []string{"expires.dlq", "failed", "parks.dlq"} {
		require.Eventually(t, func() bool { return infoOf(t, n, name).Ready == 1 }, time.Minute, 10*time.Millisecond, name)
	}
}

func TestAnUpdateSwitchesOnNothingThatIsGivenOrNotNeeded(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	for name, flags := range map[string]map[string]any{
		"deletes":  {"expired-to-dlq": true, "keep-rejected": false},
		"drops":    {"group-failure": "park", "drop-dead-letters": true},
		"rejects":  {"dead-letter-exchange": "amq.fanout", "expired-to-dlq": false},
		"forwards": {"dead-letter-exchange": "amq.fanout", "expired-to-dlq": true},
		"skips":    {"group-failure": "skip"},
	} {
		run(t, n.Channel(), queue(name, durable))
		assert.Empty(t, update(t, n, name, flags), name)
		q := infoOf(t, n, name)
		assert.False(t, q.Rules.KeepRejected, name)
		assert.Equal(t, flags["expired-to-dlq"] == true, q.Settings.ExpiredDead, name)
	}
}
