package cluster

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
)

// Identity is the information about a node that its data folder stores.
type Identity struct {
	Name      string    `json:"name"`
	ServerID  string    `json:"server_id"`           // ID in Raft's configuration; new with every data folder and every rebuild
	ClusterID clusterID `json:"cluster_id,omitzero"` // zero until the node belongs to a cluster; does not change afterwards
	Removed   bool      `json:"removed,omitempty"`   // the server was removed; the folder cannot be used again
	Rebuild   string    `json:"rebuild,omitempty"`   // reason for which the next start wipes the replicas, or ""
	Founding  string    `json:"founding,omitempty"`  // JSON of a cluster that this node is forming, or ""
	Stored    string    `json:"stored,omitempty"`    // groups that have stores under this server ID, such as "0 7"
	Diverged  int       `json:"diverged,omitempty"`  // how often a replica was rebuilt because its state differed
	Recovered bool      `json:"recovered,omitempty"` // the stores of a recovered cluster are complete, and must replace the old ones before the next start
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
	return slices.Contains(strings.Fields(id.Stored), strconv.FormatUint(uint64(group), 10))
}

// OtherVoters returns the names of the other nodes that have the data of a group.
func (id Identity) OtherVoters(c raft.Configuration) (names []string) {
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter && string(s.ID) != id.ServerID {
			names = append(names, nodeOf(s.ID))
		}
	}
	return names
}

// storedGroups returns the value of Stored for the groups.
func storedGroups(groups []uint32) string {
	var b strings.Builder
	for _, group := range slices.Sorted(slices.Values(groups)) {
		fmt.Fprintf(&b, " %d", group)
	}
	return strings.TrimPrefix(b.String(), " ")
}

// Meta stores the Identity. Save must return only when the data is durable.
type Meta interface {
	// Load returns false if there is no Identity yet.
	Load() (Identity, bool, error)
	Save(Identity) error
}

// newServerID returns "<name>-<8 hexadecimal digits>".
func newServerID(name string) string {
	var b [4]byte
	rand.Read(b[:]) // never fails
	return name + "-" + hex.EncodeToString(b[:])
}

// serverIDSuffix is the length of "-" and 8 hexadecimal digits.
const serverIDSuffix = 9

// nodeOf returns the name of the node that a server ID belongs to.
func nodeOf(id raft.ServerID) string {
	if n := len(id) - serverIDSuffix; n > 0 && id[n] == '-' {
		return string(id[:n])
	}
	return string(id)
}

func raftID(s string) raft.ServerID { return raft.ServerID(s) }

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
	meta Meta

	mu      sync.Mutex
	current Identity
}

// openIdentity loads the identity or creates a new one. If the replicas must be
// rebuilt, it wipes them and changes the server ID, because the old server's votes and
// acknowledged entries are gone.
func openIdentity(o NodeOptions) (*identity, error) {
	id, ok, err := o.Meta.Load()
	if err != nil {
		return nil, fmt.Errorf("load the node's identity: %w", err)
	}
	x := &identity{meta: o.Meta, current: id}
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
		return x, x.rebuild(o)
	}
	return x, nil
}

// rebuild wipes the replicas. It removes the mark last, so that a crash repeats the
// wipe.
func (x *identity) rebuild(o NodeOptions) error {
	o.Logger.Warn("wiping this node's replicas to rebuild them", "reason", x.current.Rebuild, "old_server_id", x.current.ServerID)
	var errs []error
	for _, group := range o.Groups {
		errs = append(errs, o.WipeStores(group))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("wipe: %w", err)
	}
	return x.update(func(id *Identity) {
		id.ServerID, id.Stored = newServerID(id.Name), ""
		id.Rebuild = ""
	})
}

func (x *identity) get() Identity {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.current
}

// update saves the change that f makes, and then shows it to readers. The lock is held
// while saving, because no goroutine may see an identity that is not durable. Changes
// are rare.
func (x *identity) update(f func(*Identity)) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	next := x.current
	f(&next)
	if next == x.current {
		return nil
	}
	if err := x.meta.Save(next); err != nil {
		return fmt.Errorf("save the node's identity: %w", err)
	}
	x.current = next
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

func (x *identity) markRebuild(reason string, diverged bool) error {
	return x.update(func(id *Identity) {
		id.Rebuild = reason
		if diverged {
			id.Diverged++
		}
	})
}

// FileMeta stores the Identity in two JSON files, Path and a copy, each with a
// checksum. With a single corrupt file, the node could not start, or would run as
// another server.
type FileMeta struct{ Path string }

// copySuffix is appended to Path for the copy.
const copySuffix = ".copy"

// ErrIdentity means that both files of the identity are corrupt.
var ErrIdentity = errors.New("the node's identity is corrupt")

// identityFile is the JSON format of the Identity.
type identityFile struct {
	Identity
	Revision uint64 `json:"revision"` // incremented by every Save; the higher one is newer
	Checksum string `json:"checksum"` // CRC32C of the other fields as compact JSON, with an empty Checksum
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (f identityFile) sum() (string, error) {
	f.Checksum = ""
	b, err := json.Marshal(f)
	return fmt.Sprintf("%08x", crc32.Checksum(b, castagnoli)), err
}

// Load implements Meta. It repairs a missing or corrupt file from the other one.
func (m FileMeta) Load() (Identity, bool, error) {
	f, ok, err := m.load()
	return f.Identity, ok, err
}

// Inspect returns the Identity without repairing its files, and by path why a file cannot be used.
// It returns false if neither can be used.
func (m FileMeta) Inspect() (id Identity, ok bool, faults map[string]error) {
	faults = make(map[string]error)
	var revision uint64
	for _, path := range m.paths() {
		f, _, err := readIdentity(path)
		if err != nil {
			faults[path] = err
		} else if !ok || f.Revision > revision {
			id, revision, ok = f.Identity, f.Revision, true
		}
	}
	return id, ok, faults
}

// paths returns the paths of the two files.
func (m FileMeta) paths() [2]string { return [2]string{m.Path, m.Path + copySuffix} }

// load returns the newer valid file, and rewrites the other one if it differs.
func (m FileMeta) load() (newest identityFile, ok bool, err error) {
	var bad []error
	var texts [2][]byte
	for i, path := range m.paths() {
		var f identityFile
		f, texts[i], err = readIdentity(path)
		switch {
		case errors.Is(err, ErrIdentity):
			bad = append(bad, err)
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return newest, false, err // only unreadable: it may be valid
		case !ok || f.Revision > newest.Revision:
			newest, ok = f, true
		}
	}
	if !ok {
		return newest, false, errors.Join(bad...)
	}
	text, err := newest.text()
	if err != nil {
		return newest, false, err
	}
	for i, path := range m.paths() {
		if !bytes.Equal(texts[i], text) {
			if err := replaceFile(path, text); err != nil {
				return newest, false, err
			}
		}
	}
	return newest, true, nil
}

func readIdentity(path string) (f identityFile, text []byte, err error) {
	if text, err = os.ReadFile(path); err != nil {
		return f, text, err
	}
	if err := json.Unmarshal(text, &f); err != nil {
		return f, text, fmt.Errorf("%w: %s: %w", ErrIdentity, path, err)
	}
	sum, err := f.sum()
	if err == nil && sum != f.Checksum {
		err = fmt.Errorf("%w: %s: its checksum is %q, not %s", ErrIdentity, path, f.Checksum, sum)
	}
	return f, text, err
}

// Save implements Meta. It replaces the two files one after the other, so that one of
// them is always complete.
func (m FileMeta) Save(id Identity) error {
	old, _, err := m.load()
	if err != nil && !errors.Is(err, ErrIdentity) {
		return err
	}
	f := identityFile{Identity: id, Revision: old.Revision + 1}
	if f.Checksum, err = f.sum(); err != nil {
		return err
	}
	text, err := f.text()
	if err != nil {
		return err
	}
	for _, path := range m.paths() {
		if err := replaceFile(path, text); err != nil {
			return err
		}
	}
	return nil
}

// text returns the content of the file.
func (f identityFile) text() ([]byte, error) {
	b, err := json.MarshalIndent(f, "", "  ")
	return append(b, '\n'), err
}

// replaceFile writes the file, and returns when it is durable.
func replaceFile(path string, b []byte) error {
	temp := path + ".new"
	if err := writeSynced(temp, b); err != nil {
		return errors.Join(err, os.Remove(temp))
	}
	if err := os.Rename(temp, path); err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

func writeSynced(path string, b []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

func syncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
