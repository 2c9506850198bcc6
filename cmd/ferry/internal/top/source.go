package top

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/visible"
)

// Sample is what a cluster has answered at one time.
type Sample struct {
	Queues   []client.QueueInfo
	Nodes    []view.TopNode
	Problems []string
	Cluster  client.ClusterInfo
}

// Source reads a sample. It is not called concurrently.
type Source func(context.Context) (Sample, error)

// Cluster reads samples from a cluster. It connects when it has no connection.
type Cluster struct {
	// The request timeout of the connection is the only limit of Read. A limit of the whole sample
	// would call a busy cluster with many pages of queues unavailable.
	Dial   func(context.Context) (*client.Conn, error)
	Prefix string                             // of the queues
	Wanted func(native, amqpName string) bool // selects among these; nil: all

	conn *client.Conn
}

// Read is a Source.
func (c *Cluster) Read(ctx context.Context) (Sample, error) {
	if c.conn != nil && c.conn.Err() != nil {
		c.Close()
	}
	if c.conn == nil {
		conn, err := c.Dial(ctx)
		if err != nil {
			return Sample{}, err
		}
		c.conn = conn
	}
	// The counters are read last, so that they belong to the time at which Read returns.
	info, err := c.conn.Cluster(ctx)
	if err != nil {
		return Sample{}, err
	}
	s := Sample{Nodes: nodesOf(info), Problems: problemsOf(info), Cluster: info}
	var missing []string
	for q, err := range c.conn.Queues(ctx, c.Prefix, client.MissingShards(&missing)) {
		if err != nil {
			return Sample{}, err
		}
		if c.Wanted == nil || c.Wanted(q.Name, q.AMQPName) {
			s.Queues = append(s.Queues, q)
		}
	}
	for _, shard := range missing {
		s.Problems = append(s.Problems, fmt.Sprintf("The queues of shard %s are missing, because it does not answer: see ferry cluster status.", shard))
	}
	return s, nil
}

// Close closes the connection, if there is one.
func (c *Cluster) Close() {
	if c.conn != nil {
		_ = c.conn.Close() // nothing was sent that could be lost
		c.conn = nil
	}
}

// nodesOf returns the nodes, ordered by name. A node is healthy if all its replicas are, and its disk has room.
func nodesOf(info client.ClusterInfo) []view.TopNode {
	nodes := map[string]view.TopNode{}
	for _, g := range info.Groups {
		for _, m := range g.Members {
			n, seen := nodes[m.Node]
			n.Name, n.Healthy = m.Node, m.Healthy && (n.Healthy || !seen)
			if m.Leader {
				n.Leads++
			}
			nodes[m.Node] = n
		}
	}
	for _, u := range info.Usage {
		n, seen := nodes[u.Node]
		n.Name, n.Healthy = u.Node, !u.DiskFull && (n.Healthy || !seen)
		nodes[u.Node] = n
	}
	return slices.SortedFunc(maps.Values(nodes), func(a, b view.TopNode) int { return strings.Compare(a.Name, b.Name) })
}

// problemsOf returns the alarms of the leaders and their held and slowed queues, which explain why little is done.
func problemsOf(info client.ClusterInfo) (problems []string) {
	for _, g := range info.Groups {
		for i, h := range g.Held {
			name := visible.Line(vhost.Title(h.Name, h.AMQPName))
			if h.Slowed != "" {
				title := h.Title("queue " + name)
				problems = append(problems, strings.ToUpper(title[:1])+title[1:]+". See `ferry cluster status`.")
			} else if i == 0 && h.SNS {
				problems = append(problems, "SNS topic "+name+" is held. See `ferry cluster status`.")
			} else if i == 0 && !h.Topic {
				problems = append(problems, "Queue "+name+" is held. See `ferry cluster status`.")
			}
		}
		who := "The cluster"
		if g.Shard != "" {
			who = "Shard " + g.Shard
		}
		if slices.Contains(g.Warnings, health.WarningNotCommitting) {
			problems = append(problems, who+" commits nothing. See `ferry cluster status`.")
		}
		if len(g.Alarms) > 0 {
			problems = append(problems, fmt.Sprintf("%s refuses messages. Alarms: %s.", who, strings.Join(g.Alarms, ", ")))
		}
	}
	return problems
}
