//go:build e2e

package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/sys/diskspace"
	"github.com/ferrymq/ferrymq/internal/testkit/smalldisk"
	"github.com/ferrymq/ferrymq/internal/testkit/testlog"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/api"
)

// smallCluster has nodes with default settings, each on a disk of its own.
type smallCluster struct {
	*testing.T
	log    *slog.Logger
	needed neededNodes
	confs  []*config.Config
	nodes  []*Supervisor
	conn   *client.Conn
}

// neededNodes reads the log of a cluster. It has the nodes that wrote beyond their room for the majority.
type neededNodes struct{ sync.Map }

var neededLine = regexp.MustCompile(`because the majority needs it.* node=(\w+)`)

func (n *neededNodes) Write(line []byte) (int, error) {
	if m := neededLine.FindSubmatch(line); m != nil {
		n.Store(string(m[1]), true)
	}
	return len(line), nil
}

func newSmallCluster(t *testing.T, logStore string, mebibytes ...int64) *smallCluster {
	s := &smallCluster{T: t}
	s.log = slog.New(slog.NewTextHandler(io.MultiWriter(testlog.Writer(t), &s.needed), &slog.HandlerOptions{Level: slog.LevelWarn}))
	var gossip []string
	for i, size := range mebibytes {
		c := nodeConfig(t, config.Default().Console)
		c.Node, c.Data = fmt.Sprint("n", i+1), filepath.Join(smalldisk.Mount(t, size<<20), "data")
		c.LogStore, c.BootstrapExpect = logStore, len(mebibytes)
		s.confs, gossip = append(s.confs, c), append(gossip, c.Gossip)
	}
	for _, c := range s.confs {
		c.Join = gossip
	}
	s.start()
	t.Cleanup(s.stop)
	s.awaitReady(true)
	require.NoError(t, s.conn.CreateQueue(t.Context(), "q", client.QueueSettings{}))
	return s
}

func (s *smallCluster) start() {
	var addrs []string
	for _, c := range s.confs {
		n, err := Supervise(c, s.log, "test")
		require.NoError(s, err)
		s.nodes, addrs = append(s.nodes, n), append(addrs, c.Listen)
	}
	s.awaitReady(false)
	var err error
	s.conn, err = client.Dial(s.Context(), "ferry://"+strings.Join(addrs, ","))
	require.NoError(s, err)
}

func (s *smallCluster) awaitReady(asVoter bool) {
	s.Helper()
	for _, n := range s.nodes {
		require.EventuallyWithT(s, func(t *assert.CollectT) { assert.NoError(t, n.Ready(asVoter)) }, 2*time.Minute, 50*time.Millisecond)
	}
}

// stop fails the test if a node has ended by itself.
func (s *smallCluster) stop() {
	_ = s.conn.Close()
	nodes := s.nodes
	s.nodes = nil
	for _, n := range nodes {
		n.Stop()
	}
	for _, n := range nodes {
		require.NoError(s, n.Wait())
	}
}

func (s *smallCluster) until(what string, cond func() bool) {
	s.Helper()
	require.Eventually(s, cond, 2*time.Minute, 50*time.Millisecond, what)
}

// publish returns how many messages were confirmed within a second, and why the others were not.
func (s *smallCluster) publish(queue string, count int) (confirmed int64, failed error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	results, failed := s.conn.PublishBatch(ctx, queue, slices.Repeat([]client.Message{{Body: make([]byte, 64<<10)}}, count))
	for _, r := range results {
		if r.Err == nil {
			confirmed++
		} else {
			failed = r.Err
		}
	}
	return confirmed, failed
}

// publishUntilAlarm returns the number of messages in the queue q. On a busy machine, some are stored but not
// confirmed in time. When q is held, empty queues take the rest of the room: only the alarm refuses those.
func (s *smallCluster) publishUntilAlarm() int64 {
	var confirmed int64
	s.until("the queue is held", func() bool {
		for {
			n, err := s.publish("q", 64)
			confirmed += n
			if err != nil {
				return errors.Is(err, client.ErrDisk)
			}
		}
	})
	var alarm atomic.Bool
	for round := 0; !alarm.Load(); round++ {
		require.Less(s, round, 100, "no disk alarm")
		var publishers sync.WaitGroup
		for i := range 4 {
			queue := fmt.Sprint("small-", round, "-", i)
			require.NoError(s, s.conn.CreateQueue(s.Context(), queue, client.QueueSettings{}))
			publishers.Go(func() {
				ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
				defer cancel()
				if _, err := s.conn.Publish(ctx, queue, client.Message{Body: make([]byte, 1<<20)}); errors.Is(err, client.ErrDisk) {
					alarm.Store(true)
				}
			})
		}
		publishers.Wait()
	}
	info, err := s.conn.Queue(s.Context(), "q")
	require.NoError(s, err)
	require.GreaterOrEqual(s, int64(info.Ready), confirmed)
	return int64(info.Ready)
}

func (s *smallCluster) drain(stored int64) {
	var got atomic.Int64
	var seen sync.Map
	c, err := s.conn.Consume(s.Context(), "q", func(_ context.Context, d *client.Delivery) error {
		if _, again := seen.LoadOrStore(d.ID, true); !again {
			got.Add(1)
		}
		return nil
	})
	require.NoError(s, err)
	s.until("all messages are consumed", func() bool { return got.Load() >= stored })
	s.until("publishing works again", func() bool { _, err := s.publish("q", 1); return err == nil })
	require.NoError(s, c.Stop(s.Context()))
}

// The alarm comes in time. Then another program takes the rest of each disk, and the nodes start
// and are drained all the same.
func TestFullDiskIsDrained(t *testing.T) {
	for name, x := range map[string]struct {
		logStore string
		disks    []int64
	}{
		"one node":             {store.LogStoreWAL, []int64{300}},
		"one node with boltdb": {store.LogStoreBolt, []int64{300}},
		"smaller followers":    {store.LogStoreWAL, []int64{1000, 300, 300}},
		"paused follower":      {store.LogStoreWAL, []int64{1000, 300, 200}},
	} {
		t.Run(strings.ReplaceAll(name, " ", "_"), func(t *testing.T) {
			if !smalldisk.Enter(t) {
				return
			}
			s := newSmallCluster(t, x.logStore, x.disks...)
			s.until("n1 leads", func() bool {
				return len(x.disks) == 1 || s.conn.TransferShardLeader(t.Context(), api.MainShard, "n1") == nil
			})
			stored := s.publishUntilAlarm()
			require.Greater(t, stored, int64(500))
			s.stop()
			for i, c := range s.confs {
				free, total, err := diskspace.Of(c.Data)
				require.NoError(t, err)
				least := c.DiskLow.Of(total) / 2
				_, needed := s.needed.Load(c.Node)
				t.Logf("%s has %d MiB free, needed for the majority: %v", c.Node, free>>20, needed)
				if needed && x.disks[i] < x.disks[len(x.disks)/2] { // the alarm has waited for the larger disks
					least = 0
				}
				require.Greater(t, free, least, c.Node)
				smalldisk.Fill(t, filepath.Dir(c.Data))
			}
			s.start()
			s.drain(stored)
			s.awaitReady(true) // a follower that was behind is paused until now
		})
	}
}

// The follower's disk and its reserve for bodies are full. Its messages are consumed, and others have come.
func TestFullFollowerReplacesItsBacklog(t *testing.T) {
	if !smalldisk.Enter(t) {
		return
	}
	s := newSmallCluster(t, store.LogStoreWAL, 1500, 1500, 400)
	s.until("n1 leads", func() bool { return s.conn.TransferShardLeader(t.Context(), api.MainShard, "n1") == nil })
	publish := func(queue string, mebibytes int64) (confirmed int64) {
		s.until("the messages are confirmed", func() bool {
			n, _ := s.publish(queue, 64)
			confirmed += n
			return confirmed >= 16*mebibytes
		})
		return confirmed
	}
	stored := publish("q", 400)
	time.Sleep(5 * time.Second) // the paused follower trims its log
	s.nodes[2].Stop()
	require.NoError(t, s.nodes[2].Wait())
	require.NoError(t, s.conn.CreateQueue(t.Context(), "new", client.QueueSettings{}))
	publish("new", 50)
	s.drain(stored)
	data := s.confs[2].Data
	require.NoError(t, os.Remove(filepath.Join(data, "reserve/bodies")))
	smalldisk.Fill(t, filepath.Dir(data))

	n, err := Supervise(s.confs[2], s.log, "test")
	require.NoError(t, err)
	s.nodes[2] = n
	s.until("it has freed the space, and is healthy", func() bool {
		free, _, _ := diskspace.Of(data)
		return free > 100<<20 && n.Ready(true) == nil
	})
}

func TestShardsChangeOnAFullDisk(t *testing.T) {
	if !smalldisk.Enter(t) {
		return
	}
	s := newSmallCluster(t, store.LogStoreWAL, 300)
	disk := filepath.Dir(s.confs[0].Data)
	for _, shard := range []string{"one", "two"} {
		_, err := s.conn.CreateShard(t.Context(), shard, client.ShardSettings{Replicas: 1})
		require.NoError(t, err)
	}
	smalldisk.Fill(t, disk)
	_, err := s.conn.DeleteShard(t.Context(), "one")
	require.NoError(t, err)
	s.until("the replica is deleted", func() bool {
		id, ok, _ := meta(s.confs[0]).Inspect()
		return ok && len(id.Groups()) == 2
	})
	s.stop()

	// A backlog has taken all of the reserve that it can, and the start must repair the identity.
	for _, name := range []string{"reserve/bodies", "reserve/log", "reserve/snapshots", "identity.json.copy"} {
		require.NoError(t, os.Remove(filepath.Join(s.confs[0].Data, name)))
	}
	smalldisk.Fill(t, disk)
	n, err := Supervise(s.confs[0], s.log, "test")
	require.NoError(t, err)
	s.nodes = append(s.nodes, n)
}

func TestStatusNamesANodeThatIsLowOnDiskAfterItHasHandedOver(t *testing.T) {
	if !smalldisk.Enter(t) {
		return
	}
	s := newSmallCluster(t, store.LogStoreWAL, 200, 300, 300)
	awaitLow := func(want ...string) {
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			c, err := health.Read(s.Context(), s.conn, false)
			require.NoError(t, err)
			var low []string
			for _, w := range c.Warnings {
				if w.Kind == warningLowOnDisk {
					low = append(low, w.Node)
				}
			}
			assert.Equal(t, want, low)
			assert.NotContains(t, low, c.Groups[0].Leader)
			assert.True(t, c.Healthy(), c.Problems())
		}, time.Minute, 50*time.Millisecond)
	}
	s.until("n1 leads", func() bool { return s.conn.TransferShardLeader(t.Context(), api.MainShard, "n1") == nil })
	free, low, err := DiskSpace(s.confs[0])()
	require.NoError(t, err)
	other := filepath.Join(filepath.Dir(s.confs[0].Data), "other")
	require.NoError(t, os.WriteFile(other, make([]byte, free-low-(24<<20)), 0o600))
	awaitLow("n1")
	s.awaitReady(true)

	require.NoError(t, os.Remove(other))
	awaitLow()
}
