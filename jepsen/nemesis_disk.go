//go:build linux

package jepsen

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/ferryfs"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

var diskNemeses = []nemesis{
	{name: "power-loss-one", intact: true, does: powerLossOne},
	{name: "power-loss-all", intact: true, important: true, does: powerLossAll},
	{name: "power-loss-pause", intact: true, does: powerLossPause},
	{name: "fsync-eio", does: fsyncEIO},
	{name: "disk-full", does: diskFull},
	{name: "slow-fsync", frozen: true, does: slowFsync},
	{name: "slow-disks", does: slowDisks},
	{name: "hanging-fsync", does: hangingFsync},
	{name: "bit-rot", does: bitRot},
}

// powerLossOne cuts the power of one node at a time, the leader first, while its
// disk has unsynced data.
func powerLossOne(ctx context.Context, a *arena) error {
	return a.each(ctx, 2, func(i int) error {
		m := a.leaderOr(i%2 == 0)
		return a.powerLoss("power loss", m)
	})
}

// powerLossAll cuts the power of all nodes at one moment.
func powerLossAll(ctx context.Context, a *arena) error {
	return a.each(ctx, 2, func(int) error { return a.powerLoss("power loss of all", a.machines...) })
}

// powerLossPause pauses one node so that it falls behind, cuts the power of the
// other two, and resumes it. The entries that only those two had must be on their
// disks.
func powerLossPause(ctx context.Context, a *arena) error {
	return a.each(ctx, 1, func(i int) error {
		slow := a.leaderOr(i%2 == 1)
		f := a.begin("pause", []*machine{slow})
		if err := slow.Process().Pause(); err != nil {
			return err
		}
		began := time.Now()
		a.wait(ctx, a.between(1500*time.Millisecond, 2500*time.Millisecond))
		err := a.powerLoss("power loss of the others", a.others(slow)...)
		f.end(history.Bite{What: "milliseconds paused", Count: time.Since(began).Milliseconds()})
		if err := slow.Process().Resume(); err != nil {
			return err
		}
		return err
	})
}

// fsyncEIO makes the fsyncs of a node fail. The node's process has to end, because
// it cannot know which writes are on the disk after that.
func fsyncEIO(ctx context.Context, a *arena) error {
	return a.each(ctx, 2, func(i int) error {
		m := a.leaderOr(i%2 == 0)
		f := a.begin("fsync EIO", []*machine{m})
		armed := m.arm(ferryfs.FailSync, ferryfs.Arming{})
		err := a.exited(m, exitsIn)
		f.end(armed.lift())
		if err != nil {
			return err
		}
		return a.up(m)
	})
}

// exitsIn bounds the time until a node ends that cannot continue.
const exitsIn = 10 * time.Second

// exited waits until a node's process has ended without a signal.
func (a *arena) exited(m *machine, within time.Duration) error {
	select {
	case <-m.Process().Done():
		return nil
	case <-time.After(within):
		return fmt.Errorf("%s goes on after %v, although it cannot", m.Name, within)
	case <-a.ctx.Done():
		return a.ctx.Err()
	}
}

// fullWithin is how much longer a disk stays full while that has had no effect.
const fullWithin = 8 * time.Second

// diskFull fills a node's disk, first while the node leads. The other nodes must continue. It is
// always the node with the short log, because a node with a full disk deletes its log.
func diskFull(ctx context.Context, a *arena) error {
	m := a.machines[len(a.machines)-1]
	return a.each(ctx, 2, func(i int) error {
		if err := a.makeLeader([]*machine{m, a.machines[0]}[min(i, 1)]); err != nil {
			return err
		}
		lift := a.fillDisk(m, a.between(2*time.Second, 3*time.Second))
		lift()
		return a.up(m)
	})
}

// fillDisk leaves a node almost no room. It returns when that has had an effect, but not before a
// time. lift ends the fault, with further effects that the caller has observed.
func (a *arena) fillDisk(m *machine, least time.Duration) (lift func(...history.Bite)) {
	f := a.begin("disk full", []*machine{m})
	armed := m.arm(ferryfs.NoSpace, ferryfs.Arming{Bytes: a.rand.Int64N(64 << 10)})
	a.wait(a.ctx, least)
	// Files are allocated in advance and the node has a reserve, so perhaps no write fails.
	alarm := history.Bite{What: "disk alarms"}
	for end := time.Now().Add(fullWithin); time.Now().Before(end) && a.wait(a.ctx, 100*time.Millisecond); {
		if alarm.Count = int64(len(a.diskAlarms(m))); alarm.Count+armed.bites() > 0 {
			break
		}
	}
	return func(more ...history.Bite) { f.end(append(more, armed.lift(), alarm)...) }
}

// diskAlarms returns the shards for which a node says that its disk has no room.
func (a *arena) diskAlarms(m *machine) (shards []string) {
	ctx, cancel := context.WithTimeout(a.ctx, time.Second)
	defer cancel()
	conn, err := client.Dial(ctx, m.URL(), client.WithFollowLeader(false), client.WithCredentials(a.credentials.harness))
	if err != nil {
		return nil
	}
	defer conn.Close()                           // it was never used for messages
	info, _ := conn.Cluster(ctx, client.Stale()) // a node that does not answer says nothing
	for _, g := range info.Groups {
		if slices.Contains(g.Alarms, "disk") {
			shards = append(shards, g.Shard)
		}
	}
	return shards
}

// slowFsync slows down the fsyncs of one follower during the whole run, within the
// deadline: the majority must not wait for it.
func slowFsync(ctx context.Context, a *arena) error {
	m := a.leaderOr(false)
	f := a.begin("slow fsync", []*machine{m})
	armed := m.arm(ferryfs.SlowSync, ferryfs.Arming{Delay: a.between(200*time.Millisecond, 500*time.Millisecond)})
	a.wait(ctx, a.o.Time)
	f.end(armed.lift())
	return nil
}

const (
	slowElection  = 30 * time.Second // bounds an election on slow disks
	slowDisksRest = 5 * time.Second  // at full speed, so that the workloads reach their floors
)

// slowDisks slows down the fsyncs of all nodes, so that an election takes many times raftTimeout, and
// kills the leader. The others must elect a leader while their disks are still slow.
func slowDisks(ctx context.Context, a *arena) error {
	return a.each(ctx, 1, func(int) error {
		var lifts []func() history.Bite
		for _, m := range a.machines {
			lifts = append(lifts, m.arm(ferryfs.SlowSync, ferryfs.Arming{Delay: a.between(200*time.Millisecond, 350*time.Millisecond)}).lift)
		}
		slow := a.begin("slow disks", a.machines, lifts...)
		a.wait(a.ctx, a.between(time.Second, 3*time.Second))
		m := a.leaderOr(true)
		killed := a.begin("kill", []*machine{m})
		err := a.kill(m)
		if err == nil {
			err = a.awaitOtherLeader(m, slowElection)
		}
		slow.end()
		if err == nil {
			err = a.up(m)
		}
		killed.end(history.Bite{What: "processes killed", Count: 1})
		a.wait(a.ctx, slowDisksRest)
		return err
	})
}

func (a *arena) awaitOtherLeader(old *machine, within time.Duration) error {
	return bounded(a.ctx, within, func(ctx context.Context) error {
		return a.until(ctx, "another leader", func() bool { return a.leader() != old.Name })
	})
}

// hangingFsync makes the fsyncs of a node hang, the leader's first. The node must
// give up its leadership and end, because its heartbeats would keep the cluster from
// electing another leader.
func hangingFsync(ctx context.Context, a *arena) error {
	return a.each(ctx, 1, func(i int) error {
		m := a.leaderOr(i%2 == 0)
		f := a.begin("hanging fsync", []*machine{m}, a.newLeader(m))
		armed := m.arm(ferryfs.HangSync, ferryfs.Arming{})
		a.wait(a.ctx, storeDeadline*3/2)
		// The other nodes must continue before the disk does.
		err := a.awaitOtherLeader(m, storeDeadline+exitsIn)
		f.end(armed.lift())
		if err != nil {
			return err
		}
		// A process with a call in the disk ends only when that call returns.
		if err := a.exited(m, exitsIn); err != nil {
			return err
		}
		return a.up(m)
	})
}

// bitRot repeatedly changes bits in the files of one node while the node is down.
// The node must notice it, serve no wrong bytes, and recover without help.
func bitRot(ctx context.Context, a *arena) error {
	m := a.leaderOr(a.rand.IntN(2) == 0)
	return a.each(ctx, 2, func(int) error {
		if err := a.awaitBacklog(); err != nil {
			return err
		}
		f := a.begin("bit rot", []*machine{m})
		if err := a.kill(m); err != nil {
			return err
		}
		rotten, err := m.disk.Rot(ferryfs.Rot{Path: a.rotPath(), Bits: 1 + a.rand.IntN(8), Seed: a.rand.Uint64()})
		if err != nil {
			return err
		}
		a.logf("rot: %v", rotten)
		if err = a.up(m); err == nil {
			err = bounded(a.ctx, healsIn, a.whole)
		}
		f.end(history.Bite{What: "bits flipped", Count: int64(len(rotten))})
		return err
	})
}

// bodyFiles matches the paths of files with message bodies on a disk.
const bodyFiles = "data/group-0/bodies/*-*"

// rotPath returns which files rot: any, or one with message bodies in half of the cases if there
// is a backlog.
func (a *arena) rotPath() string {
	if a.backlog && a.rand.IntN(2) == 0 {
		return bodyFiles
	}
	return ""
}

// backlogIn is how long awaitBacklog waits.
const backlogIn = time.Minute

// awaitBacklog waits until each node has files with message bodies, if there is a backlog, and a
// snapshot with all entries that are committed now. Without new snapshots, each start would take
// longer than the one before. The next fault comes at a random moment after that.
func (a *arena) awaitBacklog() error {
	if !a.backlog {
		return nil
	}
	err := bounded(a.ctx, backlogIn, func(ctx context.Context) error {
		var commit uint64
		err := a.until(ctx, "a leader", func() bool {
			_, g, err := a.cluster.Leader(ctx, a.admin)
			commit = g.CommitIndex
			return err == nil
		})
		for _, m := range a.machines {
			saved := func() bool { return m.bodyFiles() > 0 && m.snapshotIndex(0) >= commit }
			err = errors.Join(err, a.until(ctx, "files with message bodies, and a snapshot, on "+m.Name, saved))
		}
		return err
	})
	for _, m := range a.machines {
		a.logf("%s has %d files with message bodies, and a snapshot up to %d", m.Name, m.bodyFiles(), m.snapshotIndex(0))
	}
	a.wait(a.ctx, a.between(0, 500*time.Millisecond))
	return err
}

// bodyFiles returns the number of files with message bodies on the machine's disk.
func (m *machine) bodyFiles() int {
	files, _ := filepath.Glob(filepath.Join(m.disk.Backing(), bodyFiles)) // the pattern is valid
	return len(files)
}

// snapshotIndex returns the last entry in a group's newest complete snapshot on the machine's disk.
func (m *machine) snapshotIndex(group uint32) (newest uint64) {
	files, _ := filepath.Glob(filepath.Join(m.disk.Backing(), fmt.Sprintf("data/group-%d/snapshots/*-*-*[0-9]/meta.json", group)))
	for _, f := range files {
		var term, index uint64
		if _, err := fmt.Sscanf(filepath.Base(filepath.Dir(f)), "%d-%d-", &term, &index); err == nil {
			newest = max(newest, index)
		}
	}
	return newest
}

// dirtyWithin is how long powerLoss waits for unsynced data.
const dirtyWithin = 2 * time.Second

// powerLoss cuts the power of machines at one moment: their disks stop, their
// processes end, and unsynced data is lost. It waits for a moment with unsynced
// data.
func (a *arena) powerLoss(name string, ms ...*machine) error {
	if err := a.awaitBacklog(); err != nil {
		return err
	}
	f := a.begin(name, ms)
	lost, err := a.cutPower(ms)
	if err == nil {
		err = a.up(ms...)
	}
	f.end(lost)
	return err
}

// cutPower is powerLoss without the start that follows.
func (a *arena) cutPower(ms []*machine) (history.Bite, error) {
	unsynced := func() bool {
		for _, m := range ms {
			if c := m.disk.Counters(); c.UnsyncedBytes == 0 && c.UnsyncedNames == 0 {
				return false
			}
		}
		return true
	}
	until := time.Now().Add(dirtyWithin)
	for !unsynced() && time.Now().Before(until) && a.ctx.Err() == nil {
		time.Sleep(50 * time.Microsecond)
	}
	for _, m := range ms {
		m.disk.Freeze()
	}
	err := a.kill(ms...)
	var lost int64
	for _, m := range ms {
		n, e := m.disk.PowerLoss(ferryfs.Loss{Torn: a.rand.IntN(2) == 0, Seed: a.rand.Uint64()})
		lost, err = lost+n.Total(), errors.Join(err, e)
		m.disk.PowerOn()
	}
	return history.Bite{What: "unsynced changes lost", Count: lost}, err
}

// requireIntact returns an error if a node has found damaged data. Other nodes or the log may
// have made up for it.
func (a *arena) requireIntact() error {
	for _, m := range a.machines {
		log, err := os.ReadFile(m.Log)
		if err != nil {
			return err
		}
		for line := range bytes.Lines(log) {
			if bytes.Contains(line, []byte("damaged")) {
				return fmt.Errorf("%s has lost durable data: %s", m.Name, line)
			}
		}
	}
	return nil
}

// activeFault is a current fault on a machine's disk.
type activeFault struct {
	m      *machine
	fault  ferryfs.Fault
	before int64
	err    error
}

func (m *machine) arm(fault ferryfs.Fault, how ferryfs.Arming) activeFault {
	before := m.disk.Counters().Bites[fault]
	return activeFault{m, fault, before, m.disk.Arm(fault, how)}
}

// lift ends the fault and returns how often it had an effect.
func (a activeFault) lift() history.Bite {
	a.m.disk.Disarm(a.fault)
	if a.err != nil {
		return history.Bite{What: a.err.Error()}
	}
	return history.Bite{What: a.fault.String(), Count: a.bites()}
}

// bites returns how often the fault has had an effect so far.
func (a activeFault) bites() int64 { return a.m.disk.Counters().Bites[a.fault] - a.before }
