package raftio

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// acknowledging is a transport to a server that accepts all entries.
type acknowledging struct{ Closable }

func (acknowledging) AppendEntries(raft.ServerID, raft.ServerAddress, *raft.AppendEntriesRequest, *raft.AppendEntriesResponse) error {
	return nil
}

func (acknowledging) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return closable{}, nil
}

type closable struct{ raft.AppendPipeline }

func (closable) Close() error { return nil }

func TestNoEntriesAreAcknowledgedWhileAnAddressChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		trans := Wrap(acknowledging{})
		p, err := trans.AppendEntriesPipeline("b", "old")
		if err != nil {
			t.Fatal(err)
		}
		began := false
		go func() { trans.addressChanges.begin("b", "new"); began = true }()
		synctest.Wait()
		if began {
			t.Fatal("raft still uses a pipeline")
		}
		p.Close()
		synctest.Wait()
		if !began {
			t.Fatal("the pipeline has ended")
		}
		send := func(to raft.ServerAddress, entries ...*raft.Log) error {
			return trans.AppendEntries("b", to, &raft.AppendEntriesRequest{Entries: entries}, new(raft.AppendEntriesResponse))
		}
		if send("old", new(raft.Log)) == nil {
			t.Error("entries were acknowledged at the old address")
		}
		if err := errors.Join(send("old"), send("new", new(raft.Log))); err != nil {
			t.Errorf("a heartbeat, or entries to the new address: %v", err)
		}
		if _, err := trans.AppendEntriesPipeline("b", "old"); err != raft.ErrPipelineReplicationNotSupported {
			t.Errorf("a pipeline to the old address: %v", err)
		}
		trans.addressChanges.end("b")
		if err := send("old", new(raft.Log)); err != nil {
			t.Errorf("the change has failed, and the old address stays: %v", err)
		}
	})
}
