package cluster

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
)

// mainGroup is the group that every node has. Its members are the nodes of the cluster.
const mainGroup uint32 = 0

// Identity is the information about a node that its data folder stores.
type Identity struct {
	Name      string    `json:"name"`
	ServerID  string    `json:"server_id"`           // ID of the data folder (serverid.go); also new when the whole node is rebuilt
	ClusterID clusterID `json:"cluster_id,omitzero"` // zero until the node belongs to a cluster; does not change afterwards
	Removed   bool      `json:"removed,omitempty"`   // the server was removed; the folder cannot be used again
	Rebuild   string    `json:"rebuild,omitempty"`   // reason for which the next start wipes the replicas, or ""
	Founding  string    `json:"founding,omitempty"`  // JSON of a cluster that this node is forming, or ""
	Stored    string    `json:"stored,omitempty"`    // groups that have stores under this server ID, such as "0 7"
	Diverged  int       `json:"diverged,omitempty"`  // how often a replica was rebuilt because its state differed
	Recovered bool      `json:"recovered,omitempty"` // the stores of a recovered cluster are complete, and must replace the old ones before the next start

	// Replicas has the replicas with an ID of their own, by group. While it is empty, the node has
	// only the main group and is rebuilt as a whole. It must be empty before machine version 3: for
	// older releases, an unknown field breaks the checksum of the file.
	Replicas map[uint32]ReplicaIdentity `json:"replicas,omitempty"`

	// Wiped has the last servers of this data folder whose stores were wiped, oldest first. They can
	// never run again. Older releases ignore the field, because it has a checksum of its own.
	Wiped []string `json:"wiped,omitempty"`
}

// ReplicaIdentity is the part of an Identity that belongs to one replica.
type ReplicaIdentity struct {
	ServerID string `json:"server_id"`         // ID in Raft's configuration; "" until the stores are wiped for the first time
	Rebuild  string `json:"rebuild,omitempty"` // reason for which the stores must be wiped before they are opened, or ""
	Removed  bool   `json:"removed,omitempty"` // the server was removed from its group; the stores must be wiped for good
}

// wipedMax limits Identity.Wiped. A leader removes an older server after silentMax.
const wipedMax = 256

// addWiped adds the server of a replica to Wiped, if it has one.
func (id *Identity) addWiped(group uint32) {
	if server := id.Replica(group).ServerID; server != "" {
		id.Wiped = lastOf(append(slices.Clone(id.Wiped), server), wipedMax)
	}
}

// Replica returns the identity of the node's replica of a group.
func (id Identity) Replica(group uint32) ReplicaIdentity {
	r, own := id.Replicas[group]
	if !own {
		r.ServerID = id.ServerID
	}
	r.Rebuild = cmp.Or(id.Rebuild, r.Rebuild)
	return r
}

// usable reports whether the replica may run with its stores and its ID.
func (r ReplicaIdentity) usable() bool { return r.ServerID != "" && r.Rebuild == "" && !r.Removed }

// groups returns the groups that the node has a replica of, in order.
func (id Identity) groups() []uint32 {
	groups := slices.AppendSeq([]uint32{mainGroup}, maps.Keys(id.Replicas))
	slices.Sort(groups)
	return slices.Compact(groups)
}

// InNewCluster returns the identity of the node in a new cluster that is recovered from its
// data.
func (id Identity) InNewCluster() Identity {
	return Identity{Name: id.Name, ServerID: newServerID(id.Name), ClusterID: newClusterID(), Stored: id.Stored, Recovered: true}
}

// clusterID is hexadecimal in JSON.
type clusterID [16]byte

// MarshalText implements encoding.TextMarshaler.
func (c clusterID) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, c[:]), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (c *clusterID) UnmarshalText(text []byte) error {
	if len(text) != hex.EncodedLen(len(c)) {
		return fmt.Errorf("cluster ID %q does not have 32 digits", text)
	}
	_, err := hex.Decode(c[:], text)
	return err
}

// HasStores reports whether the server already had stores of a group. If those are
// missing, the server has lost acknowledged entries and votes. Without this check, new
// empty stores would look like those of a new server.
func (id Identity) HasStores(group uint32) bool {
	return slices.Contains(strings.Fields(id.Stored), label(group))
}

// OtherVoters returns the names of the other nodes that have the data of a group.
func (id Identity) OtherVoters(c raft.Configuration) (names []string) {
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter && folderOf(string(s.ID)) != id.ServerID {
			names = append(names, nodeOf(s.ID))
		}
	}
	return names
}

// setStored adds a group to Stored, or removes it.
func (id *Identity) setStored(group uint32, stored bool) {
	if id.HasStores(group) == stored {
		return
	}
	groups := slices.DeleteFunc(strings.Fields(id.Stored), func(g string) bool { return g == label(group) })
	if stored {
		groups = append(groups, label(group))
	}
	id.Stored = strings.Join(groups, " ")
}

// Meta stores the Identity. Save must return only when the data is durable.
type Meta interface {
	// Load returns false if there is no Identity yet.
	Load() (Identity, bool, error)
	Save(Identity) error
}

func newClusterID() (id [16]byte) {
	rand.Read(id[:]) // never fails
	return id
}

// MemoryMeta stores the Identity in memory, for tests and simulations.
type MemoryMeta struct {
	mu    sync.Mutex
	id    Identity
	saved bool
}

// Load implements Meta.
func (m *MemoryMeta) Load() (Identity, bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.id, m.saved, nil
}

// Save implements Meta.
func (m *MemoryMeta) Save(id Identity) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.id, m.saved = id, true
	return nil
}

// identity is the Identity in memory. Readers see a change only after it is saved.
type identity struct {
	meta    Meta
	changed chan struct{} // capacity 1: wakes the roster

	mu      sync.Mutex
	current Identity // its map and its slice are replaced, never changed
}

// openIdentity loads the identity or creates a new one. If the node must be
// rebuilt, it wipes the replicas and changes the server ID, because the old server's votes and
// acknowledged entries are gone.
func openIdentity(o NodeOptions) (*identity, error) {
	id, ok, err := o.Meta.Load()
	if err != nil {
		return nil, fmt.Errorf("load the node's identity: %w", err)
	}
	x := &identity{meta: o.Meta, changed: make(chan struct{}, 1), current: id}
	switch {
	case !ok:
		return x, x.update(func(id *Identity) {
			*id = Identity{Name: o.Name, ServerID: newServerID(o.Name)}
		})
	case id.Removed:
		return nil, ErrRemoved
	case id.Name != o.Name:
		return nil, fmt.Errorf("cluster: the data folder belongs to node %q, but this node is %q", id.Name, o.Name)
	case id.Rebuild != "":
		o.Logger.Warn("wiping this node's replicas to rebuild them", "reason", id.Rebuild, "old_server_id", id.ServerID)
		return x, x.wipeNode(o.WipeStores)
	}
	return x, nil
}

// wipeNode wipes all replicas. It removes the mark last, so that a crash repeats the wipe.
func (x *identity) wipeNode(wipe func(group uint32) error) error {
	groups := x.get().groups()
	var errs []error
	for _, group := range groups {
		errs = append(errs, wipe(group))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("wipe: %w", err)
	}
	return x.update(func(id *Identity) {
		for _, group := range groups {
			id.addWiped(group)
		}
		id.ServerID, id.Stored, id.Rebuild, id.Replicas = newServerID(id.Name), "", "", nil
	})
}

// wipeReplica wipes the stores of one replica, which must be closed. Then the replica has a new ID, or is
// gone if it was removed. Its mark is removed last, so that a crash repeats the wipe.
func (x *identity) wipeReplica(group uint32, wipe func(group uint32) error) error {
	if err := wipe(group); err != nil {
		return fmt.Errorf("the stores of group %d could not be wiped: %w", group, err)
	}
	return x.update(func(id *Identity) {
		id.setStored(group, false)
		id.addWiped(group)
		if id.Replicas[group].Removed {
			delete(id.Replicas, group)
		} else {
			id.Replicas[group] = ReplicaIdentity{ServerID: newReplicaID(id.ServerID)}
		}
	})
}

// lastOf returns the last n elements, or all if there are fewer.
func lastOf[T any](all []T, n int) []T { return all[max(0, len(all)-n):] }

func (x *identity) get() Identity {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.current
}

// update saves the change that f makes, and then shows it to readers. f may write to Replicas. The lock
// is held while saving, because no goroutine may see an identity that is not durable. Changes
// are rare.
func (x *identity) update(f func(*Identity)) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	next := x.current
	next.Replicas = make(map[uint32]ReplicaIdentity)
	maps.Copy(next.Replicas, x.current.Replicas)
	f(&next)
	if len(next.Replicas) == 0 {
		next.Replicas = nil
	}
	if reflect.DeepEqual(next, x.current) {
		return nil
	}
	if err := x.meta.Save(next); err != nil {
		return fmt.Errorf("save the node's identity: %w", err)
	}
	x.current = next
	chans.Signal(x.changed)
	return nil
}

// adopt sets the cluster ID. It returns ErrWrongCluster if the node already has another
// one.
func (x *identity) adopt(cluster [16]byte) error {
	wrong := false
	err := x.update(func(id *Identity) {
		if id.ClusterID == [16]byte{} {
			id.ClusterID = cluster
		}
		wrong = id.ClusterID != cluster
	})
	if err == nil && wrong {
		err = fmt.Errorf("%w: %x, this is %x", ErrWrongCluster, cluster, x.get().ClusterID)
	}
	return err
}

func (x *identity) markRemoved() error {
	return x.update(func(id *Identity) { id.Removed = true })
}

// addReplica saves that the node has a replica of a further group, which has no stores yet.
func (x *identity) addReplica(group uint32) (err error) {
	saved := x.update(func(id *Identity) {
		switch {
		case id.Rebuild != "" || id.Removed:
			err = ErrClosed
		case slices.Contains(id.groups(), group):
			err = fmt.Errorf("%w: group %d", ErrHasReplica, group)
		default:
			id.Replicas[group] = ReplicaIdentity{}
		}
	})
	return errors.Join(err, saved)
}

// markReplicaRemoved saves that a server was removed from a further group.
func (x *identity) markReplicaRemoved(group uint32, serverID string) error {
	return x.update(func(id *Identity) {
		if r := id.Replicas[group]; r.ServerID == serverID {
			r.Removed = true
			id.Replicas[group] = r
		}
	})
}

// markRebuild saves that the stores of a server must be wiped. It reports whether that replica is rebuilt
// alone; otherwise the next start wipes the whole node.
func (x *identity) markRebuild(group uint32, serverID string, reason error) (alone bool, err error) {
	err = x.update(func(id *Identity) {
		alone = len(id.Replicas) > 0 || serverID != id.ServerID
		r := id.Replica(group)
		if r.ServerID != serverID || r.Rebuild != "" {
			return // it is marked already, or even wiped
		}
		if errors.Is(reason, errDiverged) {
			id.Diverged++
		}
		if !alone {
			id.Rebuild = reason.Error()
			return
		}
		r.Rebuild = reason.Error()
		id.Replicas[group] = r
	})
	return alone, err
}
