//go:build e2e && long && linux

package overload

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The test also prints the figures of docs/internals/profile.md. It does not judge times.
func TestNodesKeepRejectedLetters(t *testing.T) {
	o := nodes.Options{Binary: nodestest.Binary(t), Nodes: 3, Args: []string{"--memory-limit", fmt.Sprint(limitMiB, "MiB"), "--pprof"}}
	for _, count := range []int{jobs / 10, jobs} {
		t.Run(fmt.Sprint(count), func(t *testing.T) { measureLetters(startScene(t, o, jobsPatience), count) })
	}
}

func measureLetters(s *scene, count int) {
	const letters = jobsQueue + api.DeadLetterSuffix
	t, all := s.t, s.cluster.Nodes()
	defer s.dismissClients()
	s.awaitNewestVersion()
	i := slices.IndexFunc(all, func(n *nodes.Node) bool { return n.Addr != s.at.native && n != s.cluster.SettledLeader(t, s.admin) })
	follower := all[i]
	defer watchMemory(t, limitMiB, slices.Delete(slices.Clone(all), i, i+1)...)()
	require.NoError(t, s.admin.CreateQueue(s.ctx, jobsQueue, client.QueueSettings{}))
	s.logLiveMemory("empty")

	rejoin := func(step string, bySnapshot bool, meanwhile func()) {
		require.NoError(t, follower.Stop(s.ctx))
		meanwhile()
		s.measure(step, func() {
			require.NoError(t, follower.Start())
			defer watchMemory(t, limitMiB, follower)()
			s.awaitCatchUp(follower)
		})
		assert.Equal(t, bySnapshot, strings.Contains(string(s.page(follower, "/metrics")), "snapshot_installs_total{"), "it got a snapshot")
		s.logLiveMemory(step)
	}
	rejoin("catch-up from the log", false, func() {
		s.publishJobs(count)
		s.rejectJobs()
	})
	s.cutLog("first") // the follower's own snapshot now has the letters, whatever their number
	s.awaitCatchUp(follower)
	rejoin("restart", false, func() {})
	rejoin("restart and catch-up from a snapshot", true, func() { s.cutLog("second") })

	defer watchMemory(t, limitMiB, follower)()
	s.measure("redrive", func() {
		r, err := s.admin.Redrive(s.ctx, client.RedriveOptions{From: letters, Reset: true})
		require.NoError(t, err)
		require.Equal(t, count, r.Moved)
	})
	s.logLiveMemory("redrive")
	s.rejectJobs()
	s.measure("purge", func() {
		purged, err := s.admin.PurgeQueue(s.ctx, letters)
		require.NoError(t, err)
		require.EqualValues(t, count, purged)
		for _, n := range all { // later entries remove the messages
			for s.metric(n, "body_bytes") > 0 {
				time.Sleep(50 * time.Millisecond)
			}
		}
	})
	s.logLiveMemory("purge")
	s.requireNoAlarmInLogs()
}

func (s *scene) rejectJobs() {
	conn, failure := nodestest.Dial(s.t, s.cluster.URL(0)), client.Permanent(errors.New("unknown kind of job"))
	_, err := conn.Consume(s.ctx, jobsQueue, func(context.Context, *client.Delivery) error { return failure },
		client.WithPrefetch(jobsBatch), client.WithErrorFunc(func(error) {}))
	require.NoError(s.t, err)
	s.awaitLength(jobsQueue, 0)
	require.NoError(s.t, conn.Close())
}

// cutLog passes more data through a new queue than the nodes keep of their log.
func (s *scene) cutLog(queue string) {
	s.protocol = protocols[0]
	s.pass(queue, 1, 800, 500_000)
}

// awaitCatchUp waits until a node is ready, and has applied the entries that the leader has applied by now.
func (s *scene) awaitCatchUp(n *nodes.Node) {
	applied := s.statusWithoutAlarm().AppliedIndex
	require.NoError(s.t, n.Ready(s.ctx))
	conn := nodestest.Dial(s.t, n.URL(), client.WithFollowLeader(false))
	defer conn.Close()
	for ; ; time.Sleep(50 * time.Millisecond) {
		own, err := conn.Cluster(s.ctx, client.Stale())
		require.NoError(s.t, err)
		if own.Groups[0].AppliedIndex >= applied {
			return
		}
	}
}

// measure prints the time of a step, and the CPU time of all nodes, which depends less on other programs.
func (s *scene) measure(step string, run func()) {
	began, cpu := time.Now(), s.cpuTime()
	run()
	s.t.Logf("%s: %.2f s, and %.2f s of CPU time", step, time.Since(began).Seconds(), (s.cpuTime() - cpu).Seconds())
}

func (s *scene) cpuTime() (sum time.Duration) {
	const tick = 10 * time.Millisecond
	for _, n := range slices.DeleteFunc(s.cluster.Nodes(), func(n *nodes.Node) bool { return !n.Running() }) {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.Pid()))
		require.NoError(s.t, err)
		for _, field := range strings.Fields(string(stat))[13:15] { // utime and stime
			ticks, err := strconv.Atoi(field)
			require.NoError(s.t, err)
			sum += time.Duration(ticks) * tick
		}
	}
	return sum
}

func (s *scene) logLiveMemory(step string) {
	var live []int
	for _, n := range s.cluster.Nodes() {
		s.page(n, "/debug/pprof/heap?gc=1") // collects the garbage
		live = append(live, int(s.metric(n, "memory_live_bytes"))>>20)
	}
	s.t.Logf("%s: live memory in MiB: %v", step, live)
}

// metric returns the first metric of a node whose name has this end.
func (s *scene) metric(n *nodes.Node, name string) float64 {
	found := regexp.MustCompile(`\nferry_\w+_` + name + `(?:{.*})? (.*)`).FindSubmatch(s.page(n, "/metrics"))
	require.NotNil(s.t, found, name)
	value, err := strconv.ParseFloat(string(found[1]), 64)
	require.NoError(s.t, err)
	return value
}

func (s *scene) page(n *nodes.Node, path string) []byte {
	l := newWebLink(addresses{api: n.HTTP()}, dial)
	defer l.close()
	page, err := l.call(s.ctx, http.MethodGet, path, http.Header{}, nil)
	require.NoError(s.t, err)
	return page
}
