//go:build linux

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/lab"
	"github.com/ferrymq/ferrymq/jepsen/lab/wire"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Faults after which a node returns with an empty disk, another address or another
// program, or needs a snapshot because it missed so much.
var memberNemeses = []nemesis{
	{name: "snapshot-pause", bolt: true, does: snapshotPause},
	{name: "snapshot-cut", bolt: true, does: snapshotCut},
	{name: "replace-node", does: replaceNode},
	{name: "new-address", does: newAddress},
	{name: "upgrade", old: true, does: upgrade},
}

// sendingLine is the leader's log line about a follower that needs entries which
// the log no longer has.
var sendingLine = regexp.MustCompile(`installing snapshot on`)

// compactedLine is a node's log line about the deletion of the beginning of its
// log.
var compactedLine = regexp.MustCompile(`compacting logs.* to=(\d+)`)

const (
	// lagsWithin bounds the time until the leader has deleted the log entries that a
	// stopped node needs.
	lagsWithin = 20 * time.Second
	// sendsWithin bounds the time until the leader sends a snapshot.
	sendsWithin = 15 * time.Second
	// takesOver bounds the time until the other nodes have a leader after theirs was
	// lost while it sent a snapshot.
	takesOver = 8 * time.Second
)

// A snapshot can be interrupted only while it is sent: the link is slow, and the
// snapshot is larger than the socket buffers of the leader.
var slowLink = wire.Rule{Delay: 40 * time.Millisecond, Jitter: 5 * time.Millisecond}

const (
	backlogQueue    = "backlog"
	backlogMessages = 640
	backlogBody     = 64 << 10
)

// addBacklog fills a queue that no workload uses, to make the snapshot large.
func (a *arena) addBacklog() error {
	return bounded(a.ctx, startsIn, func(ctx context.Context) error {
		retry := client.RetryPolicy{Kind: client.RetryImmediate}
		if err := a.admin.CreateQueue(ctx, backlogQueue, client.QueueSettings{Retry: retry}); err != nil {
			return err
		}
		messages := make([]client.Message, backlogMessages)
		for i := range messages {
			messages[i].Body = make([]byte, backlogBody)
		}
		results, err := a.admin.PublishBatch(ctx, backlogQueue, messages)
		for _, r := range results {
			err = errors.Join(err, r.Err)
		}
		return err
	})
}

// snapshotPause pauses the leader while it sends a snapshot. The receiving node and
// the third node are a majority, and must elect a leader.
func snapshotPause(ctx context.Context, a *arena) error {
	return a.each(ctx, 1, func(int) error {
		return a.duringSnapshot("pause in mid-snapshot", func(leader *machine) (func() error, error) {
			return leader.Process().Resume, leader.Process().Pause()
		})
	})
}

// snapshotCut cuts the leader off from the other nodes while it sends a snapshot.
func snapshotCut(ctx context.Context, a *arena) error {
	return a.each(ctx, 1, func(int) error {
		return a.duringSnapshot("cut off in mid-snapshot", func(leader *machine) (func() error, error) {
			cut := a.applyRule(wire.Rule{Block: true}, links([]string{leader.Name}, names(a.others(leader)))...)
			return func() error { cut.lift(); return cut.err }, cut.err
		})
	})
}

// duringSnapshot stops a node until the leader has to send it a snapshot. Then it
// calls hurt with the leader, and heal when another node leads.
func (a *arena) duringSnapshot(name string, hurt func(leader *machine) (heal func() error, err error)) error {
	// Only the last machine deletes its log early enough.
	leader := a.machines[len(a.machines)-1]
	if err := a.makeLeader(leader); err != nil {
		return err
	}
	late := a.others(leader)[a.rand.IntN(len(a.machines)-1)]
	f := a.begin(name, []*machine{leader, late})
	if err := a.kill(late); err != nil {
		return err
	}
	_, g, err := a.cluster.Leader(a.ctx, a.admin)
	if err != nil {
		return err
	}
	log := follow(leader.Log)
	if err := a.addBacklog(); err != nil {
		return err
	}
	if err := a.compacted(log, g.CommitIndex); err != nil {
		return err
	}
	slow := a.applyRule(slowLink, link{leader.Name, late.Name})
	log = follow(leader.Log)
	if err := late.Start(); err != nil {
		return err
	}
	if err := a.logged(log, sendingLine, sendsWithin, func(string) bool { return true }); err != nil {
		return err
	}
	heal, err := hurt(leader)
	if err == nil {
		err = bounded(a.ctx, takesOver, func(ctx context.Context) error {
			return a.until(ctx, "another leader after "+name, func() bool { return a.leader() != leader.Name })
		})
	}
	if heal != nil {
		err = errors.Join(err, heal())
	}
	slow.lift()
	f.end(history.Bite{What: "snapshots interrupted", Count: 1})
	if err = errors.Join(err, a.up(a.machines...)); err != nil {
		return err
	}
	return bounded(a.ctx, startsIn, func(ctx context.Context) error { return a.admin.DeleteQueue(ctx, backlogQueue) })
}

// makeLeader moves leadership to a machine.
func (a *arena) makeLeader(m *machine) error {
	return bounded(a.ctx, leaderPatience, func(ctx context.Context) error {
		var last error
		err := a.until(ctx, m.Name+" to lead", func() bool {
			if a.leader() == m.Name {
				return true
			}
			last = a.admin.TransferShardLeader(ctx, api.MainShard, m.Name)
			return false
		})
		if err != nil {
			err = errors.Join(err, last)
		}
		return err
	})
}

// followed is a log file that is read from a position on.
type followed struct {
	path string
	from int64
}

func follow(path string) followed {
	f := followed{path: path}
	if info, err := os.Stat(path); err == nil {
		f.from = info.Size()
	}
	return f
}

// logged waits until the file has a line that matches and whose last group is good.
func (a *arena) logged(f followed, line *regexp.Regexp, within time.Duration, good func(group string) bool) error {
	return bounded(a.ctx, within, func(ctx context.Context) error {
		return a.until(ctx, fmt.Sprintf("%q in %s", line, f.path), func() bool {
			all, err := os.ReadFile(f.path)
			if err != nil || int64(len(all)) < f.from {
				return false
			}
			return slices.ContainsFunc(line.FindAllSubmatch(all[f.from:], -1), func(groups [][]byte) bool {
				return good(string(groups[len(groups)-1]))
			})
		})
	})
}

// compacted waits until a leader has deleted its log up to the index.
func (a *arena) compacted(log followed, upTo uint64) error {
	return a.logged(log, compactedLine, lagsWithin, func(group string) bool {
		index, err := strconv.ParseUint(group, 10, 64)
		return err == nil && index >= upTo
	})
}

// replaceNode removes a node's disk and starts the node with an empty one: a new
// server with the old name.
func replaceNode(ctx context.Context, a *arena) error {
	return a.each(ctx, 1, func(i int) error {
		m := a.leaderOr(i%2 == 0)
		f := a.begin("replace", []*machine{m})
		if err := a.kill(m); err != nil {
			return err
		}
		if err := os.RemoveAll(m.Data); err != nil {
			return err
		}
		err := a.up(m)
		if err == nil {
			err = bounded(a.ctx, healsIn, a.whole)
		}
		f.end(history.Bite{What: "disks replaced", Count: 1})
		return err
	})
}

// newAddress kills a node and starts it with another address, then with its old one
// again, like a container that is started on another host with its volume.
func newAddress(ctx context.Context, a *arena) error {
	spare, err := a.lab.AddHost("spare")
	if err != nil {
		return err
	}
	return a.each(ctx, 1, func(i int) error {
		m := a.leaderOr(i%2 == 0)
		f := a.begin("new address", []*machine{m})
		moves := int64(0)
		for _, m.at = range []*lab.Host{spare, m.host} {
			if err := a.kill(m); err != nil {
				return err
			}
			m.MoveTo(a.addressesOn(m.at))
			err := a.up(m)
			if err == nil {
				err = bounded(a.ctx, movesIn, a.whole)
			}
			if err != nil {
				m.at = m.host
				m.MoveTo(a.addressesOn(m.host))
				return errors.Join(fmt.Errorf("%s under another address: %w", m.Name, err), a.kill(m))
			}
			moves++
		}
		f.end(history.Bite{What: "addresses changed", Count: moves})
		return nil
	})
}

// movesIn bounds the time until a node is a healthy voter at its new address.
const movesIn = 10 * time.Second

// raisedIn bounds the time from the last node's upgrade until the new machine
// version is active.
const raisedIn = 10 * time.Second

// upgrade replaces the program of the nodes, one node at a time, and waits until the
// new machine version is active.
func upgrade(_ context.Context, a *arena) error {
	f := a.begin("upgrade", a.machines)
	for _, m := range a.machines {
		if err := bounded(a.ctx, stopsIn, m.Stop); err != nil {
			return err
		}
		m.Use(a.o.Binary, a.upgradedArgs(m))
		if err := a.up(m); err != nil {
			return err
		}
		if err := bounded(a.ctx, healsIn, a.whole); err != nil {
			return err
		}
	}
	version := 0
	err := bounded(a.ctx, raisedIn, func(ctx context.Context) error {
		return a.until(ctx, "the new machine version", func() bool {
			_, g, err := a.cluster.Leader(ctx, a.admin)
			version = g.MachineVersion
			return err == nil && g.VersionNote == ""
		})
	})
	if err == nil && a.o.Secure {
		err = bounded(a.ctx, startsIn, a.addUser)
	}
	f.end(history.Bite{What: "nodes upgraded", Count: int64(len(a.machines))}, history.Bite{What: "machine version", Count: int64(version)})
	return err
}
