// Package health finds the problems of a cluster's nodes and shards in its status, each with a remedy. It also
// has the rules for the state of a queue (queue.go) and for its rates (rates.go). The command line, the HTTP APIs
// and the console only show them.
//
// A cluster without shards is treated as one that has only the shard main, so each rule is written
// once. The package changes nothing. Start reading at Cluster.Problems.
package health

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Cluster has the reports of the nodes.
type Cluster struct {
	client.ClusterInfo
	// Confirmed is true if the leaders were asked. If not, the connected node may be the one that is
	// cut off.
	Confirmed bool
	Layout    client.ShardLayout // zero in a cluster without shards
}

// Read asks the leaders, or with stale only the connected node.
func Read(ctx context.Context, conn *client.Conn, stale bool, opts ...client.ReadOption) (c Cluster, err error) {
	c.Confirmed = !stale
	if stale {
		opts = append(opts, client.Stale())
	}
	if c.ClusterInfo, err = conn.Cluster(ctx, opts...); err == nil && len(c.Groups) > 0 && c.Groups[0].Shard != "" {
		c.Layout, err = conn.Shards(ctx)
	}
	return c, err
}

// ReadWithoutLeader asks the connected node after Read has failed.
func ReadWithoutLeader(ctx context.Context, conn *client.Conn) (Cluster, error) {
	c, err := Read(ctx, conn, true)
	if len(c.Groups) == 1 { // with more, it is not known which leader was silent
		c.Groups[0].Fault = cmp.Or(c.Groups[0].Fault, "no leader with a majority has answered")
	}
	return c, err
}

// Sharded reports whether the cluster has shards.
func (c Cluster) Sharded() bool { return c.Layout.Revision > 0 }

// Severity ranks problems.
type Severity string

const (
	Critical Severity = "critical" // a shard has stopped, or is one failure away from it
	Degraded Severity = "degraded" // a node or shard is not well
	Notice   Severity = "notice"   // the cluster is healthy nevertheless
)

// The warnings of a node with which the cluster is not healthy.
const (
	WarningNearLimit = "near_limit"
	WarningSlowDisk  = "slow_disk"
	WarningOutdated  = "outdated_majority"
)

// WarningHistory is the notice of a node about the limits of histories.
const WarningHistory = "history_limit"

// WarningPolicy is the warning of main's leader while a change of policies waits for a command. It is only a
// notice, because that command may still be running.
const WarningPolicy = "policy_unfinished"

// WarningNotCommitting is the warning of a group whose next entry has waited 30 s for its commit.
const WarningNotCommitting = "not_committing"

// SeverityOf ranks the warning of a node.
func SeverityOf(w client.NodeWarning) Severity {
	switch w.Kind {
	case WarningOutdated:
		return Critical
	case WarningNearLimit, WarningSlowDisk:
		return Degraded
	}
	return Notice
}

// Healthy reports whether all problems and warnings are notices.
func (c Cluster) Healthy() bool {
	return !slices.ContainsFunc(c.Problems(), func(p Problem) bool { return p.Severity != Notice }) &&
		!slices.ContainsFunc(c.Warnings, func(w client.NodeWarning) bool { return SeverityOf(w) != Notice })
}

// Problem is a problem of a node or shard, with its remedy.
type Problem struct {
	Severity Severity
	Kind     string // unique for its node, shard or queue

	Node, ServerID string // "" for a problem of a shard
	Shard          string // "" for a problem of a node
	Queue          string // the native name of a held queue, or ""

	Title   string // begins in lower case, and has no full stop
	OfShard string // the rest of Title, if that begins with the shard
	Detail  string
	Remedy  string
	Command *remedy.Command // that Remedy speaks of, or nil

	Remedies []api.Remedy // the choices for a held queue, in place of Remedy
}

// String returns the problem on one line, with its command and what that loses. It leaves out Remedies.
func (p Problem) String() string {
	if p.Command == nil {
		return sentences(p.Title+".", p.Detail, p.Remedy)
	}
	return sentences(p.Title+".", p.Detail, strings.TrimSuffix(p.Remedy, ".")+": `"+p.Command.String()+"`.", p.Command.Loss())
}

// Problems returns the problems of the nodes, and then those of the shards. A node that fails is one
// problem, however many replicas it has.
func (c Cluster) Problems() (all []Problem) {
	nodes := c.Nodes()
	for _, n := range nodes {
		all = append(all, c.nodeProblems(n)...)
	}
	for _, s := range c.Shards() {
		all = append(all, c.shardProblems(s, nodes)...)
	}
	return all
}

func sentences(all ...string) string {
	return strings.Join(those(all, func(s string) bool { return s != "" }), " ")
}

func list(names []string) string { return strings.Join(names, ", ") }

// those returns the items for which is returns true.
func those[T any](items []T, is func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !is(item) })
}
