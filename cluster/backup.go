package cluster

import (
	"context"
	"encoding/hex"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// errCopyEnded is returned for a backup or restore that this node does not run.
var errCopyEnded = transport.Errorf(api.CodeNotFound, "it has ended: its node has stopped, the leader has changed, or the client has paused for more than %v", copyIdle)

// startCopy begins a backup, or a restore.
func (n *Node) startCopy(r *replica, id [16]byte, c transport.Control) (*runningCopy, error) {
	if c.Kind == transport.ControlRestore {
		return n.startRestore(r, id, c.Body)
	}
	var q transport.BackupRead
	if err := q.Decode(c.Body); err != nil || q.Offset > 0 {
		return nil, errCopyEnded
	}
	return r.copies.add(id, c.Kind, backupsMax, func() *runningCopy {
		h := backup.Header{ClusterID: n.ClusterID(), Node: n.opts.Name, Build: n.opts.Build, CreatedMs: time.Now().UnixMilli()}
		b := newSentBackup(r.fsm)
		r.loops.Go(func() {
			defer close(b.made)
			if b.err = r.makeBackup(b, h, hex.EncodeToString(id[:])); b.err != nil {
				r.log.Warn("backup failed", "error", b.err)
			}
		})
		return &runningCopy{end: func() {}, serve: func(ctx context.Context, request []byte) ([]byte, error) {
			reply, over, err := b.serve(ctx, request)
			if over {
				r.copies.remove(id)
			}
			if errors.Is(err, body.ErrSegment) {
				err = transport.Errorf(api.CodeInternal, "node %s has a damaged file, and could not get all its messages from other nodes. "+
					"Start the nodes that are down, and try again: %v", n.opts.Name, err)
			}
			return reply, err
		}}
	})
}

// beginsBackup reports whether a request is the first one of a backup.
func beginsBackup(c transport.Control) bool {
	var q transport.BackupRead
	return c.Kind == transport.ControlBackup && q.Decode(c.Body) == nil && q.Offset == 0
}

// catchUp waits until this follower has applied all entries that were committed before the call. So
// it can make a backup, while the leader and the other followers serve the clients. If catchUp
// returns false, the leader must make the backup.
func (n *Node) catchUp(ctx context.Context, r *replica, leader string) bool {
	ctx, cancel := context.WithTimeout(ctx, copyWait)
	defer cancel()
	reply, err := link.Ask[VerifyRequest, VerifyReply](ctx, n.peers, leader, RequestVerify, VerifyRequest{r.ID()})
	return err == nil && r.fsm.applied.wait(ctx, reply.Index) == nil
}

// sentBackup is a backup that a client reads. It has opened all files that it needs, so it can
// read them after their removal.
type sentBackup struct {
	made chan struct{} // closed when in, size and err are set
	in   io.Reader
	size int64
	err  error

	mu     sync.Mutex // guards the rest, and orders the reads
	from   uint64     // offset of the last piece
	next   uint64     // its end
	reply  []byte     // with this piece; the client may ask for it again
	buffer []byte     // for reading
	failed error      // of a read
	sent   time.Time  // when the last reply was ready
	pauses *snapshot.Pauses
}

// clientWork is how much of the time between two requests of a client counts as work. The client may
// run on the machine of a node and write to its disk. Waiting for a slow network is no work.
const clientWork = 20 * time.Millisecond

// newSentBackup returns a backup that pauses between the pieces if the state has changed meanwhile.
// Without traffic it is sent at full speed.
func newSentBackup(a *adapter) *sentBackup {
	index := a.applied.get()
	idle := func() bool {
		before := index
		index = a.applied.get()
		return index == before
	}
	return &sentBackup{made: make(chan struct{}), pauses: snapshot.NewPauses(a.closing, idle)}
}

// makeBackup makes the backup with an ID.
func (g *Group) makeBackup(b *sentBackup, h backup.Header, id string) (err error) {
	if g.snapshots.Files() == nil {
		return transport.Errorf(api.CodeUnsupported, "this node keeps no files")
	}
	made, err := g.scheduler.BeginBackup(g.ctx, g.checkDisk)
	if err != nil {
		return err
	}
	defer made.Close()
	if err = made.Capture(); err == nil {
		b.in, b.size, err = made.Write(h, id)
	}
	return err
}

// serve returns the transport.BackupPiece that a client asks for. Its size is 0 while the backup is
// not ready. The backup is over when it has failed, or the client has everything.
func (b *sentBackup) serve(ctx context.Context, request []byte) (reply []byte, over bool, err error) {
	var q transport.BackupRead
	if err := q.Decode(request); err != nil {
		return nil, false, transport.Errorf(api.CodeMalformed, "%v", err)
	}
	if q.Offset == transport.BackupStop {
		return transport.Marshal(&transport.BackupPiece{}), true, nil
	}
	if made, err := waitFor(ctx, b.made); !made {
		return transport.Marshal(&transport.BackupPiece{}), false, err
	}
	if b.err != nil {
		return nil, true, b.err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	size := uint64(b.size)
	switch {
	case b.failed != nil:
		return nil, true, b.failed
	case q.Offset == b.next && b.next == size:
		return transport.Marshal(&transport.BackupPiece{Size: size}), true, nil
	case q.Offset == b.next:
		began := time.Now()
		if b.buffer == nil {
			b.buffer = make([]byte, transport.BackupPieceMax)
		}
		piece := b.buffer[:min(transport.BackupPieceMax, size-b.next)]
		if _, b.failed = io.ReadFull(b.in, piece); b.failed != nil {
			return nil, true, b.failed
		}
		b.reply = transport.Marshal(&transport.BackupPiece{Size: size, Data: piece})
		b.from, b.next = b.next, b.next+uint64(len(piece))
		if !b.sent.IsZero() {
			began = began.Add(-min(began.Sub(b.sent), clientWork))
		}
		b.pauses.Worked(len(piece), time.Since(began))
		b.sent = time.Now()
	case q.Offset != b.from:
		return nil, false, transport.Errorf(api.CodeInvalid, "offset %d, the next piece begins at %d", q.Offset, b.next)
	}
	return b.reply, false, nil
}
