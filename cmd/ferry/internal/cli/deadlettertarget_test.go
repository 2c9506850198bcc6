//go:build e2e

package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

func TestQueueOptionsOnAClusterWithUsersAndShards(t *testing.T) {
	t.Parallel()
	r := startShardRig(t, 1, nodes.Options{Nodes: 1, Secure: true})
	testLabelsAndBackup(t, r)
	testPurgeAndConflict(t, r)
	testRules(t, r)
	testDeadLetterTarget(t, r)
}

func testRules(t *testing.T, r *shardRig) {
	const create = "queue create ruled.a --max-ready 0 --max-ready-bytes 1KiB --max-priority 5 --auto-delete --expires-after 1h --min-age 2h"
	r.ok(create, create)
	r.fails(ExitRefused, "other settings or options", "queue create ruled.a --max-ready 1")
	r.fails(ExitUsage, "--max-priority: .* within 0 and 31", "queue update ruled.a --max-priority 32")
	require.Contains(t, r.ok("explain ruled.a"), "drops the oldest")
	r.ok("queue update ruled.a --max-ready off --auto-delete=false --refuse-when-full", "publish ruled.a kept")
	const options = `Options: +deleted when unused for 1h; refuses more than 1,?024 ready bytes; highest priority 5; no message expires before it has waited 2h\n`
	require.Regexp(t, options, r.ok("queue show ruled.a"))
	require.Regexp(t, `Limits: +1.0 KiB in ready messages; when full: reject\n +--max-ready-bytes: +4 B of 1.0 KiB .* refuses new`, r.ok("queue show ruled.a"))

	_, err := r.admin.CreateQueueWithOptions(t.Context(), "ruled.owned", client.QueueSettings{}, client.QueueOptions{Owned: true})
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "backup")
	r.fails(ExitRefused, "another session owns.*--force", "queue delete ruled.owned")
	r.ok("backup create "+file, "queue delete ruled.a", "queue delete ruled.owned --force")
	ran := r.run("backup restore " + file + " --queues ruled.>")
	require.Zero(t, ran.code, ran.err)
	require.Contains(t, ran.err, "Left out: the queue ruled.owned")
	require.Regexp(t, options, r.ok("queue show ruled.a"))
}

func testDeadLetterTarget(t *testing.T, r *shardRig) {
	r.ok("queue create jobs --dead-letter-to failed", "queue create jobs --dead-letter-to failed", "queue create jobs", "queue update jobs --lease 5s")
	require.Regexp(t, `Dead letters move to: +failed, with the rights of admin`, r.ok("queue show jobs"))
	r.fails(ExitRefused, "another dead-letter target", "queue create jobs --lease 5s --dead-letter-to other")
	require.Contains(t, r.ok("queue create jobs --lease 5s --dead-letter-to other --if-missing"), "with other settings")
	r.fails(ExitRefused, "its own dead-letter target", "queue update jobs --lease 7s --dead-letter-to jobs")
	require.Contains(t, r.ok("queue show jobs -o json"), `"lease_ms":5000`, "a refused target changes no setting")

	r.ok("queue create failed", "publish failed letter")
	require.Contains(t, r.run("dlq redrive failed --forwarded --all").err, "name the queue to move to")
	require.Contains(t, r.ok("dlq redrive failed --forwarded --all --to jobs"), "moved 1 of 1")

	manager, mover := r.addUser("manager", "--manage jobs"), r.addUser("mover", "--manage jobs --consume jobs --publish failed")
	r.fails(ExitRefused, "lacks the right consume.*dead-letter target", "queue update jobs --dead-letter-to failed --credentials "+manager)
	r.ok("queue update jobs --dead-letter-to failed --credentials " + mover)
	r.fails(ExitRefused, `1 dead-letter target would stop.*: jobs \(target failed, owner mover\)`, "user remove mover")
	r.ok("queue update jobs --dead-letter-to failed --lease 6s", "user remove mover")
	require.Contains(t, r.ok("queue show jobs -o json"), `"dead_letter_owner":"admin"`)
	r.ok("queue update jobs --dead-letter-to= --credentials " + manager)
	require.NotContains(t, r.ok("queue show jobs -o json"), "dead_letter_target")

	r.ok("queue create quick --durability memory", "queue create quicker --durability memory --dead-letter-to quick")
	conn := r.admin
	require.ErrorIs(t, conn.Internal().ChangeOptions(t.Context(), "jobs", client.OptionsChange{DeadLetterTarget: new("quick")}), client.ErrOtherShard)
	_, err := conn.CreateQueueWithOptions(t.Context(), "slow", client.QueueSettings{}, client.QueueOptions{DeadLetterTarget: "quick"})
	require.ErrorIs(t, err, client.ErrOtherShard)
}

func testLabelsAndBackup(t *testing.T, r *shardRig) {
	ctx, conn := t.Context(), r.admin
	labels := map[string]string{"team": "bücher", "empty": "", "old": "x"}
	for _, want := range []client.Creation{client.Created, client.Existed} {
		found, err := conn.CreateQueueWithOptions(ctx, "kept.a", client.QueueSettings{}, client.QueueOptions{Labels: labels, DeadLetterTarget: "kept.b"})
		require.NoError(t, err)
		require.Equal(t, want, found)
	}
	require.NoError(t, conn.Internal().ChangeOptions(ctx, "kept.a", client.OptionsChange{RemoveLabels: []string{"old"}}))
	delete(labels, "old")
	huge := client.OptionsChange{SetLabels: map[string]string{"n": strings.Repeat("x", 3<<20)}}
	require.ErrorIs(t, conn.Internal().ChangeOptions(ctx, "kept.a", huge), client.ErrTooLarge)

	file := filepath.Join(t.TempDir(), "backup")
	r.ok("backup create "+file, "queue delete kept.a", "backup restore "+file+" --queues kept.a")
	got, err := conn.QueueLabels(ctx, "kept.a")
	require.NoError(t, err)
	require.Equal(t, labels, got)
	require.Contains(t, r.ok("queue show kept.a -o json"), `"dead_letter_target":"kept.b"`)

	ran := r.run("backup restore " + file + " --queues kept.a --to kept.b")
	require.Zero(t, ran.code, ran.err)
	require.Contains(t, ran.err, "Left out: the dead-letter target of kept.b")
}

func testPurgeAndConflict(t *testing.T, r *shardRig) {
	ctx, conn := t.Context(), r.admin
	r.ok("queue create many --dedup-window 1h --dedup-capacity 10")
	first, err := conn.Publish(ctx, "many", client.Message{DedupID: "x", Body: []byte("one")})
	require.NoError(t, err)
	second, err := conn.Publish(ctx, "many", client.Message{DedupID: "x", Body: []byte("two")})
	require.ErrorIs(t, err, client.ErrConflict)
	require.Equal(t, first.ID, second.First)

	_, err = conn.PublishBatch(ctx, "many", make([]client.Message, 5000))
	require.NoError(t, err)
	for range 5 { // more leases than one entry ends
		taken, err := conn.Take(ctx, "many", client.TakeOptions{Max: 1000})
		require.NoError(t, err)
		require.Len(t, taken, 1000)
	}
	require.Contains(t, r.ok("queue purge many"), " 1 message")
	require.Regexp(t, " 5,?000 messages", r.ok("queue purge many --taken"))

	again := client.Message{DedupID: "x", Body: []byte("two")}
	_, err = conn.Publish(ctx, "many", again)
	require.ErrorIs(t, err, client.ErrConflict)
	r.ok("queue purge many --dedup-ids")
	_, err = conn.Publish(ctx, "many", again)
	require.NoError(t, err)
}
