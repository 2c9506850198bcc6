package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

// newBackupRig returns a node, and the name for a backup of it.
func newBackupRig(t *testing.T) (x exchangeRig, file string) {
	t.Parallel()
	return exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "backup")
}

func TestABackupHasNothingThatWasDeleted(t *testing.T) {
	x, file := newBackupRig(t)
	x.ok("queue create orders", "queue create people", "publish people ERASED-queue --group ERASED-group")
	for range 20 {
		x.ok("publish orders stays")
	}
	gone, edited := x.publish("orders ERASED-message --tenant ERASED-tenant"), x.publish("orders ERASED-text")
	x.ok("backup create "+file, "message delete orders "+gone, "message edit orders "+edited+" redacted", "queue delete people",
		"backup create --force "+file)
	data, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Empty(t, regexp.MustCompile("ERASED-[a-z]+").FindAllString(string(data), -1))
	x.ok("backup restore " + file + " --queues orders --to copy")
	require.Equal(t, x.ok("consume orders"), x.ok("consume copy"))
}

// publish returns the ID of a new message.
func (x exchangeRig) publish(args string) string { return strings.Fields(x.ok("publish " + args))[1] }

// bodies returns the bodies of the ready messages of a queue, and consumes them.
func (x exchangeRig) bodies(queue string) string {
	return strings.Join(strings.Fields(x.ok("consume "+queue)), " ")
}

func TestRoutesOfMissingUsersGoOnAfterARestore(t *testing.T) {
	old, file := newBackupRig(t)
	credentials := filepath.Join(t.TempDir(), "ops.cred")
	old.ok("shard create far", "user add ops --admin --out "+credentials)
	for _, in := range []string{"", "far."} {
		for _, line := range []string{"queue create @bound", "queue create @rest", "queue create @failed", "queue create @jobs --dead-letter-to @failed",
			"exchange create @others --type fanout", "exchange bind @others @rest", "exchange create @x --alternate @others", "exchange bind @x @bound --key k",
			"topic create @t", "topic subscribe @t @ledger --required", "cron add often --every 24h --to @jobs tick"} {
			old.ok(strings.ReplaceAll(line, "@", in) + " --credentials " + credentials)
		}
	}
	old.ok("backup create " + file)

	x := exchangeRig{t, doortest.StartSecure(t)}
	said := x.run(ExitOK, "backup restore "+file).err
	for _, in := range []string{"", "far."} {
		x.ok("publish "+in+"t a", "publish "+in+"jobs b", "consume "+in+"jobs --count 1 --reject bad")
		require.Equal(t, "a", x.bodies(in+"ledger"))
		require.Contains(t, x.ok("consume "+in+"failed --count 1 --idle 1m"), "b")
		for key, queue := range map[string]string{"k": "bound", "other": "rest"} {
			x.ok("exchange publish " + in + "x c --key " + key)
			require.Equal(t, "c", x.bodies(in+queue))
		}
		require.Regexp(t, `2 bindings will go on with the owner admin.*\n.*\n.*`+in+`x to queue `+in+`bound \(key "k", owner ops\)`, said)
		require.Regexp(t, `1 schedule stopped.*\n.*often to `+in+`jobs`, said)
	}
}

func TestARestoreNamesWhatEndsWithTheOldSessions(t *testing.T) {
	old, file := newBackupRig(t)
	_, err := old.node.Conn.CreateQueueWithOptions(t.Context(), "mine", client.QueueSettings{}, client.QueueOptions{Owned: true})
	require.NoError(t, err)
	old.ok("publish mine a", "queue create short --max-ready 1 --drop-dead-letters", "publish short a")
	_, err = old.node.Conn.Take(t.Context(), "short", client.TakeOptions{Lease: time.Hour})
	require.NoError(t, err)
	old.ok("publish short b", "backup create "+file)
	old.node.Stop()
	for _, said := range []string{
		exchangeRig{t, doortest.StartSecure(t)}.run(ExitOK, "backup restore "+file).err,
		ferry(t, nil, "", "backup", "split", file, file+"2", "--shard", "web").err,
		ferry(t, nil, "no\n", "cluster", "recover", "--data", old.node.Config.Data).err,
	} {
		require.Contains(t, said, "mine (1 message)")
		require.Contains(t, said, "short (1 unacked message)")
	}
}

func TestARestoreSaysThatMemoryQueuesStartEmpty(t *testing.T) {
	x, file := newBackupRig(t)
	x.ok("queue create cache --durability memory", "backup create "+file)
	const want = "No backup has the messages of memory queues"
	require.Contains(t, x.run(ExitOK, "backup restore "+file+" --queues cache").err, want)
	require.Contains(t, exchangeRig{t, doortest.StartSecure(t)}.run(ExitOK, "backup restore "+file).err, want)
}

func TestARestoreWaitsForRoomAndPushesNothingOut(t *testing.T) {
	x, file := newBackupRig(t)
	limits := map[string]string{"ready": "--max-ready 3", "readybytes": "--max-ready-bytes 12",
		"oldest": "--max-messages 3 --overflow drop-oldest", "bytes": "--max-bytes 12 --overflow drop-oldest", "newest": "--max-messages 3 --overflow drop-new"}
	for q, limit := range limits {
		x.ok("queue create "+q+" --drop-dead-letters "+limit, "publish "+q+" old1", "publish "+q+" old2", "publish "+q+" old3")
	}
	x.ok("backup create " + file)
	for q := range limits {
		t.Run(q, func(t *testing.T) {
			t.Parallel()
			x, restore := exchangeRig{t, x.node}, "backup restore "+file+" --queues "+q
			x.ok("queue purge "+q, "publish "+q+" new1", "publish "+q+" new2")
			require.Contains(t, x.runUntilRefused(restore+" --timeout 1s", "is at its limit"), "run the same command again")
			require.Equal(t, "new1 new2 old1", x.bodies(q))
			x.ok(restore)
			require.Equal(t, "old2 old3", x.bodies(q))
			x.ok(restore) // fills the queue exactly
		})
	}
}

func TestARestorePushesNothingOverALimitOfBodies(t *testing.T) {
	t.Parallel()
	x, file := withAMQPQueues(t, "q"), filepath.Join(t.TempDir(), "backup")
	restore := "backup restore " + file + " --queues q"
	x.ok(`policy set p q {"max-length-bytes":14}`, "publish q old1", "publish q old2 --header h=v", "backup create "+file,
		"queue purge q", "publish q new1 --header long=value", "publish q new2 --header long=value")
	x.runUntilRefused(restore+" --timeout 1s", "is at its limit")
	require.Equal(t, "new1 new2 old1", x.bodies("q"))
	x.ok(restore)
	require.Equal(t, "old2", x.bodies("q"))

	x.ok("publish q fourteen-bytes --header long=value", "backup create "+file+"2", "queue purge q", "backup restore "+file+"2 --queues q --timeout 1m")
	require.Equal(t, "fourteen-bytes", x.bodies("q"), "its headers do not count")
}

func TestDelayedMessagesAreRestoredBeyondALimitOfReadyOnes(t *testing.T) {
	x, file := newBackupRig(t)
	x.ok("queue create q --max-ready 1", "publish q a --delay 1h", "publish q b --delay 1h", "backup create "+file, "queue purge q", "publish q new",
		"backup restore "+file+" --queues q")
	info, err := x.node.Conn.Queue(t.Context(), "q")
	require.NoError(t, err)
	require.Equal(t, []uint64{1, 2}, []uint64{info.Ready, info.Scheduled})
}

func TestARestoreFailsIfTheDeduplicationWindowSkipsMessages(t *testing.T) {
	x, file := newBackupRig(t)
	restore := "backup restore " + file + " --queues q"
	x.ok("queue create q --dedup-window 24h --dedup-capacity 100", "publish q a --dedup-id a", "publish q b --dedup-id b", "backup create "+file, "queue purge q")
	said := x.run(ExitRefused, restore).err
	require.Contains(t, said, "2 messages of q")
	commands := regexp.MustCompile("`ferry (queue update[^`]*)`").FindAllStringSubmatch(said, -1)
	require.Len(t, commands, 2, said)
	x.ok(commands[0][1], restore, commands[1][1])
	require.Equal(t, "a b", x.bodies("q"))
	info, err := x.node.Conn.Queue(t.Context(), "q")
	require.NoError(t, err)
	require.Equal(t, 24*time.Hour, info.Settings.Dedup)
}

func TestAResumedRestoreFailsOnlyIfMessagesWereSkipped(t *testing.T) {
	x, file := newBackupRig(t)
	restore := "backup restore " + file + " --queues q"
	x.ok("queue create q --dedup-window 24h --dedup-capacity 100", "publish q a --dedup-id a", "publish q b --dedup-id b", "publish q c --dedup-id c", "backup create "+file)
	for first, code := range map[string]int{"other": ExitOK, "a": ExitRefused} {
		x.ok("queue delete q", "queue create q --dedup-window 24h --dedup-capacity 100 --max-ready 2", "publish q a --dedup-id "+first)
		x.runUntilRefused(restore+" --timeout 1s", "is at its limit")
		x.ok("queue update q --max-ready 9")
		x.run(code, restore)
	}
}

func TestARestoreReplacesNoNewerUniqueJob(t *testing.T) {
	x, file := newBackupRig(t)
	x.ok("queue create q --unique-replace", "publish q old-a --dedup-id a", "publish q old-b --dedup-id b", "backup create "+file,
		"queue purge q", "publish q new-a --dedup-id a")
	require.Regexp(t, `DUPLICATES\nq +1 +1\n`, x.ok("backup restore "+file+" --queues q"))
	require.Equal(t, "new-a old-b", x.bodies("q"))
}

func TestARestoreOfOneQueueNamesTheRoutesThatItLeavesOut(t *testing.T) {
	x, file := newBackupRig(t)
	x.ok("topic create t", "topic subscribe t q", "topic subscribe t other", "queue create failed", "queue update q --dead-letter-to failed",
		"exchange create rest", "exchange create x --alternate rest", "exchange bind x q", "exchange bind x other", "backup create "+file,
		"topic delete t", "queue delete failed", "exchange delete x", "exchange delete rest")
	said := x.run(ExitOK, "backup restore "+file+" --queues q").err
	for _, want := range []string{"1 subscription of the topic t", "1 binding of the exchange x", "the alternate exchange rest of x", "the queue failed is missing"} {
		require.Contains(t, said, want)
	}
}

func TestARedriveNamesTheDeadLettersThatItLeaves(t *testing.T) {
	x, _ := newBackupRig(t)
	x.ok("queue create q --dlq-max-messages 1")
	id := x.publish("q a")
	x.ok("consume q --count 1 --reject bad", "publish q b", "consume q --count 1 --reject bad", "queue create other")
	require.Contains(t, x.run(ExitOK, "dlq redrive q --id "+id+" --id 0-999-0 --dry-run").err, "1 of the 2 IDs")
	require.Contains(t, x.run(ExitOK, "dlq redrive q --all --to other").err, "1 dead letter waited in q for room")
}
