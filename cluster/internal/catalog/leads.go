package catalog

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
)

// A node must know the leader of every shard, but raft tells it only about the shards of which it has a
// replica. So each node reports the shards that it leads to all others (exchange.go), with one Lead for
// each. This file keeps the last report of each node, and chooses the leaders from them:
//
//   - A report counts for reportLife, and only while there is a link to the process that sent it.
//   - A Lead counts only for the newest generation of its shard. A generation is one life of the shard's
//     Raft group, and a recovery begins a new one.
//   - If two nodes claim a shard, the higher term wins.

// reportLife is how long the report of a node counts.
const reportLife = 3 * compareEvery

// Lead is the report of a shard's leader. It is only a hint, but all of it was committed once.
type Lead struct {
	Node       string
	Group      uint32
	Generation uint64
	Term       uint64
	Layout     uint64   // revision of the layout that the leader has applied
	Users      uint64   // revision of the users that it has applied
	Members    []string // nodes in its configuration
	Voters     []string
	Settled    bool `body:"required"` // that configuration is committed

	MachineVersion uint16
	Stalled        []string // members that fall behind for a full disk
	LowOnDisk      []string // voters that should not lead, because they would hold queues for which a majority has room
}

// leadsAny reports whether one of the leads is of the newest generation of its shard.
func leadsAny(l *layout.Layout, leads []Lead) bool {
	return slices.ContainsFunc(leads, func(lead Lead) bool {
		s := l.Shard(lead.Group)
		return s != nil && s.Generation == lead.Generation
	})
}

// report has the leads of one node.
type report struct {
	boot, serial uint64 // as in Summary
	leads        []Lead
	capacity     *layout.Capacity // of another node, or nil
	at           time.Time        // when the report was received or renewed
}

// setOwnLeads replaces the report of this node, and returns it.
func (c *Catalog) setOwnLeads(leads []Lead, now time.Time) report {
	c.mu.Lock()
	defer c.mu.Unlock()
	own := c.reports[c.o.Node]
	own.at = now
	if !reflect.DeepEqual(own.leads, leads) {
		own.serial++
		own.leads = leads
		c.Wake() // Run sends the new leads to the other nodes at once
	}
	c.reports[c.o.Node] = own
	c.chooseLeaders(now)
	return own
}

// setLeads replaces the report of another node, unless a newer one has overtaken it.
func (c *Catalog) setLeads(node string, r report) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// boot identifies the sender's process, and serials of different processes cannot be compared. A report with
	// the same serial is taken too, because it renews the time and the capacity.
	if last := c.reports[node]; last.boot != r.boot || last.serial <= r.serial {
		c.reports[node] = r
		c.noteSizes(r)
		c.chooseLeaders(r.at)
	}
}

// chooseLeaders finds the leader of each shard's newest generation in the reports. The
// caller holds mu.
func (c *Catalog) chooseLeaders(now time.Time) {
	maps.DeleteFunc(c.reports, func(node string, r report) bool {
		if node == c.o.Node {
			return false
		}
		l := c.o.Peers.Link(node)
		return l == nil || l.Hello().Boot != r.boot || now.Sub(r.at) > reportLife
	})
	leaders := make(map[uint32]Lead, len(c.leaders))
	for node, r := range c.reports {
		for _, lead := range r.leads {
			s := c.Layout().Shard(lead.Group)
			if s != nil && s.Generation == lead.Generation && lead.Term > leaders[lead.Group].Term {
				lead.Node = node
				leaders[lead.Group] = lead
			}
		}
	}
	// The lengths are checked because DeepEqual takes an empty map and the initial nil map as different.
	if len(leaders)+len(c.leaders) > 0 && !reflect.DeepEqual(leaders, c.leaders) {
		c.leaders = leaders
		maps.Copy(c.last, leaders)
		c.announce()
	}
}

// Lead returns the report of the leader of a shard's newest generation, or false if no
// connected node has claimed that within the last seconds.
func (c *Catalog) Lead(group uint32) (Lead, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	lead, known := c.leaders[group]
	return lead, known
}

// Leader returns the leader as Lead does, and the revision of the users that it has applied.
func (c *Catalog) Leader(group uint32) (info transport.GroupInfo, usersRevision uint64) {
	lead, known := c.Lead(group)
	info = transport.GroupInfo{Group: group, Leader: lead.Node, Term: lead.Term}
	if known {
		info.LeaderAddr = c.o.Peers.ClientAddr(lead.Node)
	}
	return info, lead.Users
}

// MachineVersion returns a machine version that a shard has reached, as far as a leader has reported, or 0.
func (c *Catalog) MachineVersion(group uint32) command.Version {
	return c.reportedVersion(c.Layout().Shard(group))
}

// HighestVersion returns the highest machine version that the leader of any shard has reported, or 0.
func (c *Catalog) HighestVersion() (v command.Version) {
	shards := c.Layout().Shards
	for i := range shards {
		v = max(v, c.reportedVersion(&shards[i]))
	}
	return v
}

// reportedVersion returns the machine version of a shard's newest generation, or 0. It outlasts the leader.
func (c *Catalog) reportedVersion(s *layout.Shard) command.Version {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s == nil || c.last[s.Group].Generation != s.Generation {
		return 0
	}
	return command.Version(c.last[s.Group].MachineVersion)
}

// AwaitUsers waits until the leader of every shard has applied a revision of the users. When
// ctx ends, it returns the names of the shards that have not. A shard that was never open
// gets the newest users before it opens.
func (c *Catalog) AwaitUsers(ctx context.Context, revision uint64) (behind []string) {
	c.Await(ctx, func() bool {
		behind = nil
		shards := c.Layout().Shards
		for i := range shards {
			if c.isBehind(&shards[i], revision) {
				behind = append(behind, shards[i].Name)
			}
		}
		return len(behind) == 0
	})
	return behind
}

// isBehind reports whether a shard that has been open has no known leader with a revision of the users.
func (c *Catalog) isBehind(s *layout.Shard, usersRevision uint64) bool {
	lead, _ := c.Lead(s.Group)
	// Created is the shard's first generation, and Opened the last one that served clients. An unknown leader has
	// the revision 0. Without a layout there is only main, where the users are changed, so it cannot be behind.
	return s.Opened >= s.Created && c.Layout().Exists() && lead.Users < usersRevision
}

// Connected reports whether this node is the one in the layout, or has a link to its data directory.
// Folder and the ServerID of a link are both IDs of data directories, so a node that was wiped does not count.
func (c *Catalog) Connected(n *layout.Node) bool {
	if n == nil {
		return false
	}
	l := c.o.Peers.Link(n.Name)
	return n.Name == c.o.Node || (l != nil && l.Hello().ServerID == n.Folder)
}

// Shards describes the layout and the leaders.
func (c *Catalog) Shards() transport.ShardList {
	now := c.Current()
	l := now.Layout
	list := transport.ShardList{Revision: l.Revision, Routes: l.Names}
	waits := l.Waits(c.Capacities()) // the replicas that wait for memory or disk space
	for i := range l.Shards {
		s := &l.Shards[i]
		lead, _ := c.Lead(s.Group)
		info := transport.ShardInfo{
			Group: s.Group, Name: s.Name, Family: s.Family, Durability: s.Durability, State: stateOf(s), Generation: s.Generation,
			Replicas: uint32(s.Replicas), Nodes: s.Nodes, Leaving: s.Leaving,
			// Revoked is the last revision of the users that took a right away. Only lacking that one counts as
			// behind.
			Voters: lead.Voters, Leader: lead.Node, Behind: c.isBehind(s, now.Access.Revoked),
		}
		for _, w := range waits {
			if w.Shard == s.Name {
				info.Waits = append(info.Waits, transport.ReplicaWait{Node: w.Node, Lacks: w.Lacks()})
			}
		}
		list.Shards = append(list.Shards, info)
	}
	for i, n := range l.Nodes {
		list.Nodes = append(list.Nodes, transport.PlacedNode{
			Node: n.Name, ServerID: n.Folder, Zone: n.Zone, Draining: n.Draining, Connected: c.Connected(&l.Nodes[i]), Removed: l.Banned(n.Folder),
		})
	}
	return list
}

func stateOf(s *layout.Shard) string {
	switch {
	case s.Recovery != 0: // first, because a recovery also founds a generation
		return transport.ShardRecovering
	case s.IsFounding():
		return transport.ShardStarting
	}
	return transport.ShardOpen
}
