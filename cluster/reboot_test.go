package cluster

import (
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/clock"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// rebootSim is a cluster whose machines can be rebooted, and which has a message that is delayed for a year.
type rebootSim struct {
	*nodeSim
	booted map[string]time.Time
	wrong  func(name string) time.Duration // the error of a wall clock
}

func newRebootSim(t *testing.T, names ...string) *rebootSim {
	s := &rebootSim{booted: map[string]time.Time{}, wrong: func(string) time.Duration { return 0 }}
	for _, name := range names {
		s.booted[name] = time.Now()
	}
	s.nodeSim = newNodeSim(t, func(name string, o *NodeOptions) {
		booted, wrong := s.booted[name], s.wrong
		o.Expect = len(names)
		o.Uptime = Uptime{Boot: booted.String(), Now: func() time.Duration { return time.Since(booted) }}
		o.WallSkew = func() time.Duration { return wrong(name) }
	})
	s.formed(names...)
	eventually(t, "the newest version", func() bool { return s.atVersion(command.VersionCurrent) })
	r := s.inSession(mainGroup, func(h command.OpHeader) command.Command { return &command.QueueCreate{OpHeader: h, Queue: "q"} })
	require.Equal(t, api.CodeOK, r.Code, r.Detail)
	delayed, err := record.Append(nil, &record.Message{DelayMillis: uint64((365 * 24 * time.Hour).Milliseconds())})
	require.NoError(t, err)
	r = s.inSession(mainGroup, func(h command.OpHeader) command.Command {
		return &command.Publish{OpHeader: h, Queue: "q", Count: 1, Records: wire.AppendBytes(nil, delayed)}
	})
	require.Equal(t, api.CodeOK, r.Code, r.Detail)
	return s
}

// clock returns the clocks of a new entry.
func (s *rebootSim) clock() (at command.Clock) {
	s.t.Helper()
	var l *Group
	s.await(time.Minute, "a leader stamps an entry", func() bool {
		return slices.ContainsFunc(s.others(nil), func(h *host) bool {
			l = h.Group(mainGroup)
			_, err := l.Propose(nil, 0)()
			return err == nil
		})
	})
	l.View(func(v fsm.View) { at = v.Clock() })
	return at
}

// powerOff stops all nodes for some time, and reboots the named machines.
func (s *rebootSim) powerOff(d time.Duration, rebooted ...string) {
	s.crash(s.others(nil)...)
	time.Sleep(d)
	for _, name := range rebooted {
		s.booted[name] = time.Now()
	}
}

func TestDelaysCountTheTimeOfAReboot(t *testing.T) {
	const day = 24 * time.Hour
	one, three := []string{"a"}, []string{"a", "b", "c"}
	all := func(d time.Duration) func(string, time.Duration) time.Duration {
		return func(string, time.Duration) time.Duration { return d }
	}
	each := func(m map[string]time.Duration, until time.Duration) func(string, time.Duration) time.Duration {
		return func(name string, up time.Duration) time.Duration {
			if up > until {
				return 0
			}
			return m[name]
		}
	}
	apart := map[string]time.Duration{"a": time.Hour, "b": 2 * time.Hour}
	for _, c := range []struct {
		name         string
		nodes        []string
		off          time.Duration
		wrong        func(name string, up time.Duration) time.Duration
		kept, absent string // nodes that were not rebooted, or do not return
		counted      bool
	}{
		{name: "a single node", nodes: one, off: time.Hour, wrong: all(0), counted: true},
		{name: "three nodes", nodes: three, off: 6 * day, wrong: all(0), counted: true},
		{name: "two of three return", nodes: three, off: time.Hour, wrong: all(0), absent: "c", counted: true},
		{name: "one clock is ahead", nodes: three, off: time.Hour, wrong: each(map[string]time.Duration{"a": day}, day), counted: true},
		{name: "one clock is behind", nodes: three, off: time.Hour, wrong: each(map[string]time.Duration{"b": -time.Minute}, day), counted: true},
		{name: "the clocks are set after some seconds", nodes: three, off: time.Hour, wrong: each(apart, 8*time.Second), counted: true},
		{name: "a voter knows better than two dates", nodes: three, off: time.Hour, kept: "c", counted: true,
			wrong: each(map[string]time.Duration{"a": day, "b": day}, day)},
		{name: "no two clocks agree", nodes: three, off: time.Hour, wrong: each(apart, day)},
		{name: "the clocks agree after messages were published", nodes: three, off: time.Hour, wrong: each(apart, 25*time.Second)},
		{name: "the date is in the past", nodes: one, off: time.Hour, wrong: all(-day)},
		{name: "more than seven days", nodes: three, off: 8 * day, wrong: all(0)},
	} {
		t.Run(c.name, func(t *testing.T) {
			for range len(c.nodes) { // any node may win the election
				synctest.Test(t, func(t *testing.T) {
					s := newRebootSim(t, c.nodes...)
					defer s.close()
					before, began := s.clock(), time.Now()
					time.Sleep(2 * time.Second)
					s.powerOff(c.off, slices.DeleteFunc(slices.Clone(c.nodes), func(name string) bool { return name == c.kept })...)
					on := time.Now()
					s.wrong = func(name string) time.Duration { return c.wrong(name, time.Since(on)) }
					for _, name := range c.nodes {
						if name != c.absent {
							s.start(s.hosts[name])
						}
					}
					first := s.clock()
					require.Less(t, first.LeaseMillis-before.LeaseMillis, int64(5000), "leases pause")
					time.Sleep(30 * time.Second)
					late := time.Since(began) - time.Duration(s.clock().SteadyMillis-before.SteadyMillis)*time.Millisecond
					if !c.counted {
						require.GreaterOrEqual(t, late, c.off)
						return
					}
					require.GreaterOrEqual(t, late, -time.Millisecond, "a delayed message is never early")
					require.Less(t, late, 3*time.Second)
				})
			}
		})
	}
}

// The first start after a reboot may end before there is a leader.
func TestRebootCountsOnceThroughFurtherRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRebootSim(t, "a", "b", "c")
		defer s.close()
		before, began := s.clock(), time.Now()
		s.powerOff(time.Hour, "a", "b", "c")
		s.start(s.hosts["a"])
		time.Sleep(5 * time.Second)
		for range 2 {
			s.powerOff(time.Minute)
			s.startAll(s.hostsOf("a", "b", "c")...)
			late := time.Since(began) - time.Duration(s.clock().SteadyMillis-before.SteadyMillis)*time.Millisecond
			require.InDelta(t, 0, late.Seconds(), 4)
			time.Sleep(2 * time.Second)
		}
	})
}

func TestCorrectedDateIsNoGap(t *testing.T) {
	const back, ahead = -48 * time.Hour, 365 * 24 * time.Hour
	type boot struct{ wrong, counted time.Duration } // after an hour without power
	for name, boots := range map[string][]boot{
		"two days back":      {{back, 0}, {0, 0}, {0, time.Hour}},
		"corrected in steps": {{back, 0}, {back, 0}, {back / 2, 0}, {0, 0}, {0, time.Hour}},
		"a year ahead":       {{ahead, 0}, {0, 0}, {0, time.Hour}, {back, 0}, {0, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, nodes := range [][]string{{"a"}, threeNodes} {
				synctest.Test(t, func(t *testing.T) {
					s := newRebootSim(t, nodes...)
					defer s.close()
					for i, b := range boots {
						before := s.clock()
						time.Sleep(2 * time.Second)
						for _, h := range s.hosts { // so that the log does not show the earlier date
							require.NoError(t, h.Group(mainGroup).Snapshot())
						}
						s.powerOff(time.Hour, nodes...)
						s.wrong = func(string) time.Duration { return b.wrong }
						s.startAll(s.hostsOf(nodes...)...)
						require.InDelta(t, b.counted.Milliseconds(), s.clock().SteadyMillis-before.SteadyMillis, 10_000, "boot %d", i)
					}
				})
			}
		})
	}
}

// watchedSnapshots calls stored when a snapshot has become visible.
type watchedSnapshots struct {
	raft.SnapshotStore
	stored func()
}

func (w watchedSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := w.SnapshotStore.Create(v, index, term, c, at, t)
	return watchedSink{sink, w.stored}, err
}

type watchedSink struct {
	raft.SnapshotSink
	stored func()
}

func (w watchedSink) Close() error {
	defer w.stored()
	return w.SnapshotSink.Close()
}

// Each node stops at the moment when it has stored the backup.
func TestFrozenRestoreOutlastsACrash(t *testing.T) {
	for name, rebooted := range map[string][]string{"a power cut": threeNodes, "a kill": nil} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				old := newRebootSim(t, "a")
				before := old.clock()
				data, err := readBackup(old.leader().Node, 1)
				require.NoError(t, err)
				old.close()
				time.Sleep(time.Hour)

				s := &rebootSim{booted: map[string]time.Time{"a": time.Now(), "b": time.Now(), "c": time.Now()}}
				logs := map[string]chan *raft.InmemStore{}
				s.nodeSim = newNodeSim(t, func(name string, o *NodeOptions) {
					booted, open, h, atCrash := s.booted[name], o.OpenStores, s.hosts[name], make(chan *raft.InmemStore, 10)
					logs[name] = atCrash
					o.Uptime = Uptime{Boot: booted.String(), Now: func() time.Duration { return time.Since(booted) }}
					o.OpenStores = func(q StoreRequest, fatal func(error)) (GroupStores, error) {
						stores, err := open(q, fatal)
						stores.Snapshots = watchedSnapshots{stores.Snapshots, func() {
							log, _ := copyStores(t, h.mainStores())
							saved, err := clock.Load(h.log)
							require.NoError(t, err)
							require.NoError(t, saved.Save(log))
							atCrash <- log
						}}
						return stores, err
					}
				})
				defer s.close()
				s.formed(threeNodes...)
				time.Sleep(time.Minute) // the steady clock of the empty cluster passes that of the backup
				s.clock()
				require.NoError(t, restoreBackup(s.leader().Node, 2, data))
				time.Sleep(2 * time.Second)
				s.powerOff(time.Second, rebooted...)
				for name, h := range s.hosts {
					require.Len(t, logs[name], 1)
					h.log = <-logs[name]
				}
				s.startAll(s.hostsOf(threeNodes...)...)
				require.InDelta(t, before.SteadyMillis, s.clock().SteadyMillis, 10_000)
			})
		})
	}
}

func TestAgeOfACopyIsNoGap(t *testing.T) {
	t.Run("a frozen restore", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			old := newRebootSim(t, "a")
			before := old.clock()
			data, err := readBackup(old.leader().Node, 1)
			require.NoError(t, err)
			old.close()
			time.Sleep(time.Hour)
			s := &rebootSim{nodeSim: newNodeSim(t, nil)}
			defer s.close()
			require.NoError(t, restoreBackup(s.formed("a", "b", "c").Node, 2, data))
			require.InDelta(t, before.SteadyMillis, s.clock().SteadyMillis, 10_000)
		})
	})
	t.Run("a recovery", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			old := newRebootSim(t, "a")
			before, h := old.clock(), old.hosts["a"]
			old.close()
			time.Sleep(time.Hour)
			r, err := ReadReplica(t.Context(), mainGroup, Stores{Log: h.log, Stable: h.log, Snapshots: h.snaps, Bodies: bodiesOf(h.snaps)}, slog.New(slog.DiscardHandler), nil)
			require.NoError(t, err)
			stores := emptyStores()
			require.NoError(t, r.StartNewCluster(stores, "", simServer(0)))
			s := newSim(t, 1, func(_ int, o *GroupOptions) { o.ID, o.Stores = mainGroup, stores })
			defer s.close()
			require.InDelta(t, before.SteadyMillis, s.leader().Now().SteadyMillis, 10_000)
		})
	})
}
