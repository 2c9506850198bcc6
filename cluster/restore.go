package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A restore has three steps. The leader of an empty cluster receives the backup, writes its
// files with message bodies to the disk, and decodes the rest. When the checksum is right, it
// changes the state to that of a new cluster, and writes a snapshot. Then it stops all
// proposals, and raft installs the snapshot in place of the empty state. The other nodes get it
// like any follower that is far behind.
//
// The restore is committed with the first entry after the snapshot. If the leader is lost before
// that, the next one has the whole backup or nothing of it. In the second case, the nodes that have
// the snapshot cannot follow, and are rebuilt (internal/snapshot/rules.go).

// receivedBackup is a backup that a client sends.
type receivedBackup struct {
	stop context.CancelCauseFunc
	in   *pieces
	done chan struct{} // closed when err is set
	err  error

	// asked gets a value when the client asks for the result. Before that nothing changes, so a
	// client that loses its leader while it sends knows that nothing was restored.
	asked chan struct{}

	withUsers bool
	countAge  bool
	reply     transport.RestoreReply // set before done is closed
}

// startRestore begins to receive a backup, if the cluster is empty.
func (n *Node) startRestore(r *replica, id [16]byte, body []byte) (*runningCopy, error) {
	var q transport.RestoreWrite
	if err := q.Decode(body); err != nil || q.Offset > 0 {
		return nil, errCopyEnded
	}
	if err := errors.Join(r.checkEmpty(), r.checkDisk(q.Size), checkOtherDisks(r.Group, q.Size)); err != nil {
		return nil, err
	}
	return r.copies.add(id, transport.ControlRestore, restoresMax, func() *runningCopy {
		ctx, stop := context.WithCancelCause(r.ctx)
		b := &receivedBackup{stop: stop, in: &pieces{ctx: ctx, next: make(chan []byte, 1), size: q.Size, mu: chans.NewMutex()}, done: make(chan struct{})}
		b.withUsers, b.countAge, b.asked = q.Access, q.CountAge, make(chan struct{}, 1)
		r.loops.Go(func() {
			defer close(b.done)
			defer stop(nil)
			if b.err = n.restoreBackup(r, b); b.err != nil {
				r.log.Warn("a backup was not restored", "error", b.err)
				r.scheduler.Wake() // removes the files
			}
		})
		return &runningCopy{end: func() { stop(errCopyEnded) }, serve: b.serve, done: b.done}
	})
}

// serve takes a piece of the backup.
func (b *receivedBackup) serve(ctx context.Context, body []byte) ([]byte, error) {
	var q transport.RestoreWrite
	if err := q.Decode(body); err != nil {
		return nil, transport.Errorf(api.CodeMalformed, "%v", err)
	}
	var reply transport.RestoreReply
	var err error
	if len(q.Data) > 0 {
		err = b.in.put(ctx, q.Offset, q.Data)
	} else {
		chans.Signal(b.asked)
		reply.Done, err = waitFor(ctx, b.done)
	}
	select {
	case <-b.done:
		err = b.err
		reply.Users, reply.Stopped, reply.Aged = b.reply.Users, b.reply.Stopped, b.countAge
	default:
	}
	return transport.Marshal(&reply), err
}

// pieces is a reader of what clients send in pieces.
type pieces struct {
	ctx   context.Context // ends the transfer
	next  chan []byte     // has room for one
	piece []byte          // current one
	size  uint64          // bytes that are not read yet

	mu  chans.Mutex // guards end, and orders the pieces
	end uint64      // of the last piece
}

// put adds a piece, and waits while the disk is slower than the client. It ignores a piece that
// it has already.
func (p *pieces) put(ctx context.Context, offset uint64, data []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case offset+uint64(len(data)) == p.end:
		return nil
	case offset != p.end:
		return transport.Errorf(api.CodeInvalid, "offset %d, the next piece begins at %d", offset, p.end)
	}
	select {
	case p.next <- data:
		p.end += uint64(len(data))
		return nil
	case <-p.ctx.Done():
		return nil // serve returns the reason
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Read implements io.Reader.
func (p *pieces) Read(b []byte) (int, error) {
	if p.size == 0 {
		return 0, io.EOF
	}
	if len(p.piece) == 0 {
		select {
		case p.piece = <-p.next:
		case <-p.ctx.Done():
			return 0, context.Cause(p.ctx)
		}
	}
	n := copy(b, p.piece)
	p.piece, p.size = p.piece[n:], p.size-uint64(n)
	return n, nil
}

// restoreBackup receives a backup and installs it.
func (n *Node) restoreBackup(r *replica, b *receivedBackup) error {
	files := r.snapshots.Files()
	if files == nil {
		return transport.Errorf(api.CodeUnsupported, "this node keeps no files")
	}
	invalid := func(err error) error {
		if errors.Is(err, backup.ErrInvalid) || errors.Is(err, fsm.ErrSnapshot) {
			return transport.Errorf(api.CodeInvalid, "%v", err)
		}
		return err
	}
	d, err := backup.NewDecoder(b.in)
	if err != nil {
		return invalid(err)
	}
	needs := command.Version(d.MachineVersion)
	switch next, why := n.nextVersion(r.servers()); {
	case next == 0:
		return transport.Errorf(api.CodeUnsupported, "a restore needs every node, and %s: start it first", why)
	case next < needs:
		return transport.Errorf(api.CodeUnsupported, "the backup needs machine version %d: %s", needs, why)
	}
	state, done, err := files.ReadBackup(d)
	defer done()
	if err != nil {
		return invalid(err)
	}
	if state.Group() != r.ID() {
		return transport.Errorf(api.CodeInvalid, "the backup is of group %d, not %d", state.Group(), r.ID())
	}
	select {
	case <-b.asked:
	case <-b.in.ctx.Done():
		return context.Cause(b.in.ctx)
	}
	users := r.access()
	if b.reply, err = restoreAccess(state, users, r.MachineVersion(), b.withUsers); err != nil {
		return err
	}
	now := r.clocks.Peek(time.Now()).WallMillis
	if err := fsm.StartNewCluster(state, r.raft.LastIndex(), now); err != nil {
		return err
	}
	if b.countAge {
		if err := fsm.CountAge(state, now); err != nil {
			return err
		}
	}
	for try := 1; ; try++ {
		err := r.replaceState(state, users.Rules.Revision())
		if !errors.Is(err, errMoved) {
			return err
		}
		if try == replaceTries || !chans.Pause(r.ctx, time.Second) {
			return transport.Errorf(api.CodeConflict, "nothing was restored: %v", err)
		}
	}
}

// replaceTries is how often a state is replaced that could not be. The members of a new cluster
// change in its first seconds.
const replaceTries = 10

// errMoved means that raft could not replace the state, and has changed nothing.
var errMoved = errors.New("the leader or the members have just changed")

// checkEmpty returns an error if the cluster has queues or topics.
func (g *Group) checkEmpty() (err error) {
	g.View(func(s *fsm.View) {
		queues, _ := s.Queues("", "", 1)
		topics, _ := s.Topics("", "", 1)
		switch {
		case len(queues) > 0:
			err = transport.Errorf(api.CodeConflict, "the cluster is not empty: it has the queue %s", queues[0].Name)
		case len(topics) > 0:
			err = transport.Errorf(api.CodeConflict, "the cluster is not empty: it has the topic %s", topics[0].Name)
		}
	})
	return err
}

// replaceState replaces the state of an empty cluster. The index of the new state is above that
// of the log. The users of the cluster must still be at the given revision.
func (g *Group) replaceState(state *fsm.State, revision uint64) error {
	goOn, err := g.scheduler.Pause(g.ctx)
	if err != nil {
		return transport.Errorf(api.CodeShuttingDown, "this node is shutting down")
	}
	defer goOn()
	prepared, err := g.snapshots.Prepare(g.raft, g.transport, state, g.fsm.configuration.Load())
	if err != nil {
		return err
	}
	defer prepared.Close()
	resume, err := g.suspend()
	defer resume()
	if err == nil {
		err = g.checkEmpty()
	}
	if err == nil && g.access().Rules.Revision() != revision {
		err = transport.Errorf(api.CodeConflict, "nothing was restored: the users were changed during the restore")
	}
	if err != nil {
		return err
	}
	g.pending.Begin()
	defer g.pending.End()
	if stored, err := prepared.Install(g.raft, requestTimeout); err != nil {
		if !stored {
			return fmt.Errorf("%w: %w", errMoved, err)
		}
		return transport.Errorf(api.CodeUnknownOutcome, "the leader has the backup, but no majority has confirmed it: %v", err)
	}
	return nil
}
