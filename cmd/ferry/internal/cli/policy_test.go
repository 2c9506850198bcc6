package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

// withAMQPQueues starts a node that has queues to which policies apply.
func withAMQPQueues(t *testing.T, natives ...string) exchangeRig {
	x := exchangeRig{t, doortest.StartSecure(t)}
	for _, name := range natives {
		_, err := x.node.Conn.CreateQueueWithOptions(t.Context(), name, client.QueueSettings{},
			client.QueueOptions{DropDeadLetters: true, Labels: map[string]string{vhost.DeclarationLabel: `{"durable":true}`}})
		require.NoError(t, err)
	}
	return x
}

func TestAPolicyCountsItsQueuesAndADryRunChangesNothing(t *testing.T) {
	t.Parallel()
	x := withAMQPQueues(t, "a", "b", "vhost.shop.c")
	const set = `policy set wide .* {"message-ttl":3600000,"max-length":1,"consumer-timeout":600000,"dead-letter-exchange":"x"}`
	before := x.ok("publish a 1", "publish a 2", "export")
	r := x.run(ExitOK, set+" --dry-run")
	require.Equal(t, "Would update 2 queues, such as \"a\". Nothing was changed.\n", r.out)
	require.Regexp(t, `2 queues, .* expire after 1h.\nWarning: queue "a".*: 1 message`, r.err)
	require.Equal(t, before, x.ok("export"))
	x.run(ExitNotFound, "policy delete wide --dry-run")

	r = x.run(ExitOK, set)
	require.Equal(t, "policy wide set\n", r.out)
	require.Contains(t, r.err, "Updated 2 queues")
	require.Equal(t, "Updated 0 queues.\n", x.run(ExitOK, set).err)
	require.JSONEq(t, `{"policy":"wide","dry_run":true,"queues":2,"exchanges":0}`, x.ok("policy delete wide --dry-run -o json"))
	require.Contains(t, x.run(ExitOK, "policy delete wide").err, "Updated 2 queues")
}

func TestUndoingThePolicyOfATTLOffersTheCommandThatSavesMessages(t *testing.T) {
	t.Parallel()
	x, file := withAMQPQueues(t, "vhost.shop.q", "vhost.shop.empty"), filepath.Join(t.TempDir(), "ferry.yaml")
	require.NoError(t, os.WriteFile(file, []byte("policies: [{name: short, vhost: shop, pattern: other}]"), 0o600))
	for undo, age := range map[string]time.Duration{
		"policy delete short --vhost shop":                         14 * 24 * time.Hour,
		`policy set short .* {"message-ttl":7200000} --vhost shop`: 2 * time.Hour,
		"apply " + file: 14 * 24 * time.Hour,
	} {
		x.ok(`policy set short .* {"message-ttl":3600000} --vhost shop`, "queue update vhost.shop.q --min-age 0", "publish vhost.shop.q job")
		commands := regexp.MustCompile("`ferry (.*)`").FindAllStringSubmatch(x.run(ExitOK, undo).err, -1)
		require.Len(t, commands, 1, undo)
		x.ok(commands[0][1])
		q, err := x.node.Conn.Queue(t.Context(), "vhost.shop.q")
		require.NoError(t, err)
		require.Equal(t, age, q.Options().MinAge, undo)
	}
}

func TestARestoreWarnsIfAPolicyTakesItsMessages(t *testing.T) {
	t.Parallel()
	x, file := withAMQPQueues(t, "q"), filepath.Join(t.TempDir(), "backup")
	restore := "backup restore " + file + " --queues q"
	x.ok("publish q a", "publish q b", "publish q c", "backup create "+file, "queue purge q", `policy set p q {"max-length":1}`)
	x.runUntilRefused(restore+" --timeout 1s", "is at its limit")
	x.ok(`policy set p q {"max-length":9}`)
	require.NotContains(t, x.run(ExitOK, restore).err, "Warning")

	said := ""
	r := x.planRestore(file, "q", func(format string, args ...any) { said += fmt.Sprintf(format, args...) })
	require.NoError(t, r.Create(t.Context(), x.node.Conn))
	require.NoError(t, r.Publish(t.Context()))
	x.ok(`policy set p q {"max-length":6}`, "publish q d", "publish q e")
	require.NoError(t, r.Finish(t.Context()))
	require.Contains(t, said, "has dropped or dead-lettered 2 messages")
	x.ok(`policy set p q {"message-ttl":3600000}`)
	require.Contains(t, x.run(ExitOK, restore).err, "`ferry queue update q --min-age 14d`")
}

func TestARestoreWarnsOfTheTTLInItsBackup(t *testing.T) {
	t.Parallel()
	x, file := withAMQPQueues(t, "q"), filepath.Join(t.TempDir(), "backup")
	x.ok(`policy set p q {"message-ttl":3600000}`, "publish q a", "backup create "+file, "queue purge q", "policy delete p")
	require.Contains(t, x.run(ExitOK, "backup restore "+file+" --queues q").err, "q had a TTL of 1h")
}

func TestTheAdviceOnAnOldTTLWarnsOwnersOfDelayQueues(t *testing.T) {
	t.Parallel()
	x := withAMQPQueues(t, "q")
	x.ok(`policy set p q {"message-ttl":3600000,"dead-letter-exchange":"amq.direct"}`, "publish q a")
	require.Contains(t, x.run(ExitOK, `policy set p q {"dead-letter-exchange":"amq.direct"}`).err, "If this is a delay queue, do nothing")
}
