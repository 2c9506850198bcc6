package cli

import (
	"encoding/json"
	"path/filepath"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func shownSchedule(x exchangeRig, name string) (s view.Schedule) {
	x.t.Helper()
	require.NoError(x.t, json.Unmarshal([]byte(x.ok("cron show -o json "+name)), &s))
	return s
}

func TestCronCommands(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	const add = "cron add yearly --at @yearly --zone Europe/Berlin --to reports --header a=b --ttl 7d "
	x.run(ExitNotFound, add+"sales")
	require.Regexp(t, `^schedule yearly created; next: \w+ \d+-01-01 00:00:00 CET\n$`, x.ok("queue create reports", add+"sales"))
	require.Contains(t, x.ok(add+"sales"), "exists")
	require.Contains(t, x.run(ExitRefused, add+"costs").err, "ferry cron update yearly --to reports")
	require.Regexp(t, `yearly +reports +@yearly +Europe/Berlin +running +\w+ \d+-01-01 00:00:00 CET +0 +0`, x.ok("cron list"))
	require.Regexp(t, `(?s)Owner: +admin.*Then:.*TTL: +7d.*Header: +a=b\nBody: +sales`, x.ok("cron show yearly"))

	require.Contains(t, x.ok("cron pause yearly", "cron run yearly"), "confirmed")
	require.Contains(t, x.ok("queue show reports -o json"), `"ready":1,`)
	x.ok("cron update yearly --every 7d --group g")
	s := shownSchedule(x, "yearly")
	require.Equal(t, []any{"every 7d", "", "paused", uint64(1), "sales", "b", "g"},
		[]any{s.When(), s.Zone, s.State, s.Sent, *s.Message.Body, s.Message.Header.Get("a"), s.Message.Group})
	require.Contains(t, x.ok("cron update yearly \x1b[2J", "cron resume yearly"), "resumed; next: ")
	require.NotContains(t, x.ok("cron show yearly"), "\x1b")

	x.ok("topic create events", "cron add yearly --at @yearly --to events --subject a.b m")
	require.Contains(t, x.run(ExitUsage, "cron delete yearly").err, "choose one with --to (events, reports)")
	x.ok("cron delete yearly --to reports")
	require.True(t, shownSchedule(x, "yearly").ToTopic)
	require.Equal(t, "[]\n", x.ok("topic delete events", "cron list -o json"))
	x.run(ExitNotFound, "cron run yearly")
}

func TestCronSaysThatAQueueIgnoresTheDedupID(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	const add = "cron add sync --at @yearly --to jobs --dedup-id sync m"
	require.Contains(t, x.run(ExitNotFound, add).err, `create schedule for "jobs": not found`)
	x.ok("queue create jobs")
	for _, command := range []string{add, "cron update sync --dedup-id other"} {
		require.Contains(t, x.run(0, command).err, "`ferry queue update jobs --unique`")
	}
	x.ok("queue update jobs --unique")
	require.Empty(t, x.run(0, "cron update sync --dedup-id sync").err)
}

func TestCronNamesMistakesBeforeItConnects(t *testing.T) {
	for want, args := range map[string][]string{
		"--to is missing":            {"add", "n", "--every", "5m"},
		"give the times":             {"add", "n", "--to", "q"},
		"exclude each other":         {"add", "n", "--to", "q", "--every", "5m", "--at", "@daily"},
		"--every: 0s is not within":  {"add", "n", "--to", "q", "--every", "0s"},
		"--zone needs --at":          {"add", "n", "--to", "q", "--every", "5m", "--zone", "UTC"},
		"never comes true":           {"add", "n", "--to", "q", "--at", "0 0 31 4 *"},
		`unknown time zone "Berlin"`: {"add", "n", "--to", "q", "--at", "@daily", "--zone", "Berlin"},
		"nothing to change":          {"update", "n"},
	} {
		r := ferry(t, nil, "", append([]string{"cron"}, args...)...)
		require.Equal(t, ExitUsage, r.code, r.err)
		require.Contains(t, r.err, want)
	}
}

func TestEveryFlagOfAMessageReachesTheSchedule(t *testing.T) {
	for _, a := range attribute.Recurring {
		f, value := addScheduleFlags(&cobra.Command{}), "7"
		if a.Kind == attribute.Duration {
			value = "7s"
		}
		require.NoError(t, f.flags.Set(a.Flag, value))
		require.True(t, f.given(), a.Flag)
		var s client.Schedule
		require.NoError(t, f.applyTo(&s))
		require.Equal(t, value, a.Format(&s.Message), a.Flag)
	}
}

func TestAScheduleStopsWithItsOwnerAndSaysSo(t *testing.T) {
	t.Parallel()
	x, file := exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "shop.cred")
	x.ok("user add shop --manage > --publish > --out "+file, "queue create q", "cron add sync --every 1h --to q m --credentials "+file)
	require.Regexp(t, `1 schedule would stop.*sync to q \(owner shop\)`, x.run(ExitRefused, "user remove shop").err)
	require.Contains(t, x.ok("user remove shop --force", "cron list"), "sync to q is stopped: its owner shop lacks")
	require.Regexp(t, `schedule_stopped +the schedule sync is stopped`, x.ok("explain q"))
	x.ok("cron resume sync")
	s := shownSchedule(x, "sync")
	require.Equal(t, []string{"running", "admin"}, []string{s.State, s.Owner})
}
