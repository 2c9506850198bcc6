package client

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A backup is too large for one frame. So Backup and Restore move it in pieces, one request for each. All requests
// of one transfer have the same random ID and name their offset, so a request whose answer was lost can be repeated.
// After the last piece, Restore sends empty ones until the node reports that it is done. If the backup has shards, it
// then waits until they are open.

// Backup writes a consistent copy of everything in the cluster to w, in the format of
// cluster/backup/backup-format.md. It has every message that was confirmed before the call,
// except those of memory queues. If a shard has no leader, the error Is ErrBusy and names it.
// Backup calls progress, if it is not nil, with the number of bytes written and the size of the
// backup; the size is 0 while the cluster prepares the backup.
//
// The node of the connection makes the backup. With WithFollowLeader(false) this can be a follower,
// which leaves the leader more time for other clients. With shards, the node assembles what their
// leaders send. If one of these nodes stops, Backup fails with ErrNotFound and can be called again.
func (c *Conn) Backup(ctx context.Context, w io.Writer, progress func(written, size int64)) error {
	return c.Internal().BackupWithout(ctx, nil, w, progress)
}

// BackupWithout is like Backup, but leaves out shards, or families of shards. They need no leader then,
// and are empty after a restore.
func (c Internal) BackupWithout(ctx context.Context, shards []string, w io.Writer, progress func(written, size int64)) (err error) {
	const op = "back up"
	q := transport.BackupRead{Backup: newCopyID(), Format: transport.BackupFormatSections, Without: shards}
	defer func() {
		if err != nil {
			c.stopBackup(ctx, op, q.Backup)
		}
	}()
	for {
		var p transport.BackupPiece
		if err := c.copyPiece(ctx, op, transport.ControlBackup, false, q.AppendTo(nil), &p); err != nil {
			return err
		}
		// An empty piece is the end, unless Size is 0: then the backup is still being prepared, and the loop asks
		// again.
		if p.Size > 0 && len(p.Data) == 0 {
			return nil
		}
		n, err := w.Write(p.Data)
		if err != nil {
			return err
		}
		q.Offset += uint64(n)
		if progress != nil {
			progress(int64(q.Offset), int64(p.Size))
		}
	}
}

// stopBackup ends a backup on its node, which runs only a few at once. If the node does not get the
// request, it ends the backup after a minute.
func (c *Conn) stopBackup(ctx context.Context, op string, id [16]byte) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	q := transport.BackupRead{Backup: id, Offset: transport.BackupStop}
	_ = c.copyPiece(ctx, op, transport.ControlBackup, false, q.AppendTo(nil), &transport.BackupPiece{})
}

// RestoreOption is an option of Restore.
type RestoreOption func(*restoreOptions)

type restoreOptions struct {
	access bool
	freeze bool
	report *RestoreReport
}

// RestoreAccess replaces the users, rights and tokens of the cluster by those of the backup, if it
// has any. Without it, the cluster keeps its users.
func RestoreAccess() RestoreOption { return func(o *restoreOptions) { o.access = true } }

// RestoreFrozen lets delays and TTLs continue where they were when the backup was made. Without it,
// the age of the backup counts: messages may have become ready or have expired.
func RestoreFrozen() RestoreOption { return func(o *restoreOptions) { o.freeze = true } }

// RestoreReport describes a restored backup.
type RestoreReport struct {
	Users   int // in the backup; restored only with RestoreAccess
	Stopped int // subscriptions that get no messages, because their owners lack the right in this cluster

	// Warning has lines for people. They name those subscriptions, and the dead-letter targets, bindings,
	// alternate exchanges and schedules that are stopped likewise. They also name those that go on with the owner
	// admin because theirs is missing, and the queues that end or lose messages with the sessions of the old cluster.
	Warning string

	// Aged is true if the age of the backup was counted.
	Aged bool

	// Unwatched is true if Restore could not wait for the shards to open, because the restored users
	// do not admit this connection. They open by themselves.
	Unwatched bool
}

// ReportRestore fills r after a successful Restore.
func ReportRestore(r *RestoreReport) RestoreOption { return func(o *restoreOptions) { o.report = r } }

// Restore replaces the state of an empty cluster by a backup of size bytes. It has no effect if
// the cluster has a queue, a topic or a shard, or if the backup is damaged. Sessions of the backup have
// ended, and messages that were leased are ready. Restore calls progress, if it is not nil,
// with the number of bytes that were sent. It returns when all shards of the backup are open.
//
// After ErrUnknownOutcome, the cluster has either the whole backup or nothing of it. After
// ErrNotFound it has nothing, and Restore can be called again.
func (c *Conn) Restore(ctx context.Context, r io.Reader, size int64, progress func(sent int64), opts ...RestoreOption) error {
	const op = "restore"
	o := restoreOptions{report: new(RestoreReport)}
	for _, opt := range opts {
		opt(&o)
	}
	q := transport.RestoreWrite{Restore: newCopyID(), Size: uint64(size), Access: o.access, CountAge: !o.freeze}
	piece := make([]byte, transport.BackupPieceMax)
	for {
		q.Data = piece[:min(transport.BackupPieceMax, q.Size-q.Offset)] // empty once all is sent
		if _, err := io.ReadFull(r, q.Data); err != nil {
			return err
		}
		reply, err := c.restorePiece(ctx, op, q)
		if err != nil {
			return err
		}
		if reply.Done {
			*o.report = RestoreReport{Users: int(reply.Users), Stopped: int(reply.Stopped), Warning: reply.Warning, Aged: reply.Aged}
			o.report.Unwatched, err = c.awaitRestoredShards(ctx, op, reply.Revision)
			return err
		}
		q.Offset += uint64(len(q.Data))
		if progress != nil {
			progress(int64(q.Offset))
		}
	}
}

// restorePiece sends a piece until the node has taken it.
func (c *Conn) restorePiece(ctx context.Context, op string, q transport.RestoreWrite) (transport.RestoreReply, error) {
	sentAll := len(q.Data) == 0 // from now on the restore may take effect
	for {
		var reply transport.RestoreReply
		err := c.copyPiece(ctx, op, transport.ControlRestore, sentAll, q.AppendTo(nil), &reply)
		if sentAll && errors.Is(err, ErrNotFound) { // the leader has changed after it had everything
			err = errorf(api.CodeUnknownOutcome, op, "", "the leader has changed: the cluster has the whole backup or nothing of it")
		}
		if sentAll && errors.Is(err, ErrDenied) {
			err = errorf(api.CodeUnknownOutcome, op, "", "this login has ended, probably because the users of the backup are in force: "+
				"log in as one of them, and check that the queues are there (%v)", err)
		}
		if err != nil || !reply.Again { // Again: the node is busy with earlier pieces, and has not taken this one
			return reply, err
		}
	}
}

const (
	restoredPoll     = 100 * time.Millisecond // between two looks at the shards of a restore
	restoredAskWait  = 2 * time.Second        // for one answer; a client that is locked out learns that only at its end
	restoredNodeWait = 30 * time.Second       // for a node of such a shard that is not connected
)

// awaitRestoredShards waits until all shards in a revision of the layout (the list of shards and their names) are
// open. Revision 0 means that the backup has no further shards. denied is true if the restored users refuse this
// client, so that it cannot wait.
func (c *Conn) awaitRestoredShards(ctx context.Context, op string, revision uint64) (denied bool, _ error) {
	unknown := func(format string, args ...any) error {
		return errorf(api.CodeUnknownOutcome, op, "", "the cluster has the backup, but "+format, args...)
	}
	// connected is the last time at which all nodes of the starting shards were connected.
	for connected := time.Now(); revision > 0; {
		list, err := c.restoredShards(ctx, op, revision)
		switch {
		case errors.Is(err, ErrDenied):
			return true, nil
		case err != nil:
			return false, unknown("its shards may not be open yet: `ferry shard list` shows them (%v)", err)
		}
		starting := slices.DeleteFunc(list.Shards, func(s transport.ShardInfo) bool { return s.State == transport.ShardOpen })
		// A list with an older revision is from before the restore, and proves nothing.
		if list.Revision >= revision && len(starting) == 0 {
			c.router.catchUp(ctx, list.Revision) // so that the caller's next operation finds its shard
			break
		}
		if i := slices.IndexFunc(starting, func(s transport.ShardInfo) bool { return s.State == transport.ShardRecovering }); i >= 0 {
			return false, unknown("the node that received shard %s has lost it: restore the backup into a new cluster, or start the shard empty with %v "+
				"and then restore its queues with --queues", starting[i].Name, remedy.Ferry("shard recover", starting[i].Name))
		}
		switch shard, node := silentNode(starting, list.Nodes); {
		case node == "":
			connected = time.Now()
		case time.Since(connected) > restoredNodeWait:
			return false, unknown("shard %s is not open yet, and its node %s does not answer: start that node, and the restore goes on", shard, node)
		}
		select {
		case <-time.After(restoredPoll):
		case <-ctx.Done(): // the next query fails
		}
	}
	return false, nil
}

// restoredShards is like shardList, but fails soon if the restored users refuse the login.
func (c *Conn) restoredShards(ctx context.Context, op string, revision uint64) (transport.ShardList, error) {
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	for {
		soon, cancel := context.WithTimeout(ctx, restoredAskWait)
		list, err := c.shardList(soon, op, revision)
		cancel()
		// A client whose login is refused keeps dialling, and its query then fails with both ErrTimeout and ErrDenied.
		// So the queries are short, and only a plain timeout is repeated.
		if !errors.Is(err, ErrTimeout) || errors.Is(err, ErrDenied) || ctx.Err() != nil {
			return list, err
		}
	}
}

// silentNode returns a shard with one of its nodes that is not connected, or "" for both.
func silentNode(shards []transport.ShardInfo, nodes []transport.PlacedNode) (shard, node string) {
	for _, s := range shards {
		for _, n := range nodes {
			if !n.Connected && slices.Contains(s.Nodes, n.Node) {
				return s.Name, n.Node
			}
		}
	}
	return "", ""
}

// newCopyID returns the random ID of one backup or restore.
func newCopyID() (id [16]byte) {
	_, _ = rand.Read(id[:]) // never fails
	return id
}

// copyPiece sends a request of a backup or restore, which can be repeated. into gets the decoded answer. changes says
// that the request may change the cluster, so that a lost answer is an unknown outcome.
func (c *Conn) copyPiece(ctx context.Context, op, kind string, changes bool, body []byte, into any) error {
	payload, err := c.roundTrip(ctx, &rpc{
		op: transport.OpControl, name: op, repeat: true, changes: changes,
		body: func(group uint32) []byte {
			return transport.Control{Kind: kind, Group: group, Body: body}.AppendTo(nil)
		},
	})
	if err != nil {
		return err
	}
	var q transport.QueryReply
	if err = q.Decode(payload); err == nil {
		err = transport.Unmarshal(q.Body, into)
	}
	if err != nil {
		return about(err, op, "")
	}
	return nil
}
