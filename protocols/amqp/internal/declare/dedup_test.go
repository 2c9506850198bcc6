package declare_test

import (
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

const (
	deduplication = "x-message-deduplication"
	dedupKeys     = `{"dedup-window":"10m","dedup-capacity":1000,"unique-replace":true,"fair":true}`
	dedupFile     = `{"rabbit_version":"3.13.7","queues":[{"vhost":"/","name":"q","arguments":{"x-message-deduplication":true}}]}`
)

// sendJob publishes a message with a deduplication ID, and reports whether it is confirmed.
func (c policyClient) sendJob(queue, id, body string) bool {
	confirm, err := c.PublishWithDeferredConfirm("", queue, false, false, amqp.Publishing{Body: []byte(body), Headers: amqp.Table{"x-deduplication-header": id}})
	require.NoError(c.t, err)
	return confirm.Wait()
}

func TestAPolicyGivesDeduplicationAndFairnessUntilItIsDeleted(t *testing.T) {
	t.Parallel()
	n, copied := amqptest.Start(t), amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	run(t, c.Channel, queue("old", durable), queue("old.quorum", durable, queueType, "quorum"))
	before := exported(t, n)
	setPolicy(t, n.Conn, "", dedupKeys)
	require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")))
	assert.Equal(t, before, exported(t, n))

	setPolicy(t, n.Conn, "", dedupKeys)
	run(t, c.Channel, queue("old", durable), queue("new", durable), queue("new.quorum", durable, queueType, "quorum"))
	file := exported(t, n)
	assert.Empty(t, applyFile(t, n, file))
	applyFile(t, copied, file)
	assert.Equal(t, file, exported(t, copied))
	for _, name := range []string{"old", "old.quorum", "new", "new.quorum"} {
		assert.Equal(t, []string{"fair", "dedup-window", "dedup-capacity", "unique", "unique-replace"}, shown(t, n, name).FromPolicy, name)
		require.True(t, c.sendJob(name, "7", "first") && c.sendJob(name, "7", "second"))
		require.NoError(t, c.expect(name, "second").Ack(false))
		require.Eventually(t, func() bool { return infoOf(t, n, name).Acked == 1 }, amqptest.Patience, 10*time.Millisecond)
		assert.True(t, c.sendJob(name, "7", "second"), "a duplicate is confirmed")
		assert.False(t, c.sendJob(name, "7", "third"), "other content gets a nack")
		assert.Zero(t, infoOf(t, n, name).Ready, name)
	}
}

func TestAQueueKeepsItsOwnDeduplicationBesideAPolicy(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("own", durable), queue("declared", durable, deduplication, true))
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "own", client.QueueChange{Settings: client.QueueSettings{Dedup: time.Minute, DedupCapacity: 1000},
		OptionsChange: client.OptionsChange{SetRules: client.QueueRules{UniqueReplace: true}}}))
	before := exported(t, n)
	setPolicy(t, n.Conn, "", `{"dedup-window":"10m","dedup-capacity":1000,"unique":true}`)
	assert.Equal(t, time.Minute, infoOf(t, n, "own").Settings.Dedup)
	setOperatorPolicy(t, n, "/", "", `{"dedup-window":0,"dedup-capacity":0,"unique":false}`)
	assert.True(t, infoOf(t, n, "declared").Rules.Unique)
	assert.Zero(t, infoOf(t, n, "declared").Settings.Dedup)
	require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")))
	deleteOperatorPolicy(t, n)
	assert.Equal(t, before, exported(t, n))
}

func TestAPolicySkipsWhatNeedsAnEmptyQueue(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	run(t, c.Channel, queue("empty", durable), queue("full", durable))
	expect := func(fromPolicy, skipped string) {
		t.Helper()
		warnings, err := declaration.Skipped(t.Context(), n.Conn, "/")
		require.NoError(t, err)
		assert.Regexp(t, skipped, strings.Join(warnings, "\n"))
		assert.Equal(t, fromPolicy, strings.Join(shown(t, n, "full").FromPolicy, " "))
		assert.Len(t, shown(t, n, "full").PolicyWarnings, len(warnings))
	}
	c.send("", "full", "job")
	setPolicy(t, n.Conn, "", dedupKeys)
	expect("dedup-window dedup-capacity", `^queue "full": .* unique-replace and fair, because[^\n]*$`)
	assert.True(t, infoOf(t, n, "empty").Settings.Fair)
	assert.NotContains(t, infoOf(t, n, "full").AMQPDeclaration, "fair")
	assert.Empty(t, applyFile(t, n, exported(t, n)))

	_, err := c.QueuePurge("full", false)
	require.NoError(t, err)
	setPolicy(t, n.Conn, "", dedupKeys)
	expect("fair dedup-window dedup-capacity unique unique-replace", `^$`)

	c.send("", "full", "job")
	require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")))
	expect("fair", `"full": .* changed fair, because`)
	assert.Empty(t, applyFile(t, n, exported(t, n)))
	_, err = c.QueuePurge("full", false)
	require.NoError(t, err)
	require.ErrorIs(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")), client.ErrNotFound)
	expect("", `^$`)
}

func TestAMessageThatArrivesDuringAChangeOfPoliciesFailsNoUpdate(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	run(t, c.Channel, queue("q", durable))
	x := access.Extras{Policies: []access.Policy{policyFor("", dedupKeys)}}
	require.NoError(t, declaration.Updates(t.Context(), n.Conn, declaration.Former{}, &x, &x, "", func(string) bool { return true }, func(u *declaration.Update) {
		c.send("", "q", "job")
		require.NoError(t, u.Run(t.Context(), n.Conn))
	}))
	assert.Equal(t, []string{"dedup-window", "dedup-capacity"}, shown(t, n, "q").FromPolicy)
}

func TestAFileSkipsWhatNeedsAnEmptyQueue(t *testing.T) {
	t.Parallel()
	const rabbit = `{"rabbit_version":"4.0.0","queues":[{"vhost":"/","name":"listed"}],"policies":[{"vhost":"/","name":"p","pattern":"","definition":` + dedupKeys + `}]}`
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	names := []string{"listed", "other"}
	for _, name := range names {
		run(t, c.Channel, queue(name, durable))
		c.send("", name, "job")
	}
	d, err := definitions.Read("f", []byte(rabbit))
	require.NoError(t, err)
	result, err := definitions.Apply(t.Context(), n.Conn, d, definitions.Options{})
	require.NoError(t, err)
	for _, name := range names {
		assert.Regexp(t, name+`[^\n]*have not changed unique-replace and fair`, strings.Join(result.Notes, "\n"))
		assert.Equal(t, []string{"dedup-window", "dedup-capacity"}, shown(t, n, name).FromPolicy)
		_, err = c.QueuePurge(name, false)
		require.NoError(t, err)
	}
	applyFile(t, n, rabbit)
	for _, name := range names {
		assert.Len(t, shown(t, n, name).FromPolicy, 5)
	}
}

func TestTheArgumentForDeduplicationMakesOnlyANewQueueUnique(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	run(t, c.Channel, queue("classic", durable, deduplication, true), queue("quorum", durable, queueType, "quorum", deduplication, true),
		queue("plain", durable), queue("off", durable, deduplication, false), queue("number", durable, deduplication, 1))
	run(t, c.Channel, queue("classic", durable), queue("classic", durable, deduplication, false), queue("plain", durable, deduplication, true))
	for name, stored := range map[string]uint64{"classic": 1, "quorum": 1, "plain": 2, "off": 2, "number": 2} {
		require.True(t, c.sendJob(name, "7", "first") && c.sendJob(name, "7", "second"))
		q := infoOf(t, n, name)
		assert.Equal(t, stored, q.Ready, name)
		assert.Zero(t, q.Settings.Dedup, name)
	}
	assert.Empty(t, shown(t, n, "classic").WithoutEffect)
	assert.Equal(t, []string{deduplication}, shown(t, n, "number").WithoutEffect)
	assert.Empty(t, applyFile(t, n, exported(t, n)))
}

func TestAnUpgradeMakesNoQueueUnique(t *testing.T) {
	t.Parallel()
	restored := upgraded(t, "dedup-5.backup")
	for _, n := range []*amqptest.Node{restored, copyOf(t, restored)} {
		run(t, n.Channel(), queue("declared", durable, deduplication, true))
		assert.Empty(t, applyFile(t, n, dedupFile))
		setPolicy(t, n.Conn, "", `{"max-length":9}`)
		for _, name := range []string{"q", "declared"} {
			assert.False(t, infoOf(t, n, name).Rules.Unique, name)
			assert.Equal(t, []string{deduplication}, shown(t, n, name).WithoutEffect, name)
		}
	}

	fresh := amqptest.Start(t)
	applyFile(t, fresh, dedupFile)
	assert.Empty(t, applyFile(t, fresh, dedupFile))
	assert.True(t, infoOf(t, fresh, "q").Rules.Unique)
}
