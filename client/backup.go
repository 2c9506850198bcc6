package client

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Backup writes a consistent copy of everything in the cluster to w, in the format of
// docs/internals/backup-format.md. It has every message that was confirmed before the call.
// Backup calls progress, if it is not nil, with the number of bytes written and the size of the
// backup; the size is 0 while the cluster prepares the backup.
//
// The node of the connection makes the backup. With WithFollowLeader(false) this can be a follower,
// which leaves the leader more time for other clients. If the node stops, Backup fails with
// ErrNotFound and can be called again.
func (c *Conn) Backup(ctx context.Context, w io.Writer, progress func(written, size int64)) (err error) {
	const op = "back up"
	q := transport.BackupRead{Backup: newCopyID()}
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

	// Aged is true if the age of the backup was counted. A leader with an older build never does that.
	Aged bool
}

// ReportRestore fills r after a successful Restore.
func ReportRestore(r *RestoreReport) RestoreOption { return func(o *restoreOptions) { o.report = r } }

// Restore replaces the state of an empty cluster by a backup of size bytes. It has no effect if
// the cluster has a queue or topic, or if the backup is damaged. Sessions of the backup have
// ended, and messages that consumers held are ready. Restore calls progress, if it is not nil,
// with the number of bytes that were sent.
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
		q.Data = piece[:min(transport.BackupPieceMax, q.Size-q.Offset)]
		if _, err := io.ReadFull(r, q.Data); err != nil {
			return err
		}
		var reply transport.RestoreReply
		all := len(q.Data) == 0
		err := c.copyPiece(ctx, op, transport.ControlRestore, all, q.AppendTo(nil), &reply)
		if all && errors.Is(err, ErrNotFound) { // the leader has changed after it had everything
			return errorf(api.CodeUnknownOutcome, op, "", "the leader has changed: the cluster has the whole backup or nothing of it")
		}
		if err != nil || reply.Done {
			*o.report = RestoreReport{Users: int(reply.Users), Stopped: int(reply.Stopped), Aged: reply.Aged}
			return err
		}
		q.Offset += uint64(len(q.Data))
		if progress != nil {
			progress(int64(q.Offset))
		}
	}
}

func newCopyID() (id [16]byte) {
	_, _ = rand.Read(id[:]) // never fails
	return id
}

// copyPiece sends a request of a backup or restore, which can be repeated.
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
