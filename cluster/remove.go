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
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// findServer returns the server for a server ID or a node name. If a remove command is
// repeated because its answer was lost, it must not remove the server that has replaced
// the removed one. So a node name is refused if a server of that node was removed
// within the last day. A server ID always works.
func (n *Node) findServer(ctx context.Context, r *replica, name string) (raft.ServerID, error) {
	servers, committed := r.committedServers()
	if !committed {
		return "", transport.Errorf(api.CodeBusy, "another configuration change is in progress")
	}
	var named []raft.ServerID
	for _, s := range servers {
		if string(s.ID) == name {
			return s.ID, nil
		}
		if nodeOf(s.ID) == name {
			named = append(named, s.ID)
		}
	}
	var gone []RemovedServer
	for _, s := range n.removedServers(ctx, r) {
		if s.ServerID == name {
			return raftID(name), nil
		}
		if nodeOf(raftID(s.ServerID)) == name {
			gone = append(gone, s)
		}
	}
	switch {
	case len(named) == 0 && len(gone) == 0:
		return "", transport.Errorf(api.CodeNotFound, "group %d has no server %q", r.ID(), name)
	case len(named) == 0:
		return raftID(gone[len(gone)-1].ServerID), nil
	case len(gone) > 0:
		last := gone[len(gone)-1]
		return "", transport.Errorf(api.CodeConflict, "server %s of node %s was removed %v ago, the node is now server %s: to remove that one too, use its server ID",
			last.ServerID, name, time.Since(last.at()).Round(time.Second), join(named))
	case len(named) == 1:
		return named[0], nil
	}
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
		if err := n.checkRemoval(r, servers[at]); err != nil {
			return err
		}
	}
	if string(id) == r.ServerID() {
		if err := r.transferLeadership(ctx, nil); err != nil {
			return transport.Errorf(api.CodeConflict, "the leader of group %d can be removed only after a leadership transfer, which failed: %v", r.ID(), err)
		}
		return transport.Errorf(api.CodeNotLeader, "leadership of group %d moved", r.ID())
	}
	n.log.Warn("removing a server", "group", r.ID(), "server", id)
	return r.removeServer(id)
}

func (r *replica) removeServer(id raft.ServerID) error {
	if err := configError(r.raft.RemoveServer(id, 0, requestTimeout)); err != nil {
		return err
	}
	r.recordServers(r.servers())
	return nil
}

// checkRemoval returns an error if the removal would leave the group without a
// connected majority.
func (n *Node) checkRemoval(r *replica, target raft.Server) error {
	if target.Suffrage != raft.Voter {
		return nil
	}
	if q := n.quorum(r, target.ID); q.voters == 0 || q.lost() {
		return transport.Errorf(api.CodeConflict,
			"cannot remove server %s: group %d would have %d voters, of which %d are reachable", target.ID, r.ID(), q.voters, q.reached)
	}
	return nil
}

const (
	removalMemory = 24 * time.Hour // how long a removal is remembered
	removalsMax   = 64             // the latest ones
)

// removalsKey is the key of the removalRecord, as JSON, in the stable store of a group.
// Older builds ignore it.
var removalsKey = []byte("FerryRemovals")

// RemovedServer is a server that was removed from its group.
type RemovedServer struct {
	ServerID string `json:"server_id"`
	AtMs     int64  `json:"at_ms"` // Unix milliseconds; when the reporting node noticed the removal
}

func (s RemovedServer) at() time.Time { return time.UnixMilli(s.AtMs) }

// removals stores the servers that were removed from a group within the last day. Every
// node compares each committed configuration with the one before. So a new leader knows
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
	if len(raw) == 0 {
		return x, nil
	}
	if err := json.Unmarshal(raw, &x.record); err != nil {
		return nil, fmt.Errorf("read the removed servers: %w", err)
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

func recent(all []RemovedServer, now time.Time) (out []RemovedServer) {
	for _, s := range all {
		if now.Sub(s.at()) < removalMemory {
			out = append(out, s)
		}
	}
	return out
}

// updateRemovals stores the latest configuration if it is committed.
func (r *replica) updateRemovals() {
	all, committed := r.committedServers()
	if !committed || len(all) == 0 {
		return
	}
	r.recordServers(all)
}

// recordServers stores the servers of a committed configuration.
func (r *replica) recordServers(all []raft.Server) {
	servers := serverIDs(all)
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

func (n *Node) onRemovals(_ context.Context, _ string, q RemovalsRequest) (RemovalsReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil {
		return RemovalsReply{}, err
	}
	r.updateRemovals()
	return RemovalsReply{Removed: r.removals.removed(time.Now())}, nil
}

// removedServers asks all connected nodes for the servers that were removed within the
// last day, and returns them ordered by time. This node may have joined after a
// removal.
func (n *Node) removedServers(ctx context.Context, r *replica) []RemovedServer {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var nodes []string
	for _, x := range n.peers.Nodes() {
		nodes = append(nodes, x.Node)
	}
	all := make(map[string]int64)
	// A node whose build does not store removals does not answer.
	for _, reply := range link.AskAll[RemovalsRequest, RemovalsReply](ctx, n.peers, nodes, RequestRemovals, RemovalsRequest{Group: r.ID()}) {
		for _, s := range recent(reply.Removed, time.Now()) {
			if at, known := all[s.ServerID]; !known || s.AtMs < at {
				all[s.ServerID] = s.AtMs
			}
		}
	}
	var out []RemovedServer
	for id, at := range all {
		if !r.member(id) {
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

// replaceSilent removes a server that has been silent for a minute if its node has a
// newer server that has caught up. Autopilot then promotes the newer one. Without such
// a successor, the silent server stays, because its node may only be unreachable. A server
// that its node has wiped cannot come back, and is removed as soon as it has a successor.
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
		if silent < silentMax && !p.node.roster.wiped(old.ID) || p.node.roster.connected(old.ID) {
			continue
		}
		successor, found := p.successor(servers, old.ID)
		if !found {
			continue
		}
		if err := p.node.checkRemoval(p.r, old); err != nil {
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

// isStable reports whether a server is connected, and has been healthy for a while.
func (p *pilot) isStable(id raft.ServerID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state == nil || !p.node.roster.connected(id) {
		return false
	}
	x := p.state.Servers[id]
	return x != nil && x.Health.IsStable(time.Now(), pilotStableFor)
}
