//go:build linux && e2e

package jepsen

import (
	"context"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/watch"
)

func TestMain(m *testing.M) {
	code := m.Run()
	if built.dir != "" {
		if err := os.RemoveAll(built.dir); err != nil {
			println(err.Error())
			code = 1
		}
	}
	os.Exit(code)
}

// built caches the path of the program under test.
var built struct {
	once sync.Once
	dir  string
	path string
	err  error
}

func ferryBinary() (string, error) {
	built.once.Do(func() {
		if built.dir, built.err = os.MkdirTemp("", "ferry-binary-"); built.err == nil {
			built.path, built.err = nodes.Build(built.dir)
		}
	})
	return built.path, built.err
}

// stage is a running cluster and an administrator's connection to it.
type stage struct {
	t       testing.TB
	ctx     context.Context
	cluster nodestest.Cluster
	admin   *client.Conn
}

// stageMax is the default time limit of a test on a stage.
const stageMax = 3 * time.Minute

func start(t testing.TB, o nodes.Options) *stage {
	t.Helper()
	return startFor(t, o, stageMax)
}

func startFor(t testing.TB, o nodes.Options, within time.Duration) *stage {
	t.Helper()
	path, err := ferryBinary()
	require.NoError(t, err)
	o.Binary = path
	ctx, cancel := context.WithTimeout(t.Context(), within)
	t.Cleanup(cancel)
	s := &stage{t: t, ctx: ctx, cluster: nodestest.Start(t, o)}
	s.admin = s.dial(s.cluster.URL(0))
	return s
}

func (s *stage) dial(url string, options ...client.Option) *client.Conn {
	s.t.Helper()
	return nodestest.Dial(s.t, url, options...)
}

// await waits until met returns true, or the stage's context ends.
func (s *stage) await(met func() bool, what string) {
	s.t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for !met() {
		select {
		case <-s.ctx.Done():
			require.NoError(s.t, s.ctx.Err(), "waiting for %s", what)
		case <-tick.C:
		}
	}
}

func (s *stage) kill(nodes ...*nodes.Node) {
	s.t.Helper()
	nodestest.Kill(s.t, nodes...)
}

// restart starts nodes and waits until the whole cluster has recovered.
func (s *stage) restart(nodes ...*nodes.Node) {
	s.t.Helper()
	s.cluster.Rejoin(s.t, s.admin, nodes...)
}

// leader returns the node that leads.
func (s *stage) leader() *nodes.Node {
	s.t.Helper()
	n, _ := s.cluster.AwaitLeader(s.t, s.admin)
	return n
}

// follower returns a node that does not lead.
func (s *stage) follower() *nodes.Node {
	s.t.Helper()
	all := s.cluster.Nodes()
	if first := s.leader(); all[0] == first {
		return all[1]
	}
	return all[0]
}

// sameEverywhere waits until every replica has applied the same index, and checks
// that their digests are equal.
func (s *stage) sameEverywhere() []history.Replica {
	s.t.Helper()
	urls := map[string]string{}
	for _, n := range s.cluster.Nodes() {
		urls[n.Name] = "ferry://" + n.Addr
	}
	all, err := watch.Replicas(s.ctx, urls, s.cluster.Credentials())
	require.NoError(s.t, err, "all replicas at one index")
	pairs := int64(len(urls) * (len(urls) - 1) / 2)
	v := check.Digests{Floor: pairs}.Check(&history.Run{Replicas: all})
	require.Equal(s.t, check.Valid, v.Result, v.String())
	return all
}
