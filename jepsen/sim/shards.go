package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/shards"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

// A seed with shards has main, a disk shard and the memory shard, whose groups are in this order.
const (
	diskShard   = "left"
	memoryGroup = 2
	shardGroups = 3
)

// moveAhead is the longest time by which a move begins before a fault. Without one, a move takes
// about as long.
const moveAhead = 800 * time.Millisecond

// operator is the administrator of a cluster with shards. Beside the faults it drains nodes and
// rebalances, so that replicas move in the middle of them.
type operator struct {
	p     *simulation
	plan  shards.Plan
	conn  *client.Conn
	due   chan struct{}   // a move should begin
	moves []history.Fault // owned by the goroutine of moveReplicas until it has ended
}

// createShards creates the disk shard, and directs the workloads to their shards.
func (o *operator) createShards(envs []*workload.Env) (err error) {
	p := o.p
	if err := p.await(wholeIn, "the cluster whole", p.whole); err != nil {
		return err
	}
	if o.conn, err = client.Dial(p.ctx, p.w.url(0), client.WithDialer(p.w.Network.Host(clients).Dial)); err != nil {
		return err
	}
	for i, w := range p.loads {
		o.plan.Direct(w.Name(), envs[i], o.conn)
	}
	return o.plan.Create(p.ctx, o.conn)
}

// moveReplicas drains a node and rebalances in turn, whenever a fault is near, until stop is
// called. A cluster of three has no room for that.
func (o *operator) moveReplicas() (stop func() []history.Fault) {
	ctx, cancel := context.WithCancel(o.p.ctx)
	r := rand.New(rand.NewPCG(o.p.seed, 0x6d6f7665))
	var ended sync.WaitGroup
	ended.Go(func() {
		for len(o.p.w.Hosts) > 3 {
			select {
			case <-ctx.Done():
				return
			case <-o.due:
				o.move(ctx, o.p.w.Hosts[r.IntN(len(o.p.w.Hosts))].Name)
			}
		}
	})
	return func() []history.Fault {
		cancel()
		ended.Wait()
		return o.moves
	}
}

// beforeFault begins a move, unless one is under way, and waits a moment.
func (o *operator) beforeFault() {
	select {
	case o.due <- struct{}{}:
		time.Sleep(between(o.p.rand, 0, moveAhead))
	default:
	}
}

// move drains a node, or gives replicas back to one that is drained. Faults may make it fail.
func (o *operator) move(ctx context.Context, node string) {
	f := history.Fault{Name: "drain", From: o.p.rec.Now()}
	nodes := o.p.w.layout().Nodes
	var change client.LayoutChange
	var err error
	if i := slices.IndexFunc(nodes, func(n layout.Node) bool { return n.Draining }); i < 0 {
		change, err = o.conn.DrainNode(ctx, node, client.MoveOptions{})
	} else {
		f.Name, node = "rebalance", nodes[i].Name
		if _, err = o.conn.UndoDrain(ctx, node); err == nil {
			change, err = o.conn.Rebalance(ctx, client.MoveOptions{})
		}
	}
	o.p.trace.Note("move", "%s for %s: %v, %v", f.Name, node, change.Moves, err)
	if errors.Is(err, client.ErrInvalid) {
		o.p.w.problem("move", err.Error())
	}
	f.Nodes, f.To, f.Bites = []string{node}, o.p.rec.Now(), []history.Bite{{What: "replicas moved", Count: int64(len(change.Moves))}}
	o.moves = append(o.moves, f)
}

// crashLog finds the times in which a majority of the memory shard may have crashed: two of its
// hosts have, and it was not whole in between.
type crashLog struct {
	mu      sync.Mutex
	since   int64           // when the shard was whole last
	crashed map[string]bool // hosts since then
	crashes []history.Crash
}

// note is called before a process ends. A host without a replica of the shard does not count.
func (c *crashLog) note(h *Host) {
	if s := h.world.layout().Shard(memoryGroup); s == nil || !s.Lists(h.Name) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.crashed == nil {
		c.crashed = map[string]bool{}
	}
	c.crashed[h.Name] = true
}

// whole is called at moments at which the shard is whole.
func (c *crashLog) whole(now int64) []history.Crash {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.crashed) >= 2 {
		c.crashes = append(c.crashes, history.Crash{From: c.since, To: now})
	}
	c.since, c.crashed = now, nil
	return c.crashes
}

// layout returns the newest layout that a host has seen.
func (w *World) layout() *layout.Layout {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range w.Hosts {
		if l := h.life.Load(); l != nil {
			if own := l.cluster.Catalog().Current().Layout; own.Revision > w.newest.Revision {
				w.newest = own
			}
		}
	}
	return w.newest
}

// hostsOf returns the hosts that should have a replica of a group.
func (w *World) hostsOf(group uint32) []*Host {
	l := w.layout()
	return slices.DeleteFunc(slices.Clone(w.Hosts), func(h *Host) bool { return l.Exists() && !l.Shard(group).Plans(h.Name) })
}
