package cluster

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/fsm/command"
)

// builds has the machine versions of each node: those that its build supports, and
// those to which its operator holds it.
type builds struct{ supports, held map[string]command.Version }

func newBuilds() builds {
	return builds{supports: map[string]command.Version{}, held: map[string]command.Version{}}
}

func (b builds) tweak(name string, o *NodeOptions) {
	o.Peers.MachineVersion, o.MachineVersion = b.supports[name], b.held[name]
	o.Build = "build-of-" + name
}

func (s *nodeSim) restart(h *host) {
	s.t.Helper()
	s.stop(h)
	s.start(h)
}

// note returns the leader's status text about the machine version.
func (s *nodeSim) note() string { return s.leader().Status().Groups[0].VersionNote }

func (s *nodeSim) atVersion(v command.Version) bool {
	for _, h := range s.hosts {
		if h.Node != nil && h.Group(0).MachineVersion() != v {
			return false
		}
	}
	return true
}

// withOldVersions runs a test on a fake clock for each served machine version before the newest.
func withOldVersions(t *testing.T, test func(t *testing.T, old command.Version)) {
	for old := command.VersionServed; old < command.VersionCurrent; old++ {
		t.Run(fmt.Sprint("version ", old), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, old) })
		})
	}
}

// While one member runs the old build, the group keeps the old machine version. The
// version is raised after the last member is replaced.
func TestMachineVersionIsRaisedWhenEveryMemberSupportsIt(t *testing.T) {
	withOldVersions(t, func(t *testing.T, version command.Version) {
		b := newBuilds()
		b.supports["c"] = version
		s := newNodeSim(t, b.tweak)
		defer s.close()
		s.formed("a", "b", "c")
		time.Sleep(10 * time.Second)
		if !s.atVersion(version) {
			t.Fatal("raised while node c does not support it")
		}
		if note := s.note(); !strings.Contains(note, fmt.Sprint(`node c runs build "build-of-c", which supports machine version `, version)) {
			t.Errorf("the reason is %q", note)
		}
		s.stop(s.hosts["c"])
		time.Sleep(10 * time.Second)
		if !s.atVersion(version) {
			t.Fatal("raised while the build of node c is not known")
		}
		if note := s.note(); !strings.Contains(note, "node c is not connected") {
			t.Errorf("the reason is %q", note)
		}
		delete(b.supports, "c")
		s.start(s.hosts["c"])
		eventually(t, "the new version on every node", func() bool { return s.atVersion(command.VersionCurrent) })
		if note := s.note(); note != "" {
			t.Errorf("a note without need: %q", note)
		}
	})
}

// After the version is raised, a node with the old build gets no entries, whether it
// is a returning member or a new node. It follows again when it has the new build.
func TestOldBuildsAreRefusedAfterTheRaise(t *testing.T) {
	withOldVersions(t, func(t *testing.T, version command.Version) {
		b := newBuilds()
		s := newNodeSim(t, b.tweak)
		defer s.close()
		s.formed("a", "b", "c")
		eventually(t, "the new version on every node", func() bool { return s.atVersion(command.VersionCurrent) })
		old := s.others(s.leader())[0]
		s.stop(old)
		b.supports[old.name], b.supports["d"] = version, version
		if _, err := propose(s.leader().Group(0), 1); err != nil {
			t.Fatal(err)
		}
		s.start(old)
		had := old.log
		before, _ := had.LastIndex()
		d := s.add("d")
		time.Sleep(30 * time.Second)
		if after, _ := had.LastIndex(); after != before {
			t.Errorf("a node with the old build got entries %d to %d", before+1, after)
		}
		if got, _ := d.log.LastIndex(); got != 0 || s.leader().Group(0).member(d.ServerID()) {
			t.Errorf("a new node with the old build was taken in, and has %d entries", got)
		}
		for _, name := range []string{old.name, "d"} {
			if note := s.note(); !strings.Contains(note, "node "+name+" runs") {
				t.Errorf("node %s is not named: %q", name, note)
			}
		}
		delete(b.supports, old.name)
		s.restart(old)
		eventually(t, "the node follows", func() bool { return sessions(old.Group(0)) == 1 })
	})
}

// One node that is started with a lower version holds the whole group at that
// version.
func TestOperatorHoldsTheMachineVersion(t *testing.T) {
	withOldVersions(t, func(t *testing.T, version command.Version) {
		b := newBuilds()
		b.held["b"] = version
		s := newNodeSim(t, b.tweak)
		defer s.close()
		s.formed("a", "b", "c")
		time.Sleep(10 * time.Second)
		if note := s.note(); !s.atVersion(version) || !strings.Contains(note, fmt.Sprint("node b was started with --machine-version ", version)) {
			t.Fatalf("not held, or without a reason: %q", note)
		}
		delete(b.held, "b")
		s.restart(s.hosts["b"])
		eventually(t, "the new version on every node", func() bool { return s.atVersion(command.VersionCurrent) })
		b.held["b"] = version // too late: the version is already raised, and the node takes part
		s.restart(s.hosts["b"])
		eventually(t, "a member again", func() bool { return s.hosts["b"].Ready() && s.atVersion(command.VersionCurrent) })
	})
}

// A process that was paused while the version was raised does not know the new
// version yet. It must not be mistaken for an old build, although its links have
// ended.
func TestNodeThatMissedTheRaiseIsNotTooOld(t *testing.T) {
	withOldVersions(t, func(t *testing.T, version command.Version) {
		b := newBuilds()
		b.held["a"] = version
		s := newNodeSim(t, b.tweak)
		defer s.close()
		l := s.formed("a", "b", "c")
		frozen, other := s.others(l)[0], s.others(l)[1]
		s.network.Cut(frozen.name, l.name)
		s.network.Cut(frozen.name, other.name)
		raise := command.Append(nil, &command.SetVersion{Version: command.VersionCurrent})
		if _, err := l.Group(0).Propose(raise, 1)(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the links have ended", func() bool { return !frozen.Peers().Up(l.name) && !frozen.Peers().Up(other.name) })
		for _, to := range []*host{l, other} {
			target, err := frozen.linkTarget(frozen.replicas.get(0), to.ServerID())
			if err != nil {
				t.Fatal(err)
			}
			if err := to.checkLinkTarget(to.replicas.get(0), target); err != nil {
				t.Errorf("node %s refused the connection: %v", to.name, err)
			}
		}
	})
}

// Just after its start, a node knows neither the version of the cluster nor the builds of the others.
func TestNodeThatHasJustStartedIsNotTooOld(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		eventually(t, "the version is raised", func() bool { return s.atVersion(command.VersionCurrent) })
		to := s.hosts["a"]
		if err := to.checkLinkTarget(to.replicas.get(0), to.ServerID()); !errors.Is(err, errVersionUnknown) {
			t.Errorf("a connection without versions: %v", err)
		}
	})
}
