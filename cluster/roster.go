package cluster

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// rosterRetry is the pause after a node has not got the list.
const rosterRetry = 500 * time.Millisecond

// RosterRequest lists the servers of the sender. A node sends it over every new link, and after each
// change.
type RosterRequest struct {
	Boot     uint64   // as in the PeerHello of the sender
	Revision uint64   // rises with every change during that boot
	Running  []string // server IDs
	Wiped    []string `body:"required"` // servers that can never run again
}

// roster knows which servers the other nodes run. A server is one replica as a member of its Raft group
// (serverid.go). A link to a node does not prove that a certain server runs there, because a node can wipe
// a replica and start a new server while its links stay up.
//
// So each node sends the list of its servers to all others (announce). A list is valid only for the
// process that sent it, which is known by its random boot number. Within one boot, the highest revision
// counts.
type roster struct {
	id     *identity // this node's own servers
	peers  *Peers
	linked chan struct{} // capacity 1: a link has come up

	mu     sync.Mutex
	others map[string]RosterRequest // the last list of each node
}

func newRoster(id *identity, peers *Peers) *roster {
	return &roster{id: id, peers: peers, linked: make(chan struct{}, 1), others: make(map[string]RosterRequest)}
}

// running returns the servers of a node that may run.
func (id Identity) running() (servers []string) {
	for _, group := range id.Groups() {
		if r := id.Replica(group); r.usable() {
			servers = append(servers, r.ServerID)
		}
	}
	return servers
}

// connected reports whether a server runs on this node, or on a node to which there is a link.
func (x *roster) connected(server raft.ServerID) bool {
	id := string(server)
	if own := x.id.get(); nodeOf(server) == own.Name {
		return slices.Contains(own.running(), id)
	}
	l := x.peers.Link(nodeOf(server))
	if l == nil {
		return false
	}
	// Revision 0 means that no list has arrived. Hello is what the other process said when the link came up.
	if list := x.of(nodeOf(server)); list.Revision > 0 && list.Boot == l.Hello().Boot {
		return slices.Contains(list.Running, id)
	}
	return l.Hello().ServerID == id // until its list arrives
}

// lost reports whether the node of a server is known to run without that server. This is known for this
// node itself, for a connected node that now has another data directory, and for a connected node whose
// present process has sent its list.
func (x *roster) lost(server raft.ServerID) bool {
	node := nodeOf(server)
	l := x.peers.Link(node)
	// The ServerID of a Hello is the ID of the node's data directory.
	known := node == x.id.get().Name || (l != nil && (l.Hello().ServerID != dirOf(string(server)) || x.of(node).Boot == l.Hello().Boot))
	return known && !x.connected(server)
}

// wiped reports whether another node has said that it has wiped a server.
func (x *roster) wiped(server raft.ServerID) bool {
	return slices.Contains(x.of(nodeOf(server)).Wiped, string(server))
}

// of returns the last list of a node, or the zero value.
func (x *roster) of(node string) RosterRequest {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.others[node]
}

// forget drops the list of a node that has left the cluster.
func (x *roster) forget(node string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.others, node)
}

// onRoster handles a RosterRequest. It ignores one that a newer request or process has overtaken.
func (x *roster) onRoster(_ context.Context, from string, q RosterRequest) (emptyReply, error) {
	for _, id := range slices.Concat(q.Running, q.Wiped) {
		if nodeOf(raftID(id)) != from {
			return emptyReply{}, transport.Errorf(api.CodeInvalid, "node %s lists server %q", from, id)
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	last := x.others[from]
	// The list must come from the process of the node's latest link, and be newer than that process's last list.
	if l := x.peers.LastLink(from); l == nil || l.Hello().Boot != q.Boot || (last.Boot == q.Boot && last.Revision >= q.Revision) {
		return emptyReply{}, nil
	}
	x.others[from] = q
	return emptyReply{}, nil
}

func (x *roster) linkUp() { chans.Signal(x.linked) }

// announce sends this node's list to the other nodes whenever they lack it, until ctx ends.
func (x *roster) announce(ctx context.Context) {
	q := RosterRequest{Boot: x.peers.Boot()}
	var informed []*link.Link // the links that need no further attempt with this revision
	for {
		if own := x.id.get(); q.Revision == 0 || !slices.Equal(own.running(), q.Running) || !slices.Equal(own.Wiped, q.Wiped) {
			q.Revision++
			q.Running, q.Wiped, informed = own.running(), own.Wiped, nil
		}
		var retry <-chan time.Time
		links := x.peers.Links()
		if informed = sendRoster(ctx, q, links, informed); len(informed) < len(links) {
			retry = time.After(rosterRetry)
		}
		select {
		case <-x.id.changed:
		case <-x.linked:
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

// sendRoster sends a list over the links that are not informed yet. It returns the links that need
// no further attempt.
func sendRoster(ctx context.Context, q RosterRequest, links, informed []*link.Link) []*link.Link {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body := transport.Marshal(&q)
	done := slices.Clone(links)
	var wg sync.WaitGroup
	for i, l := range links {
		if slices.Contains(informed, l) {
			continue
		}
		wg.Go(func() {
			if _, err := l.Request(ctx, RequestRoster, body); err != nil {
				done[i] = nil
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(done, func(l *link.Link) bool { return l == nil })
}
