package server_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/internal/testkit/testlog"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const shopExport = "../scripts/container/definitions.json"

func definitionsFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "definitions")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func setupConfig(t *testing.T, file string) *config.Config {
	set := pflag.NewFlagSet("server", pflag.ContinueOnError)
	flags := config.Register(set)
	require.NoError(t, set.Parse([]string{"--node", "n1", "--data", t.TempDir(), "--log-file-bytes", "4MiB", "--http", "off", "--bootstrap-expect", "1",
		"--listen", ports.ForTest(t), "--gossip", ports.ForTest(t), "--amqp", ports.ForTest(t), "--definitions", file}))
	c, err := config.Load(flags, func(string) (string, bool) { return "", false })
	require.NoError(t, err)
	c.InTest = true
	return c
}

// setupNode is a node that may not be ready, and may let in no native client.
type setupNode struct {
	*server.Supervisor
	t *testing.T
}

func beginSetup(t *testing.T, c *config.Config) setupNode {
	s, err := server.Supervise(new(*c), testlog.New(t, slog.LevelWarn), "test")
	require.NoError(t, err)
	n := setupNode{s, t}
	t.Cleanup(n.end)
	return n
}

func (n setupNode) end() {
	n.Stop()
	require.NoError(n.t, n.Wait())
}

func (n setupNode) awaitReady() setupNode {
	require.Eventually(n.t, func() bool { return n.Ready(false) == nil }, time.Minute, 5*time.Millisecond)
	return n
}

func logInToShop(c *config.Config, login string) error {
	conn, err := amqp.Dial("amqp://" + login + "@" + c.AMQP + "/%2Fshop")
	if err != nil {
		return err
	}
	return conn.Close()
}

func TestNodesWithDefinitionsLetInNoClientBeforeTheirUsersExist(t *testing.T) {
	t.Parallel()
	all := []*config.Config{setupConfig(t, shopExport), setupConfig(t, shopExport), setupConfig(t, shopExport)}
	for i, c := range all {
		c.Node, c.BootstrapExpect, c.Join = fmt.Sprint("n", i+1), 3, []string{all[0].Gossip}
	}
	first := beginSetup(t, all[0])
	early, err := net.Dial("tcp", all[0].AMQP)
	require.NoError(t, err)
	answered := make(chan error, 1)
	go func() {
		conn, err := amqp.Open(early, amqp.Config{Vhost: "/shop", SASL: []amqp.Authentication{&amqp.PlainAuth{Username: "worker", Password: "one-table"}}})
		if err == nil {
			err = conn.Close()
		}
		answered <- err
	}()
	brief, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err = client.Dial(brief, "ferry://"+all[0].Listen)
	require.Error(t, err)
	require.Empty(t, answered)

	nodes := []setupNode{first, beginSetup(t, all[1]), beginSetup(t, all[2])}
	for i, n := range nodes {
		defer n.Stop() // together, because the last one cannot transfer its leadership
		require.ErrorIs(t, logInToShop(all[i], "guest:guest"), amqp.ErrCredentials)
		require.NoError(t, logInToShop(all[i], "svc.orders:two-chairs"))
		n.awaitReady()
	}
	require.NoError(t, <-answered, "a program that came early has waited")
	for _, c := range all {
		conn, err := client.Dial(t.Context(), "ferry://"+c.Listen, client.WithCredentials(filepath.Join(c.Data, "local.cred")))
		require.NoError(t, err)
		_, err = conn.Access(t.Context())
		require.NoError(t, err, "commands on each node can manage the cluster")
		require.NoError(t, conn.Close())
	}
}

func TestSecuredNodesCreateTheSameShardsTogether(t *testing.T) {
	t.Parallel()
	flags := []string{"--definitions", definitionsFile(t, "shards: [{name: web}]\ntopics: [{name: events}]\n"+
		"queues: [{name: web.views}, {name: ticks, durability: memory}]\nsubscriptions: [{name: audit, topic: events}]\n"+
		"histories: [{source: events, for: 1h, max-bytes: 1MiB, max-memory: 1MiB}, {source: web.views, for: 1h, shared: true}]")}
	conn := doortest.StartCluster(t, true, flags, flags, flags)[2].Conn
	for _, name := range []string{"web.views", "ticks", "audit", "events.history", "web.views.history"} {
		_, err := conn.Queue(t.Context(), name)
		require.NoError(t, err)
	}
}

func TestRestartOnlyCreatesWhatIsMissing(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	flags := []string{"--data", t.TempDir(), "--definitions", definitionsFile(t, "queues: [{name: gone}, {name: changed, ttl: 1h}]")}
	n := doortest.Start(t, flags...)
	require.NoError(t, n.Conn.DeleteQueue(ctx, "gone"))
	require.NoError(t, n.Conn.ChangeQueue(ctx, "changed", client.QueueChange{Named: api.AllSettings, Settings: client.QueueSettings{TTL: time.Minute}}))
	require.NoError(t, n.Conn.Close())
	n.Stop()

	n = doortest.Start(t, flags...)
	q, err := n.Conn.Queue(ctx, "changed")
	require.NoError(t, err)
	require.Equal(t, time.Minute, q.Settings.TTL)
	require.NoError(t, n.Conn.DeleteQueue(ctx, "gone"))
	require.NoError(t, n.Conn.CreateTopic(ctx, "gone", client.TopicSettings{}))
	require.NoError(t, n.Conn.Close())
	n.Stop()

	_, err = doortest.Start(t, flags...).Conn.Topic(ctx, "gone")
	require.NoError(t, err, "the node starts although the file no longer fits")
}

func TestUsersAreAddedOnlyToAClusterWithoutAny(t *testing.T) {
	t.Parallel()
	c := setupConfig(t, "")
	c.Dev.Credentials = filepath.Join(t.TempDir(), "cred")
	n := beginSetup(t, c).awaitReady()
	require.NoError(t, logInToShop(c, "any:thing"))
	require.NoFileExists(t, c.Dev.Credentials)
	n.end()

	c.Founding = config.Founding{Login: "admin", Password: access.NewSecret("first"), Vhost: "/shop", UserAtAnyStart: true}
	n = beginSetup(t, c).awaitReady()
	require.NoError(t, logInToShop(c, "admin:first"))
	n.end()

	c.Founding.Password, c.Definitions = access.NewSecret("second"), shopExport
	beginSetup(t, c).awaitReady()
	require.NoError(t, logInToShop(c, "admin:first"))
	for _, login := range []string{"admin:second", "worker:one-table", "guest:guest"} {
		require.ErrorIs(t, logInToShop(c, login), amqp.ErrCredentials, login)
	}
	conn, err := client.Dial(t.Context(), "ferry://"+c.Listen, client.WithCredentials(c.Dev.Credentials))
	require.NoError(t, err)
	defer conn.Close()
	users, err := conn.Access(t.Context())
	require.NoError(t, err)
	require.Len(t, users.Users, 2)
}

func TestDefinitionsThatCannotBeAppliedFailTheStart(t *testing.T) {
	t.Parallel()
	rabbit := func(list string) string { return definitionsFile(t, `{"rabbit_version":"3.10.8",`+list+`}`) }
	for cause, file := range map[string]string{
		"no such file":            filepath.Join(t.TempDir(), "missing"),
		"is a directory":          t.TempDir(),
		`unknown key "tll"`:       definitionsFile(t, "queues: [{name: a, tll: 1h}]"),
		"stream":                  rabbit(`"queues":[{"name":"log","vhost":"/","durable":true,"arguments":{"x-queue-type":"stream"}}]`),
		"FERRY_PASSWORD":          rabbit(`"users":[{"name":"guest","password":"changed"}]`),
		"no user of the file can": rabbit(`"users":[{"name":"shop","password_hash":""}]`),
	} {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := server.Run(ctx, setupConfig(t, file), slog.New(slog.DiscardHandler), "test")
			require.ErrorIs(t, err, server.ErrDefinitions)
			require.ErrorContains(t, err, cause)
		})
	}
}

func TestElasticMQsFileCountsAfterTheFirstStartAndNeverStopsTheNode(t *testing.T) {
	t.Parallel()
	c := setupConfig(t, "")
	file := filepath.Join(t.TempDir(), "elasticmq.conf")
	restart := func(check func(*client.Conn)) {
		defer beginSetup(t, c).awaitReady().end()
		conn, err := client.Dial(t.Context(), "ferry://"+c.Listen)
		require.NoError(t, err)
		defer conn.Close()
		check(conn)
	}
	restart(func(conn *client.Conn) {
		require.NoError(t, conn.CreateTopic(t.Context(), "taken", client.TopicSettings{}))
	})
	c.Founding = config.Founding{Definitions: file, QueuesAtAnyStart: true}
	for _, step := range []struct {
		text string
		want error
	}{
		{`queues { mails {`, client.ErrNotFound},
		{`queues { taken {} }`, client.ErrNotFound},
		{`{"rabbit_version":"4.0.0","users":[{"name":"app","password":"p"}],"queues":[{"name":"mails","vhost":"/","durable":true}]}`, client.ErrNotFound},
		{`queues { mails {} }`, nil},
	} {
		require.NoError(t, os.WriteFile(file, []byte(step.text), 0o600))
		restart(func(conn *client.Conn) {
			_, err := conn.Queue(t.Context(), "mails")
			require.ErrorIs(t, err, step.want, step.text)
		})
	}
}
