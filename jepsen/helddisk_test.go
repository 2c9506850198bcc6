//go:build linux && e2e

package jepsen

import (
	"context"
	"encoding/binary"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/smalldisk"
	"github.com/ferrymq/ferrymq/transport/api"
)

// These tests fill real small disks of nodes with default settings. A large queue must stop only its own
// publishers, although the log and the acked bodies of all queues need the same space.

const (
	heldDisk    = 256 << 20
	heldBody    = 64 << 10
	diskful     = heldDisk / heldBody // messages
	heldAtLeast = diskful / 2         // a queue gets so many messages before it is held
	heldWindow  = 32                  // unconfirmed messages of a producer
)

// smallStage is a stage whose nodes have disks of their own.
type smallStage struct{ *stage }

// onDisks runs a test with a node for each size.
func onDisks(t *testing.T, sizes []int64, test func(smallStage)) {
	if !smalldisk.Enter(t) {
		return
	}
	test(smallStage{start(t, nodes.Options{Nodes: len(sizes), Data: func(string) string {
		disk := smalldisk.Mount(t, sizes[0])
		sizes = sizes[1:]
		return filepath.Join(disk, "data")
	}})})
}

func (s smallStage) create(settings client.QueueSettings, queues ...string) {
	for _, queue := range queues {
		require.NoError(s.t, s.admin.CreateQueue(s.ctx, queue, settings))
	}
}

// connect returns a connection that waits as long as a queue is held.
func (s smallStage) connect(node int, opts ...client.Option) *client.Conn {
	return s.dial(s.cluster.URL(node), append(opts, client.WithFollowLeader(false), client.WithRetryBusy(),
		client.WithRequestTimeout(stageMax), client.WithMaxInFlight(heldWindow, 2*heldWindow*heldBody))...)
}

// producer publishes numbered messages as fast as it can.
type producer struct {
	confirmed atomic.Int64
	refused   atomic.Bool
	stop      func()
}

func (s smallStage) produce(node int, queue string) *producer {
	p := new(producer)
	conn := s.connect(node, client.WithAnswerFunc(func(a client.Answer) {
		if a.Code == api.CodeBusy {
			p.refused.Store(true)
		}
	}))
	ctx, cancel := context.WithCancel(s.ctx)
	ended := make(chan struct{})
	done := func(_ client.Receipt, err error) {
		if ctx.Err() == nil && assert.NoError(s.t, err) {
			p.confirmed.Add(1)
		}
	}
	go func() {
		defer close(ended)
		for n := uint64(0); ctx.Err() == nil; n++ {
			body := make([]byte, heldBody)
			binary.BigEndian.PutUint64(body, n)
			if err := conn.PublishAsync(ctx, queue, client.Message{Body: body}, done); err != nil {
				done(client.Receipt{}, err)
				return
			}
		}
	}()
	p.stop = func() {
		cancel()
		<-ended
		_ = conn.Close() // its last messages are not confirmed
	}
	s.t.Cleanup(p.stop)
	return p
}

// awaitStill waits until a counter has stood still for so long that the nodes have freed what they can.
func (s smallStage) awaitStill(count *atomic.Int64) (n int64) {
	since := time.Now()
	s.await(func() bool {
		if now := count.Load(); now != n || n == 0 {
			n, since = now, time.Now()
		}
		return time.Since(since) > 2*time.Second
	}, "a standstill")
	return n
}

// awaitHeld waits until a producer has stored at least so many messages and is refused, and returns their number.
func (s smallStage) awaitHeld(p *producer, least int64) int64 {
	s.t.Helper()
	s.awaitCount(&p.confirmed, least)
	s.await(p.refused.Load, "a refusal")
	n := s.awaitStill(&p.confirmed)
	s.t.Logf("held at %d MiB", n*heldBody>>20)
	return n
}

func (s smallStage) awaitCount(count *atomic.Int64, n int64) {
	s.t.Helper()
	defer func(began time.Time) { s.t.Logf("%d of %d messages after %v", count.Load(), n, time.Since(began)) }(time.Now())
	s.await(func() bool { return count.Load() >= n }, "messages")
}

// work consumes a queue, and counts its messages. It publishes each one to the next queues before it acks.
func (s smallStage) work(queue string, next ...string) *atomic.Int64 {
	conn, handled := s.connect(0), new(atomic.Int64)
	_, err := conn.Consume(s.ctx, queue, func(ctx context.Context, d *client.Delivery) error {
		for _, to := range next {
			if _, err := conn.Publish(ctx, to, client.Message{Body: d.Body}); err != nil {
				return err
			}
		}
		handled.Add(1)
		return nil
	}, client.WithConcurrency(8), client.WithPrefetch(heldWindow))
	require.NoError(s.t, err)
	return handled
}

var alarmLine = regexp.MustCompile(`.*(disk alarm|alarm of a shard|low_on_disk\W+true).*`)

// requireNoAlarm reads the logs, which also have the alarms of a moment, and the transfers for disk space.
func (s smallStage) requireNoAlarm() {
	s.t.Helper()
	for _, n := range s.cluster.Nodes() {
		log, err := os.ReadFile(n.Log)
		require.NoError(s.t, err)
		require.Empty(s.t, few(alarmLine.FindAllString(string(log), -1)), n.Name)
	}
}

// awaitAlarm waits until the shard main has the disk alarm, which refuses even an empty queue.
func (s smallStage) awaitAlarm(emptyQueue string) {
	s.t.Helper()
	conn := s.dial(s.cluster.URL(0), client.WithoutRetryBusy())
	s.await(func() bool {
		info, err := conn.Cluster(s.ctx)
		return err == nil && slices.Contains(info.Groups[0].Alarms, "disk")
	}, "the disk alarm")
	_, err := conn.Publish(s.ctx, emptyQueue, client.Message{})
	require.ErrorIs(s.t, err, client.ErrDisk)
	status, _ := s.ferryOutput("cluster", "status", "--url", s.cluster.URL(0)) // its exit code reports the alarm
	require.Contains(s.t, string(status), "--disk-low")
}

func TestOthersFlowBesideAForgottenQueue(t *testing.T) {
	for name, settings := range map[string]client.QueueSettings{"disk": {}, "memory": {Durability: client.DurabilityMemory}} {
		t.Run(name, func(t *testing.T) {
			onDisks(t, []int64{heldDisk}, func(s smallStage) {
				s.create(settings, "forgotten", "orders")
				s.awaitHeld(s.produce(0, "forgotten"), diskful/3) // a second shard leaves room to main
				orders := s.work("orders")
				s.produce(0, "orders")
				s.awaitCount(orders, 2*diskful)
				s.requireNoAlarm()
			})
		})
	}
}

func TestFullPipelineDrainsWhileItsProducersStay(t *testing.T) {
	onDisks(t, []int64{heldDisk}, func(s smallStage) {
		s.create(client.QueueSettings{}, "payment", "shipping")
		stored := s.awaitHeld(s.produce(0, "payment"), heldAtLeast)
		s.work("payment", "shipping")
		s.awaitCount(s.work("shipping"), 2*stored)
		s.requireNoAlarm()
	})
}

// The two queues share their files, so only rewriting them frees space.
func TestTwoLargeQueuesInARowDrain(t *testing.T) {
	onDisks(t, []int64{heldDisk}, func(s smallStage) {
		s.create(client.QueueSettings{}, "payment", "shipping", "mail")
		first, second := s.produce(0, "payment"), s.produce(0, "shipping")
		unpaid, paid := s.awaitHeld(first, 1), s.awaitHeld(second, 1)
		s.awaitCount(s.work("payment", "shipping"), unpaid)
		s.work("shipping", "mail")
		s.awaitCount(s.work("mail"), unpaid+paid)
		s.requireNoAlarm()
	})
}

func TestWorkerThatFeedsItsHeldQueueGoesOn(t *testing.T) {
	onDisks(t, []int64{heldDisk}, func(s smallStage) {
		s.create(client.QueueSettings{}, "tasks")
		stored := s.awaitHeld(s.produce(0, "tasks"), heldAtLeast)
		s.awaitCount(s.work("tasks", "tasks"), 2*stored)
		s.requireNoAlarm()
	})
}

// The leader has ample room. It holds the queue for its followers, to one of which the clients are connected.
func TestQueueHeldForSmallerFollowersKeepsItsOrderThroughAFailover(t *testing.T) {
	onDisks(t, []int64{4 * heldDisk, heldDisk, heldDisk}, func(s smallStage) {
		large := s.cluster.Nodes()[0]
		s.await(func() bool {
			return s.admin.TransferShardLeader(s.ctx, api.MainShard, large.Name) == nil && s.leader() == large
		}, "the large node to lead")
		s.create(client.QueueSettings{}, "payment", "orders")
		stored := s.awaitHeld(s.produce(1, "payment"), heldAtLeast)
		orders, shop := s.work("orders"), s.produce(2, "orders")
		s.awaitCount(orders, diskful/4)
		s.kill(large)
		s.awaitCount(orders, orders.Load()+diskful/4)
		shop.stop()

		var next atomic.Int64
		_, err := s.connect(2).Consume(s.ctx, "payment", func(_ context.Context, d *client.Delivery) error {
			if n := int64(binary.BigEndian.Uint64(d.Body)); s.ctx.Err() == nil {
				assert.Equal(t, next.Swap(n+1), n)
			}
			return nil
		}, client.WithConcurrency(1))
		require.NoError(t, err)
		s.awaitCount(&next, stored+diskful/4)
		s.requireNoAlarm()
	})
}

func TestOtherFilesOnTheDiskOfTheLeaderStopNoPublisher(t *testing.T) {
	onDisks(t, []int64{heldDisk, heldDisk, heldDisk}, func(s smallStage) {
		s.create(client.QueueSettings{}, "jobs")
		full := s.leader()
		require.NoError(t, os.WriteFile(filepath.Join(full.Data, "logs"), make([]byte, heldDisk/2), 0o600))
		s.awaitCount(&s.produce(0, "jobs").confirmed, heldAtLeast)
		require.NotEqual(t, full.Name, s.leader().Name)
		s.await(func() bool {
			status, _ := s.ferryOutput("cluster", "status", "--url", s.cluster.URL(0)) // its exit code reports the node
			return strings.Contains(string(status), "other files")
		}, "the status to name the other files")
	})
}

func TestEqualDisksThatFillTogetherKeepTheirLeader(t *testing.T) {
	onDisks(t, []int64{heldDisk, heldDisk, heldDisk}, func(s smallStage) {
		s.create(client.QueueSettings{}, "forgotten", "orders")
		orders := s.work("orders")
		s.awaitHeld(s.produce(0, "forgotten"), heldAtLeast)
		s.produce(0, "orders")
		s.awaitCount(orders, diskful)
		s.requireNoAlarm()
		status, _ := s.ferryOutput("cluster", "status", "--url", s.cluster.URL(0)) // its exit code reports the hold
		require.NotContains(t, string(status), "other files")
	})
}

// Like an earlier release, a node without --disk-low keeps no reserve.
func TestNodeThatStartsWithAFullDiskHasTheAlarm(t *testing.T) {
	onDisks(t, []int64{heldDisk}, func(s smallStage) {
		restart := func(args ...string) {
			n := s.cluster.Nodes()[0]
			require.NoError(t, n.Stop(s.ctx))
			n.Use(s.cluster.Program, args)
			s.restart(n)
		}
		s.create(client.QueueSettings{}, "payment", "orders")
		restart("--disk-low", "0")
		const stored = diskful * 4 / 5
		for range stored {
			_, err := s.admin.Publish(s.ctx, "payment", client.Message{Body: make([]byte, heldBody)})
			require.NoError(t, err)
		}
		restart()
		s.awaitAlarm("orders")
		s.awaitCount(s.work("payment"), stored)
		s.awaitCount(&s.produce(0, "orders").confirmed, 1)
	})
}

func TestShardWhoseReserveAnotherTakesHasTheAlarm(t *testing.T) {
	onDisks(t, []int64{2 * heldDisk}, func(s smallStage) {
		s.create(client.QueueSettings{}, "forgotten", "orders")
		s.create(client.QueueSettings{Durability: client.DurabilityMemory}, "clicks", "views")
		s.awaitHeld(s.produce(0, "forgotten"), 2*heldAtLeast)
		s.requireNoAlarm()
		clicks := s.produce(0, "clicks")
		s.awaitHeld(clicks, 1)
		s.awaitAlarm("orders")
		s.requireServing("views")
		clicks.stop()
		s.work("clicks")
		s.awaitCount(&s.produce(0, "orders").confirmed, 1)
	})
}
