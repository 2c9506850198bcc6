package server

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/testlog"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// shardScene is a cluster of three nodes with a replica of main each, and a fourth one without any replica.
// The shards billing and web have one replica each, on different nodes.
type shardScene struct {
	*testing.T
	log         *slog.Logger
	confs       map[string]*config.Config
	running     map[string]*Supervisor
	tokens      map[string]string
	root        *client.Conn
	ofBilling   string // the node with that shard
	ofWeb       string
	ofMainAlone string
}

const spare = "n4" // the node without a replica

var sceneQueues = []string{"plain", "billing.q", "web.q"} // by group

func newShardScene(t *testing.T) *shardScene {
	s := &shardScene{T: t, log: testlog.New(t, slog.LevelError),
		confs: map[string]*config.Config{}, running: map[string]*Supervisor{}, tokens: map[string]string{}}
	founders := []string{"n1", "n2", "n3"}
	var join []string
	for _, name := range append(founders, spare) {
		c := nodeConfig(t, config.ConsoleOff)
		c.Node, c.BootstrapExpect, c.Nodes, c.LogFileBytes = name, len(founders), 4, 1<<20
		s.confs[name], join = c, append(join, c.Gossip)
	}
	for _, c := range s.confs {
		c.Join = join
	}
	s.confs[spare].BootstrapExpect = 0
	t.Cleanup(func() {
		for name := range s.running {
			s.stop(name)
		}
	})
	s.start(founders...)
	s.awaitReady(true, founders...)

	first := s.dial("n1", "")
	_, err := first.ChangeAccess(t.Context(), func(d *access.Document) error {
		all := []string{access.All}
		for _, u := range []access.User{{Name: "root", Admin: true}, {Name: "app", Publish: all, Consume: all, Look: all, Manage: all}} {
			token, secret := access.NewToken(u.Name, time.Now(), time.Time{})
			u.Tokens, s.tokens[u.Name] = []access.Token{token}, secret.Reveal()
			d.Users = append(d.Users, u)
		}
		d.Remove(access.AnonymousUser)
		return nil
	})
	require.NoError(t, err)
	require.NoError(t, first.Close())

	admin := s.dial("n1", "root")
	for _, name := range []string{"billing", "web"} {
		_, err := admin.CreateShard(t.Context(), name, client.ShardSettings{Replicas: 1})
		require.NoError(t, err)
	}
	l, err := admin.Shards(t.Context())
	require.NoError(t, err)
	require.NoError(t, admin.Close())
	s.ofBilling, s.ofWeb = l.Shards[1].Nodes[0], l.Shards[2].Nodes[0]
	s.ofMainAlone = slices.DeleteFunc(founders, func(n string) bool { return n == s.ofBilling || n == s.ofWeb })[0]

	s.start(spare)
	s.awaitReady(true, spare)
	require.Empty(t, s.running[spare].node.cluster.Groups())
	s.root = s.dial(spare, "root")
	for _, queue := range sceneQueues {
		require.NoError(t, s.root.CreateQueue(t.Context(), queue, client.QueueSettings{}))
	}
	return s
}

func (s *shardScene) start(names ...string) {
	for _, name := range names {
		n, err := Supervise(s.confs[name], s.log, "test")
		require.NoError(s, err)
		s.running[name] = n
	}
}

func (s *shardScene) stop(name string) {
	s.running[name].Stop()
	require.NoError(s, s.running[name].Wait())
	delete(s.running, name)
}

func (s *shardScene) eventually(check func(*assert.CollectT)) {
	s.Helper()
	require.EventuallyWithT(s, check, time.Minute, 20*time.Millisecond)
}

func (s *shardScene) awaitReady(asVoter bool, names ...string) {
	s.Helper()
	for _, name := range names {
		s.eventually(func(t *assert.CollectT) { require.NoError(t, s.running[name].Ready(asVoter), name) })
	}
}

// dial connects a client that reaches no other node. user may be "".
func (s *shardScene) dial(node, user string) *client.Conn {
	s.Helper()
	addr := s.confs[node].Listen
	opts := []client.Option{client.WithFollowLeader(false), client.WithDialer(func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	})}
	if user != "" {
		path := filepath.Join(s.TempDir(), "cred")
		require.NoError(s, os.WriteFile(path, []byte("token: "+s.tokens[user]+"\n"), 0o600))
		opts = append(opts, client.WithCredentials(path))
	}
	c, err := client.Dial(s.Context(), "ferry://"+addr, opts...)
	require.NoError(s, err)
	s.Cleanup(func() { _ = c.Close() })
	return c
}

// works publishes a message and reads the count of its queue.
func (s *shardScene) works(c *client.Conn, queue string) {
	s.Helper()
	_, err := c.Publish(s.Context(), queue, client.Message{Body: []byte("m")})
	require.NoError(s, err)
	info, err := c.Queue(s.Context(), queue)
	require.NoError(s, err)
	require.NotZero(s, info.Published)
}

// faults returns the shards that are in the status of a node without an answer of their leader.
func (s *shardScene) faults(t require.TestingT, node string, stale bool) (shards []string) {
	info, err := s.running[node].node.admin().Status(s.Context(), stale)
	require.NoError(t, err)
	var all []string
	for _, g := range info.Groups {
		require.NotEmpty(t, g.Members)
		all = append(all, g.Shard)
		if g.Fault != "" {
			shards = append(shards, g.Shard)
		}
	}
	require.Equal(t, []string{"main", "billing", "web"}, all)
	return shards
}

func TestShards(t *testing.T) {
	t.Parallel()
	s := newShardScene(t)
	for _, step := range []struct {
		name string
		run  func(*shardScene)
	}{
		{"every node serves every shard", (*shardScene).serveEverywhere},
		{"old client", (*shardScene).oldClient},
		{"rights", (*shardScene).rights},
		{"isolation", (*shardScene).isolation},
	} {
		t.Log(step.name) // no subtests, because nodes that a step starts outlive it
		step.run(s)
	}
}

func (s *shardScene) serveEverywhere() {
	for node := range s.running {
		c := s.dial(node, "app")
		for _, queue := range sceneQueues {
			s.works(c, queue)
		}
		var names []string
		for q, err := range c.Queues(s.Context(), "") {
			require.NoError(s, err)
			names = append(names, q.Shard+" "+q.Name)
		}
		require.Equal(s, []string{"billing billing.q", "billing billing.q.dlq", "main plain", "main plain.dlq", "web web.q", "web web.q.dlq"}, names)
		require.Empty(s, s.faults(s, node, false))
		require.Empty(s, s.faults(s, node, true))
		require.NoError(s, c.Close())
	}
}

// oldConn speaks the protocol like a client from before shards, with one request at a time.
type oldConn struct {
	*shardScene
	conn   *transport.Conn
	groups []transport.GroupInfo
	number uint64
}

func (s *shardScene) dialOld(node string) *oldConn {
	nc, err := net.Dial("tcp", s.confs[node].Listen)
	require.NoError(s, err)
	require.NoError(s, transport.WritePreface(nc, transport.Preface{Kind: transport.KindClient}))
	c := &oldConn{shardScene: s, conn: transport.NewConn(nc, transport.ConnOptions{})}
	s.Cleanup(func() { _ = c.conn.Close() })
	var ok transport.HelloOK
	hello := transport.Hello{VersionMin: 1, VersionMax: 1, Auth: transport.AuthToken, AuthData: []byte(s.tokens["app"])}
	require.NoError(s, ok.Decode(c.ask(transport.OpHello, hello.AppendTo(nil), transport.OpHelloOK)))
	c.groups = ok.Groups
	return c
}

func (c *oldConn) ask(op transport.Op, payload []byte, answer transport.Op) []byte {
	require.NoError(c, c.conn.Send(c.Context(), transport.Frame{Op: op, Stream: 1, Payload: payload}))
	return c.next(answer)
}

func (c *oldConn) next(op transport.Op) []byte {
	c.conn.SetReadDeadline(time.Now().Add(time.Minute))
	f, err := c.conn.ReadFrame(nil)
	require.NoError(c, err)
	require.Equal(c, op, f.Op, "%q", f.Payload)
	return f.Payload
}

func (c *oldConn) result(op transport.Op, m interface{ AppendTo([]byte) []byte }) transport.Result {
	var e transport.Events
	require.NoError(c, e.Decode(c.ask(op, m.AppendTo(nil), transport.OpEvents)))
	return e.Results[0]
}

// attach opens a session in the only group that the node has named.
func (c *oldConn) attach(session byte) (group uint32) {
	require.Len(c, c.groups, 1)
	group, id := c.groups[0].Group, api.SessionID{session}
	require.Equal(c, api.CodeOK, c.result(transport.OpOpen, transport.Open{Group: group, Session: id}).Code)
	require.Equal(c, api.CodeOK, c.result(transport.OpAttach, transport.Attach{Group: group, Handle: 1, Session: id, Epoch: 1}).Code)
	return group
}

func (c *oldConn) purge(queue string) transport.Result {
	c.number++
	return c.result(transport.OpQueuePurge, transport.QueuePurge{OpHeader: transport.OpHeader{Handle: 1, Number: c.number}, Queue: queue})
}

func (s *shardScene) oldClient() {
	before := s.dialOld(spare)
	require.Zero(s, before.attach(1))
	require.Equal(s, api.CodeOK, before.purge("plain").Code)
	refused := before.purge("billing.q")
	require.Equal(s, api.CauseOtherShard, refused.Cause)
	require.Contains(s, refused.Detail, "shard billing")

	session := byte(1)
	for node := range s.running {
		c := s.dialOld(node)
		session++
		require.Zero(s, c.attach(session))
		require.Equal(s, api.CodeOK, c.purge("plain").Code)
		require.Equal(s, api.CauseOtherShard, c.purge("billing.q").Cause)
		browse := transport.Query{Kind: transport.QueryBrowse, Body: transport.BrowseQuery{Queue: "web.q"}.AppendTo(nil)}
		require.Contains(s, string(c.ask(transport.OpQuery, browse.AppendTo(nil), transport.OpError)), "queue web.q is in shard web")
		require.NoError(s, c.conn.Close())
	}
}

func (s *shardScene) changeApp(change func(*access.User)) error {
	_, err := s.root.ChangeAccess(s.Context(), func(d *access.Document) error {
		change(d.User("app"))
		return nil
	})
	return err
}

func (s *shardScene) rights() {
	var consumers []*client.Consumer
	for node := range s.running {
		c := s.dial(node, "app")
		for _, queue := range sceneQueues {
			k, err := c.Consume(s.Context(), queue, func(context.Context, *client.Delivery) error { return nil })
			require.NoError(s, err)
			consumers = append(consumers, k)
		}
	}
	count := func() (n int) {
		for _, queue := range sceneQueues {
			info, err := s.root.Queue(s.Context(), queue)
			require.NoError(s, err)
			n += int(info.Consumers)
		}
		return n
	}
	require.Equal(s, len(consumers), count())
	require.NoError(s, s.changeApp(func(u *access.User) { u.Consume = nil }))
	require.Zero(s, count(), "the command returns when all shards have applied the change")
	for _, k := range consumers {
		s.eventually(func(t *assert.CollectT) { require.ErrorIs(t, k.Err(), client.ErrDenied) })
	}
}

func (s *shardScene) isolation() {
	ctx := s.Context()
	s.stop(s.ofWeb)
	app := s.dial(spare, "app")
	s.works(app, "plain")
	s.works(app, "billing.q")
	s.eventually(func(t *assert.CollectT) { require.Equal(t, []string{"web"}, s.faults(t, spare, false)) })
	var missing []string
	for _, err := range app.Queues(ctx, "", client.MissingShards(&missing)) {
		require.NoError(s, err)
	}
	require.Equal(s, []string{"web"}, missing)
	why, err := app.Explain(ctx, "web.q")
	require.NoError(s, err)
	require.Contains(s, fmt.Sprint(why), "no leader of shard web")
	err = s.changeApp(func(u *access.User) { u.Manage = nil })
	require.ErrorIs(s, err, client.ErrUnknownOutcome)
	require.ErrorContains(s, err, "shard web")

	s.stop(s.ofMainAlone) // so main has lost its majority
	for _, node := range []string{spare, s.ofBilling} {
		s.stop(node)
		s.start(node)
		s.awaitReady(false, node)
		s.works(s.dial(node, "app"), "billing.q")
		s.eventually(func(t *assert.CollectT) { require.Equal(t, []string{"main", "web"}, s.faults(t, node, false)) })
	}
	s.awaitReady(true, spare)
	require.Error(s, s.running[s.ofBilling].Ready(true))
	s.stop(s.ofBilling)
	s.eventually(func(t *assert.CollectT) { require.ErrorIs(t, s.running[spare].Ready(false), errNoShard) })

	s.start(s.ofWeb) // it has missed the revocation
	s.awaitReady(false, s.ofWeb, spare)
	app = s.dial(s.ofWeb, "app")
	s.eventually(func(t *assert.CollectT) { require.ErrorIs(t, app.PauseQueue(ctx, "web.q"), client.ErrDenied) })
	// The node refuses at once. Its shard applies the revocation a little later, and then ends the user's sessions.
	// A new session can attach only after that, so this waits for the shard.
	s.works(s.dial(s.ofWeb, "app"), "web.q")
	// The old connection recovers. Only the call that finds its session ended may fail.
	if _, err := app.Publish(ctx, "web.q", client.Message{}); err != nil {
		require.ErrorIs(s, err, client.ErrSessionExpired)
	}
	s.works(app, "web.q")
}

func TestWarningAboutManyReplicas(t *testing.T) {
	require.Empty(t, manyReplicas(api.ManyReplicas))
	require.Contains(t, manyReplicas(api.ManyReplicas+1), "17 replicas")
}
