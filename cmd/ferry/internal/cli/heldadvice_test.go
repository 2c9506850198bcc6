package cli

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

var littleMemory = []string{"--memory-limit", "32MiB", "--trace-events", "0"}

// publishUntilHeld publishes to a queue or topic until the status has a held queue. finish waits until the
// waiting batch and three more are accepted.
func publishUntilHeld(t *testing.T, conn *client.Conn, to string) (finish func()) {
	ctx, cancel := context.WithCancel(t.Context())
	held, done := make(chan struct{}), make(chan error, 1)
	var publishing sync.WaitGroup
	t.Cleanup(func() { cancel(); publishing.Wait() })
	publishing.Go(func() {
		var err error
		for round, left := 0, 4; left > 0 && err == nil; round++ {
			batch := make([]client.Message, 500)
			for i := range batch { // a message group takes more memory than its messages, so that few are enough
				batch[i] = client.Message{Subject: "s", GroupKey: strconv.Itoa(round*len(batch) + i)}
			}
			results, failed := conn.PublishBatch(ctx, to, batch)
			if err = failed; err == nil {
				err = results[0].Err
			}
			select {
			case <-held:
				left--
			default:
			}
		}
		done <- err
	})
	require.Eventually(t, func() bool {
		info, _ := conn.Cluster(ctx)
		return len(done) > 0 || slices.ContainsFunc(info.Groups, func(g client.GroupInfo) bool { return len(g.Held) > 0 })
	}, time.Minute, 20*time.Millisecond)
	close(held)
	finish = func() { require.NoError(t, amqptest.Receive(t, done)) }
	if len(done) > 0 { // it has failed
		finish()
	}
	return finish
}

func TestTheAdvisedCommandsFreeThePublishersOfAHeldQueue(t *testing.T) {
	t.Parallel()
	const name = "Bob's $reports"
	protect := func(definition string) string {
		return "ferry policy set protect '.*' '" + definition + "' --operator --vhost shop"
	}
	for title, c := range map[string]struct {
		setup     string
		arguments amqp.Table
		topic     bool
		command   string // a part of the one that is pasted
	}{
		"limit":                 {command: "--max-ready"},
		"purge":                 {command: "queue purge"},
		"protect":               {setup: protect(policy.Protection.String()), command: "--max-ready"},
		"former protect":        {setup: protect(`{"drop-dead-letters":false}`), command: "--keep-rejected"},
		"dead-letter exchange":  {arguments: amqp.Table{"x-dead-letter-exchange": "amq.fanout"}, command: "drop-new"},
		"subscription":          {setup: "ferry topic subscribe news audit --max-messages 1000000", topic: true, command: "drop-new"},
		"required subscription": {setup: "ferry topic subscribe news audit --max-messages 1000000 --required", topic: true, command: "queue delete"},
	} {
		t.Run(title, func(t *testing.T) {
			if testing.Short() && title != "protect" {
				t.Skip("long")
			}
			n := amqptest.Start(t, littleMemory...)
			run := func(args ...string) string {
				r := ferry(t, map[string]string{"FERRY_URL": n.NativeURL}, "", args...)
				require.Equal(t, ExitOK, r.code, r.err)
				return r.out
			}
			ch := amqptest.Channel(t, n.DialAs("guest", "guest", "shop"))
			declare := func() {
				_, err := ch.QueueDeclare(name, true, false, false, false, c.arguments)
				require.NoError(t, err)
			}
			run("topic", "create", "news")
			if c.setup != "" {
				run(throughShell(t, c.setup)...)
			}
			declare()
			require.NoError(t, ch.QueueBind(name, "", "amq.topic", false, nil))
			queue := vhost.Name("shop").Map(name)
			to, shown := queue, name+" in vhost shop"
			if c.topic {
				queue, to, shown = "audit", "news", "audit"
			}
			finish := publishUntilHeld(t, n.Connect(client.WithRequestTimeout(time.Minute)), to)
			require.NoError(t, ch.Confirm(false))
			confirms := ch.NotifyPublish(make(chan amqp.Confirmation, 1))
			require.NoError(t, ch.Publish("amq.topic", "", false, false, amqp.Publishing{}))

			ready, err := n.Client.Get("http://" + n.Config.HTTP + "/readyz?alarms")
			require.NoError(t, err)
			require.NoError(t, ready.Body.Close())
			require.Equal(t, http.StatusOK, ready.StatusCode)
			status := run("cluster", "status")
			require.Contains(t, status, "problem: queue "+shown+" is held")
			require.Contains(t, run("queue", "list", queue), "publishers wait")
			require.Regexp(t, `State: +publishers wait`, run("queue", "show", queue))
			require.Contains(t, run("cluster", "status", "-o", "json"), `"queue":"`+queue+`","remedies":[{`)
			offers := regexp.MustCompile(`(?m)^(.*)\n +(ferry .*)$`).FindAllStringSubmatch(status, -1)
			run(throughShell(t, offers[0][2])...) // the first only reads
			i := slices.IndexFunc(offers, func(m []string) bool { return strings.Contains(m[2], c.command) })
			require.Positive(t, i, status)
			require.Regexp(t, "permanently deletes|are lost", offers[i][1])
			require.Contains(t, run("explain", queue), c.command)

			run(throughShell(t, offers[i][2])...)
			finish()
			require.True(t, amqptest.Receive(t, confirms).Ack)
			declare() // a restarted program neither fails nor undoes the limit
			// The report ends before its minute is over, and so advises no further loss.
			require.NotContains(t, run("cluster", "status"), "is held")
		})
	}
}

func TestEveryNodeNamesTheHeldQueueOfAShardToUsersWithARight(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	all := amqptest.StartSecureCluster(t, littleMemory...)
	env := map[string]string{"FERRY_URL": all[0].NativeURL, "FERRY_TIMEOUT": patience, "FERRY_CREDENTIALS": all[0].Folder.Admin()}
	for _, line := range []string{"shard create office", "queue create office.reports"} {
		r := ferry(t, env, "", strings.Fields(line)...)
		require.Equal(t, ExitOK, r.code, r.err)
	}
	tokens := map[string]string{
		"office.reports": all[0].AddUser(&access.User{Name: "clerk", Look: []string{"office.>"}}),
		api.HiddenName:   all[0].AddUser(&access.User{Name: "shop", Look: []string{"shop.>"}}),
	}
	finish := publishUntilHeld(t, all[0].Connect(client.WithRequestTimeout(time.Minute)), "office.reports")
	for _, n := range all {
		for want, token := range tokens {
			conn := n.Connect(client.WithCredentials(n.Credentials(token)), client.WithFollowLeader(false))
			var c health.Cluster
			require.Eventually(t, func() bool { // a leader may move meanwhile
				c, _ = health.Read(t.Context(), conn, false)
				return slices.ContainsFunc(c.Problems(), func(p health.Problem) bool { return p.Shard == "office" && p.Queue == want })
			}, time.Minute, 20*time.Millisecond)
			require.Equal(t, want != api.HiddenName, strings.Contains(fmt.Sprint(c), "reports"))
			require.Equal(t, api.CauseMemory, c.Groups[1].Held[0].Cause)
		}
	}
	require.Equal(t, ExitOK, ferry(t, env, "", "queue", "purge", "office.reports").code)
	finish()
}
