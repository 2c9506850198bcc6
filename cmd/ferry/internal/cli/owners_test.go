package cli

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestARestoreAndARevocationNameAllThatTheyStop(t *testing.T) {
	t.Parallel()
	x, dir := exchangeRig{t, doortest.StartSecure(t)}, t.TempDir()
	credentials, backup := filepath.Join(dir, "shop.cred"), filepath.Join(dir, "backup")
	x.ok("user add shop --manage > --consume > --publish > --out "+credentials, "shard create billing", "queue create billing.in", "topic create t")
	for _, line := range []string{
		"topic subscribe t audit", "queue create q --dead-letter-to failed", "exchange create billing.x --alternate billing.rest",
		"exchange bind billing.x billing.in --key k", "cron add sync --every 1h --to q body",
	} {
		x.ok(line + " --credentials " + credentials)
	}
	conn, err := client.Dial(t.Context(), "", client.WithCredentials(credentials))
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.CreateQueueWithOptions(t.Context(), "new", client.QueueSettings{}, client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Key: new("retry")}})
	require.NoError(t, err)
	require.NoError(t, conn.Subscribe(t.Context(), client.Subscription{Topic: "t", Queue: "passing", Session: true}))
	require.Contains(t, x.run(ExitRefused, "user revoke shop --publish >").err, "2 dead-letter targets would stop", "a key names a queue too")

	x.ok("backup create " + backup)
	other := exchangeRig{t, doortest.StartSecure(t)}
	for _, said := range []string{x.run(ExitRefused, "user remove shop").err, other.run(ExitOK, "backup restore "+backup).err} {
		for _, name := range []string{"audit (topic t", "q (target failed", "new (", "billing.x (alternate", "billing.x to queue billing.in", "sync to q"} {
			require.Contains(t, said, name)
		}
		require.NotContains(t, said, "passing (topic")
	}
}
