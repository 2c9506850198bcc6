//go:build linux

package storage

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// injector injects the faults of a plan. Each fault is a method that calls middle at the moment
// when a second fault hurts most. No fault waits for the cluster to recover, because the other
// fault may prevent that.
type injector struct {
	run    *run
	rand   *rand.Rand
	roles  []*machine  // by Fault.Node
	victim history.Key // the message that damage hits, on each node the same
	backup *backup     // nil if the plan has none
	quiet  bool        // the cluster may have no queues, so nothing is published
}

// inject injects the faults of a run, and waits until the cluster has recovered.
func inject(ctx context.Context, r *run) (err error) {
	in := &injector{run: r, rand: rand.New(rand.NewPCG(r.Plan.Seed, 2))}
	var found bool
	if in.victim, found = r.stock.Kept(in.rand); !found {
		return errors.New("no message waits")
	}
	if in.roles, err = r.site.byRole(ctx); err != nil {
		return err
	}
	if p := r.Plan; p.First.Kind == Restore {
		return in.restoreUnder(ctx, p.First, p.Second)
	}
	return in.overlap(ctx)
}

// overlap injects the faults under traffic.
func (in *injector) overlap(ctx context.Context) error {
	r, p := in.run, in.run.Plan
	stop := r.stock.Trickle(ctx)
	err := in.fault(ctx, p.First, func() error {
		if p.Take == During {
			r.stock.StartTaking()
		}
		return in.fault(ctx, p.Second, nothing)
	})
	if err := errors.Join(err, stop()); err != nil {
		return err
	}
	if err := in.heal(ctx); err != nil {
		return err
	}
	if node, ok := p.lastReplaced(); ok {
		if err := in.fault(ctx, Fault{Kind: Replace, Node: node}, nothing); err != nil {
			return err
		}
		return in.heal(ctx)
	}
	if in.backup != nil {
		return in.backup.verify(ctx)
	}
	return nil
}

func nothing() error { return nil }

// heal waits until the cluster is whole. The faults last until then, and so does the small disk of
// a node that was absent.
func (in *injector) heal(ctx context.Context) error {
	r := in.run
	r.logf("healing")
	err := r.heal(ctx)
	for i := range r.history.Faults {
		if f := &r.history.Faults[i]; f.To == 0 {
			f.To = r.Recorder.Now()
		}
	}
	for _, m := range r.site.machines {
		err = errors.Join(err, m.disk.enlarge())
	}
	return err
}

// fault injects a fault, and records it with its observed effect.
func (in *injector) fault(ctx context.Context, f Fault, middle func() error) error {
	r, m := in.run, in.roles[f.Node]
	record := history.Fault{Name: string(f.Kind), Nodes: []string{m.Name}, From: r.Recorder.Now(), Leader: f.Node == 0}
	r.logf("%s on %s", f.Kind, m.Name)
	do := map[Kind]func(context.Context, Fault, *machine, func() error) (history.Bite, error){
		Record: in.damage, Directory: in.damage, File: in.damage, Full: in.fillDisk, Absence: in.absence,
		Replace: in.replace, Backup: in.makeBackup, Restore: in.restore, Kill: in.kill, Freeze: in.freeze,
	}[f.Kind]
	bite, err := do(ctx, f, m, middle)
	record.Bites = []history.Bite{bite}
	r.history.Faults = append(r.history.Faults, record)
	r.logf("%s on %s: %d %s", f.Kind, m.Name, bite.Count, bite.What)
	if err != nil {
		return fmt.Errorf("%s on %s: %w", f.Kind, m.Name, err)
	}
	return nil
}

// Times for which a fault waits for the cluster. It then continues, because the other fault may
// have left no majority.
const (
	publishesIn = 8 * time.Second
	reactsIn    = 10 * time.Second
	// reactEvery is short, because a transfer between disks in memory is short too.
	reactEvery = 2 * time.Millisecond
)

// publish adds to the backlog, as far as the cluster accepts it.
func (in *injector) publish(ctx context.Context, bytes int64) error {
	if in.quiet {
		sleep(ctx, lengthMin)
		return nil
	}
	return bounded(ctx, publishesIn, func(ctx context.Context) error {
		added, err := in.run.stock.Add(ctx, bytes)
		in.run.logf("%d more bytes are confirmed", added)
		return err
	})
}

// startAndWait starts a node, and waits until its process answers or ends.
func (in *injector) startAndWait(ctx context.Context, m *machine) error {
	if err := m.start(); err != nil {
		return err
	}
	until(ctx, reactsIn, healPause, func() bool { return !m.Running() || m.Answers(ctx, "/livez") })
	return nil
}

// fullRoomMax bounds the bytes that are free on a full disk.
const fullRoomMax = 1 << 20

// fillDisk leaves a node almost no room while clients publish.
func (in *injector) fillDisk(ctx context.Context, f Fault, m *machine, middle func() error) (history.Bite, error) {
	err := m.disk.leave(in.rand.Int64N(fullRoomMax))
	_, free := m.disk.space()
	bite := history.Bite{What: "bytes below the alarm", Count: diskLow - free}
	if err == nil {
		err = in.publish(ctx, fullBytes)
	}
	if err == nil && f.Restart {
		err = errors.Join(m.kill(), in.startAndWait(ctx, m))
	}
	if err == nil {
		err = middle()
	}
	return bite, errors.Join(err, m.disk.enlarge())
}

// alarmRoom is enough room for the disk alarm, which counts the writes that are under way.
const alarmRoom = 4 * diskLow

// absence keeps a node down until it needs a snapshot. Its disk then has room for half of its
// data, but at least for the messages that are published during the faults.
func (in *injector) absence(ctx context.Context, f Fault, m *machine, middle func() error) (history.Bite, error) {
	bite := history.Bite{What: "processes killed", Count: 1}
	if err := errors.Join(m.kill(), in.publish(ctx, missedBytes)); err != nil {
		return bite, err
	}
	if !f.Late {
		if err := middle(); err != nil {
			return bite, err
		}
	}
	first := in.run.Plan.First
	replaced := first.Kind == Replace && first.Node == f.Node
	if !in.quiet && !replaced { // during a restore or a replacement, it may lack the whole backlog
		if err := m.disk.leave(max((m.disk.used()-m.Reserve())/2, in.run.Plan.published()+alarmRoom)); err != nil {
			return bite, err
		}
	}
	if err := in.startAndWait(ctx, m); err != nil || !f.Late {
		return bite, err
	}
	in.awaitBodies(ctx, m)
	return bite, middle()
}

// replace gives a node an empty disk. Its middle is the transfer of the backlog.
func (in *injector) replace(ctx context.Context, _ Fault, m *machine, middle func() error) (history.Bite, error) {
	bite := history.Bite{What: "bytes discarded", Count: m.disk.used()}
	if err := errors.Join(m.wipe(), m.start()); err != nil {
		return bite, err
	}
	in.awaitBodies(ctx, m)
	return bite, middle()
}

// awaitBodies waits until one of the nodes begins to write another file with bodies.
func (in *injector) awaitBodies(ctx context.Context, ms ...*machine) {
	var directories []bodyDir
	for _, m := range ms {
		directories = append(directories, bodiesOf(m.Data))
	}
	if !until(ctx, reactsIn, reactEvery, newFileIn(directories)) {
		in.run.logf("no transfer has begun within %v", reactsIn)
	}
}

// kill kills a node, and starts it again later.
func (in *injector) kill(ctx context.Context, f Fault, m *machine, _ func() error) (history.Bite, error) {
	err := errors.Join(m.start(), m.kill()) // it may have crashed
	sleep(ctx, f.Length)
	return history.Bite{What: "processes killed", Count: 1}, errors.Join(err, m.start())
}

// freeze stops a node's process for a while.
func (in *injector) freeze(ctx context.Context, f Fault, m *machine, _ func() error) (history.Bite, error) {
	if err := m.start(); err != nil { // it may have crashed
		return history.Bite{}, err
	}
	err := m.Process().Pause()
	sleep(ctx, f.Length)
	if err = errors.Join(err, m.Process().Resume()); !m.Running() {
		err = nil // noteEnd judges its end
	}
	return history.Bite{What: "milliseconds frozen", Count: f.Length.Milliseconds()}, err
}
