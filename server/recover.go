package server

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A recovery makes a new cluster from the data directory of one node, unless the cluster has a
// layout (recovermain.go). It can be interrupted at any moment:
//
//  1. It writes the stores of the new cluster to group-0.new. Until they are complete, the old
//     data is valid, and the next start removes group-0.new.
//  2. It saves the node's new identity, with Recovered set. From now on the new cluster is
//     valid.
//  3. finishRecovery renames group-0 to group-0.old-N and group-0.new to group-0, and clears
//     Recovered. The next start does this too, if it was interrupted.

// ErrNothingToRecover means that the directory has no data of a cluster.
var ErrNothingToRecover = errors.New("nothing to recover")

// Survivor is the data directory of a stopped node that has survived the loss of its cluster's
// majority. The directory is locked until Close.
type Survivor struct {
	Node      string
	Cluster   string // ID of the cluster
	LastIndex uint64 // of the log
	LastTerm  uint64
	LastTime  time.Time
	Queues    int
	Messages  uint64
	Kept      uint64        // the messages in histories, which Messages leaves out
	Rules     *access.Rules // of the new cluster
	Rebuild   string        // why the next start would have wiped the data, or ""

	Others     map[string]string // addresses of the other members, by node, without those whose directories are used
	Unreadable []error           // of the other directories that give only message bodies

	Borrowed int                // damaged bodies that come from the other directories
	Lost     []fsm.LostMessages // their bodies are damaged in all directories, and the new cluster does not have them
	Guessed  bool               // the log changes lost messages, so later entries may have other results

	SessionLosses string // lines that name the queues which end or lose messages with the old sessions

	conf     *config.Config
	id       cluster.Identity
	logStore string
	lock     *store.DirLock
	stores   *store.Store
	replica  *cluster.StoppedReplica // nil: the node has no replica of main
	catalog  fsm.Catalog
	also     []*Survivor // directories of other nodes
}

// recoveredGroup is the group of the shard main.
const recoveredGroup = 0

// OpenSurvivor reads the data directory of a stopped node, and applies its whole log. Damaged messages
// come from the directories of other stopped nodes in also. None of them may be newer.
func OpenSurvivor(ctx context.Context, data string, also ...string) (*Survivor, error) {
	s, err := newSurvivor(data)
	if err != nil {
		return nil, err
	}
	if err := s.openWith(ctx, also); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func newSurvivor(data string) (*Survivor, error) {
	s := &Survivor{conf: &config.Config{Data: data}, catalog: fsm.EmptyCatalog()}
	switch info, err := os.Stat(meta(s.conf).Path); {
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%w: %s is not the data directory of a node", ErrNothingToRecover, data)
	case err == nil && ownedByOther(info):
		return nil, fmt.Errorf("%s belongs to another user, whose node could not read the new files: run this as that user, for example with runuser", data)
	}
	return s, nil
}

func (s *Survivor) openWith(ctx context.Context, also []string) error {
	for _, data := range also {
		if err := s.addDir(ctx, data); err != nil {
			return fmt.Errorf("--also %s: %w", data, err)
		}
	}
	if err := s.open(ctx); err != nil {
		return err
	}
	for _, other := range s.also {
		newer, older := s, other
		if cmp.Or(cmp.Compare(other.LastTerm, s.LastTerm), cmp.Compare(other.LastIndex, s.LastIndex)) > 0 {
			newer, older = other, s
		}
		delete(s.Others, other.Node)
		switch {
		case s.HasLayout():
			return fmt.Errorf("this cluster has shards or memory queues: start node %s, and the recovery uses its copy without --also", other.Node)
		case other.Cluster != s.Cluster:
			return fmt.Errorf("%s belongs to cluster %s, not to %s", other.conf.Data, other.Cluster, s.Cluster)
		case newer.replica.Lacks(older.replica):
			return fmt.Errorf("node %s has confirmed entries that node %s lacks, so one of them has run with an outdated directory: "+
				"recover from the directory that was not replaced, and name the other node with --lost, not with --also. What only that node has is lost", older.Node, newer.Node)
		case newer == other:
			return fmt.Errorf("node %s has newer data than node %s: recover with --data %s --also %s", other.Node, s.Node, other.conf.Data, s.conf.Data)
		}
	}
	return nil
}

// hasDirOf reports whether two paths lead to the same data directory.
func (s *Survivor) hasDirOf(other *Survivor) bool {
	a, errA := os.Stat(s.conf.Data)
	b, errB := os.Stat(other.conf.Data)
	return errA == nil && errB == nil && os.SameFile(a, b)
}

// addDir opens the directory of another node. If its log or snapshot is damaged, its bodies still count.
func (s *Survivor) addDir(ctx context.Context, data string) error {
	other, err := newSurvivor(data)
	if err != nil {
		return err
	}
	switch {
	case other.hasDirOf(s):
		return errors.New("this is the directory of --data: name only the directories of other nodes")
	case slices.ContainsFunc(s.also, other.hasDirOf):
		return errors.New("this directory is named twice")
	}
	s.also = append(s.also, other)
	switch err = other.open(ctx); {
	case other.id.Placed, other.HasLayout():
		return fmt.Errorf("node %s has shards or memory queues: start it, and the recovery uses its copy without --also", other.id.Name)
	case errors.Is(err, store.ErrDataLost), errors.Is(err, cluster.ErrRebuild), errors.Is(err, ErrState):
		s.Unreadable = append(s.Unreadable, fmt.Errorf("node %s: %w", other.id.Name, err))
		other.replica = cluster.OnlyBodies(recoveredGroup, store.BodiesOf(groupDir(other.conf, recoveredGroup)))
		other.describe()
		return nil
	}
	return err
}

// lenders implements cluster.Lenders with the other directories.
func (s *Survivor) lenders(q cluster.Loan, take func([][]byte) bool) error {
	for _, other := range s.also {
		if records, err := other.replica.Lend(q); err != nil || take(records) {
			return err
		}
	}
	return nil
}

func (s *Survivor) open(ctx context.Context) (err error) {
	s.lock, err = store.Lock(s.conf.Data)
	if errors.Is(err, store.ErrLocked) {
		return fmt.Errorf("%w %s: stop node %s first", ErrLocked, s.conf.Data, nodeNameIn(s.conf))
	}
	if err != nil {
		return err
	}
	if err := finishRecovery(s.conf); err != nil {
		return err
	}
	if s.id, _, err = meta(s.conf).Load(); err != nil {
		return err
	}
	dir := groupDir(s.conf, recoveredGroup)
	file, _ := meta(s.conf).Catalog() // if it is damaged, the replica of main may have the layout
	switch _, err := os.Stat(dir); {
	case s.id.Removed:
		return fmt.Errorf("node %s: %w", s.id.Name, ErrRemoved)
	case s.id.Placed, file.Layout.Exists():
		if err := s.readMain(ctx); err != nil {
			return err
		}
		return s.describeLayout(file)
	case s.id.ClusterID == [16]byte{}, errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%w: node %s has no data of a cluster", ErrNothingToRecover, s.id.Name)
	}
	if s.logStore, err = store.LogStoreOf(dir); err != nil {
		return err
	}
	if s.stores, err = openStopped(dir, s.logStore, s.id.HasStores(recoveredGroup)); err != nil {
		return err
	}
	if s.replica, err = readStopped(ctx, s.stores, s.lenders); err != nil {
		return err
	}
	if s.replica.State.Catalog().Layout.Exists() {
		return s.describeLayout(file)
	}
	if s.replica.State.Index() == 0 { // not even the entry that closes a secured cluster
		return fmt.Errorf("%w: the log of node %s is empty", ErrNothingToRecover, s.id.Name)
	}
	if err := s.keepClosed(); err != nil {
		return err
	}
	s.describe()
	return nil
}

// nodeNameIn returns the name of the node that uses a directory. Unlike Load, it repairs nothing.
func nodeNameIn(c *config.Config) string {
	var id cluster.Identity
	text, err := os.ReadFile(meta(c).Path)
	if err != nil || json.Unmarshal(text, &id) != nil {
		return "that uses it"
	}
	return id.Name
}

func openStopped(dir, logStore string, existing bool) (*store.Store, error) {
	s, err := store.Open(store.Options{Dir: dir, LogStore: logStore, Existing: existing, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStorage, err)
	}
	return s, nil
}

func storesOf(s *store.Store) cluster.Stores {
	return cluster.Stores{Log: s.Log(), Stable: s.Stable(), Snapshots: s.Snapshots(), Bodies: s.Bodies()}
}

func readStopped(ctx context.Context, s *store.Store, lenders cluster.Lenders) (*cluster.StoppedReplica, error) {
	r, err := cluster.ReadReplica(ctx, recoveredGroup, storesOf(s), slog.New(slog.DiscardHandler), lenders)
	if errors.Is(err, cluster.ErrRebuild) { // the only snapshot is damaged
		err = fmt.Errorf("%w: %w", ErrStorage, err)
	}
	return r, err
}

func (s *Survivor) describe() {
	s.Node, s.Cluster, s.Rebuild = s.id.Name, hex.EncodeToString(s.id.ClusterID[:]), s.id.Replica(recoveredGroup).Rebuild
	if s.replica == nil {
		return
	}
	s.LastIndex, s.LastTerm, s.Rules = s.replica.LastIndex, s.replica.LastTerm, s.replica.State.Access().Rules
	s.LastTime = time.UnixMilli(s.replica.State.Clock().WallMillis)
	s.Borrowed, s.Lost, s.Guessed, s.Others = s.replica.Borrowed, s.replica.Lost, s.replica.Guessed, s.replica.Addresses()
	s.SessionLosses = s.replica.State.SessionLosses()
	delete(s.Others, s.Node)
	queues, _ := s.replica.State.Queues("", "", api.MaxQueues)
	s.Queues = len(queues)
	for _, q := range queues {
		s.Messages += q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked
	}
	histories, _ := s.replica.State.Histories("", "", api.MaxHistories)
	for _, h := range histories {
		s.Kept += h.History.Messages
	}
}

// StartNewCluster makes a new cluster of one node from the data, and returns its ID. The old
// data is kept in another directory. The Survivor can only be closed afterwards.
func (s *Survivor) StartNewCluster(ctx context.Context) (clusterID string, err error) {
	id := s.id.InNewCluster()
	if err := s.writeNew(ctx, id.ServerID); err != nil {
		return "", err
	}
	if err := s.closeStores(); err != nil {
		return "", err
	}
	if err := meta(s.conf).Save(id); err != nil {
		return "", err
	}
	return hex.EncodeToString(id.ClusterID[:]), finishRecovery(s.conf)
}

// NewDir returns the directory of a group's new stores while they are not in use.
func NewDir(data string, group uint32) string { return GroupDir(data, group) + ".new" }

func newDir(c *config.Config, group uint32) string { return NewDir(c.Data, group) }

// NextDir returns the directory whose data the next start uses for a group.
func NextDir(data string, id cluster.Identity, group uint32) string {
	dir := NewDir(data, group)
	if _, err := os.Stat(dir); id.Recovered && err == nil {
		return dir
	}
	return GroupDir(data, group)
}

// writeNew writes the stores of the new cluster, and reads them again to check them.
func (s *Survivor) writeNew(ctx context.Context, serverID string) error {
	dir := newDir(s.conf, recoveredGroup)
	stores, err := openStopped(dir, s.logStore, false)
	if err != nil {
		return err
	}
	err = store.LinkBodies(groupDir(s.conf, recoveredGroup), dir)
	if err == nil {
		err = s.replica.StartNewCluster(storesOf(stores), s.id.Replica(recoveredGroup).ServerID, serverID)
	}
	if err := errors.Join(err, stores.Close()); err != nil {
		return err
	}
	s.replica = nil // frees its memory
	if stores, err = openStopped(dir, s.logStore, true); err != nil {
		return err
	}
	_, err = readStopped(ctx, stores, nil)
	return errors.Join(err, stores.Close())
}

func (s *Survivor) closeStores() error {
	if s.stores == nil {
		return nil
	}
	stores := s.stores
	s.stores = nil
	return stores.Close()
}

// Close unlocks the directories.
func (s *Survivor) Close() error {
	err := s.closeStores()
	for _, other := range s.also {
		err = errors.Join(err, other.Close())
	}
	if s.lock != nil {
		err = errors.Join(err, s.lock.Close())
	}
	return err
}

// finishRecovery completes a recovery that was interrupted after its new data was complete. It
// removes the incomplete data of any other. The directory must be locked.
func finishRecovery(c *config.Config) error {
	m := meta(c)
	id, ok, err := m.Load()
	if err != nil || !ok {
		return err
	}
	dir := newDir(c, recoveredGroup)
	if !id.Recovered {
		return os.RemoveAll(dir)
	}
	if err := store.Replace(groupDir(c, recoveredGroup), dir); err != nil {
		return fmt.Errorf("finish the recovery: %w", err)
	}
	id.Recovered = false
	return m.Save(id)
}
