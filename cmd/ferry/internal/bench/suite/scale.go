package suite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/load"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/api"
)

// ScaleOptions are the options of Scale.
type ScaleOptions struct {
	Cores  float64       // of each node
	Idle   time.Duration // of each measurement of idle nodes; 0: none
	Cgroup string        // directory of the control group below which the nodes are limited; "": that of this process
}

// Validate returns every mistake.
func (o ScaleOptions) Validate() error {
	var errs []error
	if !(o.Cores >= 0.05 && o.Cores <= 64) {
		errs = append(errs, fmt.Errorf("--cores: %v is not between 0.05 and 64", o.Cores))
	}
	if o.Idle < 0 {
		errs = append(errs, fmt.Errorf("--idle: %s is negative", o.Idle))
	}
	return errors.Join(errs...)
}

// ScaleResult is the result of Scale.
type ScaleResult struct {
	Cores float64    `json:"cores_per_node"`
	Rows  []ScaleRow `json:"rows"`
	Idle  []IdleCost `json:"idle"`
}

// ScaleRow is the end-to-end load that a cluster has carried.
type ScaleRow struct {
	Nodes     int       `json:"nodes"`
	PerSecond float64   `json:"per_s"`
	Shards    []float64 `json:"per_s_by_shard"`
	Ratio     float64   `json:"ratio"` // to the first row
}

// IdleCost is what one idle node or replica uses.
type IdleCost struct {
	What       string  `json:"what"`
	CPUPercent float64 `json:"cpu_percent"` // of a core
	MemoryMiB  float64 `json:"memory_mib"`
	DiskMiB    float64 `json:"disk_mib"`
}

const (
	nodesPerShard = 3
	// scaleMemory is the memory limit of a node. It is the same in all clusters, because buffers follow it.
	scaleMemory = "1GiB"
	// idleShards are created to measure an idle replica.
	idleShards = 8
	// idleSettle is the time for elections and first snapshots before nodes count as idle.
	idleSettle = 2 * time.Second
)

// Scale measures how the end-to-end load grows with the nodes. Clusters of three, six and nine nodes
// have a shard for every three, and each shard gets the same load. Each node gets only a part of a
// core, so that the processors of this machine do not limit the larger clusters.
func Scale(ctx context.Context, o Options, s ScaleOptions) (ScaleResult, error) {
	limits, err := newCPULimits(s.Cgroup, s.Cores)
	if err != nil {
		return ScaleResult{}, err
	}
	r := ScaleResult{Cores: s.Cores, Idle: []IdleCost{}}
	err = inDir(o.withDefaults(), func(o Options) error {
		for _, row := range []ScaleRow{{Nodes: 3}, {Nodes: 6}, {Nodes: 9}} {
			if err := withGrowing(ctx, o, row.Nodes, func(g *growing) error { return r.measure(ctx, g, row, limits, s.Idle) }); err != nil {
				return errors.Join(err, limits.close())
			}
			if err := limits.close(); err != nil {
				return err
			}
		}
		if s.Idle == 0 {
			return nil
		}
		return withGrowing(ctx, o, nodesPerShard, func(g *growing) error { return r.measureReplica(ctx, g, s.Idle) })
	})
	return r, err
}

// measure grows a cluster to its size and adds its row.
func (r *ScaleResult) measure(ctx context.Context, g *growing, row ScaleRow, limits *cpuLimits, idle time.Duration) error {
	all, shards := g.c.Nodes(), []string{api.MainShard}
	for len(shards) < row.Nodes/nodesPerShard {
		shards = append(shards, fmt.Sprint("shard", len(shards)))
		if _, err := g.conn.CreateShard(ctx, shards[len(shards)-1], client.ShardSettings{}); err != nil {
			return err
		}
	}
	if err := g.start(ctx, all[nodesPerShard:]); err != nil {
		return err
	}
	if idle > 0 && row.Nodes == 9 {
		cost, err := idleCost(ctx, "node without a replica, one of nine", all[nodesPerShard:], idle)
		r.Idle = append(r.Idle, cost)
		if err != nil {
			return err
		}
	}
	if err := g.spread(ctx); err != nil {
		return err
	}
	for _, n := range all {
		if err := limits.limit(n.Pid()); err != nil {
			return err
		}
	}
	if err := row.run(ctx, g, shards); err != nil {
		return err
	}
	r.Rows = append(r.Rows, row)
	r.Rows[len(r.Rows)-1].Ratio = row.PerSecond / max(r.Rows[0].PerSecond, 1)
	g.o.Say("%d nodes: %.0f/s", row.Nodes, row.PerSecond)
	return nil
}

// run puts the same load on each shard.
func (row *ScaleRow) run(ctx context.Context, g *growing, shards []string) error {
	const connections = 2
	row.Shards = make([]float64, len(shards))
	errs := make([]error, len(shards))
	var loads sync.WaitGroup
	for i, shard := range shards {
		loads.Go(func() {
			result, err := load.Run(ctx, load.Options{
				URL: g.c.URL(i), Workload: load.EndToEnd, Shards: []string{shard}, Connections: connections,
				Window: growthWindow / connections, Duration: g.o.Duration, Timeout: startMax,
			}, nil)
			row.Shards[i], errs[i] = result.PerSecond, errors.Join(err, result.Err())
		})
	}
	loads.Wait()
	for _, perSecond := range row.Shards {
		row.PerSecond += perSecond
	}
	return errors.Join(errs...)
}

// measureReplica compares three idle nodes before and after they get further shards.
func (r *ScaleResult) measureReplica(ctx context.Context, g *growing, idle time.Duration) error {
	before, err := idleCost(ctx, "node with only main, one of three", g.c.Nodes(), idle)
	if err != nil {
		return err
	}
	if _, err := g.conn.CreateShard(ctx, "idle", client.ShardSettings{Count: idleShards}); err != nil {
		return err
	}
	after, err := idleCost(ctx, "", g.c.Nodes(), idle)
	r.Idle = append(r.Idle, before, IdleCost{
		What: "further replica", CPUPercent: (after.CPUPercent - before.CPUPercent) / idleShards,
		MemoryMiB: (after.MemoryMiB - before.MemoryMiB) / idleShards, DiskMiB: (after.DiskMiB - before.DiskMiB) / idleShards,
	})
	return err
}

// idleCost returns what the nodes use on average while they have nothing to do.
func idleCost(ctx context.Context, what string, idle []*nodes.Node, d time.Duration) (IdleCost, error) {
	var used [2]float64
	for i, wait := range []time.Duration{idleSettle, d} {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return IdleCost{}, ctx.Err()
		}
		for _, n := range idle {
			seconds, err := processSeconds(n.Pid())
			if err != nil {
				return IdleCost{}, err
			}
			used[i] += seconds
		}
	}
	count := float64(len(idle))
	cost := IdleCost{What: what, CPUPercent: 100 * (used[1] - used[0]) / d.Seconds() / count}
	for _, n := range idle {
		cost.MemoryMiB += float64(anonymousMemory(n.Pid())) / (1 << 20) / count
		cost.DiskMiB += float64(dirSize(n.Data)) / (1 << 20) / count
	}
	return cost, nil
}

// growing is a cluster that three nodes have formed, and that its other nodes join later. If all had
// formed it, main would keep five replicas.
type growing struct {
	o    Options
	c    *nodes.Cluster
	conn *client.Conn
}

// withGrowing starts the first three nodes of a cluster, runs f, and kills all nodes: a limited node
// would take long to stop. It removes their data unless f has failed.
func withGrowing(ctx context.Context, o Options, size int, f func(*growing) error) (err error) {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	dir := filepath.Join(o.Dir, fmt.Sprint("scale-", size))
	if err := os.Mkdir(dir, 0o750); err != nil {
		return err
	}
	g := &growing{o: o}
	argsOf := func(i int) []string {
		expect := nodesPerShard
		if i >= expect {
			expect = 0
		}
		return []string{"--log-store", o.LogStore, "--memory-limit", scaleMemory, "--bootstrap-expect", fmt.Sprint(expect)}
	}
	if g.c, err = nodes.NewCluster(nodes.Options{Binary: self, Dir: dir, Nodes: size, ArgsOf: argsOf}); err != nil {
		return err
	}
	defer func() {
		if err = errors.Join(err, g.c.Close()); err == nil {
			err = os.RemoveAll(dir)
		}
	}()
	if err := g.start(ctx, g.c.Nodes()[:nodesPerShard]); err != nil {
		return err
	}
	if g.conn, err = client.Dial(ctx, g.c.URL(0), client.WithRequestTimeout(startMax)); err != nil {
		return err
	}
	defer g.conn.Close()
	return f(g)
}

func (g *growing) start(ctx context.Context, some []*nodes.Node) error {
	for _, n := range some {
		if err := n.Start(); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, startMax)
	defer cancel()
	return g.c.Ready(ctx)
}

// spread moves the replicas until each node has exactly one.
func (g *growing) spread(ctx context.Context) error {
	size := len(g.c.Nodes())
	if size == nodesPerShard {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, startMax)
	defer cancel()
	for {
		if _, err := g.conn.Rebalance(ctx, client.MoveOptions{}); err != nil {
			return err
		}
		layout, err := g.conn.Shards(ctx)
		if err != nil {
			return err
		}
		var voters []string
		for _, s := range layout.Shards {
			voters = append(voters, s.Voters...)
		}
		slices.Sort(voters)
		if len(voters) == size && len(slices.Compact(voters)) == size {
			return nil
		}
		select { // the layout may not have had all nodes yet
		case <-time.After(time.Second):
		case <-ctx.Done():
			return fmt.Errorf("not each of %d nodes has one replica: %+v: %w", size, layout.Shards, ctx.Err())
		}
	}
}
