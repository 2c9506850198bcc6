//go:build e2e && long && linux

package overload

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the steps of the cells with a million jobs. The body of a job is its number.

const (
	jobsQueue    = "jobs"
	failedQueue  = "failed" // for forwarded letters
	jobs         = 1_000_000
	jobsBatch    = 1000 // of a publish, and the prefetch of a worker in Go
	jobsPatience = 30 * time.Minute
)

func (s *scene) publishJobs(n int) {
	batch := make([]client.Message, jobsBatch)
	for first := 0; first < n; first += len(batch) {
		for i := range batch {
			batch[i].Body = []byte(strconv.Itoa(first + i))
		}
		results, err := s.admin.PublishBatch(s.ctx, jobsQueue, batch)
		require.NoError(s.t, err)
		for _, r := range results {
			require.NoError(s.t, r.Err)
		}
	}
}

func jobOf(body []byte) int {
	job, err := strconv.Atoi(string(body))
	if err != nil {
		panic(err)
	}
	return job
}

func (s *scene) length(queue string) int {
	q, err := s.admin.Queue(s.ctx, queue)
	require.NoError(s.t, err)
	return int(q.Ready + q.Leased + q.Retrying + q.Parked)
}

func (s *scene) awaitLength(queue string, want int) {
	for ; s.length(queue) != want; time.Sleep(time.Second) {
		s.statusWithoutAlarm()
	}
}

// statusWithoutAlarm returns the leader's status, which must have no alarm for memory.
func (s *scene) statusWithoutAlarm() client.GroupInfo {
	require.NoError(s.t, context.Cause(s.ctx))
	info, err := s.admin.Cluster(s.ctx)
	require.NoError(s.t, err)
	g := info.Groups[0]
	require.NotContains(s.t, g.Alarms, api.ExplainMemory)
	require.NotContains(s.t, g.Alarms, api.ExplainBacklog)
	return g
}

// requireNoAlarmInLogs also finds short alarms, and those of followers.
func (s *scene) requireNoAlarmInLogs() {
	for _, n := range s.cluster.Nodes() {
		text, err := os.ReadFile(n.Log)
		require.NoError(s.t, err)
		require.Empty(s.t, regexp.MustCompile(`.*"(memory|backlog) alarm".*`).FindAllString(string(text), -1))
	}
}

// lead makes a node the leader.
func (s *scene) lead(n *nodes.Node) {
	for s.cluster.SettledLeader(s.t, s.admin) != n {
		if err := s.admin.TransferShardLeader(s.ctx, api.MainShard, n.Name); err != nil {
			require.ErrorIs(s.t, err, client.ErrUnknownOutcome) // the connection follows the leader
		}
	}
}

// killLeader kills the leader, and returns it when it has joined again. The clients know only one node, so if
// that leads, another one takes over first.
func (s *scene) killLeader() *nodes.Node {
	all := s.cluster.Nodes()
	n, _ := s.cluster.AwaitLeader(s.t, s.admin)
	if n.Addr == s.at.native {
		n = all[(slices.Index(all, n)+1)%len(all)]
		s.lead(n)
	}
	s.checkMemory()
	require.NoError(s.t, n.Kill())
	require.NoError(s.t, n.Start())
	s.checkMemory = watchMemory(s.t, limitMiB, all...)
	s.cluster.Rejoin(s.t, s.admin)
	return n
}
