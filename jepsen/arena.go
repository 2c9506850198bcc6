//go:build linux

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/jepsen/ferryfs"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/lab"
	"github.com/ferrymq/ferrymq/jepsen/lab/wire"
	"github.com/ferrymq/ferrymq/jepsen/shards"
	"github.com/ferrymq/ferrymq/jepsen/usage"
	"github.com/ferrymq/ferrymq/jepsen/watch"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

const (

	// arenaBytesMax bounds the memory that holds the nodes' disks. A disk of the
	// machine would add its own delays, and a power loss is simulated above the disk
	// anyway.
	arenaBytesMax = 6 << 30

	// storeDeadline is the nodes' --store-deadline: short, so that it expires
	// within a run.
	storeDeadline = 2 * time.Second

	// raftTimeout of heartbeats and elections is shorter than the default, because
	// a run has only seconds for leaders to change.
	raftTimeout = "300ms"

	// snapshotBytes makes snapshots frequent.
	snapshotBytes = "4MiB"
	// Most nodes keep their log, so that it can be read at the end. One node keeps
	// only a short log: when it leads, it has to send a snapshot to nodes that are
	// behind.
	trailingLong  = "4GiB"
	trailingShort = "1MiB"
)

// backlogArgs are the last arguments of the nodes with workload.SetBacklog. They write message
// bodies to files all the time.
var backlogArgs = []string{"--snapshot-bytes", "512KiB", "--memory-limit", "128MiB"}

// arena has the hosts of one run, with network, disks and clocks that can fail, and
// the cluster on them.
type arena struct {
	o       Options
	seed    uint64
	nemesis nemesis
	backlog bool            // the run has workload.SetBacklog
	amqp    bool            // a workload needs --amqp
	sqs     bool            // a workload needs --api
	ctx     context.Context // ends with the run
	rand    *rand.Rand      // of the nemesis
	rec     *history.Recorder
	events  io.Writer // log of the harness
	phase   func(name string)

	dir      string // mounts and data
	lab      *lab.Lab
	net      *wire.Net
	dns      *lab.NameServer // nil if the nemesis needs none
	cluster  *nodes.Cluster
	machines []*machine
	admin    *client.Conn
	clients  clients
	crew     *crew // nil before the traffic starts

	credentials credentials
	awsKeys     client.AWSKeys // of the workloads; zero without users
	logFiles    logFiles

	// Only of the set Shards.
	shards   shards.Plan // nil: the cluster has only main
	usage    usage.Cluster
	measured *history.Storage
	stock    *workload.Stock // nil if the nemesis needs none
	small    *machine        // has the smallest disk

	faults     []history.Fault
	lastLeader string
}

// machine is a node with its disk and the host that it runs on.
type machine struct {
	*nodes.Node
	host *lab.Host // named like the node
	at   *lab.Host // where the node runs now: its host, or another one with the same disk
	disk *ferryfs.FS

	usage *usage.Node // nil except in the set Shards
}

func newArena(ctx context.Context, o Options, p plan, reportDir string, events io.Writer) (a *arena, err error) {
	count := p.nemesis.nodes
	if o.Nodes != 0 {
		count = max(o.Nodes, count)
	}
	if count == 0 {
		count = 3
	}
	if p.set == Shards {
		count = shardNodes
	}
	loads := o.loadsOf(p)
	a = &arena{
		o: o, seed: p.seed, ctx: ctx, rand: rand.New(rand.NewPCG(p.seed, 0)), rec: history.NewRecorder(), nemesis: p.nemesis,
		backlog: p.set == workload.SetBacklog, amqp: slices.ContainsFunc(loads, workload.UsesAMQP), sqs: slices.ContainsFunc(loads, workload.UsesSQS),
		events: events, phase: func(string) {},
		dir: filepath.Join(lab.Dir, "arena"),
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, a.close())
		}
	}()
	if err := a.mountMemory(); err != nil {
		return nil, err
	}
	if a.lab, err = lab.New(p.seed); err != nil {
		return nil, err
	}
	a.net = a.lab.Net
	if p.nemesis.named {
		if a.dns, err = a.lab.ServeNames(); err != nil {
			return a, err
		}
	}
	for i := range count {
		if err := a.addMachine(fmt.Sprintf("n%d", i+1)); err != nil {
			return nil, err
		}
	}
	return a, a.startCluster(reportDir, p.set == Shards)
}

// mountMemory mounts the memory for all files of the run.
func (a *arena) mountMemory() error {
	if err := os.MkdirAll(a.dir, 0o700); err != nil {
		return err
	}
	if err := syscall.Mount("tmpfs", a.dir, "tmpfs", 0, fmt.Sprintf("size=%d", int64(arenaBytesMax))); err != nil {
		return fmt.Errorf("memory for the nodes' disks: %w", err)
	}
	return nil
}

func (a *arena) addMachine(name string) error {
	m := &machine{}
	var err error
	if m.host, err = a.lab.AddHost(name); err != nil {
		return err
	}
	m.at = m.host
	backing, mount := filepath.Join(a.dir, name+".disk"), filepath.Join(a.dir, name)
	if err := errors.Join(os.Mkdir(backing, 0o700), os.Mkdir(mount, 0o700)); err != nil {
		return err
	}
	o := ferryfs.Options{Backing: backing, Mountpoint: mount, Changed: func(path string) { a.logFiles.keep(backing, path) }}
	if m.disk, err = ferryfs.Mount(o); err != nil {
		return err
	}
	a.machines = append(a.machines, m)
	return nil
}

// key authenticates the nodes. It need not be secret, because the run has its own
// network.
const key = "the nodes of a run trust each other with this key"

func (a *arena) startCluster(reportDir string, sharded bool) error {
	keyFile := filepath.Join(a.dir, "key")
	if err := os.WriteFile(keyFile, []byte(key), 0o600); err != nil {
		return err
	}
	args := []string{
		"--cluster-key-file", keyFile, "--store-deadline", storeDeadline.String(), "--snapshot-bytes", snapshotBytes,
		"--raft-heartbeat-timeout", raftTimeout, "--raft-election-timeout", raftTimeout,
	}
	if a.backlog {
		args = append(args, backlogArgs...)
	}
	var err error
	a.cluster, err = nodes.NewCluster(nodes.Options{
		Binary: a.o.Binary, Nodes: len(a.machines), Dir: reportDir,
		Args: args, Secure: a.o.Secure,
		ArgsOf: func(i int) []string {
			switch {
			case sharded:
				return a.shardArgs(i)
			case i < len(a.machines)-1:
				return []string{"--trailing-bytes", trailingLong}
			case a.nemesis.bolt:
				return []string{"--trailing-bytes", trailingShort, "--log-store", "boltdb"}
			}
			return []string{"--trailing-bytes", trailingShort}
		},
		Addresses: func(i int) (nodes.Addresses, error) { return a.addressesOn(a.machines[i].host), nil },
		Data:      func(name string) string { return filepath.Join(a.dir, name, "data") },
		Start: func(name, binary string, args []string, logPath string) (*nodes.Process, error) {
			m := a.machine(name)
			p, err := a.lab.Start(m.at.Name, binary, args, logPath)
			if err == nil && sharded {
				m.usage.Follow(p)
			}
			return p, err
		},
	})
	if err != nil {
		return err
	}
	for i, n := range a.cluster.Nodes() {
		a.machines[i].Node = n
		if a.nemesis.old {
			n.Use(a.o.oldProgram())
		}
		if a.nemesis.named {
			n.Use(a.o.Binary, []string{"--advertise", n.Name + lab.Domain + ":7700", "--advertise-client", n.Addr})
		}
	}
	if sharded {
		a.limitNodes()
	}
	a.prepareSecurity()
	err = bounded(a.ctx, startsIn, func(ctx context.Context) error {
		if err := a.cluster.Start(ctx); err != nil {
			return err
		}
		a.admin, err = client.Dial(ctx, a.cluster.URL(0), client.WithName("harness"), client.WithRequestTimeout(adminTimeout),
			client.WithCredentials(a.credentials.harness))
		return err
	})
	if err != nil {
		return err
	}
	if err := bounded(a.ctx, startsIn, a.whole); err != nil || a.credentials.workloads == "" {
		return err
	}
	return bounded(a.ctx, startsIn, a.closeCluster)
}

// addressesOn returns the addresses of a node that runs on the host.
func (a *arena) addressesOn(h *lab.Host) nodes.Addresses {
	ip := h.IP.String()
	all := nodes.Addresses{Clients: ip + ":7700", Gossip: ip + ":7701", HTTP: ip + ":7702"}
	if a.amqp {
		all.AMQP = ip + ":5672"
	}
	if a.sqs {
		all.API = ip + ":7703"
	}
	return all
}

const adminTimeout = 5 * time.Second

// close stops everything. It may be called at any time.
func (a *arena) close() error {
	errs := []error{a.endClients()}
	if a.admin != nil {
		errs = append(errs, ignoreClosed(a.admin.Close()))
	}
	if a.cluster != nil {
		for _, m := range a.machines {
			m.disk.Calm() // a process with a call in a hanging disk cannot end
		}
		_, err := a.cluster.CloseKeeping()
		errs = append(errs, err, os.RemoveAll(string(a.cluster.Secure()))) // a report has no keys
	}
	for _, m := range a.machines {
		errs = append(errs, m.disk.Close())
	}
	for _, n := range a.usage.Nodes {
		n.Wait()
	}
	errs = append(errs, a.logFiles.close())
	if a.dns != nil {
		errs = append(errs, a.dns.Close())
	}
	if a.lab != nil {
		errs = append(errs, a.lab.Close())
	}
	errs = append(errs, syscall.Unmount(a.dir, 0))
	return errors.Join(errs...)
}

func ignoreClosed(err error) error {
	if errors.Is(err, client.ErrClosed) {
		return nil
	}
	return err
}

func (a *arena) machine(name string) *machine {
	i := slices.IndexFunc(a.machines, func(m *machine) bool { return m.host.Name == name })
	return a.machines[i]
}

func names(ms []*machine) []string {
	var all []string
	for _, m := range ms {
		all = append(all, m.host.Name)
	}
	return all
}

// urls returns the URL of each node, by name.
func (a *arena) urls() map[string]string {
	urls := map[string]string{}
	for _, m := range a.machines {
		urls[m.Name] = m.URL()
	}
	return urls
}

func (a *arena) others(m *machine) []*machine {
	return slices.DeleteFunc(slices.Clone(a.machines), func(o *machine) bool { return o == m })
}

// logf writes a line to the log of the harness.
func (a *arena) logf(format string, args ...any) {
	fmt.Fprintf(a.events, "%8.3f  %s\n", float64(a.rec.Now())/1e9, fmt.Sprintf(format, args...))
}

// leader returns the name of the leader, the last one known while there is none.
func (a *arena) leader() string {
	ctx, cancel := context.WithTimeout(a.ctx, time.Second)
	defer cancel()
	if n, _, err := a.cluster.Leader(ctx, a.admin); err == nil {
		a.lastLeader = n.Name
	}
	return a.lastLeader
}

// leaderPatience is how long a nemesis waits for a leader.
const leaderPatience = 5 * time.Second

// leaderOr returns the leader, or a random other node.
func (a *arena) leaderOr(leader bool) *machine {
	ctx, cancel := context.WithTimeout(a.ctx, leaderPatience)
	defer cancel()
	for ctx.Err() == nil {
		n, _, err := a.cluster.Leader(ctx, a.admin)
		if err == nil {
			a.lastLeader = n.Name
			break
		}
		a.wait(ctx, 20*time.Millisecond)
	}
	if leader && a.lastLeader != "" {
		return a.machine(a.lastLeader)
	}
	rest := a.machines
	if a.lastLeader != "" {
		rest = a.others(a.machine(a.lastLeader))
	}
	return rest[a.rand.IntN(len(rest))]
}

// newLeader returns an observer that reports whether another node leads. It is
// called at the end of the fault, because an election takes time.
func (a *arena) newLeader(old *machine) func() history.Bite {
	return func() history.Bite {
		b := history.Bite{What: "another leader"}
		if a.leader() != old.Name {
			b.Count = 1
		}
		return b
	}
}

// minority returns the largest number of nodes that the cluster can lose, without
// the leader, and the remaining nodes.
func (a *arena) minority() (few, rest []*machine) {
	leader := a.leaderOr(true)
	others := a.others(leader)
	a.rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	n := (len(a.machines) - 1) / 2
	return others[:n], append(others[n:], leader)
}

// whole waits until every node is a healthy voter.
func (a *arena) whole(ctx context.Context) error {
	if a.shards != nil {
		_, err := a.wholeShards(ctx)
		return err
	}
	return watch.Whole(ctx, a.cluster, a.admin, a.logf)
}
