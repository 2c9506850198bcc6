package cluster

import (
	"errors"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
)

// errReplaced means that a snapshot from the leader has replaced the state meanwhile.
var errReplaced = errors.New("a snapshot from the leader has replaced the state")

// moveStep is the number of bodies that are moved while no entry can be applied.
const moveStep = 20_000

// saveBodies writes the bodies of a view to files, and frees their memory. It returns all
// segments that the view needs. Calls must not overlap.
func (a *adapter) saveBodies(state *fsm.State, v *body.View) ([]*body.Segment, error) {
	return v.Save(pacedFiles{a.files, a}, func(g *body.Segment, from, until uint64) error {
		return a.adopt(state, g, from, until)
	})
}

// inlineIndexShare is the part of GroupOptions.BodyBytes up to which new chunks of the index are not
// worth a file.
const inlineIndexShare = 1024

// saveIndex writes the chunks of a snapshot that are in no intact index file yet.
func (a *adapter) saveIndex(p *fsm.Snapshot) (fsm.SavedIndex, error) {
	if a.files == nil || !p.Version().SavesBodies() {
		return fsm.SavedIndex{}, nil
	}
	index, err := p.SaveIndex(pacedFiles{a.files, a}, a.files.indexFiles(), a.bodiesMax/inlineIndexShare)
	if index.Damage != nil {
		a.log.Error("an index file is missing or damaged: the new snapshot replaces it from memory", "error", index.Damage)
	}
	return index, err
}

func (a *adapter) adopt(state *fsm.State, g *body.Segment, from, until uint64) error {
	err := a.change(state, func(s *body.Store) error { return s.Adopt(g, from, until) })
	for more := err == nil; more && err == nil; {
		err = a.change(state, func(s *body.Store) error {
			more = s.Move(moveStep)
			return nil
		})
	}
	return err
}

// change calls f with the bodies of the state, between two entries.
func (a *adapter) change(state *fsm.State, f func(*body.Store) error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if state == a.restoring { // a backup of machine version 1 has its bodies in memory
		return f(state.Bodies())
	}
	if a.state != state {
		return errReplaced
	}
	err := f(state.Bodies())
	a.unsaved.Store(int64(state.Bodies().Unsaved()))
	return err
}

// bodiesDue reports whether so many bodies are in memory that they should be written to files.
func (a *adapter) bodiesDue() bool { return a.savesBodies() && a.unsaved.Load() >= a.bodiesMax }

// pacedFiles writes files with pauses, unless much memory waits for them.
type pacedFiles struct {
	*bodyFiles
	of *adapter
}

type pacedFile struct {
	body.File
	*pacedWriter
}

func (p pacedFiles) Create() (body.File, error) {
	f, err := p.bodyFiles.Create()
	if err != nil {
		return nil, err
	}
	return pacedFile{f, newPacedWriter(f, p.of.closing, p.of.hurry)}, nil
}

func (f pacedFile) Write(b []byte) (int, error) { return f.pacedWriter.Write(b) }

// hurry reports whether much more memory than planned has bodies that wait to be written.
func (a *adapter) hurry() bool { return a.unsaved.Load() >= 2*a.bodiesMax }

// behindRate is the bytes of entries that are applied in a second while bodies wait to be written.
const behindRate = 16 << 20

// waitForBodies slows publishers down if bodies arrive faster than they are written. The wait is
// limited, because the writer may itself wait for raft to capture a snapshot.
func (a *adapter) waitForBodies(entryBytes int) {
	for a.pause += time.Duration(entryBytes) * time.Second / behindRate; a.pause >= time.Millisecond; a.pause -= time.Millisecond {
		if a.unsaved.Load() < 4*a.bodiesMax {
			a.pause = 0
			return
		}
		time.Sleep(time.Millisecond)
	}
}
