package cluster

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

func emptyStores() Stores {
	snapshots := new(memorySnapshots)
	inmem := raft.NewInmemStore()
	return Stores{Log: inmem, Stable: inmem, Snapshots: snapshots, Bodies: &snapshots.bodies}
}

// A new cluster has what the log of a stopped replica has, without the entries that every
// replica skips. It has one voter, and later terms and entries.
func TestNewClusterFromStoppedReplica(t *testing.T) {
	old := emptyStores()
	servers := raft.Configuration{Servers: []raft.Server{
		{ID: "a-1", Address: raftio.Addr("a-1", "host-a:1")}, {ID: "b-1", Address: raftio.Addr("b-1", "host-b:1")},
	}}
	id := api.SessionID{1}
	op := func(n uint64) command.OpHeader { return command.OpHeader{Session: id, Epoch: 1, Number: n} }
	publish := func(n uint64) command.Command {
		b, err := record.Append(nil, &record.Message{Body: fmt.Appendf(nil, "body %d", n)})
		if err != nil {
			t.Fatal(err)
		}
		return &command.Publish{OpHeader: op(n), Queue: "q", Count: 1, Records: wire.AppendBytes(nil, b)}
	}
	logs := []*raft.Log{{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(servers)}}
	add := func(proposed uint64, commands ...command.Command) {
		b := command.AppendEntryHeader(nil, command.VersionCurrent, command.Clock{WallMillis: 1}, len(commands))
		for _, c := range commands {
			b = command.Append(b, c)
		}
		logs = append(logs, &raft.Log{Index: uint64(len(logs) + 1), Term: 3, Type: raft.LogCommand, Data: b, Extensions: raftio.Fence(proposed)})
	}
	add(3, &command.SetVersion{Version: command.VersionCurrent}, &command.Open{Session: id}, &command.Attach{Session: id, Epoch: 1, Node: "a"},
		&command.QueueCreate{OpHeader: op(1), Queue: "q"})
	add(3, publish(2))
	add(2, publish(3)) // by the leader of a former term
	add(3, publish(4))
	if err := old.Log.StoreLogs(logs); err != nil {
		t.Fatal(err)
	}
	// The second new cluster needs a file with message bodies of the first one.
	from, last, term := old, uint64(5), uint64(3)
	for _, server := range []string{"a-2", "a-3"} {
		r, err := ReadReplica(t.Context(), 0, from, slog.New(slog.DiscardHandler), nil)
		if err != nil {
			t.Fatal(err)
		}
		q, _ := r.State.Queue("q")
		if r.LastIndex != last || r.LastTerm != term || q.Ready != 2 || r.State.Bodies().Len() != 2 {
			t.Fatalf("entry %d of term %d, %+v", r.LastIndex, r.LastTerm, q)
		}
		to := emptyStores()
		if err := r.StartNewCluster(to, string(r.servers.Servers[0].ID), server); err != nil {
			t.Fatal(err)
		}
		if r.State.Index() <= max(last, 1<<32) {
			t.Errorf("the new cluster begins at %d, the old one ended at %d", r.State.Index(), last)
		}
		from, last, term = to, r.State.Index(), term+1
		metas, err := to.Snapshots.List()
		if err != nil || len(metas) != 1 {
			t.Fatal(metas, err)
		}
		if now, err := to.Stable.GetUint64(currentTerm); err != nil || now != term {
			t.Errorf("term %d, want %d (%v)", now, term, err)
		}
		s := metas[0].Configuration.Servers
		if len(s) != 1 || s[0].Suffrage != raft.Voter || s[0].Address != raftio.Addr(server, "host-a:1") || metas[0].Term != term {
			t.Errorf("%+v", metas[0])
		}
	}
	r, err := ReadReplica(t.Context(), 0, from, slog.New(slog.DiscardHandler), nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, index := range []uint64{3, 5} {
		ref, err := r.State.Bodies().Get(index, 0)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := ref.Load(); err != nil {
			t.Error(err)
		}
	}
}
