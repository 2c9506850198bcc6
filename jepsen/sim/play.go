package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/shards"
	"github.com/ferrymq/ferrymq/jepsen/workload"
	"github.com/ferrymq/ferrymq/transport"
)

// Options of a run.
type Options struct {
	Seed   uint64
	Length time.Duration // of the time with faults; default 78 s
	Only   string        // the name of one workload; default: all
	Fault  string        // the name of the one kind of fault; default: those that the seed draws
	Trace  io.Writer     // gets the trace's lines; may be nil
	Logger *slog.Logger  // of the product; nil: discarded
}

const (
	defaultLength = 78 * time.Second
	faultEvery    = 18 * time.Second // a fault begins at least as often
	warmUp        = 2 * time.Second
	aftermath     = 3 * time.Second
	wholeIn       = 60 * time.Second // after the last fault, or before one that costs a replica its data
	confirmsIn    = 30 * time.Second // after each fault
	settlesIn     = 90 * time.Second
	drainsIn      = 2 * time.Minute
	lastsAtMost   = 30 * time.Minute // a whole run
	// bubbleEnds is how long hashicorp/raft's transport needs to give up a
	// connection attempt; no goroutine may outlive the bubble.
	bubbleEnds = 30 * time.Second
)

// simulation is a run in progress. One goroutine runs it and owns its fields, except
// those that mu guards.
type simulation struct {
	*decisions
	w        *World
	trace    *Trace
	rec      *history.Recorder
	ctx      context.Context
	faults   []history.Fault
	moves    []history.Fault // of replicas
	lifted   int64           // when the last fault was over
	probes   []history.Probe
	run      history.Run
	loads    []workload.Workload
	operator *operator // nil: the cluster has only main

	mu sync.Mutex
}

// Run runs a whole cluster with the faults of a seed. It must be called in a bubble
// of testing/synctest, or with a clock that jumps: it sleeps for minutes.
func Run(o Options) Result {
	if o.Length == 0 {
		o.Length = defaultLength
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	ctx, cancel := context.WithTimeout(context.Background(), lastsAtMost)
	defer cancel()
	p := &simulation{decisions: newDecisions(o.Seed), trace: newTrace(o.Trace), rec: history.NewRecorder(), ctx: ctx}
	if o.Fault != "" {
		p.kinds = slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.name != o.Fault })
	}
	p.w = newWorld(p.decisions, p.trace, o.Logger)
	p.loads = slices.DeleteFunc(workload.Core(), func(w workload.Workload) bool { return o.Only != "" && w.Name() != o.Only })
	p.run = history.Run{Seed: o.Seed, Nemesis: "swarm", Began: p.rec.Began()}
	if p.groups > 1 {
		p.operator = &operator{p: p, due: make(chan struct{})}
		p.operator.plan, p.loads = shards.Deal(p.rand, p.loads, false, diskShard)
		p.run.Shards = p.operator.plan
	}
	for _, h := range p.w.Hosts {
		p.run.Nodes = append(p.run.Nodes, h.Name)
	}
	return p.result(p.all(o.Length), o.Length)
}

// all runs every phase of a run.
func (p *simulation) all(length time.Duration) error {
	p.traceSeed()
	end := make(chan struct{})
	for _, h := range p.w.Hosts {
		go h.run(end)
	}
	each(p.w.Hosts, func(h *Host) { h.do(func() { h.wanted = true }) })
	err := p.phases(length)
	p.run.Ended = p.rec.Now()
	if o := p.operator; o != nil && o.conn != nil {
		err = errors.Join(err, o.conn.Close())
	}
	close(end)
	for _, h := range p.w.Hosts {
		<-h.gone
	}
	time.Sleep(bubbleEnds)
	return err
}

func (p *simulation) traceSeed() {
	var kinds []string
	for _, f := range p.kinds {
		kinds = append(kinds, f.name)
	}
	p.trace.Note("seed", "%d: %d nodes, %d groups, links %v ± %v, fsync %v, snapshots at %d KiB, %.0f messages/s, faults %v", p.seed, p.nodes, p.groups,
		p.calm.Delay.Round(time.Microsecond), p.calm.Jitter.Round(time.Microsecond), p.fsync.Round(time.Microsecond),
		p.group.SnapshotBytes>>10, p.rate, kinds)
}

func (p *simulation) phases(length time.Duration) error {
	if err := p.await(wholeIn, "a leader", func() bool { return p.w.leader(0) != nil }); err != nil {
		return err
	}
	envs := p.environments(p.loads)
	if err := p.setUp(envs); err != nil {
		return err
	}
	return p.work(length, p.loads, envs)
}

// setUp creates the shards and the queues.
func (p *simulation) setUp(envs []*workload.Env) error {
	if p.operator != nil {
		if err := p.operator.createShards(envs); err != nil {
			return err
		}
	}
	for i, w := range p.loads {
		if err := w.Setup(p.ctx, envs[i]); err != nil {
			return fmt.Errorf("set up %s: %w", w.Name(), err)
		}
	}
	if p.operator == nil {
		return nil
	}
	return errors.Join(p.await(wholeIn, "the shards whole", p.whole), p.operator.plan.Number(p.ctx, p.operator.conn))
}

// work runs the workloads and the faults.
func (p *simulation) work(length time.Duration, loads []workload.Workload, envs []*workload.Env) error {
	stopWatching := p.watch()
	stop := p.traffic(loads, envs)
	time.Sleep(warmUp)
	stopMoves := func() []history.Fault { return nil }
	if p.operator != nil {
		stopMoves = p.operator.moveReplicas()
	}
	err := p.injectFaults(length)
	p.moves = stopMoves()
	p.heal()
	// A process that failed may not have ended yet.
	err = errors.Join(err, p.await(wholeIn, "every process", p.running))
	p.lifted = p.rec.Now()
	p.run.Healed = p.lifted
	err = errors.Join(err, p.await(wholeIn, "the cluster whole", p.whole))
	if p.operator != nil { // a recovery or a move may have taken a while
		p.run.Healed = p.rec.Now()
		p.operator.plan.Memory().Crashes = p.w.crashes.whole(p.run.Healed)
	}
	time.Sleep(aftermath)
	p.run.Stopped = p.rec.Now()
	err = errors.Join(err, stop())
	err = errors.Join(err, p.drain(loads, envs)) // also after an error, because it ends the workloads' goroutines
	for group := range p.groups {
		if err == nil {
			err = p.await(wholeIn, "all replicas at one index", func() bool { return p.same(group) })
		}
		err = errors.Join(err, p.collect(group))
	}
	stopWatching()
	return err
}

// injectFaults injects faults until the time is over.
func (p *simulation) injectFaults(length time.Duration) error {
	over := time.Now().Add(length)
	for time.Now().Before(over) {
		next := time.Now().Add(between(p.rand, faultEvery/3, faultEvery))
		f := p.kinds[p.rand.IntN(len(p.kinds))]
		if f.whole {
			if err := p.await(wholeIn, "the cluster whole before "+f.name, p.whole); err != nil {
				return err
			}
		}
		if p.operator != nil && !f.whole {
			p.operator.beforeFault()
		}
		p.injectFault(f)
		confirmed := p.rec.Counts().Confirmed
		if err := p.await(confirmsIn, "a confirm after "+f.name, func() bool { return p.rec.Counts().Confirmed > confirmed }); err != nil {
			return err
		}
		time.Sleep(time.Until(next))
	}
	return nil
}

// awaitPoll is the pause between two looks at a condition.
const awaitPoll = 50 * time.Millisecond

func (p *simulation) await(within time.Duration, what string, met func() bool) error {
	over := time.Now().Add(within)
	for !met() {
		if time.Now().After(over) {
			p.w.problem("run", fmt.Sprintf("%s did not come within %v", what, within))
			return fmt.Errorf("%s did not come within %v", what, within)
		}
		time.Sleep(awaitPoll)
	}
	return nil
}

// environments gives each workload its share of the rate.
func (p *simulation) environments(loads []workload.Workload) []*workload.Env {
	var envs []*workload.Env
	for i := range loads {
		envs = append(envs, &workload.Env{
			Dial: func(ctx context.Context, i int, opts ...client.Option) (*client.Conn, error) {
				opts = append([]client.Option{client.WithDialer(p.w.Network.Host(clients).Dial)}, opts...)
				return client.Dial(ctx, p.w.url(i), opts...)
			},
			Net:      p.w.Network.Host(clients).Dial,
			Recorder: p.rec,
			Rand:     rand.New(rand.NewPCG(p.seed, uint64(i)+1)),
			Rate:     p.rate / float64(len(loads)),
		})
	}
	return envs
}

// traffic starts the workloads. The returned function ends them and waits for every
// outcome.
func (p *simulation) traffic(loads []workload.Workload, envs []*workload.Env) (stop func() error) {
	ctx, cancel := context.WithCancel(p.ctx)
	ended := make(chan error, 1)
	go func() {
		ended <- workload.Each(loads, "run", func(i int, w workload.Workload) error { return w.Run(ctx, envs[i]) })
	}()
	return func() error {
		cancel()
		select {
		case err := <-ended:
			return err
		case <-time.After(settlesIn):
			p.w.problem("run", fmt.Sprintf("the workloads did not end within %v", settlesIn))
			return <-ended
		}
	}
}

func (p *simulation) drain(loads []workload.Workload, envs []*workload.Env) error {
	ctx, cancel := context.WithTimeout(p.ctx, drainsIn)
	defer cancel()
	err := workload.Each(loads, "drain", func(i int, w workload.Workload) error { return w.Drain(ctx, envs[i]) })
	if err == nil {
		p.run.Drained = p.rec.Now()
	}
	return err
}

// whole reports whether all shards that exist are whole.
func (p *simulation) whole() bool {
	return !slices.ContainsFunc(p.w.layout().Shards, func(s layout.Shard) bool { return !p.wholeGroup(s.Group) })
}

// wholeGroup reports whether every planned host runs and votes, there are no other members, and
// all have applied about the same.
func (p *simulation) wholeGroup(group uint32) bool {
	leader, hosts := p.w.leader(group), p.w.hostsOf(group)
	if s := p.w.layout().Shard(group); leader == nil || !s.IsOpen() || len(s.Leaving) > 0 {
		return false
	}
	s, _ := leader.status(group)
	if len(s.Members) != len(hosts) {
		return false
	}
	for _, h := range hosts {
		g := h.replica(group)
		votes := func(m transport.MemberInfo) bool { return m.ServerID == g.ServerID() && m.Voter && m.Healthy }
		if x, _ := h.status(group); g == nil || x.Leader != leader.Name || !slices.ContainsFunc(s.Members, votes) {
			return false
		}
	}
	return true
}

// running reports whether every host has a process.
func (p *simulation) running() bool {
	return !slices.ContainsFunc(p.w.Hosts, func(h *Host) bool { return h.life.Load() == nil })
}

// same reports whether all replicas of a group have applied every entry.
func (p *simulation) same(group uint32) bool {
	var at []uint64
	for _, h := range p.w.hostsOf(group) {
		s, runs := h.status(group)
		if !runs || s.AppliedIndex == 0 {
			return false
		}
		at = append(at, s.AppliedIndex)
	}
	return len(slices.Compact(at)) == 1
}
