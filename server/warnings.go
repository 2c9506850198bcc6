package server

import (
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The warnings of a node are about its setup, its limits, or what it knows of the cluster. Unlike those of a group,
// they do not move leadership.
const (
	warningPassword   = "password_ignored"
	warningRefused    = "passwords_refused"
	warningAlone      = "bootstraps_alone"
	warningExpiry     = "certificate_expires"
	warningToken      = "token_expires"
	warningReload     = "reload_failed"
	warningIssuer     = "oidc_keys_stale"
	warningMany       = "many_replicas"
	warningRecovered  = "shard_recovered"
	warningOtherFiles = "other_files"
	warningLowOnDisk  = "low_on_disk"
)

// settingWarnings returns the warnings about settings that do not suit the node's cluster. onRules logs them.
func (n *node) settingWarnings(rules *access.Rules, openToAll bool) (all []api.NodeWarning) {
	add := func(kind, problem, remedy string) {
		all = append(all, api.NodeWarning{Node: n.conf.Node, Kind: kind, Problem: problem, Remedy: remedy})
	}
	openToAll = openToAll && !n.setup.keepsOut()
	if problem, remedy := openWarning(n.conf, openToAll); problem != "" {
		add(access.WarningOpen, problem, remedy)
	}
	if openToAll && n.setup.ignored != "" {
		add(warningPassword, n.setup.ignored, n.setup.closingRemedy())
	}
	if len(rules.Extras().Passwords) > 0 && n.conf.RefusesRemotePasswords() {
		if n.conf.TLSCert != "" {
			add(warningRefused, "users have passwords, but --tls accept refuses them from other machines that use no TLS yet",
				"add --passwords-without-tls (FERRY_PASSWORDS_WITHOUT_TLS=true) until all clients use TLS, and then remove both flags")
		} else {
			add(warningRefused, "users have passwords, but this node has no TLS, and refuses them from other machines",
				"start it with --secure, or on a private network with --passwords-without-tls (FERRY_PASSWORDS_WITHOUT_TLS=true)")
		}
	}
	if n.conf.BootstrapExpect == 1 && len(n.cluster.Peers().Nodes()) > 1 { // even with --join, it waits for no other node
		add(warningAlone, "this node has --bootstrap-expect 1, so if its data is lost, it founds a second cluster beside the other nodes",
			"restart it without --bootstrap-expect, and with the gossip addresses of the other nodes in --join")
	}
	return all
}

// warnings returns the warnings of this node.
func (n *node) warnings() (all []api.NodeWarning) {
	add := func(kind, problem, remedy string) {
		all = append(all, api.NodeWarning{Node: n.conf.Node, Kind: kind, Problem: problem, Remedy: remedy})
	}
	all = n.settingWarnings(n.broker.Rules(), n.broker.OpenToAll())
	if problem, remedy := n.cluster.OutdatedMajority(); problem != "" {
		add(health.WarningOutdated, problem, remedy)
	}
	if problem, remedy := n.nearLimits.warning(); problem != "" {
		add(health.WarningNearLimit, problem, remedy)
	}
	if problem, remedy := historyWarning(n.broker.HistoryLimits(), time.Now()); problem != "" {
		add(health.WarningHistory, problem, remedy)
	}
	if slices.ContainsFunc(n.cluster.Groups(), n.hasSlowDisk) { // the status of a group has only its leader's warnings
		add(health.WarningSlowDisk, "this node's disk is slow, which delays every confirm that needs this node",
			"look for other programs that use the disk, or move the data directory to a faster one")
	}
	if problem := n.disk.otherFiles(); problem != "" {
		add(warningOtherFiles, problem, "move those files, such as logs, to another disk, or give the data directory a volume of its own")
	}
	if problem, remedy := n.security.expiries(); problem != "" {
		add(warningExpiry, problem, remedy)
	}
	if problem := n.tokens.problem(); problem != "" {
		add(warningToken, problem, tokenRemedy)
	}
	if reason := n.security.notReloaded.Load().(string); reason != "" {
		add(warningReload, reloadProblem+" ("+reason+")", "correct the files, or the next start fails")
	}
	for _, s := range n.security.issuers.Statuses() {
		if s.Problem != "" {
			add(warningIssuer, s.Problem, issuerRemedy)
		}
	}
	if problem := manyReplicas(len(n.cluster.Groups())); problem != "" {
		add(warningMany, problem, "add nodes and run ferry cluster rebalance, or use fewer shards")
	}
	if problem := n.recoveries.problem(n.cluster.Catalog().Layout(), time.Now()); problem != "" {
		add(warningRecovered, problem, recoveredRemedy)
	}
	if problem := n.skippedPolicies.Load(); problem != nil {
		add(health.WarningPolicy, *problem, policyRemedy)
	}
	if problem := n.filters.problem(n.cluster.Groups(), snstopic.InvalidFilters, invalidFilters); problem != "" {
		add(snstopic.WarningFilters, problem, filtersRemedy)
	}
	if problem := n.bypasses.problem(n.cluster.Groups(), snstopic.Bypassed, topicBypasses); problem != "" {
		add(snstopic.WarningBypass, problem, bypassesRemedy)
	}
	if problem := n.missingQueues.problem(n.cluster.Groups(), snstopic.NoQueue, missingQueues); problem != "" {
		add(snstopic.WarningNoQueue, problem, missingQueuesRemedy)
	}
	return all
}

// lowDiskWarnings names the voters that are low on disk in the groups that this node leads. Only a leader
// knows them. They are not in the metric of warnings, whose alert would name the leader.
func (n *node) lowDiskWarnings() (all []api.NodeWarning) {
	for _, g := range n.cluster.Groups() {
		for _, node := range n.budget.Of(g.ID()).LowNodes() {
			all = append(all, api.NodeWarning{Node: node, Kind: warningLowOnDisk,
				Problem: "this node is low on disk space, so it leaves the leadership to others. It still stores new messages, and falls behind when its disk is full",
				Remedy:  "free space outside its data directory, make its disk larger, or let consumers drain the queues"})
		}
	}
	return withoutRepeats(all)
}

func (n *node) hasSlowDisk(g *cluster.Group) bool {
	return slices.Contains(n.broker.Warnings(g.ID()), health.WarningSlowDisk)
}

// manyReplicas returns the problem of a node with so many replicas, or "".
func manyReplicas(count int) string {
	if count <= api.ManyReplicas {
		return ""
	}
	return fmt.Sprintf("this node has %d replicas, and more than %d make every one slower", count, api.ManyReplicas)
}

// withoutRepeats keeps only the first warning of the kinds that all nodes have alike. It names a node that is low
// on disk once, however many shards report it.
func withoutRepeats(all []api.NodeWarning) []api.NodeWarning {
	said := map[string]bool{}
	return slices.DeleteFunc(all, func(w api.NodeWarning) bool {
		key, ofSNS := w.Kind, w.Kind == snstopic.WarningFilters || w.Kind == snstopic.WarningBypass || w.Kind == snstopic.WarningNoQueue
		if w.Kind == warningLowOnDisk {
			key += " " + w.Node
		} else if ofSNS { // nodes with other shards have other topics
			key += " " + w.Problem
		}
		again := said[key]
		said[key] = w.Kind == warningToken || w.Kind == warningRecovered || w.Kind == warningLowOnDisk || ofSNS
		return again
	})
}

var warningDesc = prometheus.NewDesc("ferry_node_warning", "1 while this node needs attention, by kind. The warning itself refuses nothing.", []string{"kind"}, nil)

// collectWarnings is a prometheus.CollectorFunc.
func (n *node) collectWarnings(ch chan<- prometheus.Metric) {
	values := map[string]float64{access.WarningOpen: 0, warningPassword: 0, warningRefused: 0, warningAlone: 0, warningExpiry: 0, warningToken: 0, warningReload: 0, warningIssuer: 0, warningMany: 0, warningRecovered: 0, warningOtherFiles: 0}
	values[health.WarningNearLimit], values[health.WarningOutdated], values[health.WarningPolicy] = 0, 0, 0
	values[snstopic.WarningFilters], values[snstopic.WarningBypass], values[health.WarningHistory] = 0, 0, 0
	for _, w := range n.warnings() {
		values[w.Kind] = 1
	}
	delete(values, snstopic.WarningNoQueue) // it must fire no alert: programs with a queue for each instance leave many
	delete(values, health.WarningSlowDisk)  // the broker has its metric
	for kind, value := range values {
		ch <- prometheus.MustNewConstMetric(warningDesc, prometheus.GaugeValue, value, kind)
	}
	n.tokens.collect(ch)
	n.collectIssuers(ch)
}
