package cluster

import (
	"strconv"
	"testing"

	gometrics "github.com/hashicorp/go-metrics"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

func TestRaftMetricsAreBoundedAndInSeconds(t *testing.T) {
	s := newRaftSink()
	for i := range 100 {
		peer := strconv.Itoa(i)
		s.AddSampleWithLabels([]string{"raft", "replication", "heartbeat"}, 20, []gometrics.Label{{Name: "peer_id", Value: peer}})
		s.AddSampleWithLabels([]string{"raft", "replication", "appendEntries", "rpc", peer}, 20, nil)
		s.AddSampleWithLabels([]string{"memberlist", "commitTime"}, 20, nil)
	}
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(s.all...)
	families, err := registry.Gather()
	require.NoError(t, err)
	seconds := 0.0
	for _, f := range families {
		require.Len(t, f.Metric, 1, f.GetName())
		seconds += f.Metric[0].GetHistogram().GetSampleSum()
	}
	require.InDelta(t, 2, seconds, 1e-6)
}

func BenchmarkRaftMetric(b *testing.B) {
	s, name := newRaftSink(), []string{"raft", "replication", "appendEntries", "rpc"}
	b.ReportAllocs()
	for b.Loop() {
		s.AddSampleWithLabels(name, 2, nil)
	}
}
