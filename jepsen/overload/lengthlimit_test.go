//go:build e2e && long && linux

package overload

import (
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	lengthLimit = 100_000
	overflow    = jobs - lengthLimit
)

// lengthLimits returns the cells in which an operator sets a length limit on a backlog: without a dead-letter
// exchange, and with one.
func lengthLimits() []cell {
	row := func(load func(*scene)) overload { return overload{name: "limit", patience: jobsPatience, load: load} }
	return []cell{{"follower", row(limitByUpdate), protocols[0]}, {"follower", row(limitByPolicy), protocols[1]}}
}

func limitByUpdate(s *scene) {
	require.NoError(s.t, s.admin.CreateQueue(s.ctx, jobsQueue, client.QueueSettings{}))
	limitBacklog(s, jobsQueue+api.DeadLetterSuffix, "queue", "update", jobsQueue, "--max-ready", fmt.Sprint(lengthLimit), "--overflow", "drop-oldest")
}

func limitByPolicy(s *scene) {
	l, err := s.connect(dial)
	require.NoError(s.t, err)
	route := amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": failedQueue}
	for queue, arguments := range map[string]amqp.Table{jobsQueue: route, failedQueue: nil} {
		_, err = l.(*amqpLink).channel.QueueDeclare(queue, true, false, false, false, arguments)
		require.NoError(s.t, err)
	}
	limitBacklog(s, failedQueue, "policy", "set", "cap", "^"+jobsQueue+"$", string(encode(fields{"max-length": lengthLimit})))
}

// limitBacklog runs the command that sets the limit. It kills one leader while the letters come about, and one when
// all are there. That node then leads again, and purges them.
func limitBacklog(s *scene, letters string, command ...string) {
	began := time.Now()
	log := func(step string) {
		s.t.Logf("%v: %s; %d jobs, %d letters", time.Since(began).Round(time.Second), step, s.length(jobsQueue), s.length(letters))
	}
	s.publishJobs(jobs)
	s.cluster.Ferry(s.t, "", command...)
	log("limited")
	s.killLeader()
	s.awaitLength(letters, overflow)
	log("trimmed")
	s.lead(s.killLeader())
	log("restarted")
	s.requireJobs(letters, 0, overflow)
	purged, err := s.admin.PurgeQueue(s.ctx, letters)
	require.NoError(s.t, err)
	require.EqualValues(s.t, overflow, purged)
	time.Sleep(5 * time.Second) // an alarm would have begun by then
	log("purged")
	s.requireJobs(jobsQueue, overflow, jobs)
	s.requireNoAlarmInLogs()
}

// requireJobs checks that a queue has exactly the jobs from first to end-1, in order. It reads its parts in parallel.
func (s *scene) requireJobs(queue string, first, end int) {
	const part = 50_000
	require.Equal(s.t, end-first, s.length(queue))
	s.each((end-first)/part, func(i int) error {
		next := first + i*part
		for m, err := range s.admin.BrowseMessages(s.ctx, queue, client.Filter{After: uint64(next)}) {
			if err != nil {
				return err
			}
			if jobOf(m.Message.Body) != next {
				break
			}
			if next++; next%part == 0 {
				return nil
			}
		}
		return fmt.Errorf("%s lacks job %d in its place", queue, next)
	})
}
