package cluster

import (
	"errors"
	"slices"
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
func (a *adapter) bodiesDue() bool { return a.unsaved.Load() >= a.bodiesMax }

// keepBodies writes the bodies that are in memory to files if there are too many. It also
// writes files with many removed bodies again, and removes unused files.
func (g *Group) keepBodies() error {
	g.snapshotsMu.Lock()
	defer g.snapshotsMu.Unlock()
	a := g.fsm
	var state *fsm.State
	var view *body.View
	look := func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		state, view = a.state, a.state.Bodies().View()
	}
	if a.bodiesDue() {
		look()
		if _, err := a.saveBodies(state, view); err != nil {
			return err
		}
	}
	if err := a.replaceMissing(); err != nil {
		return err
	}
	look()
	for from, until, ok := view.Damaged(0); ok; from, until, ok = view.Damaged(until) {
		switch err := a.rewrite(state, view, from, until); {
		case errors.Is(err, body.ErrSegment):
			g.log.Error("a file with message bodies is damaged, and no other node has all of them", "error", err)
		case err != nil:
			return err
		default:
			g.log.Warn("a damaged file with message bodies was mended", "from", from, "until", until)
		}
	}
	look()
	if from, until, ok := view.Wasted(); ok {
		err := a.rewrite(state, view, from, until)
		if err != nil && !errors.Is(err, body.ErrSegment) { // the next call finds the damage, and logs it
			return err
		}
	}
	return a.files.removeUnused(g.snapshots.List, a.stateFiles)
}

// replaceMissing writes files of the state again that were deleted from the folder. They are still
// open, so deliveries do not notice the loss, but a transfer and the next start would fail.
func (a *adapter) replaceMissing() error {
	var segments []*body.Segment
	a.view(func(s *fsm.View) { segments = s.Bodies().Segments() })
	names, err := a.files.Names()
	if err != nil {
		return err
	}
	slices.Sort(names)
	for _, g := range segments {
		if _, found := slices.BinarySearch(names, g.Name()); found {
			continue
		}
		a.log.Error("a file with message bodies is missing: writing it again", "file", g.Name())
		err := body.Copy(pacedFiles{a.files, a}, g.Reader(), g.Name(), g.Size())
		if err != nil && !errors.Is(err, body.ErrSegment) { // keepBodies mends a damaged file
			return err
		}
	}
	return nil
}

// rewrite replaces the files with the bodies of some entries by one without removed bodies.
func (a *adapter) rewrite(state *fsm.State, v *body.View, from, until uint64) error {
	segment, err := v.Write(pacedFiles{a.files, a}, from, until)
	if err != nil || segment == nil {
		return err
	}
	return a.adopt(state, segment, from, until)
}

// stateFiles returns the files that the state needs.
func (a *adapter) stateFiles() (files filesOf) {
	a.view(func(s *fsm.View) { files = filesOfSegments(s.Bodies().Segments()) })
	return files
}

// wasteEvery is how often a replica looks for files that only snapshots need.
const wasteEvery = 10 * time.Second

// snapshotsWaste reports whether new snapshots would free much space: old ones may need the
// bodies of many messages that were consumed or deleted since, or have all bodies themselves.
func (g *Group) snapshotsWaste() bool {
	if !g.fsm.savesBodies() {
		return false
	}
	snapshots, err := g.snapshots.List()
	if err != nil {
		return false // the next snapshot returns the error
	}
	files := g.fsm.stateFiles()
	return g.fsm.files.wasted(snapshots, files) >= max(4*g.fsm.bodiesMax, files.size()/4)
}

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
