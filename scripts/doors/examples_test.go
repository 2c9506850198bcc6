package doors

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

const examples = "../../examples/workers/"

// eachWorker runs a test for each worker of the HTTP door, all at once. run starts the worker for the
// queue, with a lease of 3 s.
func eachWorker(t *testing.T, test func(t *testing.T, queue string, run func(env ...string) program)) {
	var tests sync.WaitGroup
	defer tests.Wait()
	for file, interpreter := range map[string]string{"worker.sh": "bash", "worker.py": python, "worker.mjs": "node"} {
		tests.Go(func() {
			t.Run(file, func(t *testing.T) {
				test(t, file, func(env ...string) program { return start(t, env, interpreter, examples+file, file, "3") })
			})
		})
	}
}

func (s *site) publish(t *testing.T, queue string, bodies ...string) {
	for _, body := range bodies {
		_, err := s.admin.Publish(t.Context(), queue, client.Message{Body: []byte(body)})
		require.NoError(t, err)
	}
}

// work takes a worker through its life. Each failure dead-letters a message, so an expired lease
// would show. The lease is short, so these tests do not run beside the loads.
func (s *site) work(t *testing.T, queue string, run func(...string) program, env ...string) {
	require.NoError(t, s.admin.CreateQueue(t.Context(), queue, client.QueueSettings{FailureLimit: 1}))
	first, loseFirst := balance(t, s.api[0])
	worker := run(append(env, "FERRY_ENDPOINT="+first+","+s.api[1])...)

	s.publish(t, queue, "\xff no JSON", `{"name": "two chairs & ä $(id)"}`, `{"name": "long", "seconds": 5}`)
	worker.await(t, "done two chairs & ä $(id)")
	worker.await(t, "started long")
	loseFirst() // the other node must extend and ack the lease
	worker.await(t, "done long")
	s.awaitMessages(t, queue, 0)

	s.publish(t, queue, `{"name": "last", "seconds": 2}`, `{"name": "left"}`)
	worker.await(t, "started last")
	require.NoError(t, syscall.Kill(-worker.Pid(), syscall.SIGINT)) // as Ctrl-C does, to its children too
	require.NoError(t, worker.wait(t))
	worker.await(t, "done last")
	q, err := s.admin.Queue(t.Context(), queue)
	require.NoError(t, err)
	assert.Equal(t, []uint64{1, 0}, []uint64{q.Ready, q.Leased}, "ready and leased after the stop")

	dead, err := s.admin.Take(t.Context(), queue+".dlq", client.TakeOptions{Max: 10})
	require.NoError(t, err)
	require.Len(t, dead, 1)
	assert.Equal(t, "\xff no JSON", string(dead[0].Body))
	assert.NotEmpty(t, dead[0].Death.Error)
}

func TestWorkersWithFerryDev(t *testing.T) {
	s := startDev(t)
	eachWorker(t, func(t *testing.T, queue string, run func(...string) program) {
		refused := run("FERRY_ENDPOINT=" + s.api[0])
		require.Error(t, refused.wait(t), "the queue does not exist yet")
		refused.await(t, "not_found")

		s.work(t, queue, run)

		idle := run("FERRY_ENDPOINT=" + s.api[0])
		idle.await(t, "done left")
		idle.stop(t)
		s.awaitMessages(t, queue, 0)
	})
}

func TestWorkersWithTLSAndAToken(t *testing.T) {
	s := startServers(t, true)
	credentials, err := client.ReadCredentials(s.cluster.AddUser(t, "worker", "--consume", "worker.>"))
	require.NoError(t, err)
	eachWorker(t, func(t *testing.T, queue string, run func(...string) program) {
		s.work(t, queue, run, "FERRY_API_CA="+s.ca, "FERRY_API_TOKEN="+credentials.Token.Reveal())

		anonymous := run("FERRY_ENDPOINT="+s.api[0], "FERRY_API_CA="+s.ca)
		require.Error(t, anonymous.wait(t))
		anonymous.await(t, "denied")
	})
}

func TestWorkersWaitForRetryAfter(t *testing.T) {
	t.Parallel()
	eachWorker(t, func(t *testing.T, _ string, run func(...string) program) {
		statuses := []int{http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusNotFound}
		var mu sync.Mutex
		var arrived []time.Time
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			w.Header().Set("Retry-After", "2")
			w.WriteHeader(statuses[min(len(arrived), len(statuses)-1)])
			arrived = append(arrived, time.Now())
		}))
		defer node.Close()
		require.Error(t, run("FERRY_ENDPOINT="+node.URL).wait(t))
		mu.Lock()
		defer mu.Unlock()
		require.Len(t, arrived, len(statuses))
		for i := 1; i < len(arrived); i++ {
			assert.Greater(t, arrived[i].Sub(arrived[i-1]), 1900*time.Millisecond)
		}
	})
}

func TestSQSExamplesWithFerryDev(t *testing.T) {
	t.Parallel()
	s := startDev(t)
	env := []string{"FERRY_ENDPOINT=" + strings.Join(s.api, ","), "PYTHONPATH=" + examples}

	t.Run("boto3", func(t *testing.T) {
		example := start(t, env, python, examples+"sqs_boto3.py", "orders", "two chairs", "a <table> & ä")
		require.NoError(t, example.wait(t))
		assert.Equal(t, "shipped two chairs\nshipped a <table> & ä\n", example.output())
		s.awaitMessages(t, "orders", 0)
	})

	t.Run("Celery", func(t *testing.T) {
		require.NoError(t, start(t, env, python, examples+"sqs_celery.py", "two chairs").wait(t))
		s.awaitMessages(t, "celery", 1)
		worker := start(t, env, python, "-m", "celery", "-A", "sqs_celery", "worker", "--concurrency", "1")
		worker.await(t, "shipped two chairs")
		s.awaitMessages(t, "celery", 0)
		worker.stop(t)
	})
}
