package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Before the commit, the leader asks each founder whether it still has its section. It tries founderTries
// times, because the founder may be restarting.
const (
	founderTries = 10
	founderPause = time.Second
)

// restoredShards is the part of a restore that concerns the shards other than main. A backup has a section
// for each shard, and each shard gets a founder: the node that will start it from its section. The leader
// of main takes these steps:
//
//  1. planShards plans the layout after the restore, with the nodes and the founder of each shard.
//  2. send passes each section on to its founder, which only stores it (restoresection.go).
//  3. checkFounders and checkUnchanged make sure that the founders still have their sections, and that the
//     plan is still valid.
//
// None of this has an effect until main's state is replaced, which commits the planned layout
// (restore.go).
type restoredShards struct {
	node   *Node
	main   *replica
	mark   string         // random ID of this restore
	term   uint64         // of main; founders drop their sections when a later leader knows no such restore
	base   *layout.Layout // before the restore
	layout *layout.Layout // after the restore
}

// planShards plans on which nodes the shards of a backup will be. saved is the layout in the backup, and
// base is the present layout of the cluster.
func (c *copier) planShards(ctx context.Context, r *replica, mark string, base, saved *layout.Layout, sections []backup.Section, capacities layout.Capacities) (*restoredShards, error) {
	s := &restoredShards{node: c.node, main: r, mark: mark, term: r.raft.CurrentTerm(), base: base, layout: base}
	for _, x := range sections {
		if shard := saved.Shard(x.Group); shard == nil || shard.Name != x.Shard || shard.Durability != x.Durability {
			return nil, transport.Errorf(api.CodeInvalid, "%v: it has a section of shard %s, which is not in its layout", backup.ErrInvalid, x.Shard)
		}
	}
	if len(saved.Shards) == 1 { // only main, so the present layout stays
		return s, nil
	}
	err := r.Verify(ctx) // only a confirmed leader may plan
	if err == nil {
		s.layout, err = c.node.controller.PlanRestore(ctx, base.Revision, saved, capacities, mark)
	}
	if err != nil {
		return nil, final(err) // final: the client must not repeat the request by itself
	}
	return s, nil
}

// founder returns the name of the node that founds a shard. Shard.Founder is not a name, but the ID of a
// data directory (Node.Folder), and the plan always picks it among the shard's nodes.
func (s *restoredShards) founder(shard *layout.Shard) string {
	return shard.Nodes[slices.IndexFunc(shard.Nodes, func(node string) bool { return s.layout.Node(node).Folder == shard.Founder })]
}

// warningBytesMax is the size of a restore's warning from which further shards add only their names.
const warningBytesMax = 64 << 10

// send passes the remaining sections of a backup on. users are those of the cluster after the restore.
// countAge means that the age of the backup counts for delays and TTLs. send adds the stopped feeds of the
// shards to total: the subscriptions and bindings whose owners lack rights.
func (s *restoredShards) send(ctx context.Context, from *backup.Reader, users fsm.Access, countAge bool, total *transport.RestoreReply) error {
	for x, in := from.Next(); in != nil; x, in = from.Next() {
		// Decode consumes the header of the section. The founder needs it too, so a copy is sent before the rest.
		var header bytes.Buffer
		d, err := from.Decode(x, io.TeeReader(in, &header))
		// Each shard has its own machine version. The nodes are known to allow that of main, so only a higher one
		// needs a check.
		if err == nil && d.MachineVersion > from.Main.MachineVersion {
			err = s.node.checkBackupVersion(s.main, d)
		}
		if err != nil {
			return err
		}
		shard := s.layout.Shard(x.Group)
		q := SectionWrite{Write: transport.RestoreWrite{Size: x.Size, CountAge: countAge}, Begin: &SectionBegin{
			PendingSection: PendingSection{Mark: s.mark, Base: s.base.Revision}, Generation: shard.Generation,
			Summary: backup.Summary{ClusterID: from.ClusterID, CreatedMs: from.CreatedMs}, Section: x,
			// CopyFor encodes the users for a receiver that has none (revisions 0).
			Users: fsm.Catalog{Layout: layout.None(), Access: users}.CopyFor(0, 0).Access,
		}}
		_, _ = rand.Read(q.Write.Restore[:]) // the ID of this transfer; Read never fails
		reply, err := s.sendSection(ctx, shard, q, io.MultiReader(&header, in))
		if err != nil {
			return err
		}
		if reply.Warning != "" && len(total.Warning) > warningBytesMax {
			reply.Warning = "more are stopped, ended or passed on in shard " + shard.Name + "\n"
		}
		total.Stopped += reply.Stopped
		total.Warning += reply.Warning
	}
	return nil
}

// sendSection sends a section to its founder in pieces. After the last piece it sends empty ones, which
// ask for the result, until the founder is done.
func (s *restoredShards) sendSection(ctx context.Context, shard *layout.Shard, q SectionWrite, in io.Reader) (reply transport.RestoreReply, _ error) {
	w := &q.Write
	piece := make([]byte, min(transport.BackupPieceMax, w.Size))
	// Only the first piece has Begin. At the end of the section, Size-Offset is 0, and the pieces are empty.
	for ; !reply.Done; w.Offset, q.Begin = w.Offset+uint64(len(w.Data)), nil {
		w.Data = piece[:min(transport.BackupPieceMax, w.Size-w.Offset)]
		if _, err := io.ReadFull(in, w.Data); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return reply, transport.Errorf(api.CodeInvalid, "%v: it is cut off", backup.ErrInvalid)
		} else if err != nil {
			return reply, err
		}
		err := repeatPiece(ctx, func() (err error) {
			ctx, cancel := context.WithTimeout(ctx, copyWait+requestTimeout)
			defer cancel()
			reply, err = link.Ask[SectionWrite, transport.RestoreReply](ctx, s.node.peers, s.founder(shard), RequestSectionWrite, q)
			return err
		})
		if err != nil {
			return reply, s.failure(shard, err)
		}
	}
	return reply, nil
}

// failure returns the error for a client after a founder did not take or keep its section.
func (s *restoredShards) failure(shard *layout.Shard, err error) error {
	e := transport.AsError(err)
	code := e.Code
	// The founder has lost the transfer or the section. A new restore may succeed.
	if code == api.CodeNotFound {
		code = api.CodeBusy
	}
	return final(transport.Errorf(code, "nothing was restored, because shard %s could not be given to node %s: %s", shard.Name, s.founder(shard), e.Message))
}

// checkFounders returns an error unless all founders still have their sections.
func (s *restoredShards) checkFounders(ctx context.Context) error {
	for i := range s.layout.Shards {
		if shard := &s.layout.Shards[i]; shard.Section == s.mark { // the shard starts from a section of this restore
			if err := s.checkFounder(ctx, shard); err != nil {
				return s.failure(shard, err)
			}
		}
	}
	return nil
}

func (s *restoredShards) checkFounder(ctx context.Context, shard *layout.Shard) error {
	for try := 1; ; try++ {
		asking, cancel := context.WithTimeout(ctx, requestTimeout)
		_, err := link.Ask[SectionCheck, emptyReply](asking, s.node.peers, s.founder(shard), RequestSectionCheck, SectionCheck{shard.Group, s.mark})
		cancel()
		// CodeNotFound is the founder's answer that the section is lost, so asking again cannot help.
		if err == nil || errors.Is(err, api.CodeNotFound) || try == founderTries || !chans.Pause(ctx, founderPause) {
			return err
		}
	}
}

// checkUnchanged returns an error if the plan is outdated. The caller has stopped the proposals of main, so
// the result stays true until the commit.
func (s *restoredShards) checkUnchanged() error {
	planned := s.layout != s.base // the backup has shards other than main
	switch {
	// Without a layout, no revision shows a change of the nodes, so the members of main are compared.
	case s.main.fsm.currentCatalog().Layout.Revision != s.base.Revision,
		planned && !s.base.Exists() && !slices.Equal(nodesOf(s.main.servers()), s.layout.Shards[0].Nodes):
		return transport.Errorf(api.CodeConflict, "nothing was restored: the nodes or shards were changed during the restore")
	// Another leader in between may have told the founders that this restore has ended.
	case planned && s.main.raft.CurrentTerm() != s.term:
		return final(transport.Errorf(api.CodeBusy, "nothing was restored: the leader has changed during the restore; try again"))
	}
	return nil
}

// RestoreProgress asks the leader of main about a restore.
type RestoreProgress struct {
	Mark string `body:"required"`
}

// RestoreProgressReply answers a RestoreProgress.
type RestoreProgressReply struct {
	Running bool   // false: it was committed, or never will be
	Layout  uint64 `body:"required"` // the revision after everything that is committed
}

// onRestoreProgress tells a founder whether a restore still runs, so that it can delete the section of a failed
// one.
func (c *copier) onRestoreProgress(ctx context.Context, _ string, q RestoreProgress) (reply RestoreProgressReply, _ error) {
	r, err := c.node.findReplica(mainGroup)
	if err != nil {
		return reply, err
	}
	_, reply.Running = c.restoring.Load(q.Mark) // read first: if the restore has ended, the revision below includes its commit
	err = r.Verify(ctx)
	reply.Layout = r.fsm.currentCatalog().Layout.Revision
	return reply, err
}
