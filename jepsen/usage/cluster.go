package usage

import (
	"context"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	restsIn   = time.Minute // until the disks are within their limit, for all measurements together
	restEvery = 250 * time.Millisecond
)

// Cluster has the nodes of a run. It is used from one goroutine.
type Cluster struct {
	Nodes []*Node
	Logf  func(format string, args ...any)

	rested time.Duration // the part of restsIn that is used up
}

// Records returns what the nodes have used so far.
func (c *Cluster) Records() (all []history.NodeUse) {
	for _, n := range c.Nodes {
		n.Record.Memory, n.Record.OpenFiles = n.meter.peaks()
		c.Logf("%s used up to %d MiB of memory and %d open files", n.Name, n.Record.Memory>>20, n.Record.OpenFiles)
		all = append(all, n.Record)
	}
	return all
}

// SawWhole records the members of the groups that have their logs on the disk. A node that was a
// member at the last call too must still be the same server.
func (c *Cluster) SawWhole(groups ...client.GroupInfo) {
	for _, n := range c.Nodes {
		servers := map[uint32]string{}
		for _, g := range groups {
			for _, m := range g.Members {
				if m.Node == n.Name {
					servers[g.Group] = m.ServerID
				}
			}
		}
		n.sawServers(servers)
	}
}

// MeasureDisks waits until all disks are within their limit or the time is over, and returns them.
// The cluster must be whole, and have no traffic.
func (c *Cluster) MeasureDisks(ctx context.Context, admin *client.Conn, limits check.Resources, name string) (history.Rest, error) {
	rest, err := liveData(ctx, admin)
	if err != nil {
		return rest, err
	}
	rest.Name, rest.Disk, rest.Reserve = name, map[string]int64{}, map[string]int64{}
	above := func(n *Node) bool { return limits.DiskUsed(rest, n.Name) > limits.DiskLimit(rest, n.Name) }
	for ; ctx.Err() == nil; c.rested += restEvery {
		for _, n := range c.Nodes {
			rest.Disk[n.Name], rest.Reserve[n.Name] = n.diskUsed(), n.Reserve()
		}
		if c.rested >= restsIn || !slices.ContainsFunc(c.Nodes, above) {
			break
		}
		time.Sleep(restEvery)
	}
	for _, n := range c.Nodes {
		c.Logf("%s, %s uses %d MiB of its disk beside the reserve, and may use %d", name, n.Name, limits.DiskUsed(rest, n.Name)>>20, limits.DiskLimit(rest, n.Name)>>20)
	}
	return rest, ctx.Err()
}

// liveData returns the bytes of the messages in the cluster, and in each replica.
func liveData(ctx context.Context, admin *client.Conn) (rest history.Rest, _ error) {
	byShard := map[string]int64{}
	for q, err := range admin.Queues(ctx, "") {
		if err != nil {
			return rest, err
		}
		rest.Live += int64(q.Bytes)
		byShard[q.Shard] += int64(q.Bytes)
	}
	info, err := admin.Cluster(ctx)
	if err != nil || len(info.Groups) == 1 {
		return rest, err
	}
	rest.Replicas = map[string][]int64{}
	for _, g := range info.Groups {
		for _, m := range g.Members {
			rest.Replicas[m.Node] = append(rest.Replicas[m.Node], byShard[g.Shard])
		}
	}
	return rest, nil
}

// ExamineAndStart records the verdicts of `ferry doctor` on the stopped nodes. Then it calls start,
// which waits until the cluster is whole, and records which nodes are ready voters again.
func (c *Cluster) ExamineAndStart(ctx context.Context, binary string, start func(context.Context) error) error {
	for _, n := range c.Nodes {
		out, err := n.examine(ctx, binary)
		if err != nil {
			return err
		}
		if n.Record.Doctor != "good" {
			c.Logf("ferry doctor on %s: %s", n.Name, out)
		}
	}
	err := start(ctx)
	for _, n := range c.Nodes {
		if n.Record.Started = err == nil || n.Answers(ctx, "/readyz?voter"); !n.Record.Started {
			n.Record.NotStart = string(n.lastLine())
		}
	}
	return err
}
