package cli

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

// backupWithSchedules makes a backup with two schedules of the queue q, and one of the topic of the subscription s.
func backupWithSchedules(t *testing.T) (x exchangeRig, file string, saved []client.Schedule) {
	x, file = exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "backup")
	x.ok("queue create q", "topic create t", "topic subscribe t s")
	m := client.Message{Body: []byte("job"), DedupID: "one"}
	for _, s := range []client.Schedule{
		{Target: "q", Name: "nightly", Cron: "0 3 29 2 *", Zone: "Europe/Berlin", Message: m},
		{Target: "q", Name: "sync", Every: time.Hour, Message: m, Paused: true},
		{Target: "t", Name: "news", Every: time.Hour, Message: m},
	} {
		_, err := x.node.Conn.Schedules().Create(t.Context(), s)
		require.NoError(t, err)
	}
	x.ok("backup create " + file)
	saved = schedulesOf(t, x.node.Conn)
	require.Len(t, saved, 3)
	return x, file, saved
}

func schedulesOf(t *testing.T, conn *client.Conn) (all []client.Schedule) {
	for info, err := range conn.Schedules().List(t.Context(), client.ScheduleFilter{}) {
		require.NoError(t, err)
		all = append(all, info.Schedule)
	}
	return all
}

func TestARestoreOfEverythingKeepsSchedules(t *testing.T) {
	t.Parallel()
	x, file, saved := backupWithSchedules(t)
	shown := x.ok("backup show " + file)
	require.Regexp(t, `nightly +q +0 3 29 2 \*.*Europe/Berlin`, shown)
	require.Regexp(t, `sync +q +.*1h.* +paused`, shown)
	require.NotContains(t, x.ok("backup show "+file+" --queues s"), "nightly")

	next := exchangeRig{t, doortest.StartSecure(t)}
	require.Contains(t, next.run(ExitOK, "backup restore "+file).err, "2 schedules will publish in this cluster")
	require.Equal(t, saved, schedulesOf(t, next.node.Conn))
}

func TestOnlyARestoredTargetGetsItsSchedules(t *testing.T) {
	x, file, saved := backupWithSchedules(t)
	restore := "backup restore " + file + " --queues "
	require.NoError(t, x.node.Conn.Schedules().Delete(t.Context(), "q", "nightly"))
	require.NoError(t, x.node.Conn.Schedules().Delete(t.Context(), "t", "news"))
	x.ok("queue delete s", restore+"*")
	require.Equal(t, saved[1:2], schedulesOf(t, x.node.Conn), "the queue and the topic exist")

	x.ok("queue delete q", "queue delete s", "topic delete t")
	require.Contains(t, x.run(ExitOK, restore+"q --to copy").err, "Left out: 2 schedules of q")
	require.Empty(t, schedulesOf(t, x.node.Conn))
	x.ok(restore + "*")
	require.Equal(t, saved, schedulesOf(t, x.node.Conn))
}
