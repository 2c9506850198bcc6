package cluster

import (
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
)

// memoryLogMax is the limit of the log on the nodes of a memorySim, which have little memory.
const memoryLogMax = 8 << 20

// memorySim has three nodes whose main group keeps its log in memory, like a memory shard.
type memorySim struct {
	*queueSim
	disks map[string]*slowSnapshots
}

// slowSnapshots counts the snapshots of a node, and can hold them back.
type slowSnapshots struct {
	raft.SnapshotStore
	created atomic.Int64
	held    atomic.Bool
}

func (s *slowSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	for s.held.Load() {
		time.Sleep(10 * time.Millisecond)
	}
	s.created.Add(1)
	return s.SnapshotStore.Create(v, index, term, c, at, t)
}

func withMemoryLogs(t *testing.T, test func(t *testing.T, m *memorySim, leader *host)) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		m := &memorySim{disks: map[string]*slowSnapshots{"a": {}, "b": {}, "c": {}}}
		var l *host
		m.queueSim, l = newQueueSim(t, 0, func(name string, o *NodeOptions) {
			o.Group.Budget = budget.New(budget.Options{Memory: 8 * memoryLogMax})
			o.Group.FreeDisk = func() FreeDisk { return FreeDisk{BeforeAlarm: 1 << 40, BeforeFull: 1 << 40} }
			open := o.OpenStores
			o.OpenStores = func(q StoreRequest, fatal func(error)) (GroupStores, error) {
				real, err := store.Open(store.Options{Dir: filepath.Join(dir, name), LogStore: store.LogStoreMemory, ServerID: q.ServerID, Logger: testLogger()})
				require.NoError(t, err)
				stores, err := open(q, fatal)
				m.disks[name].SnapshotStore = stores.Snapshots
				stores.Log, stores.LogBytes, stores.Snapshots, stores.Close = real.Log(), real.LogBytes, m.disks[name], real.Close
				return stores, err
			}
		})
		defer m.close()
		defer m.hold(false, m.others(nil)...)
		time.Sleep(10 * time.Second)
		test(t, m, l)
	})
}

func (m *memorySim) hold(on bool, hosts ...*host) {
	for _, h := range hosts {
		m.disks[h.name].held.Store(on)
	}
}

// snapshotsDuring returns how many snapshots each node begins while f runs and for a time afterwards.
func (m *memorySim) snapshotsDuring(wait time.Duration, f func()) (counts []int64) {
	for _, d := range m.disks {
		d.created.Store(0)
	}
	f()
	time.Sleep(wait)
	for _, name := range m.names() {
		counts = append(counts, m.disks[name].created.Load())
	}
	return counts
}

// fill appends entries of 64 KiB that leave nothing in the state.
func (m *memorySim) fill(bytes int) {
	for range bytes >> 16 {
		x := &command.Publish{Queue: "q", Count: 1, Records: append([]byte{0xc5, 0xff, 0xff}, make([]byte, 0xffff)...)} // of no session
		_, err := m.leader().Group(0).Propose(command.Append(nil, x), 1)()
		require.NoError(m.t, err)
		time.Sleep(time.Millisecond)
	}
}

func logBytes(h *host) int64 { return h.Group(0).opts.Stores.LogBytes() }

func shortageOf(h *host) budget.Shortage { return h.Group(0).opts.Budget.Shortage(0) }

func TestMemoryShardSavesChangesWithinSeconds(t *testing.T) {
	withMemoryLogs(t, func(t *testing.T, m *memorySim, l *host) {
		none, one := []int64{0, 0, 0}, []int64{1, 1, 1}
		require.Equal(t, none, m.snapshotsDuring(time.Minute, func() {
			_, err := l.Group(0).Propose(nil, 0)()
			require.NoError(t, err)
		}), "an idle shard, whose clocks advance")
		require.Equal(t, none, m.snapshotsDuring(4*time.Second, func() { m.publish(10) }))
		require.Equal(t, one, m.snapshotsDuring(1500*time.Millisecond, func() { m.publish(10) }), "later changes do not delay it")
		require.Equal(t, none, m.snapshotsDuring(10*time.Second, func() {}))
		require.Equal(t, one, m.snapshotsDuring(time.Second, func() {
			m.run(func(h command.OpHeader) command.Command { return &command.QueueCreate{OpHeader: h, Queue: "other"} })
		}))
		require.Equal(t, one, m.snapshotsDuring(time.Second, func() {
			own := l.Group(0).servers()[0]
			require.NoError(t, l.Group(0).raft.AddVoter(own.ID, own.Address, 0, 0).Error())
		}), "an entry with the members")
	})
}

func TestChangeDuringASlowSnapshotGetsTheNextOne(t *testing.T) {
	withMemoryLogs(t, func(t *testing.T, m *memorySim, l *host) {
		m.hold(true, l)
		for range 2 {
			m.publish(10)
			time.Sleep(6 * time.Second)
		}
		m.hold(false, l)
		time.Sleep(time.Second)
		metas, err := l.snaps.List()
		require.NoError(t, err)
		require.Equal(t, l.Group(0).raft.LastIndex(), metas[0].Index)
	})
}

func TestLogInMemoryStaysSmall(t *testing.T) {
	withMemoryLogs(t, func(t *testing.T, m *memorySim, l *host) {
		counts := m.snapshotsDuring(0, func() {
			for range 24 {
				m.fill(1 << 20)
				for _, h := range m.others(nil) {
					require.Zero(t, shortageOf(h))
					require.Less(t, logBytes(h), int64(memoryLogMax*3/2))
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
		require.InDelta(t, 12, counts[0], 1, "one for each quarter of the limit")
		require.Greater(t, logBytes(l), int64(memoryLogMax/2), "for followers that stand still")
		time.Sleep(10 * time.Second)
		for _, h := range m.others(nil) {
			require.InDelta(t, memoryLogMax/8, logBytes(h), 1<<17)
		}
	})
}

func TestFollowerThatStandsStillNeedsNoSnapshot(t *testing.T) {
	withMemoryLogs(t, func(t *testing.T, m *memorySim, l *host) {
		slow := m.others(l)[0]
		missed := slow.Group(0).raft.LastIndex() + 1
		m.cutOff(slow)
		m.fill(6 << 20)
		time.Sleep(500 * time.Millisecond)
		first, err := l.Group(0).opts.Stores.Log.FirstIndex()
		require.NoError(t, err)
		require.Less(t, first, missed)
		m.reconnect(slow)
	})
}

func TestSlowSnapshotsSlowDownAndThenRefusePublishes(t *testing.T) {
	withMemoryLogs(t, func(t *testing.T, m *memorySim, l *host) {
		m.hold(true, l)
		began := time.Now()
		m.fill(memoryLogMax / 2)
		require.Less(t, time.Since(began), 200*time.Millisecond)
		require.Zero(t, shortageOf(l))
		m.fill(memoryLogMax / 8 * 3)
		require.Greater(t, time.Since(began), 1900*time.Millisecond)
		require.Equal(t, budget.Snapshots, shortageOf(l))
		m.hold(false, l)
		time.Sleep(100 * time.Millisecond)
		require.Zero(t, shortageOf(l))
	})
}

func TestFollowerWithSlowSnapshotsFallsBehindUnlessItIsNeeded(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	withMemoryLogs(t, func(t *testing.T, m *memorySim, l *host) {
		x, y := m.others(l)[0], m.others(l)[1]
		m.hold(true, x)
		m.fill(3 * memoryLogMax)
		time.Sleep(2 * time.Second)
		require.Zero(t, shortageOf(l))
		require.Less(t, logBytes(x), int64(2*memoryLogMax))

		m.hold(true, y)
		m.fill(memoryLogMax)
		time.Sleep(2 * time.Second)
		require.Equal(t, budget.Snapshots, shortageOf(l))
		m.publish(10) // stands for acks, which still get a majority

		m.hold(false, x, y)
		m.await(time.Minute, "all follow again", func() bool {
			return shortageOf(l) == 0 && x.Group(0).fsm.applied.get() == l.Group(0).fsm.applied.get()
		})
	})
}

// crowd adds a large and a small replica to a budget. use says what their messages take together.
func crowd(b *budget.Budget) (use func(messages int64)) {
	large, small := b.NewShare(1, false, budget.Sizes{}), b.NewShare(2, false, budget.Sizes{})
	large.Join()
	small.Join()
	return func(messages int64) {
		alarm, _ := budget.BacklogAlarm(b.Memory / budget.MessagesPart)
		most := min(messages, alarm)
		large.Update(budget.Usage{Messages: most, FreeDisk: 1 << 40})
		small.Update(budget.Usage{Messages: messages - most, FreeDisk: 1 << 40})
	}
}

func TestLeaderRefusesPublishesForTheMemoryOfAnyNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, l := newQueueSim(t, 100, func(_ string, o *NodeOptions) {
			o.Group.Budget = budget.New(budget.Options{Memory: 1 << 30})
			o.Group.FreeDisk = func() FreeDisk { return FreeDisk{BeforeAlarm: 1 << 40, BeforeFull: 1 << 40} }
		})
		defer b.close()
		crowded := b.others(l)[0].Group(0).opts.Budget
		other := crowd(crowded)
		for _, step := range []struct {
			messages int64
			want     budget.Shortage
		}{{576 << 20, 0}, {720 << 20, budget.Backlog}, {576 << 20, 0}} {
			other(step.messages)
			time.Sleep(2 * diskPollMax)
			require.Equal(t, step.want, shortageOf(l), step.messages)
		}
		b.stop(b.others(l)[0])
		require.Nil(t, crowded.Of(0))
	})
}

// Publishes fill a small node within a second, so its leader must not hear of it a second later.
func TestLeaderSoonHearsThatASmallNodeIsShortOfMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, l := newQueueSim(t, 100, func(_ string, o *NodeOptions) {
			o.Group.Budget = budget.New(budget.Options{Memory: 96 << 20})
			o.Group.FreeDisk = func() FreeDisk { return FreeDisk{BeforeAlarm: 1 << 40, BeforeFull: 1 << 40} }
		})
		defer b.close()
		other := crowd(b.others(l)[0].Group(0).opts.Budget)
		for idle := 2 * diskPollMax; idle < 3*diskPollMax; idle += diskPollMax / 7 {
			other(0)
			time.Sleep(idle)
			require.Zero(t, shortageOf(l))
			other(68 << 20)
			time.Sleep(diskPollMax / 5)
			require.Equal(t, budget.Backlog, shortageOf(l), idle)
		}

		next := b.others(l)[1]
		require.NoError(t, l.Group(0).transferLeadership(t.Context(), []string{next.Name()}))
		b.await(time.Minute, "the next leader", func() bool { return next.Group(0).leading() != nil })
		time.Sleep(diskPollMin)
		require.Equal(t, budget.Backlog, shortageOf(next), "a new leader asks at once")
	})
}

func TestTheLeaderKnowsTheFullestHeapOfItsFollowers(t *testing.T) {
	withMemoryLogs(t, func(t *testing.T, m *memorySim, l *host) {
		for i, h := range m.others(l) {
			h.Group(0).opts.Budget.NoteHeap(budget.Heap{Live: int64(20+10*i) << 20, Limit: 64 << 20}) // the alarm begins at 48 MiB
		}
		time.Sleep(2 * diskPollMax)
		forQueues := 2 * l.Group(0).space.share.Usage().Queues
		require.InDelta(t, 18<<20-forQueues, l.Group(0).space.verdict.Load().leastHeap, 1<<10)
	})
}
