package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	backupsMax  = 2               // that a replica sends at once
	restoresMax = 1               // that it receives at once
	copyIdle    = time.Minute     // one without a request for so long ends
	copyWait    = 3 * time.Second // the longest wait of a request, well below its timeout
)

// copies are the backups that clients read from this replica, and those that they restore to
// it. Clients ask for each piece, so a slow client needs no memory here.
type copies struct {
	mu     sync.Mutex
	closed bool
	all    map[[16]byte]*runningCopy
}

// runningCopy is a sentBackup or a receivedBackup.
type runningCopy struct {
	kind  string // of its transport.Control
	serve func(ctx context.Context, body []byte) (reply []byte, err error)
	end   func()
	done  <-chan struct{} // closed when only the result is left; nil: never
	idle  *time.Timer
}

// copyID returns the ID of a backup or restore.
func copyID(c transport.Control) (id [16]byte, is bool, err error) {
	switch c.Kind {
	case transport.ControlBackup:
		var q transport.BackupRead
		err = q.Decode(c.Body)
		return q.Backup, true, err
	case transport.ControlRestore:
		var q transport.RestoreWrite
		err = q.Decode(c.Body)
		return q.Restore, true, err
	}
	return id, false, nil
}

// find returns a running backup or restore, or nil.
func (s *copies) find(id [16]byte) *runningCopy {
	s.mu.Lock()
	defer s.mu.Unlock()
	x := s.all[id]
	if x != nil {
		x.idle.Reset(copyIdle)
	}
	return x
}

// add starts a backup or restore, unless it runs already. At most so many of its kind can run.
func (s *copies) add(id [16]byte, kind string, most int, start func() *runningCopy) (*runningCopy, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	same := 0
	for _, x := range s.all {
		select {
		case <-x.done:
		default:
			if x.kind == kind {
				same++
			}
		}
	}
	switch x := s.all[id]; {
	case x != nil:
		return x, nil
	case s.closed:
		return nil, transport.Errorf(api.CodeShuttingDown, "this node is shutting down")
	case same >= most:
		return nil, transport.Errorf(api.CodeLimit, "%s already running: try again later", api.Count(same, kind))
	}
	if s.all == nil {
		s.all = make(map[[16]byte]*runningCopy)
	}
	x := start()
	x.kind = kind
	x.idle = time.AfterFunc(copyIdle, func() { s.remove(id) })
	s.all[id] = x
	return x, nil
}

// remove ends a backup or restore.
func (s *copies) remove(id [16]byte) {
	s.mu.Lock()
	x := s.all[id]
	delete(s.all, id)
	s.mu.Unlock()
	if x != nil {
		x.idle.Stop()
		x.end()
	}
}

// close ends all. No other one can start.
func (s *copies) close() {
	s.mu.Lock()
	s.closed = true
	var ids [][16]byte
	for id := range s.all {
		ids = append(ids, id)
	}
	s.mu.Unlock()
	for _, id := range ids {
		s.remove(id)
	}
}

// continues reports whether a request is for a backup or restore that this replica runs. It need
// not lead for that: a restore interrupts the leadership.
func (s *copies) continues(c transport.Control) bool {
	id, is, err := copyID(c)
	return is && err == nil && s.find(id) != nil
}

// onCopy handles a request for a backup or restore.
func (n *Node) onCopy(ctx context.Context, r *replica, c transport.Control) ([]byte, error) {
	id, _, err := copyID(c)
	if err != nil {
		return nil, transport.Errorf(api.CodeMalformed, "%v", err)
	}
	x := r.copies.find(id)
	if x == nil {
		if x, err = n.startCopy(r, id, c); err != nil {
			return nil, err
		}
	}
	return x.serve(ctx, c.Body)
}

// waitFor waits until done is closed, for copyWait at most.
func waitFor(ctx context.Context, done <-chan struct{}) (closed bool, err error) {
	wait := time.NewTimer(copyWait)
	defer wait.Stop()
	select {
	case <-done:
		return true, nil
	case <-wait.C:
		return false, nil
	case <-ctx.Done():
		return false, ctx.Err()
	}
}
