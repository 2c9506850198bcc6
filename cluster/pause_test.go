package cluster

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// pausedSim is a cluster whose follower full is paused, and has missed messages.
type pausedSim struct {
	*queueSim
	disks             *smallDisks
	lead, full, other *host
	pausedAt          uint64
}

func withPausedFollower(t *testing.T, messages int, test func(*testing.T, pausedSim)) {
	synctest.Test(t, func(t *testing.T) {
		s := pausedSim{disks: newSmallDisks()}
		s.queueSim, s.lead = newQueueSim(t, messages, s.disks.tweak)
		defer s.close()
		s.full, s.other = s.others(s.lead)[0], s.others(s.lead)[1]
		s.disks.alarm[s.full.name].Store(true)
		time.Sleep(3 * diskPollMax)
		s.pausedAt = s.full.Group(0).raft.LastIndex()
		s.publish(100)
		s.staysPaused()
		require.Zero(t, s.shortage())
		test(t, s)
	})
}

func (s pausedSim) staysPaused() {
	s.t.Helper()
	time.Sleep(2 * spareFor)
	require.ErrorIs(s.t, s.full.Unfit(), errPaused)
	require.True(s.t, s.full.Paused(0))
	require.Equal(s.t, s.pausedAt, s.full.Group(0).raft.LastIndex())
}

func (s pausedSim) shortage() budget.Shortage { return s.leader().Group(0).opts.Budget.Shortage(0) }

func TestFullFollowerPausesAndCatchesUp(t *testing.T) {
	withPausedFollower(t, 10, func(t *testing.T, s pausedSim) {
		for _, m := range s.lead.Status().Groups[0].Members {
			require.Equal(t, m.Node != s.full.name, m.Healthy, m.Node)
		}
		s.publish(1500)
		time.Sleep(2 * trimQuiet)
		require.EqualValues(t, trailingEntriesMin, logLength(t, s.lead), "the leader keeps no log for it")

		s.stop(s.full)
		s.start(s.full)
		s.staysPaused()
		require.NoError(t, s.lead.Group(0).transferLeadership(t.Context(), nil))
		s.staysPaused()

		s.disks.alarm[s.full.name].Store(false)
		s.await(3*diskPollMax, "it catches up", func() bool { return s.missing(s.full) == "" && s.full.Unfit() == nil })
	})
}

func TestResumedFollowerIsCatchingUpUntilItHasTheLog(t *testing.T) {
	withPausedFollower(t, 10, func(t *testing.T, s pausedSim) {
		g, committed := s.full.Group(0), s.lead.Group(0).raft.CommitIndex()
		s.disks.alarm[s.full.name].Store(false)
		for end := time.Now().Add(time.Minute); s.full.Paused(0) || g.CatchingUp(); time.Sleep(time.Millisecond) {
			require.True(t, time.Now().Before(end), "it never catches up")
		}
		require.GreaterOrEqual(t, g.raft.LastIndex(), committed)
	})
}

func TestPausedFollowerWritesOnWhenTheMajorityNeedsIt(t *testing.T) {
	for name, lost := range map[string]func(pausedSim) *host{
		"follower": func(s pausedSim) *host { return s.other },
		"leader":   func(s pausedSim) *host { return s.lead },
	} {
		t.Run(name, func(t *testing.T) {
			withPausedFollower(t, 10, func(t *testing.T, s pausedSim) {
				s.publish(1500)
				time.Sleep(2 * trimQuiet) // it needs a snapshot now
				s.crash(lost(s))
				s.await(spareFor, "it catches up", func() bool { return s.missing(s.full) == "" })
				s.amend(api.AmendDelete, func(message int) bool { return message == 0 })
				require.Equal(t, budget.Disk, s.shortage())
			})
		})
	}
}

func TestNoCommandMakesTheMajorityNeedAPausedFollower(t *testing.T) {
	withPausedFollower(t, 10, func(t *testing.T, s pausedSim) {
		for _, h := range []*host{s.other, s.lead} {
			_, err := s.lead.control(t, ControlRemove, h.name)
			require.ErrorContains(t, err, "the disk of "+s.full.name+" is too full")
		}
		require.ErrorContains(t, s.lead.transferLeader(t.Context(), s.lead.replicas.get(mainGroup), s.full.name), "its disk is too full")
		_, err := s.lead.control(t, ControlRemove, s.full.name)
		require.NoError(t, err)
	})
}

func TestNeededFollowerStaysPausedIfTheBacklogCannotFit(t *testing.T) {
	withPausedFollower(t, 10, func(t *testing.T, s pausedSim) {
		s.disks.taken.Store(1<<30 - 1)
		s.crash(s.other)
		s.staysPaused()
		s.disks.taken.Store(0)
		s.await(spareFor, "it catches up", func() bool { return s.missing(s.full) == "" })
	})
}

func TestFollowerWithoutRoomForASnapshotPausesAfterARestart(t *testing.T) {
	withPausedFollower(t, 10, func(t *testing.T, s pausedSim) {
		s.publish(1500)
		time.Sleep(2 * trimQuiet)
		s.stop(s.full)
		s.disks.taken.Store(1<<30 - 1)
		s.start(s.full)
		s.await(2*spareFor, "it pauses", s.full.Group(0).space.pause.on.Load)
	})
}

func TestSecondFullFollowerWritesOn(t *testing.T) {
	withPausedFollower(t, 10, func(t *testing.T, s pausedSim) {
		s.disks.alarm[s.other.name].Store(true)
		time.Sleep(2 * diskPollMax)
		require.Equal(t, budget.Disk, s.shortage())
		s.amend(api.AmendDelete, func(message int) bool { return message == 0 })
		s.staysPaused()
		require.NoError(t, s.other.Unfit())
	})
}

// The follower's own messages fill its disk, and it has missed too few entries for raft to send a snapshot.
func TestDrainReachesAPausedFollower(t *testing.T) {
	withPausedFollower(t, 1500, func(t *testing.T, s pausedSim) {
		s.amend(api.AmendDelete, func(message int) bool { return message >= 10 })
		s.sent = 10
		s.await(trimQuiet/2, "it has only what is left", func() bool { return s.missing(s.full) == "" })
	})
}

// fullMeta cannot save an identity while full is set.
type fullMeta struct {
	Meta
	full *atomic.Bool
}

func (m fullMeta) Save(id Identity) error {
	if m.full.Load() {
		return syscall.ENOSPC
	}
	return m.Meta.Save(id)
}

func TestChangeOfShardsWaitsForAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		s := newNodeSim(t, func(_ string, o *NodeOptions) { o.Meta = fullMeta{o.Meta, &full} })
		defer s.close()
		s.formed(threeNodes...)
		time.Sleep(5 * time.Second) // the machine version rises
		for _, x := range [][2]string{{transport.ControlCreateShard, "one"}, {transport.ControlCreateShard, "two"}, {transport.ControlDeleteShard, "one"}} {
			full.Store(true)
			time.AfterFunc(2*addAgainAfter, func() { full.Store(false) })
			s.mustChange(x[0], transport.ShardChange{Shard: x[1]})
			s.settle()
			for _, h := range s.hosts {
				require.NoError(t, h.Err())
			}
		}
	})
}

func TestFollowerFarBehindNeedsRoomForLogAndBodies(t *testing.T) {
	const mib = 1 << 20
	require.EqualValues(t, 90*mib, catchUpBytes(45*mib, 20*mib, true))
	require.Negative(t, catchUpBytes(45*mib, 64*mib, false), "after a start, its own log may have them")
	require.Negative(t, catchUpBytes(mib, 20*mib, true), "a follower that keeps up writes on, so that acks commit")
}

// drainedWithout returns a cluster whose stopped follower has a disk full of deleted messages. It lacks
// 1,000 new ones, and has room for a tenth of them.
func drainedWithout(t *testing.T, disk *smallDisk) (*queueSim, *host) {
	b, full := lagging(t, func(name string, o *NodeOptions) {
		o.Group.FreeDisk = snapshot.UnlimitedDisk // so that a leader lets followers pause
		disk.on("c")(name, o)
	})
	b.amend(api.AmendDelete, func(message int) bool { return message >= 10 })
	b.sent = 10
	b.publish(1000)
	b.onlyInFiles()
	disk.of.Store(b.snaps(full))
	disk.size.Store(disk.used() + 100<<10)
	return b, full
}

// startWithoutBodies starts a follower whose requests for bodies fail until the others have restarted.
func (b *queueSim) startWithoutBodies(full *host) {
	for _, h := range b.others(full) {
		h.peers.Handle(snapshot.RequestBodies, nil)
	}
	b.start(full)
	time.Sleep(time.Minute)
	require.False(b.t, full.Paused(0))
	require.ErrorContains(b.t, full.Unfit(), "damaged file")
}

func TestDiskFullOfDeletedMessagesTakesNewOnes(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	for _, crashes := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			disk := &smallDisk{low: 1 << 20}
			b, full := drainedWithout(t, disk)
			defer b.close()
			if crashes {
				b.startWithoutBodies(full)
				b.crash(full)
				for _, h := range b.others(full) {
					b.stop(h)
					b.start(h)
				}
			}
			b.start(full)
			b.await(time.Minute, "it has its own copies", func() bool {
				require.LessOrEqual(t, disk.used(), disk.size.Load())
				return full.Unfit() == nil && b.missing(full) == ""
			})
			b.requireAlone(full)
		})
	}
}

// A write fails a little before the disk seems full, and would do so with each attempt.
func TestBodiesThatBarelyFitFollowTheSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := new(smallDisk)
		b, full := drainedWithout(t, disk)
		defer b.close()
		disk.size.Store(disk.used() + 1200<<10)
		b.startWithoutBodies(full)
	})
}

func TestCrashBeforeTheOldFilesAreRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &smallDisk{low: 1 << 30} // the alarm never ends
		b, full := drainedWithout(t, disk)
		defer b.close()
		b.start(full)
		resume, err := full.Group(0).scheduler.Pause(t.Context())
		require.NoError(t, err)
		context.AfterFunc(full.Group(0).ctx, resume)
		b.awaitBacklog(full)
		b.crash(full)
		require.Greater(t, disk.used(), int64(3<<20))
		snaps := full.snaps.(*memorySnapshots)
		snaps.snaps = snaps.snaps[:1] // as the trimmer of a real disk does
		b.start(full)
		time.Sleep(2 * diskPollMax) // the leader finds it spare
		b.publish(10)
		b.await(time.Minute, "it has its own copies, and nothing else", func() bool {
			return full.Group(0).snapshots.Unfit() == nil && disk.used() < 1300<<10
		})
	})
}

func TestNoRemovalLeavesAMajorityThatLacksBodies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, full := drainedWithout(t, new(smallDisk))
		defer b.close()
		b.startWithoutBodies(full)
		for _, h := range b.others(full) {
			_, err := b.leader().control(t, ControlRemove, h.name)
			require.ErrorContains(t, err, "would need c, which is unhealthy")
		}
		_, err := b.leader().control(t, ControlRemove, full.name)
		require.NoError(t, err)
	})
}

func TestCatchUpIsNoDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, full := drainedWithout(t, new(smallDisk))
		defer b.close()
		for _, h := range b.others(full) {
			h.peers.Handle(snapshot.RequestBodies, func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			})
		}
		b.start(full)
		b.await(time.Minute, "it waits for bodies", func() bool { return strings.Contains(fmt.Sprint(full.Unfit()), "message bodies") })
		time.Sleep(time.Second)
		require.ErrorContains(t, full.Unfit(), "is catching up")
	})
}
