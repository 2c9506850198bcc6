package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
)

// StoppedReplica is the data of a replica whose node is stopped. A new cluster can start with
// it after the majority of the old cluster was lost.
type StoppedReplica struct {
	State     *fsm.State // includes all entries of the log, even those that may not be committed
	LastIndex uint64     // of the log
	LastTerm  uint64     // of the entry at LastIndex

	term    uint64 // in which the replica has voted, or 0
	servers raft.Configuration
	steady  savedClock
	bodies  body.Files
}

// ReadReplica reads the newest snapshot of a group and applies the log after it.
func ReadReplica(ctx context.Context, group uint32, s Stores, log *slog.Logger) (*StoppedReplica, error) {
	r, err := readReplica(ctx, group, s, log)
	if err != nil {
		return nil, fmt.Errorf("read group %d: %w", group, err)
	}
	return r, nil
}

func readReplica(ctx context.Context, group uint32, s Stores, log *slog.Logger) (*StoppedReplica, error) {
	r := &StoppedReplica{State: fsm.New(group), bodies: s.Bodies}
	var err error
	if r.term, err = s.Stable.GetUint64(currentTerm); err != nil && err.Error() != "not found" {
		return nil, err
	}
	if r.steady, err = loadSteadyClock(s.Stable); err != nil {
		return nil, err
	}
	var files *bodyFiles
	if s.Bodies != nil {
		files = newBodyFiles(s.Bodies)
	}
	snapshots := newSnapshotStore(s.Snapshots, files, log, func() {})
	if err := snapshots.decodeNewest(s.Log); err != nil {
		return nil, err
	}
	metas, err := snapshots.List()
	if err != nil {
		return nil, err
	}
	if len(metas) > 0 {
		m := metas[0]
		r.State, r.LastIndex, r.LastTerm, r.servers = snapshots.takeState(m.ID), m.Index, m.Term, m.Configuration
	}
	return r, r.applyLog(ctx, s.Log)
}

// currentTerm is raft's key of the term in the stable store.
var currentTerm = []byte("CurrentTerm")

func (r *StoppedReplica) applyLog(ctx context.Context, log raft.LogStore) error {
	last, err := log.LastIndex()
	if err != nil {
		return err
	}
	for r.LastIndex < last {
		if err := ctx.Err(); err != nil {
			return err
		}
		l := new(raft.Log) // the state keeps the data
		if err := log.GetLog(r.LastIndex+1, l); err != nil {
			return err
		}
		switch {
		case l.Type == raft.LogConfiguration:
			r.servers = raft.DecodeConfiguration(l.Data)
		case l.Type == raft.LogCommand && !Skipped(l):
			if _, err := r.State.Apply(l.Index, l.Data); err != nil {
				return fmt.Errorf("%w: %w", ErrCorruptState, err)
			}
		}
		r.LastIndex, r.LastTerm = l.Index, l.Term
	}
	return nil
}

// StartNewCluster writes the data for a new cluster to empty stores. The server becomes its
// only voter. The StoppedReplica must not be used afterwards.
func (r *StoppedReplica) StartNewCluster(s Stores, oldServerID, serverID string) error {
	if err := fsm.StartNewCluster(r.State, r.LastIndex); err != nil {
		return err
	}
	// Clients and nodes take a higher term for a newer one.
	term := max(r.term, r.LastTerm) + 1
	if err := s.Stable.SetUint64(currentTerm, term); err != nil {
		return err
	}
	if r.steady.Boot != "" { // delays continue where this node was
		r.steady.Term = term
		raw, err := json.Marshal(r.steady)
		if err == nil {
			err = s.Stable.Set(steadyKey, raw)
		}
		if err != nil {
			return err
		}
	}
	var addr string // a node announces its address when it starts
	for _, x := range r.servers.Servers {
		if string(x.ID) == oldServerID {
			addr = hostPort(x.Address)
		}
	}
	servers := raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: raftID(serverID), Address: RaftAddr(serverID, addr)}}}
	index := r.State.Index()
	sink, err := s.Snapshots.Create(raft.SnapshotVersionMax, index, term, servers, index, peerEncoder{})
	if err != nil {
		return err
	}
	if err := r.writeSnapshot(sink, s.Bodies); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (r *StoppedReplica) writeSnapshot(w io.Writer, bodies body.Files) error {
	snapshot := r.State.Snapshot()
	if bodies == nil || !snapshot.Version().SavesBodies() {
		_, err := snapshot.WriteTo(w)
		return err
	}
	segments, err := snapshot.Bodies().Save(bodies, func(*body.Segment, uint64, uint64) error { return nil })
	if err != nil {
		return err
	}
	names, err := bodies.Names()
	if err != nil {
		return err
	}
	have := make(map[string]bool)
	for _, name := range names {
		have[name] = true
	}
	for _, g := range segments {
		if have[g.Name()] {
			continue
		}
		in, size, err := r.bodies.Open(g.Name())
		if err == nil {
			err = body.Copy(bodies, io.NewSectionReader(in, 0, size), g.Name(), size)
		}
		if err != nil {
			return fmt.Errorf("copy message bodies: %w", err)
		}
	}
	_, err = snapshot.WriteIndex(w, segments, fsm.SavedIndex{}) // the next snapshot writes index files
	return err
}

// peerEncoder is the transport that raft's snapshot stores need for the format of old
// versions.
type peerEncoder struct{ raft.Transport }

func (peerEncoder) EncodePeer(_ raft.ServerID, addr raft.ServerAddress) []byte { return []byte(addr) }
