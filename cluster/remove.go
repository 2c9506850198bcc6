package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file removes servers, which are the members of a Raft group (serverid.go). It has four parts:
//
//   - An operator removes a node or a server by name (removeOrFind). In a cluster with a layout, the
//     controller then takes the node out of all shards. Otherwise the leader of main removes the server.
//   - A removal is refused if the remaining voters would have no working majority (checkRemoval).
//   - The nodes remember the removals of the last day (removals), so that a repeated command does not
//     remove the next server of the same node.
//   - A leader removes a dead server by itself once its node has a newer one (replaceSilent).

// removeOrFind performs ControlRemove or ControlFind, and returns the ID of the server.
// ControlFind only says which server a removal would concern.
func (n *Node) removeOrFind(ctx context.Context, r *replica, c transport.Control) (string, error) {
	id, err := n.findServer(ctx, r, c.Node)
	switch {
	case err != nil, c.Kind == ControlFind: // nothing is removed
	case r.fsm.currentCatalog().Layout.Exists():
		err = n.controller.Remove(ctx, nodeOf(id), string(id), n.checkVoters)
	default:
		err = n.remove(ctx, r, id)
	}
	return string(id), err
}

// clusterServers returns the servers that an operator can remove, and whether that list is committed. They
// are the data directories in the layout, or else the members of main. The ID of a data directory has the
// form of a server ID, and dirOf returns it for each replica in that directory.
func (r *replica) clusterServers() (ids []string, committed bool) {
	// The node's copy of the layout or the one in this replica's state may be the newer one.
	l := r.node.catalog.Current().Newest(r.fsm.currentCatalog()).Layout
	if !l.Exists() {
		servers, committed := r.committedServers()
		return serverIDs(servers), committed
	}
	for _, n := range l.Nodes {
		ids = append(ids, n.Folder)
	}
	return ids, true
}

// findServer returns the server for a server ID or a node name. If a remove command is
// repeated because its answer was lost, it must not remove the server that has replaced
// the removed one. So a node name is refused if a server of that node was removed or
// replaced within the last day. A server ID always works.
func (n *Node) findServer(ctx context.Context, r *replica, name string) (raft.ServerID, error) {
	servers, committed := r.clusterServers()
	if !committed {
		return "", transport.Errorf(api.CodeBusy, "another configuration change is in progress")
	}
	var named []raft.ServerID // the present servers of the node with this name
	for _, s := range servers {
		switch id := raftID(s); {
		case s == name:
			return id, nil
		case s == dirOf(name): // name is the ID of one replica in the data directory s
			return "", transport.Errorf(api.CodeInvalid, "%s is one replica of node %s: in a cluster with shards, name the node. "+
				"A replica that has a successor goes by itself", name, nodeOf(id))
		case nodeOf(id) == name:
			named = append(named, id)
		}
	}
	// A server that is already removed is found too, so that a repeated command succeeds.
	for _, s := range slices.Backward(n.catalog.Layout().Removed) { // the layout remembers removals for longer than a day
		if s == dirOf(name) || (len(named) == 0 && nodeOf(raftID(s)) == name) {
			return raftID(s), nil
		}
	}
	var gone []RemovedServer // the servers of that node that were removed within the last day, oldest first
	for _, s := range n.removedServers(ctx, servers) {
		if s.ServerID == dirOf(name) {
			return raftID(s.ServerID), nil
		}
		if nodeOf(raftID(s.ServerID)) == name {
			gone = append(gone, s)
		}
	}
	switch {
	case len(named) == 0 && len(gone) == 0:
		return "", transport.Errorf(api.CodeNotFound, "the cluster has no node or server %.200q: see %v", name, remedy.Ferry("cluster status"))
	case len(named) == 0: // the node is gone, so the command is a repetition
		return raftID(gone[len(gone)-1].ServerID), nil
	case len(gone) > 0: // a repeated command would hit the successor of the removed server
		last := gone[len(gone)-1]
		return "", transport.Errorf(api.CodeConflict, "server %s of node %s was removed %v ago, the node is now server %s: to remove that one too, use its server ID",
			last.ServerID, name, time.Since(last.at()).Round(time.Second), join(named))
	case len(named) == 1:
		return named[0], nil
	}
	// The node has several servers. The name stands for the only one that is not connected.
	dead := slices.DeleteFunc(slices.Clone(named), func(id raft.ServerID) bool { return n.roster.connected(id) })
	if len(dead) != 1 {
		return "", transport.Errorf(api.CodeConflict, "node %s has %d servers in group %d, %d of them not connected: use a server ID: %s",
			name, len(named), r.ID(), len(dead), join(named))
	}
	return dead[0], nil
}

func join(ids []raft.ServerID) string {
	texts := make([]string, len(ids))
	for i, id := range ids {
		texts[i] = string(id)
	}
	return strings.Join(texts, ", ")
}

// remove removes a server from the configuration. Removing an unknown server succeeds:
// raft appends the unchanged configuration, which also commits the earlier removal. The
// leader never removes itself. It transfers leadership, and the next leader removes it.
func (n *Node) remove(ctx context.Context, r *replica, id raft.ServerID) error {
	servers := r.servers()
	if at := slices.IndexFunc(servers, func(s raft.Server) bool { return s.ID == id }); at >= 0 {
		if err := n.checkRemoval(ctx, r, servers[at]); err != nil {
			return err
		}
	}
	if string(id) == r.ServerID() {
		if err := r.transferLeadership(ctx, nil); err != nil { // nil: no particular successor
			return transport.Errorf(api.CodeConflict, "the leader of group %d can be removed only after a leadership transfer, which failed: %v", r.ID(), err)
		}
		return transport.Errorf(api.CodeNotLeader, "leadership of group %d moved", r.ID())
	}
	n.log.Warn("removing a server", "group", r.ID(), "server", id)
	return r.removeServer(id)
}

// removeServer commits a configuration without the server. It makes no checks.
func (r *replica) removeServer(id raft.ServerID) error {
	if err := configError(r.raft.RemoveServer(id, 0, requestTimeout)); err != nil { // 0: whatever the present configuration is
		return err
	}
	if !r.node.catalog.Layout().Exists() { // with a layout, the removals are those of its nodes (clusterServers)
		r.recordServers(serverIDs(r.servers()))
	}
	return nil
}

// checkRemoval returns an error if the removal would leave the group without a connected majority, or with
// a majority that depends on an unfit voter (unfit.go).
func (n *Node) checkRemoval(ctx context.Context, r *replica, target raft.Server) error {
	voters := serverIDs(votersOf(r.servers()))
	if err := n.checkVoters(ctx, r.ID(), voters, string(target.ID)); err != nil {
		return err
	}
	var unfit []transport.MemberInfo
	for _, m := range r.pilot.members() { // the health of each member, as autopilot knows it
		if m.ServerID == string(target.ID) && (!m.Voter || m.Unfit != "" || !n.roster.connected(target.ID)) {
			return nil // the target is no healthy voter, so the group loses none
		}
		if m.Voter && m.Unfit != "" {
			unfit = append(unfit, m)
		}
	}
	// An unfit voter answers, but the group should not rely on it. So the fit voters among the rest must be a majority.
	// For example, of 3 voters with 1 unfit, no fit one can go: 1 of the remaining 2 is no majority.
	if rest := len(voters) - 1; len(unfit) > 0 && rest-len(unfit) <= rest/2 {
		return transport.Errorf(api.CodeConflict, "cannot remove %s: %s would need %s, which is unhealthy: %s",
			target.ID, describeGroup(n.catalog.Layout(), r.ID()), unfit[0].Node, unfit[0].Unfit)
	}
	return nil
}

// checkVoters returns an error if the voters of a group have no connected majority without the target,
// which is a server, or a node with all its servers.
func (n *Node) checkVoters(ctx context.Context, group uint32, voters []string, target string) error {
	rest := slices.DeleteFunc(slices.Clone(voters), func(id string) bool { return id == target || nodeOf(raftID(id)) == target })
	q, advice := quorumOf(rest, n.roster.connected), "another node needs a replica first"
	// q.reached counts the voters with a link, and q.lost reports that they are no majority.
	// If fewer voters have a link without the target, the group gives up a connected voter.
	// Then a link to the others is not enough: they must answer now.
	if !q.lost() && q.reached < quorumOf(voters, n.roster.connected).reached {
		q = n.askQuorum(ctx, group, rest)
	}
	switch {
	case len(rest) == len(voters): // the target has no vote
		return nil
	case q.voters > 0 && !q.lost():
		return n.checkWriters(group, rest, target)
	case q.voters > 0: // voters remain, but too few of them answer
		advice = "first start " + strings.Join(q.silent, ", ") + ", and wait until `ferry cluster status` shows healthy voters"
	}
	return transport.Errorf(api.CodeConflict, "cannot remove %s: %s would have %d voters, of which %d are reachable: %s",
		target, describeGroup(n.catalog.Layout(), group), q.voters, q.reached, advice)
}

// checkWriters returns an error if the remaining voters have no majority without a stalled voter, which is
// one that falls behind because its disk is full. Raft uses a configuration before it is committed, so the
// removal would stop the group and could not be undone.
func (n *Node) checkWriters(group uint32, rest []string, target string) error {
	// The group's leader knows the stalled nodes. Its last report is used unless this node is that leader.
	lead, _ := n.catalog.Lead(group)
	stalled := lead.Stalled
	if r := n.replicas.get(group); r != nil && r.leading() != nil {
		stalled = r.space.stalled()
	}
	writers := slices.DeleteFunc(slices.Clone(rest), func(id string) bool { return slices.Contains(stalled, nodeOf(raftID(id))) })
	if quorumOf(writers, n.roster.connected).reached > len(rest)/2 {
		return nil
	}
	return transport.Errorf(api.CodeConflict, "cannot remove %s: %s would stop, because the disk of %s is too full: "+
		"first make room there, and wait until `ferry cluster status` shows healthy voters",
		target, describeGroup(n.catalog.Layout(), group), strings.Join(stalled, " and of "))
}

const (
	removalMemory = 24 * time.Hour // how long a removal is remembered
	removalsMax   = 64             // how many removals are remembered; the oldest go first
)

// removalsKey is the key of the removalRecord, as JSON, in the stable store of a group.
var removalsKey = []byte("FerryRemovals")

// RemovedServer is a server that was removed from its group.
type RemovedServer struct {
	ServerID string `json:"server_id"`
	AtMs     int64  `json:"at_ms"` // Unix milliseconds; when the reporting node noticed the removal
}

func (s RemovedServer) at() time.Time { return time.UnixMilli(s.AtMs) }

// removals stores the servers that were removed from the cluster within the last day. Every
// replica compares each list of clusterServers with the one before. So a new leader knows
// the removals of the last one, even if it skipped the entry because of a snapshot.
type removals struct {
	stable raft.StableStore
	saving chan struct{} // semaphore: held while a record is compared and saved

	mu          sync.Mutex // not held while a record is saved
	record      removalRecord
	latest      []string // latest configuration, committed or not
	latestIndex uint64   // index of that configuration, or a later one
}

type removalRecord struct {
	Servers []string        `json:"servers"` // of the last committed configuration
	Removed []RemovedServer `json:"removed"` // oldest first
}

func openRemovals(stable raft.StableStore) (*removals, error) {
	x := &removals{stable: stable, saving: make(chan struct{}, 1)}
	raw, err := raftio.GetStable(stable, removalsKey)
	if err != nil {
		return nil, fmt.Errorf("read the removed servers: %w", err)
	}
	if json.Unmarshal(raw, &x.record) != nil {
		x.record = removalRecord{} // missing or damaged; removedServers also asks the other nodes
	}
	return x, nil
}

// update stores the servers of a committed configuration.
func (x *removals) update(servers []string, now time.Time) error {
	x.saving <- struct{}{}
	defer func() { <-x.saving }()
	x.mu.Lock()
	last := x.record
	x.mu.Unlock()
	if slices.Equal(servers, last.Servers) {
		return nil
	}
	next := removalRecord{Servers: servers, Removed: recent(last.Removed, now)}
	for _, id := range last.Servers {
		if !slices.Contains(servers, id) {
			next.Removed = append(next.Removed, RemovedServer{ServerID: id, AtMs: now.UnixMilli()})
		}
	}
	next.Removed = lastOf(next.Removed, removalsMax)
	raw, err := json.Marshal(next)
	if err == nil {
		err = x.stable.Set(removalsKey, raw)
	}
	if err != nil {
		return fmt.Errorf("save the removed servers: %w", err)
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.record = next
	return nil
}

// removed returns the servers that were removed within the last day.
func (x *removals) removed(now time.Time) []RemovedServer {
	x.mu.Lock()
	defer x.mu.Unlock()
	return recent(x.record.Removed, now)
}

// recent returns the removals that are younger than removalMemory.
func recent(all []RemovedServer, now time.Time) (out []RemovedServer) {
	for _, s := range all {
		if now.Sub(s.at()) < removalMemory {
			out = append(out, s)
		}
	}
	return out
}

// updateRemovals stores the servers of the cluster if their list is committed.
func (r *replica) updateRemovals() {
	if servers, committed := r.clusterServers(); committed && len(servers) > 0 {
		r.recordServers(servers)
	}
}

// recordServers stores a committed list of servers.
func (r *replica) recordServers(servers []string) {
	if err := r.removals.update(servers, time.Now()); err != nil {
		r.log.Warn("could not save the removed servers", "error", err)
	}
}

func serverIDs(all []raft.Server) []string {
	var ids []string
	for _, s := range all {
		ids = append(ids, string(s.ID))
	}
	return ids
}

// committedServers returns the latest configuration, and whether it is committed. Raft
// does not report the index of a configuration. So this replica notes the last index of
// its log when it first sees a configuration. The configuration is committed when the
// entry at that index is.
func (r *replica) committedServers() (servers []raft.Server, committed bool) {
	servers = r.servers()
	last := r.raft.LastIndex()
	x := r.removals
	x.mu.Lock()
	defer x.mu.Unlock()
	if ids := serverIDs(servers); !slices.Equal(ids, x.latest) {
		x.latest, x.latestIndex = ids, last
	}
	return servers, r.raft.CommitIndex() >= x.latestIndex
}

// RemovalsRequest asks for the servers that were removed from a group.
type RemovalsRequest struct {
	Group uint32
}

// RemovalsReply answers a RemovalsRequest.
type RemovalsReply struct {
	Removed []RemovedServer
}

// onRemovals handles a RemovalsRequest. It answers from all replicas of the node, because the replica of
// main may have been created after a removal.
func (n *Node) onRemovals(context.Context, string, RemovalsRequest) (reply RemovalsReply, _ error) {
	for _, r := range n.replicas.all() {
		if !r.hasEnded() {
			r.updateRemovals()
			reply.Removed = append(reply.Removed, r.removals.removed(time.Now())...)
		}
	}
	return reply, nil
}

// removedServers asks all connected nodes for the servers that were removed within the
// last day, and returns them ordered by time. This node may have joined after a
// removal. The servers in present are still members, and are left out.
func (n *Node) removedServers(ctx context.Context, present []string) []RemovedServer {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var nodes []string
	for _, x := range n.peers.Nodes() {
		nodes = append(nodes, x.Node)
	}
	all := make(map[string]int64) // by server: the earliest time at which a node noticed the removal
	for _, reply := range link.AskAll[RemovalsRequest, RemovalsReply](ctx, n.peers, nodes, RequestRemovals, RemovalsRequest{Group: mainGroup}) {
		for _, s := range recent(reply.Removed, time.Now()) {
			s.ServerID = dirOf(s.ServerID) // the stored record of an older release names replicas
			if at, known := all[s.ServerID]; !known || s.AtMs < at {
				all[s.ServerID] = s.AtMs
			}
		}
	}
	var out []RemovedServer
	for id, at := range all {
		if !slices.Contains(present, id) {
			out = append(out, RemovedServer{ServerID: id, AtMs: at})
		}
	}
	slices.SortFunc(out, func(a, b RemovedServer) int {
		return cmp.Or(cmp.Compare(a.AtMs, b.AtMs), strings.Compare(a.ServerID, b.ServerID))
	})
	return out
}

// silentMax is how long a server must be silent before it is replaced by a newer server
// of its node.
const silentMax = time.Minute

// replaceSilent runs in pilot, the leader's loop that watches the health of the members (autopilot.go).
// It removes a server that has been silent for a minute if its node has a newer server that has caught up.
// Autopilot then promotes the newer one. Without such a successor, the silent server stays, because its node
// may only be unreachable. A server that its node has wiped cannot come back, and is removed as soon as it
// has a successor.
//
// The old server is removed before the new one becomes a voter. Otherwise a cluster of
// three nodes would have four voters for a while, one of them dead, and would need all
// three others for a majority.
func (p *pilot) replaceSilent() {
	servers, committed := p.r.committedServers()
	if !committed {
		return
	}
	for _, old := range servers {
		silent := p.r.transport.SilentFor(old.ID)
		// A server stays while it may still come back, or while its node is connected and runs it.
		if (silent < silentMax && !p.node.roster.wiped(old.ID)) || p.node.roster.connected(old.ID) {
			continue
		}
		successor, found := p.successor(servers, old.ID)
		if !found {
			continue
		}
		if err := p.node.checkRemoval(p.r.ctx, p.r, old); err != nil {
			p.node.log.Warn("a replaced server cannot be removed yet", "group", p.r.ID(), "server", old.ID, "successor", successor, "error", err)
			return
		}
		p.node.log.Warn("removing a silent server: its node has a new one that has caught up",
			"group", p.r.ID(), "server", old.ID, "silent", silent.Round(time.Second), "successor", successor)
		if err := p.r.removeServer(old.ID); err != nil {
			p.node.log.Warn("could not remove a replaced server", "group", p.r.ID(), "server", old.ID, "error", err)
		}
		return // the next round checks the others again
	}
}

// successor returns a connected server of the same node that has caught up.
func (p *pilot) successor(servers []raft.Server, old raft.ServerID) (raft.ServerID, bool) {
	for _, s := range servers {
		if s.ID != old && nodeOf(s.ID) == nodeOf(old) && p.isStable(s.ID) {
			return s.ID, true
		}
	}
	return "", false
}

// isStable reports whether a server is connected, and has been healthy for pilotStableFor. A healthy server is
// at most pilotTrailingMax entries behind the leader.
func (p *pilot) isStable(id raft.ServerID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state == nil || !p.node.roster.connected(id) { // nil: autopilot has no health of the members yet
		return false
	}
	x := p.state.Servers[id]
	return x != nil && x.Health.IsStable(time.Now(), pilotStableFor)
}
