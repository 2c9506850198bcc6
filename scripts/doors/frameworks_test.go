//go:build long

package doors

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/api"
)

var tableFile = flag.String("table", "", "write the table of TestFrameworks to this file")

const protect = `{"retry":"exponential","failure-limit":10,"breaker":true,"keep-rejected":true}`

// framework is a row of the table. See app for what its command does.
type framework struct {
	name    string // also a part of the name of each of its queues
	debian  string // its package
	command []string
	sqs     bool
	// shortDelays is set if a delay must end within the visibility timeout.
	shortDelays bool
	// delayQueues is the prefix of the queues that its workers declare for delays. They lack its name.
	delayQueues string
}

var frameworks = []framework{
	{name: "celery_amqp", debian: "python3-celery", command: []string{python, "testdata/week_celery.py"}},
	{name: "celery_quorum", debian: "python3-celery", command: []string{python, "testdata/week_celery.py"}, delayQueues: "celery_delayed_"},
	{name: "celery_sqs", debian: "python3-celery", command: []string{python, "testdata/week_celery.py"}, sqs: true, shortDelays: true},
	{name: "symfony", debian: "php-symfony-messenger", command: []string{"/usr/bin/php", "testdata/week_symfony.php"}},
	{name: "bunny", debian: "ruby-bunny", command: []string{"/usr/bin/ruby", "testdata/week_bunny.rb"}},
	{name: "aio_pika", debian: "python3-aio-pika", command: []string{python, "testdata/week_aio_pika.py"}},
	{name: "java", debian: "librabbitmq-client-java", command: []string{"/usr/bin/java", "-XX:TieredStopAtLevel=1", "-cp", os.Getenv("CLASSPATH"), "Week"}},
	{name: "boto3", debian: "python3-boto3", command: []string{python, "testdata/week_boto3.py"}, sqs: true},
}

// event is a column of the table. It has a cluster of its own, which all frameworks share.
type event struct {
	name      string
	options   nodes.Options
	cluster   func(*testing.T, *site) // runs once all frameworks are working; may be nil
	restarts  int                     // of the workers
	unnoticed bool                    // no worker may exit, and each publish must be confirmed
}

func TestFrameworks(t *testing.T) {
	release := nodestest.Release(t, nodestest.LastReleasedVersion(t))
	events := []event{
		{name: "restarts", restarts: 12},
		{name: "killed_leader", cluster: killLeader},
		{name: "upgrade", cluster: upgrade, options: nodes.Options{Binary: release}},
		{name: "held_neighbour", cluster: holdNeighbour, unnoticed: true, options: nodes.Options{Args: []string{"--memory-limit", "128MiB"}}},
	}
	columns := make([][]cell, len(events))
	for i, e := range events {
		columns[i] = make([]cell, len(frameworks))
		t.Run(e.name, func(t *testing.T) { e.run(t, columns[i]) })
	}
	if *tableFile != "" {
		require.NoError(t, os.WriteFile(*tableFile, []byte(table(t, events, columns)), 0o600))
	}
}

func (e event) run(t *testing.T, column []cell) {
	s := startSite(t, e.options)
	s.cluster.Ferry(t, "", "policy", "set", "protect", ".*", protect, "--operator")
	s.cluster.SettledLeader(t, s.admin)

	var starting, running sync.WaitGroup
	defer running.Wait()
	during, end := context.WithCancel(t.Context())
	defer end()
	happened := false // read after the end
	for i, f := range frameworks {
		starting.Add(1)
		started := sync.OnceFunc(starting.Done)
		running.Go(func() { // t.Parallel would run only as many rows as there are cores
			defer started()
			t.Run(f.name, func(t *testing.T) {
				c := &column[i]
				c.verdict = "FAILED"
				a := startApp(t, f, f.prepare(t, s), &c.counts)
				a.awaitWork()
				started()
				for during.Err() == nil {
					a.tick()
				}
				require.True(t, happened, "the event has failed")
				a.restartWorkers(e.restarts)
				a.awaitWork()
				a.finish()
				a.checkQueues(s.admin)
				if e.unnoticed {
					require.Zero(t, a.exits, "workers have exited")
					require.Zero(t, a.unconfirmed, "publishes were not confirmed")
				}
				c.verdict = "ok"
			})
		})
	}
	starting.Wait()
	if e.cluster != nil {
		e.cluster(t, s)
	}
	happened = true
}

// prepare returns the URL of each node. Policies do not apply to SQS, so its queues get a redrive policy
// with the failure limit of protect.
func (f framework) prepare(t *testing.T, s *site) (urls []string) {
	if f.sqs {
		sdk := newSDK(t, s.api[0], "", devKeys)
		createQueue(t, sdk, f.name+"_dlq", nil)
		createQueue(t, sdk, f.name, map[string]string{
			"RedrivePolicy": `{"maxReceiveCount":10,"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:` + f.name + `_dlq"}`,
		})
		return s.api
	}
	for _, address := range s.amqp {
		urls = append(urls, "amqp://"+address)
	}
	return urls
}

// killLeader makes the node with the producers the leader, and kills it.
func killLeader(t *testing.T, s *site) {
	first := s.cluster.Nodes()[0]
	for step := nodestest.Step(t); s.cluster.SettledLeader(t, s.admin) != first; time.Sleep(10 * poll) {
		err := s.admin.TransferShardLeader(step, api.MainShard, first.Name)
		require.NoError(t, step.Err(), "the leadership does not move: %v", err)
	}
	require.NoError(t, first.Kill())
}

func upgrade(t *testing.T, s *site) {
	const pause = 10 * time.Second // so that the frameworks reconnect, and work with each mix of builds
	binary := nodestest.Binary(t)
	for _, n := range s.cluster.Nodes() {
		require.NoError(t, n.Stop(nodestest.Step(t)))
		n.Use(binary, nil)
		s.cluster.Rejoin(t, s.admin, n)
		time.Sleep(pause)
	}
	require.Eventually(t, func() bool {
		_, g, err := s.cluster.Leader(t.Context(), s.admin)
		return err == nil && !slices.ContainsFunc(g.Members, func(m client.MemberInfo) bool { return m.MachineVersion != g.MachineVersion })
	}, patience, poll, "the cluster does not raise its machine version")
}

// holdNeighbour fills a queue until it is held. Its publisher waits until the end of the test.
func holdNeighbour(t *testing.T, s *site) {
	const queue, messagesMax, lasts = "neighbour", 1_000_000, 30 * time.Second
	require.NoError(t, s.admin.CreateQueue(t.Context(), queue, client.QueueSettings{}))
	conn := nodestest.Dial(t, s.cluster.URL(0), client.WithRetryBusy())
	var publishing sync.WaitGroup
	t.Cleanup(publishing.Wait)
	publishing.Go(func() {
		batch := make([]client.Message, 2000)
		for n := 0; n < messagesMax && t.Context().Err() == nil; n += len(batch) {
			for i := range batch {
				batch[i].GroupKey = strconv.Itoa(n + i) // groups take the most memory
			}
			_, _ = conn.PublishBatch(t.Context(), queue, batch) // it times out while the queue is held
		}
	})
	held := func() bool {
		_, g, err := s.cluster.Leader(context.Background(), s.admin)
		return err == nil && len(g.Held) == 1 && g.Held[0].Name == queue
	}
	require.Eventually(t, held, 3*patience, 10*poll, "the neighbour is not the one held queue")
	t.Cleanup(func() { assert.True(t, held(), "at the end, the neighbour is not the one held queue") })
	time.Sleep(lasts)
}

type cell struct {
	verdict string // "": not run
	counts
}

// table returns a line with the verdict and the counts of each cell. Its last line has the totals.
func table(t *testing.T, events []event, columns [][]cell) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "framework\tversion\tevent\tresult\tconfirmed\tunconfirmed\tlost\trepeated\tdead\trejected copies\tworker exits")
	var sum counts
	verdicts := map[string]int{}
	for i, f := range frameworks {
		version, err := exec.Command("dpkg-query", "--show", "--showformat", "${source:Upstream-Version}", f.debian).Output()
		assert.NoError(t, err, "the version of %s", f.debian)
		for j, e := range events {
			c := columns[j][i]
			fmt.Fprintf(w, "\n%s\t%s\t%s\t%s", f.name, strings.TrimSuffix(string(version), "+dfsg"), e.name, cmp.Or(c.verdict, "not run"))
			for _, n := range []int{c.confirmed, c.unconfirmed, c.lost, c.repeated, c.dead, c.copies, c.exits} {
				fmt.Fprint(w, "\t", n)
			}
			verdicts[c.verdict]++
			sum.add(c.counts)
		}
	}
	fmt.Fprintf(w, "\ncells=%d failed=%d not_run=%d %v\n", len(events)*len(frameworks), verdicts["FAILED"], verdicts[""], sum)
	require.NoError(t, w.Flush())
	assert.NotZero(t, verdicts["ok"], "no cell has passed")
	return text.String()
}
