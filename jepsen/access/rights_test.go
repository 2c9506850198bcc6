//go:build linux && access

package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/api"
)

// userWith adds a user with rights like "publish=orders" or "admin", and connects it.
func (c *cluster) userWith(name string, rights ...string) *client.Conn {
	c.t.Helper()
	var flags []string
	for _, right := range rights {
		flags = append(flags, "--"+right)
	}
	return dial(c.t, "", c.AddUser(c.t, name, flags...))
}

func (c *cluster) store(queue string) client.MessageID {
	c.t.Helper()
	r, err := c.admin.Publish(step(c.t), queue, client.Message{Body: []byte("m")})
	require.NoError(c.t, err)
	return r.ID
}

func (c *cluster) queueInfo(name string) client.QueueInfo {
	c.t.Helper()
	q, err := c.admin.Queue(step(c.t), name)
	require.NoError(c.t, err)
	return q
}

func (c *cluster) firstMessage(queue string) client.BrowsedMessage {
	c.t.Helper()
	all, err := listed(c.admin.Browse(step(c.t), queue, client.Filter{}))
	require.NoError(c.t, err)
	require.NotEmpty(c.t, all)
	return all[0]
}

func listed[T any](list iter.Seq2[T, error]) (all []T, _ error) {
	for item, err := range list {
		if err != nil {
			return nil, err
		}
		all = append(all, item)
	}
	return all, nil
}

func errorOf[T any](_ T, err error) error { return err }

func ackEach(context.Context, *client.Delivery) error { return nil }

// Package broker has the same table for frames, and checks that it is complete.
func TestEachCallNeedsExactlyItsRights(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	ctx, m, settings := t.Context(), client.Message{Body: []byte("m")}, client.QueueSettings{Breaker: true, Fair: true}
	require.NoError(t, c.admin.CreateQueue(ctx, "q", settings))
	c.createQueues("to")
	require.NoError(t, errorOf(c.admin.Consume(ctx, "to", ackEach)))
	id := c.store("q")
	c.store("q")
	c.store("q")
	first := func() client.MessageRef { return c.firstMessage("q").MessageRef }
	backup := filepath.Join(t.TempDir(), "backup")
	type conn = *client.Conn
	users, files := map[string]conn{}, map[conn]string{}
	with := func(rights []string) conn {
		key := strings.Join(rights, " --")
		if users[key] == nil {
			file := c.AddUser(c.t, fmt.Sprint("u", len(users)), strings.Fields("--"+cmp.Or(key, "publish=other"))...)
			users[key] = dial(t, "", file)
			files[users[key]] = file
		}
		return users[key]
	}
	// passes accepts the error with which a call ends after it has passed the check of rights.
	passes := func(err, want error) error {
		if errors.Is(err, want) {
			return nil
		}
		return err
	}
	cli := func(u conn, want string, args ...string) error {
		r := ferry(t, files[u], args...)
		if strings.Contains(r.err, "lacks the right") {
			return client.ErrDenied
		}
		require.True(t, r.code == 0 || (want != "" && strings.Contains(r.err, want)), r.err)
		return nil
	}
	digest := func() string {
		_, g, err := c.Leader(ctx, c.admin)
		require.NoError(t, err)
		return fmt.Sprint(g.CommitIndex, g.Digest)
	}
	for i, row := range []struct {
		needs string
		call  func(conn) error
	}{
		{"publish=q", func(u conn) error { return errorOf(u.Publish(ctx, "q", m)) }},
		{"publish=q publish=to", func(u conn) error { return errorOf(u.Publish(ctx, "q", client.Message{ReplyTo: "to"})) }},
		{"publish=to", func(u conn) error { return errorOf(u.Request(step(t), "to", m)) }},
		{"publish=q", func(u conn) error { tx := u.NewTx(); tx.Publish("q", m); return errorOf(tx.Commit(ctx)) }},
		{"manage=r", func(u conn) error { return u.CreateQueue(ctx, "r", settings) }},
		{"manage=r", func(u conn) error {
			return u.ChangeQueue(ctx, "r", client.QueueChange{Named: api.AllSettings, Settings: settings})
		}},
		{"manage=r", func(u conn) error { return errorOf(u.PurgeQueue(ctx, "r")) }},
		{"manage=r", func(u conn) error { return u.PauseQueue(ctx, "r") }},
		{"manage=r", func(u conn) error { return u.OpenBreaker(ctx, "r") }},
		{"manage=r", func(u conn) error { return u.SetTenantWeight(ctx, "r", "x", 2) }},
		{"manage=r", func(u conn) error { return passes(errorOf(u.ResumeGroup(ctx, "r", "g")), client.ErrNotFound) }},
		{"manage=r", func(u conn) error { return u.DeleteQueue(ctx, "r") }},
		{"manage=t", func(u conn) error { return u.CreateTopic(ctx, "t", client.TopicSettings{}) }},
		{"consume=t manage=r", func(u conn) error { return u.Subscribe(ctx, client.Subscription{Topic: "t", Queue: "r"}) }},
		{"consume=t", func(u conn) error { return errorOf(u.Topic(ctx, "t")) }},
		{"consume=t", func(u conn) error { return errorOf(listed(u.Subscriptions(ctx, "t"))) }},
		{"manage=>", func(u conn) error { return u.DeleteTopic(ctx, "t") }},
		{"manage=q", func(u conn) error { return errorOf(u.DeleteMessages(ctx, "q", first())) }},
		{"manage=q", func(u conn) error { return errorOf(u.RequeueMessages(ctx, "q", false, first())) }},
		{"manage=q", func(u conn) error { return errorOf(u.ScheduleMessages(ctx, "q", time.Now(), first())) }},
		{"manage=q consume=q publish=to", func(u conn) error { return errorOf(u.MoveMessages(ctx, "q", client.Move{To: "to"}, first())) }},
		{"manage=q consume=q publish=q", func(u conn) error { return errorOf(u.EditMessage(ctx, "q", first(), m)) }},
		{"publish=q", func(u conn) error { return errorOf(u.Queue(ctx, "q")) }},
		{"look=q", func(u conn) error { return errorOf(listed(u.Tenants(ctx, "q"))) }},
		{"look=q", func(u conn) error { return errorOf(listed(u.Consumers(ctx, "q"))) }},
		{"look=q", func(u conn) error { return errorOf(u.Explain(ctx, "q")) }},
		{"look=q", func(u conn) error { return errorOf(u.TimelineOf(ctx, id)) }},
		{"look=q", func(u conn) error { return errorOf(listed(u.Browse(ctx, "q", client.Filter{}))) }},
		{"look=q consume=q", func(u conn) error { return errorOf(listed(u.BrowseMessages(ctx, "q", client.Filter{}))) }},
		{"look=>", func(u conn) error { return errorOf(listed(u.Internal().ConnectionsOf(ctx, "admin"))) }},
		{"admin", func(u conn) error { return errorOf(u.Access(ctx)) }},
		{"admin", func(u conn) error { return u.TransferShardLeader(ctx, api.MainShard, c.admin.Node()) }},
		{"admin", func(u conn) error { return passes(errorOf(u.RemoveServer(ctx, "unknown")), client.ErrNotFound) }},
		{"admin", func(u conn) error { return passes(u.CloseConnection(ctx, "unknown/1"), client.ErrNotFound) }},
		{"admin", func(u conn) error { return cli(u, "", "user", "add", "new", "--look=q", "--no-token") }},
		{"admin", func(u conn) error { return cli(u, "", "backup", "create", backup) }},
		{"admin", func(u conn) error { return cli(u, "not empty", "backup", "restore", backup) }},
		{"consume=q", func(u conn) error { return errorOf(u.Consume(ctx, "q", ackEach)) }},
	} {
		needs := strings.Fields(row.needs)
		for k, right := range needs {
			u := with(slices.Delete(slices.Clone(needs), k, k+1))
			// Opening the session and advancing the clocks add entries too, but not each time.
			await(t, patience, fmt.Sprintf("row %d adds no entry", i), func() bool {
				before := digest()
				require.ErrorIs(t, row.call(u), client.ErrDenied, "row %d without %s", i, right)
				return digest() == before
			})
		}
		require.NoError(t, row.call(with(needs)), "row %d", i)
	}
}

func TestUserCannotTakeTheSessionOfAnother(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	c.createQueues("q")
	var disturbed atomic.Bool
	a := dial(t, "", c.AddUser(c.t, "a", "--publish=q"), client.WithStateFunc(func(_ client.State, err error) { disturbed.CompareAndSwap(false, err != nil) }))
	require.NoError(t, errorOf(a.Publish(step(t), "q", client.Message{})))
	id, secret := a.Session()
	b, err := client.Dial(step(t), "", client.WithCredentials(c.AddUser(c.t, "b", "--admin")), client.WithSession(id, secret))
	if err == nil {
		_, err = b.Publish(step(t), "q", client.Message{})
		b.Close()
	}
	require.ErrorIs(t, err, client.ErrDenied)
	require.NoError(t, errorOf(a.Publish(step(t), "q", client.Message{})))
	after, _ := a.Session()
	require.Equal(t, id, after)
	require.False(t, disturbed.Load())
	require.EqualValues(t, 2, c.queueInfo("q").Ready)
}

func TestUserSeesNoNameWithoutARight(t *testing.T) {
	t.Parallel()
	c, ctx := startCluster(t, nodes.Options{Nodes: 1, Secure: true}), t.Context()
	c.createQueues("covert.q", "mine.q")
	for _, topic := range []string{"covert.t", "mine.t"} {
		require.NoError(t, c.admin.CreateTopic(ctx, topic, client.TopicSettings{}))
	}
	for queue, topic := range map[string]string{"mine.a": "covert.t", "mine.b": "mine.t", "covert.s": "mine.t"} {
		s := client.Subscription{Topic: topic, Queue: queue}
		if queue == "covert.s" {
			s.Required, s.Settings.MaxMessages = true, 1
		}
		require.NoError(t, c.admin.Subscribe(ctx, s))
	}
	shared, moved := c.store("mine.t"), c.store("mine.q")
	require.NoError(t, errorOf(c.admin.MoveMessages(ctx, "mine.q", client.Move{To: "covert.q"}, c.firstMessage("mine.q").MessageRef)))
	for _, queue := range []string{"covert.q", "mine.q"} {
		require.NoError(t, errorOf(c.admin.Consume(ctx, queue, ackEach)))
	}
	file := c.AddUser(c.t, "u", "--look=mine.>", "--publish=mine.t")
	u := dial(t, "", file)
	for name, read := range map[string]func(*client.Conn) (any, error){
		"queues":        func(u *client.Conn) (any, error) { return listed(u.Queues(ctx, "")) },
		"stale queues":  func(u *client.Conn) (any, error) { return listed(u.Queues(ctx, "", client.Stale())) },
		"queue":         func(u *client.Conn) (any, error) { return u.Queue(ctx, "mine.a") },
		"topics":        func(u *client.Conn) (any, error) { return listed(u.Topics(ctx, "")) },
		"subscriptions": func(u *client.Conn) (any, error) { return listed(u.Subscriptions(ctx, "mine.t")) },
		"consumers":     func(u *client.Conn) (any, error) { return listed(u.Consumers(ctx, "")) },
		"explain":       func(u *client.Conn) (any, error) { return u.Explain(ctx, "mine.b") },
		"trace":         func(u *client.Conn) (any, error) { return u.TimelineOf(ctx, shared) },
		"trace of move": func(u *client.Conn) (any, error) { return u.TimelineOf(ctx, moved) },
		"refusal": func(u *client.Conn) (any, error) {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // the client retries until then
			defer cancel()
			return errorOf(u.Publish(ctx, "mine.t", client.Message{})), nil
		},
	} {
		require.Contains(t, fmt.Sprint(read(c.admin)), "covert", name)
		got, err := read(u)
		require.NoError(t, err, name)
		require.Contains(t, fmt.Sprint(got), "mine.", name)
		require.NotContains(t, fmt.Sprint(got), "covert", name)
	}
	exists, missing := errorOf(listed(u.Browse(ctx, "covert.q", client.Filter{}))), errorOf(listed(u.Browse(ctx, "covert.x", client.Filter{})))
	require.ErrorIs(t, exists, client.ErrDenied)
	require.EqualError(t, missing, strings.ReplaceAll(exists.Error(), "covert.q", "covert.x"))
	connections, err := listed(u.Connections(ctx))
	require.NoError(t, err)
	require.Len(t, connections, 1)
	_, metrics := get(t, c.Nodes()[0], file, "/metrics")
	require.Contains(t, metrics, "mine.q")
	require.NotContains(t, metrics, "covert")
}

func TestForbiddenCommitChangesNothingAndRedriveNeedsOnlyItsQueue(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	c.createQueues("x", "y")
	c.store("x")
	u := c.userWith("u", "publish=x", "consume=x", "manage=x", "look=x")
	for d, err := range u.Messages(step(t), "x") {
		require.NoError(t, err)
		before := c.queueInfo("x")
		tx := u.NewTx()
		tx.Ack(d)
		tx.Publish("x", client.Message{})
		tx.Publish("y", client.Message{})
		require.ErrorIs(t, errorOf(tx.Commit(step(t))), client.ErrDenied)
		after := c.queueInfo("x")
		require.Equal(t, []uint64{before.Published, 1, 0}, []uint64{after.Published, after.Leased, c.queueInfo("y").Published})
		require.NoError(t, d.Reject(step(t), "test"))
		break
	}
	require.ErrorIs(t, errorOf(u.Redrive(step(t), client.RedriveOptions{From: "x.dlq", To: "y"})), client.ErrDenied)
	require.EqualValues(t, 1, c.queueInfo("x.dlq").Ready)
	require.NoError(t, errorOf(u.Redrive(step(t), client.RedriveOptions{From: "x.dlq"})))
	require.EqualValues(t, 1, c.queueInfo("x").Ready)
}

func TestFourConnectionsShareThePublishRateOfTheirUser(t *testing.T) {
	t.Parallel()
	const rate, lasts = 40, 3 * time.Second
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	for name, connections := range map[string]int{"one": 1, "four": 4} {
		c.createQueues(name)
		file := c.AddUser(c.t, name, "--publish", name, "--publish-rate", strconv.Itoa(rate))
		var publishers sync.WaitGroup
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), lasts)
		for range connections {
			conn := dial(t, "", file)
			publishers.Go(func() {
				for ctx.Err() == nil {
					_, _ = conn.PublishBatch(ctx, name, make([]client.Message, 10)) // it waits for the rate
				}
			})
		}
		publishers.Wait()
		cancel()
		got := float64(c.queueInfo(name).Published)
		most := rate * (1 + time.Since(began).Seconds())
		t.Logf("%s: %v messages, at most %.0f", name, got, most)
		require.LessOrEqual(t, got, most)
		require.GreaterOrEqual(t, got, 2.0*rate, "more than the burst")
	}
}
