package cli

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

const historyLimits = " --for 1h --max-bytes 1MiB --max-memory 64KiB"

func (x exchangeRig) keptMessages(source string) (all []client.KeptMessage) {
	for m, err := range x.node.Conn.ReadHistory(x.t.Context(), source, client.ReplayOptions{}) {
		require.NoError(x.t, err)
		all = append(all, m)
	}
	return all
}

func TestAWholeRestoreKeepsAHistoryWithItsTimes(t *testing.T) {
	old, file := newBackupRig(t)
	credentials := filepath.Join(t.TempDir(), "shop.cred")
	old.ok("user add shop --manage > --consume > --out "+credentials, "queue create q", "keep q --credentials "+credentials+historyLimits, "publish q a", "publish q b")
	require.Equal(t, "a b", old.bodies("q"))
	require.Contains(t, old.run(ExitRefused, "user remove shop").err, "q.history (owner shop)")
	saved := old.keptMessages("q")
	require.Len(t, saved, 2)
	require.Regexp(t, `q\.history +2 .* 1h`, old.ok("backup create "+file, "backup show "+file))
	require.Contains(t, old.ok("backup show "+file+" --queues q.history -o json"), `"name":"q.history"`)

	x := exchangeRig{t, doortest.StartSecure(t)}
	x.ok("queue create other", "keep other"+historyLimits, "queue delete other")
	require.Contains(t, x.run(ExitRefused, "backup restore "+file).err, "it has the history other.history")
	x.ok("keep other --stop")
	require.Contains(t, x.run(ExitOK, "backup restore "+file).err, "q.history (owner shop)")
	require.Equal(t, saved, x.keptMessages("q"))
	x.ok("publish q c", "replay q")
	require.Equal(t, "c a b c", x.bodies("q"))
}

func TestARestoreOfQueuesNamesTheHistoriesThatItLeavesOut(t *testing.T) {
	old, file := newBackupRig(t)
	old.ok("queue create q", "queue create other", "exchange create x", "exchange bind x q", "topic create t", "topic subscribe t s")
	for _, source := range []string{"q", "other", "x", "t"} {
		old.ok("keep " + source + historyLimits)
	}
	old.ok("publish q a", "backup create "+file)

	x, restore := exchangeRig{t, doortest.StartSecure(t)}, "backup restore "+file+" --queues "
	require.Contains(t, x.run(ExitUsage, restore+"q.history").err, "selects no queue, but the history q.history")
	said := x.run(ExitOK, restore+"q").err
	require.Contains(t, said, "Left out: the history q.history, with 1 message.")
	require.Contains(t, said, "Left out: the history x.history")
	require.NotContains(t, said, "other.history")
	require.Contains(t, x.run(ExitOK, restore+"s").err, "Left out: the history t.history")
	x.run(ExitNotFound, "keep q")
}

func TestASplitMovesAHistoryOnlyWithItsSource(t *testing.T) {
	old, file := newBackupRig(t)
	old.ok("queue create orders", "keep orders"+historyLimits, "publish orders a", "publish orders b")
	require.Equal(t, "a b", old.bodies("orders"))
	old.ok("backup create " + file)
	split := "backup split " + file + " " + file + ".split --shard far=orders"
	require.Contains(t, old.run(ExitRefused, split).err, "orders.history (shard main) is the history of orders (shard far)")
	require.Regexp(t, `far +disk +1 +0 `, old.ok(split+",orders.history"))

	x := exchangeRig{t, doortest.StartSecure(t)}
	x.ok("backup restore "+file+".split", "replay orders")
	require.Equal(t, "a b", x.bodies("orders"))
	require.Equal(t, old.keptMessages("orders")[1].PublishedAt, x.keptMessages("orders")[1].PublishedAt)
	x.ok("queue delete orders")
	require.Contains(t, x.run(ExitRefused, "shard delete far").err, "orders.history")
}
