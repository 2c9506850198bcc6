//go:build e2e

package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// shardRig is a cluster of processes whose nodes are started one after the other.
type shardRig struct {
	nodestest.Cluster
	t     *testing.T
	admin *client.Conn
}

// startShardRig prepares o.Nodes nodes, and forms a cluster of the first ones.
func startShardRig(t *testing.T, first int, o nodes.Options) *shardRig {
	t.Helper()
	binary := nodestest.Binary(t)
	o.Binary, o.Dir = cmp.Or(o.Binary, binary), t.TempDir()
	own := o.ArgsOf
	o.ArgsOf = func(i int) (args []string) {
		if own != nil {
			args = own(i)
		}
		if i >= first {
			return append(args, "--bootstrap-expect", "0")
		}
		return append(args, "--bootstrap-expect", fmt.Sprint(first))
	}
	c := nodestest.New(t, o)
	c.Program = binary
	r := &shardRig{Cluster: c, t: t}
	r.start(c.Nodes()[:first]...)
	r.admin = r.dial(c.URL(0), c.Credentials())
	return r
}

func (r *shardRig) step() context.Context { return nodestest.Step(r.t) }

func (r *shardRig) start(all ...*nodes.Node) {
	r.t.Helper()
	nodestest.StartNodes(r.t, all...)
}

func (r *shardRig) kill(all ...*nodes.Node) {
	r.t.Helper()
	nodestest.Kill(r.t, all...)
}

func (r *shardRig) dial(url, credentials string) *client.Conn {
	r.t.Helper()
	return nodestest.Dial(r.t, url, client.WithCredentials(credentials), client.WithRequestTimeout(time.Minute))
}

// run runs a command as the administrator. The words of line have spaces between.
func (r *shardRig) run(line string) ran {
	env := map[string]string{"FERRY_URL": r.URL(0), "FERRY_CREDENTIALS": r.Credentials(), "FERRY_TIMEOUT": patience}
	return ferryContext(r.step(), env, "", strings.Fields(line)...)
}

// ok runs commands that must succeed, and returns the output of the last one.
func (r *shardRig) ok(lines ...string) (out string) {
	r.t.Helper()
	for _, line := range lines {
		result := r.run(line)
		require.Equal(r.t, ExitOK, result.code, "%s: %s", line, result.err)
		out = result.out
	}
	return out
}

// fails runs a command that must end with a code, and with an error that matches a pattern.
func (r *shardRig) fails(code int, pattern, line string) ran {
	r.t.Helper()
	result := r.run(line)
	require.Equal(r.t, code, result.code, "%s: %s", line, result.err)
	require.Regexp(r.t, pattern, result.err, line)
	return result
}

// awaitOutput repeats a command until it prints a text.
func (r *shardRig) awaitOutput(line, text string) {
	r.t.Helper()
	for ctx := r.step(); ; time.Sleep(100 * time.Millisecond) {
		result := r.run(line)
		if strings.Contains(result.out, text) {
			return
		}
		require.NoError(r.t, ctx.Err(), "%s does not print %q:\n%s%s", line, text, result.out, result.err)
	}
}

// awaitHealthy waits until the layout has so many nodes, and every shard has all the voters that it can have.
func (r *shardRig) awaitHealthy(nodes int) {
	r.t.Helper()
	require.EventuallyWithT(r.t, func(t *assert.CollectT) {
		l, err := r.admin.Shards(r.t.Context())
		require.NoError(t, err)
		require.Len(t, l.Nodes, nodes)
		require.Empty(t, l.Steps())
		info, err := r.admin.Cluster(r.t.Context())
		require.NoError(t, err)
		for _, g := range info.Groups {
			require.Empty(t, g.Fault)
			require.GreaterOrEqual(t, g.HealthyVoters, min(nodes, 3), "%+v", g)
			require.Len(t, g.Members, g.HealthyVoters, g.Shard)
		}
	}, 2*time.Minute, 100*time.Millisecond)
}

// nodesOf returns the nodes that have the replicas of a shard.
func (r *shardRig) nodesOf(shard string) (all []*nodes.Node) {
	r.t.Helper()
	l, err := r.admin.Shards(r.step())
	require.NoError(r.t, err)
	for _, name := range l.Named(shard)[0].Nodes {
		all = append(all, r.Node(name))
	}
	return all
}

// addUser adds a user with flags of rights, and returns the path of its credentials.
func (r *shardRig) addUser(name, rights string) string {
	r.t.Helper()
	return r.AddUser(r.t, name, strings.Fields(rights)...)
}

// startTwoShards returns six secured nodes: three have the shard main with the queue orders, and the
// others the shard billing with the queue billing.in.
func startTwoShards(t *testing.T) (r *shardRig, main, billing []*nodes.Node) {
	r = startShardRig(t, 3, nodes.Options{Nodes: 6, Secure: true})
	r.awaitOutput("cluster status", newestVersion)
	r.ok("cluster rebalance")
	r.start(r.Nodes()[3:]...)
	r.awaitHealthy(6)
	r.ok("shard create billing", "queue create orders", "queue create billing.in")
	r.awaitHealthy(6)
	main, billing = r.nodesOf("main"), r.nodesOf("billing")
	require.ElementsMatch(t, r.Nodes(), slices.Concat(main, billing))
	return r, main, billing
}

// destroy kills nodes and deletes their data.
func (r *shardRig) destroy(all ...*nodes.Node) {
	r.t.Helper()
	r.kill(all...)
	for _, n := range all {
		require.NoError(r.t, os.RemoveAll(n.Data))
	}
}

// numberLoad publishes rising numbers to queues, one at a time, and consumes them.
type numberLoad struct {
	r          *shardRig
	stop       func() // ends the publishing
	disconnect func()

	mu        sync.Mutex
	confirmed map[string]int                         // by queue
	delivered map[string]map[string]client.MessageID // by queue and body
}

func (r *shardRig) startLoad(queues ...string) *numberLoad {
	l := &numberLoad{confirmed: map[string]int{}, delivered: map[string]map[string]client.MessageID{}}
	for _, queue := range queues {
		l.confirmed[queue], l.delivered[queue] = 0, map[string]client.MessageID{}
	}
	l.start(r)
	return l
}

// start runs the load on a cluster, from the last confirmed numbers on.
func (l *numberLoad) start(r *shardRig) {
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	producer, consumer := r.dial(r.URL(0), r.Credentials()), r.dial(r.URL(0), r.Credentials())
	l.r = r
	l.stop = func() { cancel(); running.Wait() }
	l.disconnect = func() { require.NoError(r.t, errors.Join(producer.Close(), consumer.Close())) }
	r.t.Cleanup(l.stop)
	for queue, last := range maps.Clone(l.confirmed) {
		_, err := consumer.Consume(r.t.Context(), queue, l.handle)
		require.NoError(r.t, err)
		running.Go(func() {
			for n := last + 1; ctx.Err() == nil; n++ {
				_, err := producer.Publish(context.Background(), queue, client.Message{Body: fmt.Append(nil, n)})
				if !assert.NoError(r.t, err) {
					return
				}
				l.mu.Lock()
				l.confirmed[queue] = n
				l.mu.Unlock()
				time.Sleep(20 * time.Millisecond)
			}
		})
	}
}

func (l *numberLoad) handle(_ context.Context, d *client.Delivery) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if first, again := l.delivered[d.Queue][string(d.Body)]; again {
		assert.Equal(l.r.t, first, d.ID, "message %s of %s is stored twice", d.Body, d.Queue)
	}
	l.delivered[d.Queue][string(d.Body)] = d.ID
	return nil
}

// continues waits until every queue has confirmed a further message.
func (l *numberLoad) continues() {
	l.r.t.Helper()
	before := map[string]int{}
	l.await(func(queue string, confirmed int) bool {
		if _, known := before[queue]; !known {
			before[queue] = confirmed
		}
		return confirmed > before[queue]
	})
}

// finish ends the load, and waits until every confirmed message was delivered.
func (l *numberLoad) finish() {
	l.r.t.Helper()
	l.stop()
	l.await(func(queue string, confirmed int) bool { return confirmed > 0 && len(l.delivered[queue]) == confirmed })
}

func (l *numberLoad) await(met func(queue string, confirmed int) bool) {
	l.r.t.Helper()
	require.EventuallyWithT(l.r.t, func(t *assert.CollectT) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for queue, confirmed := range l.confirmed {
			assert.True(t, met(queue, confirmed), "%s: %d confirmed, %d delivered", queue, confirmed, len(l.delivered[queue]))
		}
	}, time.Minute, 20*time.Millisecond)
}
