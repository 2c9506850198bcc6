//go:build e2e && upgrade

package cli

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// The program of the last release keeps the options and schedules of a queue that it creates again or updates.
func TestOldClientsEraseNothingThatIsNew(t *testing.T) {
	program := releasedProgram(t)
	r := startShardRig(t, 1, nodes.Options{Nodes: 1})
	r.awaitOutput("cluster status", newestVersion)
	old := func(line string) string {
		t.Helper()
		c := exec.CommandContext(r.step(), program, strings.Fields(line)...)
		c.Env = []string{"FERRY_URL=" + r.URL(0), "FERRY_TIMEOUT=" + patience}
		out, err := c.CombinedOutput()
		require.NoError(t, err, "%s: %s", line, out)
		return string(out)
	}
	const options = " --unique-replace --dlq-ttl 7d --min-age 1h --wait-for-retry --tenant-max-leased 2"
	r.ok("queue create jobs --max-ready 9 --keep-rejected --dead-letter-to failed"+options, "topic create events", "topic subscribe events audit"+options)
	for queue, create := range map[string]string{"jobs": "queue create jobs", "audit": "topic subscribe events audit"} {
		_, err := r.admin.Schedules().Create(r.step(), client.Schedule{Target: queue, Name: "daily", Every: 24 * time.Hour})
		require.NoError(t, err)
		want, err := r.admin.Queue(r.step(), queue)
		require.NoError(t, err)
		require.Equal(t, []any{true, true, uint64(7 * 24 * 3600_000)}, []any{want.Rules.Unique, want.Rules.UniqueReplace, want.Rules.DeadLetterTTLMs})
		require.NotZero(t, want.Rules.MinAgeMs)

		old(create)
		old("queue update " + queue + " --lease 5s")
		require.Contains(t, old("queue show "+queue+" -o json"), `"lease_ms":5000`)
		got, err := r.admin.Queue(r.step(), queue)
		require.NoError(t, err)
		want.Settings.Lease = 5 * time.Second
		require.Equal(t, want, got)
		_, err = r.admin.Schedules().Get(r.step(), queue, "daily")
		require.NoError(t, err)
	}
}
