package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// oldTerm is the term of all entries of an oldSim.
const oldTerm = 2

// oldSim is a stopped cluster of three nodes with the data of an old machine version. The data has the queue "q".
type oldSim struct {
	queueSim
	builds
	logged  map[string]*logText // by node
	servers raft.Configuration
	entries []*raft.Log
	state   fsm.State // after all entries
}

func newOldSim(t *testing.T, v command.Version) *oldSim {
	s := &oldSim{builds: newBuilds(), logged: map[string]*logText{}, state: fsm.New(mainGroup)}
	s.nodeSim = newNodeSim(t, func(name string, o *NodeOptions) {
		s.builds.tweak(name, o)
		s.logged[name] = new(logText)
		o.Logger = slog.New(slog.NewTextHandler(s.logged[name], nil))
		o.Group.SnapshotBytes, o.Group.BodyBytes = 64<<10, 16<<10
	})
	s.servers.Servers = s.formed(threeNodes...).Group(mainGroup).servers() // so that the nodes have identities
	s.crash(s.others(nil)...)
	s.entries = []*raft.Log{{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(s.servers)}}
	if v > command.VersionFirst {
		s.record(&command.SetVersion{Version: v})
	}
	session := api.SessionID{9}
	s.record(&command.Open{Session: session}, &command.Attach{Session: session, Epoch: 1, Node: "a"}, &command.QueueCreate{OpHeader: s.nextOp(), Queue: "q"})
	return s
}

func (s *oldSim) nextOp() command.OpHeader {
	n := uint64(len(s.entries))
	return command.OpHeader{Session: api.SessionID{9}, Epoch: 1, Number: n, AnsweredThrough: n - 1}
}

// record adds an entry with the current time to the data.
func (s *oldSim) record(commands ...command.Command) {
	s.recordAt(command.Clock{WallMillis: time.Now().UnixMilli(), LeaseMillis: 1, SteadyMillis: 1}, commands...)
}

func (s *oldSim) recordAt(at command.Clock, commands ...command.Command) {
	l := &raft.Log{Index: uint64(len(s.entries) + 1), Term: oldTerm, Extensions: raftio.Fence(oldTerm)}
	l.Data = command.AppendEntryHeader(nil, s.state.Version(), at, len(commands))
	for _, c := range commands {
		l.Data = command.Append(l.Data, c)
	}
	applied, err := s.state.Apply(l.Index, l.Data)
	require.NoError(s.t, err)
	for _, r := range applied.Results {
		require.Equal(s.t, api.CodeOK, r.Code, r.Detail)
	}
	s.entries = append(s.entries, l)
}

// recordMessages adds an entry for each of n messages.
func (s *oldSim) recordMessages(n int, delay time.Duration) {
	for range n {
		r, err := record.Append(nil, &record.Message{Body: bodyOf(s.sent), DelayMillis: uint64(delay.Milliseconds())})
		require.NoError(s.t, err)
		s.record(&command.Publish{OpHeader: s.nextOp(), Queue: "q", Count: 1, Records: wire.AppendBytes(nil, r)})
		s.sent++
	}
}

// log returns a store with the entries so far.
func (s *oldSim) log() *raft.InmemStore {
	log := raft.NewInmemStore()
	require.NoError(s.t, errors.Join(log.StoreLogs(s.entries), log.SetUint64(currentTerm, oldTerm)))
	return log
}

// store gives nodes the entries so far.
func (s *oldSim) store(names ...string) {
	for _, h := range s.hostsOf(names...) {
		h.log, h.snaps = s.log(), &memorySnapshots{}
	}
}

// snapshot returns a snapshot of the state that has all bodies itself.
func (s *oldSim) snapshot() *bytes.Buffer {
	captured, b := s.state.Snapshot(), new(bytes.Buffer)
	defer captured.Release()
	_, err := captured.WriteTo(b)
	require.NoError(s.t, err)
	return b
}

// requireData waits until every running node has a machine version and all messages.
func (s *oldSim) requireData(v command.Version) {
	s.t.Helper()
	eventually(s.t, fmt.Sprint("machine version ", v), func() bool { return s.atVersion(v) })
	for _, h := range s.others(nil) {
		require.Empty(s.t, s.missing(h))
	}
}

// withOldStates runs a test on a fake clock for each machine version that is not served.
func withOldStates(t *testing.T, test func(t *testing.T, s *oldSim)) {
	for v := command.VersionFirst; v < command.VersionServed; v++ {
		t.Run(fmt.Sprint("version ", v), func(t *testing.T) { withOldState(t, v, test) })
	}
}

func withOldState(t *testing.T, v command.Version, test func(t *testing.T, s *oldSim)) {
	synctest.Test(t, func(t *testing.T) {
		s := newOldSim(t, v)
		defer s.close()
		test(t, s)
	})
}

func TestMajorityRaisesAnOldStateBeforeItServes(t *testing.T) {
	for name, lacking := range map[string]int{"equal logs": 0, "unequal logs": 5} {
		t.Run(name, func(t *testing.T) {
			withOldStates(t, func(t *testing.T, s *oldSim) {
				s.recordMessages(5, 0)
				s.store("a")
				s.recordMessages(lacking, 0)
				s.store("b", "c")
				s.startAll(s.hostsOf("a", "b")...)
				require.Equal(t, command.VersionServed, s.leader().Group(mainGroup).MachineVersion())
				time.Sleep(10 * time.Second)
				s.requireData(command.VersionServed)
				require.Contains(t, s.note(), "node c is not connected")

				s.start(s.hosts["c"])
				s.requireData(command.VersionCurrent)
			})
		})
	}
}

func TestRestoredBackupOfAnOldVersionIsRaised(t *testing.T) {
	withOldStates(t, func(t *testing.T, old *oldSim) {
		old.recordMessages(5, 0)
		state := old.snapshot()
		h := backup.Header{Node: "a", Index: old.state.Index(), MachineVersion: uint16(old.state.Version()), Snapshot: uint64(state.Len())}
		r, _, err := backup.Encode(&h, []io.Reader{state})
		require.NoError(t, err)
		data, err := io.ReadAll(r)
		require.NoError(t, err)

		// The flag keeps the leader from raising the version in any other way.
		s := &queueSim{sent: old.sent, nodeSim: newNodeSim(t, func(_ string, o *NodeOptions) { o.MachineVersion = command.VersionServed })}
		defer s.close()
		require.NoError(t, restoreBackup(s.formed(threeNodes...).Node, 1, data))
		require.Equal(t, command.VersionServed, s.leader().Group(mainGroup).MachineVersion())
		for _, h := range s.hosts {
			eventually(t, h.name+" has all messages", func() bool { return s.missing(h) == "" && s.atVersion(command.VersionServed) })
		}
	})
}

func TestDowntimeOfAnUpgradeCountsOnlyIfTheOldVersionCountedIt(t *testing.T) {
	for name, raised := range map[string]bool{"the first leader": false, "after a leader that has only raised the version": true} {
		t.Run(name, func(t *testing.T) {
			withOldStates(t, func(t *testing.T, s *oldSim) {
				s.recordMessages(1, 24*time.Hour)
				var want time.Duration
				if s.state.Version() >= 6 {
					want = time.Hour
				}
				if raised {
					s.recordAt(command.Clock{}, &command.Leader{Node: "a"}, &command.SetVersion{Version: command.VersionServed})
				}
				s.store(threeNodes...)
				time.Sleep(time.Hour)
				s.startAll(s.hostsOf(threeNodes...)...)
				require.InDelta(t, want.Milliseconds(), s.leader().Group(mainGroup).Now().SteadyMillis, 10_000)
			})
		})
	}
}

func TestBuildBeforeTheLastReleaseGetsNoLinkAndNoEntry(t *testing.T) {
	for _, name := range []string{"a", "c"} { // it dials the links, or accepts them
		withOldState(t, command.VersionServed-1, func(t *testing.T, s *oldSim) {
			s.store(threeNodes...)
			s.supports[name] = command.VersionServed - 1
			s.startAll(s.hostsOf(threeNodes...)...)
			old := s.hosts[name]
			time.Sleep(time.Minute)
			require.NotSame(t, old, s.leader())
			last, _ := old.log.LastIndex()
			require.EqualValues(t, len(s.entries), last)
			for _, h := range s.others(old) {
				require.Nil(t, h.peers.LastLink(name))
				require.Contains(t, h.Status().Groups[0].VersionNote, fmt.Sprintf(`node %s runs build "build-of-%[1]s", which supports machine version 9`, name))
				build, supports := h.BuildOf(old.ServerID())
				require.Equal(t, []any{"build-of-" + name, uint16(9)}, []any{build, supports})
				require.Equal(t, 1, s.logged[h.name].count(`msg="refused a `), h.name)
				require.Equal(t, 1, s.logged[h.name].count("build-of-"+name+`\", which is too old`), h.name)
			}

			s.stop(old)
			time.Sleep(10 * time.Second)
			require.Contains(t, s.note(), "node "+name+" is not connected")
			delete(s.supports, name)
			s.start(old)
			s.requireData(command.VersionCurrent)
		})
	}
}

func TestNodeBesideTwoOldBuildsLeavesItsDataForThem(t *testing.T) {
	withOldState(t, command.VersionServed-1, func(t *testing.T, s *oldSim) {
		s.recordMessages(5, 0)
		s.store(threeNodes...)
		s.supports["a"], s.supports["c"] = command.VersionServed-1, command.VersionServed-1
		b := s.hosts["b"]
		identity := b.meta.id
		s.startAll(s.hostsOf(threeNodes...)...)
		time.Sleep(5 * time.Minute)
		require.ErrorIs(t, b.NotReady(mainGroup), ErrNoLeader)
		for _, name := range []string{"a", "c"} {
			require.Contains(t, b.Status().Groups[0].VersionNote, "build-of-"+name)
		}
		s.stop(b)
		require.Equal(t, s.log(), b.log)
		require.Equal(t, &memorySnapshots{}, b.snaps)
		require.Equal(t, identity, b.meta.id)
	})
}

// addHeldBack starts a new node of the last release, whose operator forbids the machine version of that release.
func (s *oldSim) addHeldBack(name string) *host {
	s.supports[name], s.held[name] = command.VersionServed, command.VersionServed-1
	s.held["a"] = command.VersionServed // so that the node can join
	return s.add(name)
}

func TestOldStateIsNotLedWhileALinkedNodeIsHeldBack(t *testing.T) {
	withOldState(t, command.VersionServed-1, func(t *testing.T, s *oldSim) {
		s.recordMessages(5, 0)
		s.store(threeNodes...)
		d := s.addHeldBack("d")
		s.startAll(s.hostsOf(threeNodes...)...)
		time.Sleep(5 * time.Minute)
		warnings := 0
		for _, h := range s.others(d) {
			_, self := h.Group(mainGroup).Leader()
			require.False(t, self)
			require.Equal(t, command.VersionServed-1, h.Group(mainGroup).MachineVersion())
			require.Contains(t, h.Status().Groups[0].VersionNote, "node d was started with --machine-version 9")
			warnings += s.logged[h.name].count("--machine-version 9")
			require.Less(t, s.logged[h.name].count("\n"), 40, "lines in the log")
			last, _ := h.log.LastIndex()
			require.Less(t, int(last), len(s.entries)+5)
		}
		require.Equal(t, 1, warnings)

		delete(s.held, "d")
		s.restart(d)
		eventually(t, "node d has joined", d.Ready)
		s.requireData(command.VersionServed)
	})
}

// The nodes that stand for the last release run this build, so they raise the version too when they lead.
func TestOneUpgradedNodeOfThreeRaisesNoOldState(t *testing.T) {
	withOldState(t, command.VersionServed-1, func(t *testing.T, s *oldSim) {
		s.recordMessages(5, 0)
		s.store("b")
		s.recordMessages(1, 0) // only a has it, and so wins the election
		s.store("a")
		s.supports["b"] = command.VersionServed
		s.startAll(s.hostsOf("a", "b")...)
		eventually(t, "a leader", func() bool { return s.logged["a"].count("self=true")+s.logged["b"].count("self=true") > 0 })
		require.Zero(t, s.logged["a"].count("self=true"))
		require.Equal(t, 1, s.logged["a"].count("only 1 of 3 voters"))
	})
}

func TestLeaderThatIsHeldBackGivesWayToTheLastRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSim(t, 3, func(i int, o *GroupOptions) {
			if i < 2 {
				o.HeldBack = func([]raft.Server) ([]string, error) { return []string{"n3"}, errors.New("held") }
			}
		})
		defer s.close()
		s.bootstrap() // n1 wins the first election
		require.Same(t, s.replicas[2], s.leader())
		require.EqualValues(t, 3, s.leader().raft.CurrentTerm())
	})
}

func TestFlagThatWasLeftAfterTheRaiseStopsNoLeader(t *testing.T) {
	withOldState(t, command.VersionServed, func(t *testing.T, s *oldSim) {
		s.recordMessages(5, 0)
		s.store(threeNodes...)
		s.addHeldBack("d")
		s.startAll(s.hostsOf(threeNodes...)...)
		require.True(t, s.leader().peers.Up("d"))
		eventually(t, "node d has joined", s.hosts["d"].Ready)
		s.requireData(command.VersionServed)

		// A new shard begins at the first version.
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing", Replicas: 1})
		l := s.leaderOf(billingGroup)
		require.NotEqual(t, "d", l.name)
		require.Equal(t, command.VersionServed, l.Group(billingGroup).MachineVersion())
		for name, log := range s.logged {
			require.Zero(t, log.count("this node does not lead"), name)
		}
	})
}
