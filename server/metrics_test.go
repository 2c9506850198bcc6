package server

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/server/config"
)

// The page lists only the most useful metrics, so a node may have more.
func TestNodeHasEveryMetricOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../docs/reference/metrics.md")
	require.NoError(t, err)
	named := regexp.MustCompile(`\bferry_\w*[a-z]\b`).FindAllString(string(page), -1) // skips patterns such as ferry_raft_*
	require.Greater(t, len(named), 70, "metrics were not found")

	c := nodeConfig(t, config.ConsoleOff)
	c.API, c.AMQP = ports.ForTest(t), ports.ForTest(t)
	s := startReady(t, c)
	forwardAndDropAMessage(t, c)
	known := describedMetrics(s)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		families, err := s.gather(false)
		require.NoError(t, err)
		for _, f := range families {
			known[f.GetName()] = true
		}
		var missing []string
		for _, name := range named {
			if !known[strings.TrimSuffix(name, "_bucket")] {
				missing = append(missing, name)
			}
		}
		assert.ElementsMatch(t, []string{"ferry_queue_held", "ferry_queue_paced", "ferry_queue_requeue_loop"}, missing,
			"a healthy node lacks only the metrics that the page calls absent")
	}, time.Minute, 20*time.Millisecond)
}

// forwardAndDropAMessage creates queues that have the metrics of limits, breakers, dead letters, drops, delays and histories.
func forwardAndDropAMessage(t *testing.T, c *config.Config) {
	conn, err := client.Dial(t.Context(), "ferry://"+c.Listen)
	require.NoError(t, err)
	defer conn.Close()
	settings := client.QueueSettings{MaxMessages: 1, Overflow: client.OverflowDropOldest, Breaker: true}
	require.NoError(t, conn.CreateQueue(t.Context(), "failed", client.QueueSettings{}))
	require.NoError(t, conn.Keep(t.Context(), "failed", client.HistorySettings{For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}))
	for queue, options := range map[string]client.QueueOptions{"forwards": {DeadLetterTarget: "failed"}, "drops": {DropDeadLetters: true}} {
		_, err := conn.CreateQueueWithOptions(t.Context(), queue, settings, options)
		require.NoError(t, err)
		for range 2 {
			_, err := conn.Publish(t.Context(), queue, client.Message{})
			require.NoError(t, err)
		}
	}
	_, err = conn.CreateQueueWithOptions(t.Context(), "delay", client.QueueSettings{TTL: time.Minute, ExpiredDead: true},
		client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Exchange: "amq.direct"}})
	require.NoError(t, err)
}

// describedMetrics returns the names of a node's metrics, including those without a value yet.
// Metrics of queues have no descriptions.
func describedMetrics(s *Supervisor) map[string]bool {
	s.mu.Lock()
	node := s.node
	s.mu.Unlock()
	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		s.base.Describe(descs)
		node.registry.Describe(descs)
		// Their collectors describe these only while they have a value.
		for _, d := range []*prometheus.Desc{certificateDaysDesc, clusterKeyDesc, sqsKeyDesc, userCertificateDaysDesc, tokenDaysDesc, issuerKeysDesc, lastBackupDesc} {
			descs <- d
		}
	}()
	names := map[string]bool{}
	for d := range descs {
		names[strings.Split(d.String(), `"`)[1]] = true
	}
	return names
}
