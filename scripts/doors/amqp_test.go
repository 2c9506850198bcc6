package doors

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

var celeryTasks = flag.Int("tasks", loadMessages, "how many tasks Celery runs over AMQP, at most the default")

// amqpEnv returns the variables of a program that tries the nodes at these addresses in their order.
func amqpEnv(addresses ...string) []string {
	return []string{"FERRY_AMQP=amqp://guest:guest@" + strings.Join(addresses, ",amqp://guest:guest@"), "PYTHONPATH=testdata:" + examples}
}

// awaitQueue waits until a queue exists and meets a condition.
func (s *site) awaitQueue(t *testing.T, queue, what string, met func(client.QueueInfo) bool) {
	t.Helper()
	require.Eventually(t, func() bool {
		q, err := s.admin.Queue(t.Context(), queue)
		return err == nil && met(q)
	}, patience, poll, "%s: %s", queue, what)
}

func TestAMQPExamplesWithFerryDev(t *testing.T) {
	t.Parallel()
	s := startDev(t)
	env := amqpEnv(s.amqp...)

	t.Run("pika", func(t *testing.T) {
		first, loseFirst := balance(t, "amqp://"+s.amqp[0])
		worker := start(t, amqpEnv(strings.TrimPrefix(first, "amqp://"), s.amqp[1]), python, examples+"amqp_pika.py", "orders")
		require.NoError(t, start(t, env, python, examples+"amqp_pika.py", "orders", "two chairs", "a <table> & ä").wait(t))
		worker.await(t, "shipped a <table> & ä")
		s.awaitMessages(t, "orders", 0)
		assert.Equal(t, "shipped two chairs\nshipped a <table> & ä\n", worker.output())

		loseFirst()
		s.publish(t, "orders", "a lamp")
		worker.await(t, "shipped a lamp")
		s.awaitMessages(t, "orders", 0)
		require.NoError(t, syscall.Kill(worker.Pid(), syscall.SIGINT))
		require.NoError(t, worker.wait(t))
	})

	t.Run("pika nacks an order that fails", func(t *testing.T) {
		require.NoError(t, s.admin.CreateQueue(t.Context(), "failing", client.QueueSettings{FailureLimit: 1}))
		s.publish(t, "failing", "ä", "a lamp") // the handler cannot print the first in ASCII
		worker := start(t, append(amqpEnv(s.amqp...), "PYTHONIOENCODING=ascii"), python, examples+"amqp_pika.py", "failing")
		worker.await(t, "shipped a lamp")
		s.awaitMessages(t, "failing.dlq", 1)
	})

	const proton = examples + "amqp10_proton.py"
	t.Run("Proton", func(t *testing.T) {
		require.NoError(t, s.admin.CreateQueue(t.Context(), "parcels", client.QueueSettings{}))
		first, loseFirst := balance(t, "amqp://"+s.amqp[0])
		both := amqpEnv(strings.TrimPrefix(first, "amqp://"), s.amqp[1])
		worker := start(t, both, python, proton, "parcels")
		require.NoError(t, start(t, both, python, proton, "parcels", "two chairs", "a <table> & ä").wait(t))
		worker.await(t, "shipped a <table> & ä")
		s.awaitMessages(t, "parcels", 0)
		assert.Equal(t, "shipped two chairs\nshipped a <table> & ä\n", worker.output())

		loseFirst()
		s.publish(t, "parcels", "a lamp")
		worker.await(t, "shipped a lamp")
		require.NoError(t, start(t, both, python, proton, "parcels", "a bed").wait(t))
		worker.await(t, "shipped a bed")
		s.awaitMessages(t, "parcels", 0)

		for c, err := range s.admin.Consumers(t.Context(), "parcels") {
			require.NoError(t, err)
			if c.Connection != "" {
				require.NoError(t, s.admin.CloseConnection(t.Context(), c.Connection))
			}
		}
		s.publish(t, "parcels", "a sofa")
		worker.await(t, "shipped a sofa")
		require.NoError(t, syscall.Kill(worker.Pid(), syscall.SIGINT))
		require.NoError(t, worker.wait(t))
		require.Error(t, start(t, env, python, proton, "missing").wait(t))
	})

	t.Run("Proton gives the dead letter its error", func(t *testing.T) {
		require.NoError(t, s.admin.CreateQueue(t.Context(), "broken", client.QueueSettings{FailureLimit: 1}))
		s.publish(t, "broken", "ä", "a lamp")
		worker := start(t, append(amqpEnv(s.amqp...), "PYTHONIOENCODING=ascii"), python, proton, "broken")
		worker.await(t, "shipped a lamp")
		s.awaitMessages(t, "broken.dlq", 1)
		for m, err := range s.admin.BrowseMessages(t.Context(), "broken.dlq", client.Filter{}) {
			require.NoError(t, err)
			assert.Contains(t, m.Death.Error, "x-opt-error: UnicodeEncodeError")
		}
	})

	t.Run("Celery", func(t *testing.T) {
		caller := start(t, env, python, examples+"amqp_celery.py", "two chairs")
		s.awaitMessages(t, "celery", 1)
		worker := start(t, env, python, "-m", "celery", "-A", "amqp_celery", "worker", "--concurrency", "1")
		require.NoError(t, caller.wait(t))
		assert.Equal(t, "shipped two chairs\n", caller.output())
		s.awaitMessages(t, "celery", 0)
		worker.stop(t)
	})
}

// The program is the one that has filled RabbitMQ, and has passed its checks there.
func TestProgramOfRabbitMQRunsOnItsDefinitions(t *testing.T) {
	const folder = "../../client/definitions/testdata/rabbitmq/"
	s := startServers(t, false)
	s.cluster.Ferry(t, "", "apply", folder+"3.10.8.json")
	s.cluster.Ferry(t, "", "user", "add", "shop", "--manage", "vhost.shop.>") // so that the vhost exists
	_, port, _ := strings.Cut(s.amqp[0], ":")
	p := start(t, nil, python, folder+"program.py", port, "declare", "check")
	require.NoError(t, p.wait(t))
	assert.Equal(t, "the policies work\n", p.output())
}

// amqpLoad runs testdata/load_celery_amqp.py on three nodes. The leader is the first of addresses.
type amqpLoad struct {
	load
	addresses []string
}

func startAMQP(t *testing.T) amqpLoad {
	c := amqpLoad{load: load{site: startServers(t, false)}}
	c.leader = c.cluster.SettledLeader(t, c.admin)
	c.addresses = rotated(c.amqp, slices.Index(c.cluster.Nodes(), c.leader))
	return c
}

func rotated(all []string, first int) []string { return slices.Concat(all[first:], all[:first]) }

func (c amqpLoad) worker(t *testing.T, name string, addresses ...string) program {
	return start(t, amqpEnv(addresses...), python, "-m", "celery", "-A", "load_celery_amqp", "worker", "--concurrency", "1", "--hostname", name+"@test")
}

// send starts to send tasks, through the node with the given index if that answers.
func (c amqpLoad) send(t *testing.T, node int, args ...any) program {
	return start(t, amqpEnv(rotated(c.addresses, node)...), python, append([]string{"testdata/load_celery_amqp.py"}, strings.Fields(fmt.Sprintln(args...))...)...)
}

// awaitConsumers waits until the queue has this many connected consumers.
func (c amqpLoad) awaitConsumers(t *testing.T, n int) {
	t.Helper()
	c.awaitQueue(t, "load", fmt.Sprint("the number of consumers is not ", n), func(q client.QueueInfo) bool {
		return q.Consumers-q.ConsumersDetached == n
	})
}

// requireAllGoOn sends the 50 tasks from first on, and checks that all are done, and some by each worker.
func (c amqpLoad) requireAllGoOn(t *testing.T, first int, workers ...program) {
	t.Helper()
	const tasks = 50
	done := func(workers ...program) (n int) {
		output := outputOf(workers...)()
		for task := first; task < first+tasks; task++ {
			n += min(1, strings.Count(output, fmt.Sprintln("received", task)))
		}
		return n
	}
	require.NoError(t, c.send(t, 1, first, first+tasks, 1).wait(t))
	require.Eventually(t, func() bool { return done(workers...) == tasks }, patience, 5*poll, "tasks from %d on are not done", first)
	for i, w := range workers {
		require.Positive(t, done(w), "worker %d has stalled", i)
	}
}

func (p program) kill(t *testing.T) {
	require.NoError(t, syscall.Kill(-p.Pid(), syscall.SIGKILL))
	<-p.Done()
}

func TestCeleryOverAMQPLosesNothingWithTheLeaderAndAWorker(t *testing.T) {
	t.Parallel()
	c, tasks := startAMQP(t), *celeryTasks
	var workers, senders []program
	for node := range c.addresses {
		workers = append(workers, c.worker(t, fmt.Sprint("w", node), rotated(c.addresses, node)...))
	}
	c.awaitConsumers(t, len(workers))
	for node := range c.addresses {
		senders = append(senders, c.send(t, node, node, tasks, len(c.addresses)))
	}

	output, most, grew := outputOf(slices.Concat(workers, senders)...), 0, time.Now()
	for range time.Tick(5 * poll) {
		sent, received := progress(output())
		if sent == tasks && received == tasks {
			break
		}
		switch {
		case c.leader.Running() && received >= tasks/10:
			require.NoError(t, c.leader.Kill())
			t.Logf("killed the leader after %d tasks were sent and %d done", sent, received)
		case workers[2].Running() && received >= tasks/2:
			workers[2].kill(t)
			t.Logf("killed a worker after %d tasks were sent and %d done", sent, received)
		}
		if sent+received > most {
			most, grew = sent+received, time.Now()
		}
		require.Less(t, time.Since(grew), patience, "%d tasks were sent and %d done", sent, received)
	}
	require.False(t, c.leader.Running() || workers[2].Running(), "the tasks were done before both kills")
	for _, sender := range senders {
		assert.NoError(t, sender.wait(t))
	}
	c.awaitMessages(t, "load", 0)
	c.awaitConsumers(t, 2)
	c.requireAllGoOn(t, loadMessages, workers[:2]...) // the first one has lost its node
}

// A worker holds a task with a countdown unacked, and raises the prefetch of its running consumer by one.
func TestACeleryWorkerGoesOnWhileItHoldsTasksForHours(t *testing.T) {
	t.Parallel()
	const leased, hours = 20, 3 * 3600 // each time five times the prefetch
	c := startAMQP(t)
	hold := func(total int) {
		require.NoError(t, c.send(t, 1, total-leased, total, 1, hours).wait(t))
		c.awaitQueue(t, "load", "the tasks are not leased", func(q client.QueueInfo) bool { return q.Leased == uint64(total) && q.Ready == 0 })
	}
	lost := c.worker(t, "lost", c.addresses[0])
	hold(leased)
	c.requireAllGoOn(t, 100, lost)
	survivor := c.worker(t, "survivor", c.addresses[1])
	c.awaitConsumers(t, 2)
	hold(2 * leased)

	require.NoError(t, c.leader.Kill())
	lost.kill(t)
	c.awaitConsumers(t, 1)
	c.requireAllGoOn(t, 200, survivor)
	c.awaitQueue(t, "load", "the survivor does not hold the tasks of the lost worker", func(q client.QueueInfo) bool {
		return q.Consumers == 1 && q.Leased == 2*leased && q.Ready == 0
	})
	c.requireAllGoOn(t, 300, survivor)
	c.awaitMessages(t, "load", 2*leased)
}

func TestAClientGetsItsExclusiveQueueBackAfterItsNodeIsKilled(t *testing.T) {
	t.Parallel()
	for name, node := range map[string]int{"leader": 0, "follower": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // both only wait for a session to expire
			c := startAMQP(t)
			owner := start(t, amqpEnv(c.addresses[node], c.addresses[2]), python, "testdata/exclusive_pika.py")
			owner.await(t, "declared")
			require.NoError(t, c.cluster.Nodes()[slices.Index(c.amqp, c.addresses[node])].Kill())
			owner.await(t, "declared again")
		})
	}
}
