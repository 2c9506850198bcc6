package console

import (
	"net/http"
	"time"

	"github.com/ferrymq/ferrymq/console/internal/finding"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/table"
)

type clusterData struct {
	status.Cluster
	Findings []finding.Finding
	Nodes    list[status.Node]
	Clients  clientList
}

var nodeTable = table.Layout[status.Node]{Prefix: "nodes-", Default: "name", Columns: map[string]table.Column[status.Node]{
	"name":     table.Text(func(n *status.Node) string { return n.Name }),
	"health":   table.Text(func(n *status.Node) string { return n.Health.Text }),
	"role":     table.Text(func(n *status.Node) string { return n.Role }),
	"zone":     table.Text(func(n *status.Node) string { return n.Zone }),
	"build":    table.Text(func(n *status.Node) string { return n.Build }),
	"behind":   table.Number(func(n *status.Node) uint64 { return n.Behind }),
	"replicas": table.Number(func(n *status.Node) int { return n.Replicas }),
	"leads":    table.Number(func(n *status.Node) int { return n.Leads }),
	"memory":   table.Number(func(n *status.Node) uint64 { return n.Usage.MemoryBytes }),
	"disk":     table.Number(func(n *status.Node) uint64 { return n.Usage.DiskFree }),
	"files":    table.Number(func(n *status.Node) uint64 { return n.Usage.OpenFiles }),
	"uptime":   table.Number(func(n *status.Node) time.Duration { return n.Uptime() }),
}}

func (c *caller) cluster(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	state, err := status.ClusterOf(r.Context(), conn)
	if err != nil {
		return view{}, err
	}
	d, err := clusterDataOf(r, state)
	d.Clients = connectionsOf(r, conn)
	c.offerClose(d.Clients.Rows)
	v := view{Page: "cluster", Title: "Cluster", Live: true, Data: d}
	if !state.Sharded() { // otherwise each shard has this button
		v.Offers = c.offers(nil, "transfer-leader")
	}
	return v, err
}

func clusterDataOf(r *http.Request, c status.Cluster) (clusterData, error) {
	nodes, err := arrange(r, nodeTable, c.Nodes(), false)
	return clusterData{Cluster: c, Findings: finding.Rank(finding.OfCluster(c)), Nodes: nodes}, err
}
