//go:build linux && e2e

package jepsen

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/jepsen/ferryfs"
)

// These tests check the table of memory queues in docs/reference/semantics.md with real processes.

// snapshotWait is longer than a memory shard takes to get a message into a snapshot.
const snapshotWait = 6500 * time.Millisecond

// trackedQueue is a memory queue, and what its publisher was told.
type trackedQueue struct {
	*stage
	url string

	confirmed []string // bodies that the queue must have, in order
	safe      int      // so many of them are in snapshots
	sent      int
	index     uint64 // of the last message
	token     uint64 // of the last delivery
}

const memoryQueueName = "clicks"

func newTrackedQueue(s *stage, url string, voters int) *trackedQueue {
	q := &trackedQueue{stage: s, url: url}
	require.NoError(s.t, s.admin.CreateQueue(s.ctx, memoryQueueName, client.QueueSettings{Durability: client.DurabilityMemory}))
	q.awaitVoters(voters)
	return q
}

// connect returns a new connection, because a recovery ends the sessions of the old one.
func (q *trackedQueue) connect() (conn *client.Conn) {
	q.await(func() bool {
		var err error
		conn, err = client.Dial(q.ctx, q.url)
		return err == nil
	}, "a connection")
	return conn
}

func (q *trackedQueue) shard() (shard client.ShardInfo) {
	q.await(func() bool {
		l, err := q.admin.Shards(q.ctx)
		i := slices.IndexFunc(l.Shards, func(s client.ShardInfo) bool { return s.Durability == client.DurabilityMemory })
		if err == nil && i >= 0 {
			shard = l.Shards[i]
		}
		return shard.Leader != ""
	}, "a leader of the memory shard")
	return shard
}

// awaitVoters waits until all replicas vote. A crashed one is listed until its successor has joined, so
// each node must say so too.
func (q *trackedQueue) awaitVoters(n int) {
	q.await(func() bool { return len(q.shard().Voters) == n }, "the voters of the memory shard")
	if q.cluster.Cluster == nil {
		return
	}
	for _, node := range q.cluster.Nodes() {
		q.await(func() bool {
			r, err := http.Get("http://" + node.HTTP() + "/readyz?voter")
			return err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK
		}, "the votes of "+node.Name)
	}
}

func (s *stage) ferryOutput(args ...string) ([]byte, error) {
	path, err := ferryBinary()
	require.NoError(s.t, err)
	return exec.CommandContext(s.ctx, path, args...).Output()
}

// publish publishes messages, whose IDs must be above all earlier ones.
func (q *trackedQueue) publish(n int) {
	q.t.Helper()
	conn := q.connect()
	defer conn.Close()
	var batch []client.Message
	for range n {
		q.sent++
		batch = append(batch, client.Message{Body: []byte(strconv.Itoa(q.sent))})
	}
	results, err := conn.PublishBatch(q.ctx, memoryQueueName, batch)
	require.NoError(q.t, err)
	before := q.index
	for i, r := range results {
		require.NoError(q.t, r.Err)
		require.Greater(q.t, r.ID.Index, before)
		q.confirmed, q.index = append(q.confirmed, string(batch[i].Body)), r.ID.Index
	}
}

// lease takes a message and gives it back. Its token must be above all earlier ones.
func (q *trackedQueue) lease() {
	q.t.Helper()
	conn := q.connect()
	defer conn.Close()
	const queue = memoryQueueName + "-tokens"
	_, err := conn.CreateQueueIfMissing(q.ctx, queue, client.QueueSettings{Durability: client.DurabilityMemory})
	require.NoError(q.t, err)
	_, err = conn.Publish(q.ctx, queue, client.Message{})
	require.NoError(q.t, err)
	for d, err := range conn.Messages(q.ctx, queue) {
		require.NoError(q.t, err)
		require.Greater(q.t, d.Token, q.token)
		q.token = d.Token
		require.NoError(q.t, d.Ack(q.ctx))
		break
	}
}

func (q *trackedQueue) awaitSnapshots() {
	time.Sleep(snapshotWait)
	q.safe = len(q.confirmed)
}

func (q *trackedQueue) bodies() (all []string) {
	conn := q.connect()
	defer conn.Close()
	q.await(func() bool {
		all = nil
		for m, err := range conn.BrowseMessages(q.ctx, memoryQueueName, client.Filter{}) {
			require.NotErrorIs(q.t, err, client.ErrNotFound)
			if err != nil {
				return false
			}
			require.NoError(q.t, m.Err)
			all = append(all, string(m.Message.Body))
		}
		return true
	}, "the messages of the memory queue")
	return all
}

func (q *trackedQueue) requireNothingLost() {
	q.t.Helper()
	require.Equal(q.t, q.confirmed, q.bodies())
}

// requireOnlyTheLastLost accepts the loss of the newest messages that were in no snapshot.
func (q *trackedQueue) requireOnlyTheLastLost() {
	q.t.Helper()
	left := q.bodies()
	require.GreaterOrEqual(q.t, len(left), q.safe)
	require.LessOrEqual(q.t, len(left), len(q.confirmed))
	require.Equal(q.t, q.confirmed[:len(left)], left)
	q.confirmed, q.safe = left, len(left)
	q.publish(5)
	q.lease()
}

func (q *trackedQueue) startAgain(some ...*nodes.Node) {
	for _, n := range some {
		require.NoError(q.t, n.Start())
	}
	require.NoError(q.t, q.cluster.Ready(q.ctx))
	q.awaitVoters(len(q.cluster.Nodes()))
}

// diagnosis is the part of the report of `ferry doctor` that these tests read.
type diagnosis struct {
	Verdict  string
	Findings []struct{ Kind, File, Shard, Meaning, Advice string }
}

// requireDiagnosis runs `ferry doctor`. It ignores files that are only left over.
func (s *stage) requireDiagnosis(data, verdict string, findings ...string) (d diagnosis) {
	s.t.Helper()
	out, _ := s.ferryOutput("doctor", "--data", data, "-o", "json")
	require.NoError(s.t, json.Unmarshal(out, &d))
	var found []string
	for _, f := range d.Findings {
		if !slices.Contains([]string{"unused", "incomplete", "torn_log", "disk"}, f.Kind) {
			found = append(found, f.Kind+" "+f.File)
		}
	}
	require.Equal(s.t, findings, found, "%s", out)
	require.Equal(s.t, verdict, d.Verdict, "%s", out)
	return d
}

func TestMemoryQueueOnThreeNodes(t *testing.T) {
	s := start(t, nodes.Options{})
	q, all := newTrackedQueue(s, s.cluster.URL(0), 3), s.cluster.Nodes()
	first := q.shard().Generation
	q.lease()

	t.Log("restarts in turn")
	for _, n := range all {
		q.publish(20)
		require.NoError(t, n.Stop(s.ctx))
		q.publish(20)
		q.startAgain(n)
	}
	q.requireNothingLost()

	t.Log("a clean stop of all")
	q.publish(20)
	require.NoError(t, s.cluster.Stop(s.ctx))
	s.requireDiagnosis(all[0].Data, "good")
	q.startAgain(all...)
	q.requireNothingLost()

	t.Log("each node crashes alone, the leader first")
	leader := slices.Index(all, s.cluster.Node(q.shard().Leader))
	for i := range all {
		n := all[(leader+i)%len(all)]
		q.publish(20)
		s.kill(n)
		s.requireDiagnosis(n.Data, "good", "crashed group-1")
		q.publish(20)
		q.startAgain(n)
	}
	q.requireNothingLost()
	require.Equal(t, first, q.shard().Generation)

	t.Log("two crash, and the third has everything")
	q.publish(20)
	q.awaitSnapshots()
	q.publish(20)
	s.kill(all[0], all[1])
	q.startAgain(all[0], all[1])
	q.requireOnlyTheLastLost()
	require.Greater(t, q.shard().Generation, first)

	t.Log("all crash")
	q.awaitSnapshots()
	q.publish(20)
	s.kill(all...)
	q.startAgain(all...)
	q.requireOnlyTheLastLost()
	for _, n := range all {
		s.await(func() bool {
			directories, _ := filepath.Glob(filepath.Join(n.Data, "group-*"))
			return len(directories) == 2
		}, "the deletion of the source on "+n.Name)
	}
}

func TestMemoryQueueAfterCrashesWhileANodeIsStopped(t *testing.T) {
	t.Parallel() // waits most of the time
	s := start(t, nodes.Options{})
	q, all := newTrackedQueue(s, s.cluster.URL(0), 3), s.cluster.Nodes()
	q.lease()
	q.publish(20)
	require.NoError(t, all[2].Stop(s.ctx))
	q.publish(20)
	q.awaitSnapshots()
	q.publish(20)
	s.kill(all[0], all[1])
	require.NoError(t, errors.Join(all[0].Start(), all[1].Start()))
	q.requireOnlyTheLastLost() // after 30 s without the third node

	q.awaitSnapshots()
	q.startAgain(all[2]) // with its log of the old generation
	q.requireNothingLost()
	q.publish(20)
	s.kill(all[1], all[2])
	q.startAgain(all[1], all[2])
	q.requireOnlyTheLastLost()
}

// faultyDisks returns a function for nodes.Options.Data, which gives each node its own file system.
func faultyDisks(t *testing.T) (data func(string) string, disks *[]*ferryfs.FS) {
	dir, disks := t.TempDir(), new([]*ferryfs.FS)
	return func(name string) string {
		o := ferryfs.Options{Backing: filepath.Join(dir, name+".backing"), Mountpoint: filepath.Join(dir, name)}
		require.NoError(t, errors.Join(os.Mkdir(o.Backing, 0o750), os.Mkdir(o.Mountpoint, 0o750)))
		disk, err := ferryfs.Mount(o)
		require.NoError(t, err, "FUSE needs root and /dev/fuse")
		t.Cleanup(func() { require.NoError(t, disk.Close()) })
		*disks = append(*disks, disk)
		return filepath.Join(o.Mountpoint, "data")
	}, disks
}

func TestMemoryQueueOnOneNode(t *testing.T) {
	t.Parallel()
	data, disks := faultyDisks(t)
	s := start(t, nodes.Options{Nodes: 1, Data: data, Args: []string{"--log-file-bytes", "1MiB"}})
	q, n, disk := newTrackedQueue(s, s.cluster.URL(0), 1), s.cluster.Nodes()[0], (*disks)[0]
	losePower := func() {
		_, err := disk.PowerLoss(ferryfs.Loss{})
		require.NoError(t, err)
		s.kill(n)
		disk.PowerOn()
	}
	q.lease()

	t.Log("a power loss after a clean stop")
	q.publish(20)
	require.NoError(t, n.Stop(s.ctx))
	losePower()
	s.requireDiagnosis(n.Data, "good")
	dump, err := s.ferryOutput("log", "dump", "--data", n.Data, "--shard", "memory")
	require.NoError(t, err)
	require.Contains(t, string(dump), `"queue":"clicks"`)
	q.startAgain(n)
	q.requireNothingLost()

	t.Log("a power loss does not bring the saved log back")
	q.awaitSnapshots()
	for tries, written := 0, int64(-1); written != disk.Counters().BytesWritten; tries++ { // the last snapshot may be late
		require.Less(t, tries, 4, "an idle shard writes nothing")
		written = disk.Counters().BytesWritten
		time.Sleep(snapshotWait)
	}
	q.publish(20)
	losePower()
	d := s.requireDiagnosis(n.Data, "good", "crashed group-1")
	require.Contains(t, d.Findings[0].Meaning, "only replica")
	_, err = s.ferryOutput("log", "dump", "--data", n.Data, "--shard", "memory")
	require.EqualError(t, err, "exit status 3")
	q.startAgain(n)
	q.requireOnlyTheLastLost()

	t.Log("a damaged saved log")
	q.publish(20)
	require.NoError(t, n.Stop(s.ctx))
	require.NoError(t, os.Truncate(filepath.Join(n.Data, "group-1", "memory", "log"), 100))
	s.requireDiagnosis(n.Data, "at_risk", "log group-1/memory/log")
	q.startAgain(n)
	q.requireOnlyTheLastLost()

	t.Log("a start that fails")
	require.NoError(t, n.Stop(s.ctx))
	path, err := ferryBinary()
	require.NoError(t, err)
	n.Use(path, []string{"--audit-log", filepath.Join(n.Data, "missing", "audit")})
	require.NoError(t, n.Start())
	require.Error(t, n.Process().Err())
	n.Use(path, nil)
	s.requireDiagnosis(n.Data, "good")
	q.startAgain(n)
	q.requireNothingLost()

	t.Log("a lost catalog")
	was := q.shard().Generation
	require.NoError(t, n.Stop(s.ctx))
	require.NoError(t, os.Remove(filepath.Join(n.Data, "catalog.json")))
	s.requireDiagnosis(n.Data, "repairs", "catalog catalog.json")
	q.startAgain(n)
	q.requireNothingLost()
	require.Equal(t, was, q.shard().Generation)
}

func TestMemoryQueueWithFerryDev(t *testing.T) {
	t.Parallel()
	path, err := ferryBinary()
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), stageMax)
	defer cancel()
	s, data := &stage{t: t, ctx: ctx}, t.TempDir()
	run := func() (*nodes.Process, string) {
		log := filepath.Join(t.TempDir(), "log")
		p, err := nodes.StartProcess("", path, []string{"dev", "--port", "0", "--data", data}, log)
		require.NoError(t, err)
		t.Cleanup(func() { _ = p.Kill() })
		var url []byte
		s.await(func() bool {
			text, _ := os.ReadFile(log)
			require.True(t, p.Running(), "%s", text)
			url = regexp.MustCompile(`ferry://\S+\n`).Find(text)
			return url != nil
		}, "the URL")
		s.admin = s.dial(string(bytes.TrimSpace(url)))
		return p, string(bytes.TrimSpace(url))
	}
	p, url := run()
	q := newTrackedQueue(s, url, 3)
	q.lease()
	q.publish(20)
	require.NoError(t, p.Stop(ctx))
	p, q.url = run()
	q.requireNothingLost()
	q.awaitSnapshots()
	q.publish(20)
	require.NoError(t, p.Kill())
	_, q.url = run()
	q.requireOnlyTheLastLost()
}

func TestMemoryQueueConfirmsWithoutAnFsync(t *testing.T) {
	data, disks := faultyDisks(t)
	s := start(t, nodes.Options{Data: data, Args: []string{"--log-file-bytes", "1MiB"}})
	newTrackedQueue(s, s.cluster.URL(0), 3)
	const fsync = 200 * time.Millisecond
	for _, disk := range *disks {
		require.NoError(t, disk.Arm(ferryfs.SlowSync, ferryfs.Arming{Delay: fsync}))
		defer disk.Calm()
	}
	var took []time.Duration
	for end := time.Now().Add(9 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) { // through a snapshot
		began := time.Now()
		_, err := s.admin.Publish(s.ctx, memoryQueueName, client.Message{Body: make([]byte, 1024)})
		require.NoError(t, err)
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	t.Logf("%d confirms: median %v, 99 %% %v, slowest %v", len(took), took[len(took)/2], took[len(took)*99/100], took[len(took)-1])
	for _, disk := range *disks {
		require.Positive(t, disk.Counters().Bites[ferryfs.SlowSync])
	}
	require.Less(t, took[len(took)/2], 5*time.Millisecond)
	require.Less(t, took[len(took)*99/100], fsync/2)
}

// fillUntil publishes batches until a shard has an alarm, and returns the refusal of the next message.
// Once the queue is held, each batch goes to a new queue like it, because only the alarm refuses an empty one.
func (s *stage) fillUntil(queue, alarm string, batch func() []client.Message) error {
	conn := s.dial(s.cluster.URL(0))
	info, err := conn.Queue(s.ctx, queue)
	require.NoError(s.t, err)
	for i, held := 0, false; ; i++ {
		if held {
			queue = "small-" + strconv.Itoa(i)
			require.NoError(s.t, conn.CreateQueue(s.ctx, queue, client.QueueSettings{Durability: info.Settings.Durability}))
		}
		ctx, cancel := context.WithTimeout(s.ctx, 3*time.Second)
		results, err := conn.PublishBatch(ctx, queue, batch())
		cancel()
		for _, r := range results {
			err = errors.Join(err, r.Err)
		}
		require.NoError(s.t, s.ctx.Err())
		if err == nil {
			continue
		}
		require.True(s.t, refusal(err), "%v", err)
		held = held || errors.Is(err, client.ErrDisk) || errors.Is(err, client.ErrMemory)
		if why, _ := conn.Explain(s.ctx, queue); errors.Is(err, client.ErrBusy) &&
			slices.ContainsFunc(why.Reasons, func(r client.Reasoned) bool { return r.Kind == alarm }) {
			return err
		}
	}
}

// requireServing moves messages through a queue without a refusal.
func (s *stage) requireServing(queue string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
	defer cancel()
	const messages = 50
	for range messages {
		_, err := s.admin.Publish(ctx, queue, client.Message{Body: make([]byte, 1024)})
		require.NoError(s.t, err)
	}
	acked := 0
	for d, err := range s.admin.Messages(ctx, queue) {
		require.NoError(s.t, err)
		require.NoError(s.t, d.Ack(ctx))
		if acked++; acked == messages {
			break
		}
	}
}

// The node with little memory leads no shard. The leader of the large one refuses publishes for it.
func TestShardThatFillsTheMemoryOfAFollowerIsRefusedAlone(t *testing.T) {
	s := start(t, nodes.Options{Args: []string{"--trace-events", "0"}, ArgsOf: func(i int) []string {
		return []string{"--memory-limit", []string{"1GiB", "1GiB", "192MiB"}[i]} // a follower lags, so up to 25 MB more get in
	}})
	q, small := newTrackedQueue(s, s.cluster.URL(0), 3), s.cluster.Nodes()[2]
	if q.shard().Leader == small.Name {
		require.NoError(t, s.admin.TransferShardLeader(s.ctx, q.shard().Name, s.cluster.Nodes()[0].Name))
	}
	require.NoError(t, s.admin.CreateQueue(s.ctx, "on-disk", client.QueueSettings{}))
	groups := 0
	err := s.fillUntil(memoryQueueName, "backlog", func() []client.Message {
		batch := make([]client.Message, 1000)
		for i := range batch { // a message group takes more memory than its messages, so that few are enough
			groups++
			batch[i].GroupKey = strconv.Itoa(groups)
		}
		return batch
	})
	require.ErrorIs(t, err, client.ErrMemory)
	require.ErrorContains(t, err, "a node that this shard shares with others")
	t.Logf("refused after %d messages", groups)
	s.requireServing("on-disk")
	_, err = s.admin.PurgeQueue(s.ctx, memoryQueueName)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute) // a purge frees the memory in steps
	defer cancel()
	_, err = s.admin.Publish(ctx, memoryQueueName, client.Message{})
	require.NoError(t, err)
	s.requireServing(memoryQueueName)
	require.True(t, small.Running())
}

func TestShardThatFillsTheDiskIsRefusedAlone(t *testing.T) {
	data, disks := faultyDisks(t)
	s := start(t, nodes.Options{Nodes: 1, Data: data, Args: []string{"--log-file-bytes", "1MiB", "--disk-low", "4MiB", "--memory-limit", "128MiB"}})
	newTrackedQueue(s, s.cluster.URL(0), 1)
	require.NoError(t, s.admin.CreateQueue(s.ctx, "on-disk", client.QueueSettings{}))
	require.NoError(t, (*disks)[0].Arm(ferryfs.NoSpace, ferryfs.Arming{Bytes: 200 << 20}))
	err := s.fillUntil("on-disk", "disk", func() []client.Message {
		return slices.Repeat([]client.Message{{Body: make([]byte, 64<<10)}}, 8)
	})
	require.ErrorIs(t, err, client.ErrDisk)
	s.requireServing(memoryQueueName)
	_, err = s.admin.PurgeQueue(s.ctx, "on-disk")
	require.NoError(t, err)
	s.requireServing("on-disk")
}
