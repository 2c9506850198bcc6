package serve

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The warnings of a node are about its setup, or what it knows of the cluster. Unlike those of a group,
// they do not move leadership.
const (
	warningExpiry    = "certificate_expires"
	warningToken     = "token_expires"
	warningReload    = "reload_failed"
	warningMany      = "many_replicas"
	warningRecovered = "shard_recovered"

	requestWarnings = "warnings"             // answered with a warningsReply
	warningsTimeout = 300 * time.Millisecond // a frozen node must not hold up the status
)

type warningsReply struct {
	Warnings []api.NodeWarning
}

// warnings returns the warnings of this node.
func (n *node) warnings() (all []api.NodeWarning) {
	add := func(kind, problem, remedy string) {
		all = append(all, api.NodeWarning{Node: n.conf.Node, Kind: kind, Problem: problem, Remedy: remedy})
	}
	if problem, remedy := openWarning(n.conf, n.broker.OpenToAll()); problem != "" {
		add(access.WarningOpen, problem, remedy)
	}
	if problem, remedy := n.security.expiry(); problem != "" {
		add(warningExpiry, problem, remedy)
	}
	if problem := n.tokens.problem(); problem != "" {
		add(warningToken, problem, tokenRemedy)
	}
	if reason := n.security.notReloaded.Load().(string); reason != "" {
		add(warningReload, reloadProblem+" ("+reason+")", "correct the files, or the next start fails")
	}
	if problem := manyReplicas(len(n.cluster.Groups())); problem != "" {
		add(warningMany, problem, "add nodes and run ferry cluster rebalance, or use fewer shards")
	}
	if problem := n.recoveries.problem(n.cluster.Catalog().Layout(), time.Now()); problem != "" {
		add(warningRecovered, problem, recoveredRemedy)
	}
	return all
}

// manyReplicas returns the problem of a node with so many replicas, or "".
func manyReplicas(count int) string {
	if count <= api.ManyReplicas {
		return ""
	}
	return fmt.Sprintf("this node has %d replicas, and more than %d make every one slower", count, api.ManyReplicas)
}

// onWarnings answers requestWarnings.
func (n *node) onWarnings(context.Context, string, []byte) ([]byte, error) {
	return transport.Marshal(&warningsReply{n.warnings()}), nil
}

// warningsOf returns the warnings of the nodes that answer in time. Older builds have none.
func (a admin) warningsOf(ctx context.Context, nodes []string) []api.NodeWarning {
	ctx, cancel := context.WithTimeout(ctx, warningsTimeout)
	defer cancel()
	found := make([][]api.NodeWarning, len(nodes))
	var asking sync.WaitGroup
	for i, node := range nodes {
		asking.Go(func() {
			var reply warningsReply
			if body, err := a.node.Peers().Request(ctx, node, requestWarnings, nil); err == nil && transport.Unmarshal(body, &reply) == nil {
				found[i] = reply.Warnings
			}
		})
	}
	asking.Wait()
	return withoutRepeats(slices.Concat(found...))
}

// withoutRepeats keeps only the first warning of the kinds that all nodes have alike.
func withoutRepeats(all []api.NodeWarning) []api.NodeWarning {
	said := map[string]bool{}
	return slices.DeleteFunc(all, func(w api.NodeWarning) bool {
		again := said[w.Kind]
		said[w.Kind] = w.Kind == warningToken || w.Kind == warningRecovered
		return again
	})
}

var warningDesc = prometheus.NewDesc("ferry_node_warning", "1 while the setup of this node needs attention, by kind. It refuses nothing.", []string{"kind"}, nil)

// collectWarnings is a prometheus.CollectorFunc.
func (n *node) collectWarnings(ch chan<- prometheus.Metric) {
	values := map[string]float64{access.WarningOpen: 0, warningExpiry: 0, warningToken: 0, warningReload: 0, warningMany: 0, warningRecovered: 0}
	for _, w := range n.warnings() {
		values[w.Kind] = 1
	}
	for kind, value := range values {
		ch <- prometheus.MustNewConstMetric(warningDesc, prometheus.GaugeValue, value, kind)
	}
	n.tokens.collect(ch)
}
