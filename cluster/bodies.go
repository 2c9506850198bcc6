package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// bodyFiles has the files with the message bodies of a replica, and its index files. The state
// and the snapshots need some of them; removeUnused removes the others.
type bodyFiles struct {
	body.Files
	fetch func(index uint64, position uint32) ([]byte, error)

	mu          sync.Mutex
	ofSnapshots map[string]neededFiles // by ID of the snapshot
	index       filesOf                // index files of the snapshot that was written or decoded last
	received    map[string]bool        // of a snapshot that is not installed yet
	receivedAt  time.Time              // when the last of them was received
}

// neededFiles are the files that a snapshot needs.
type neededFiles struct {
	filesOf
	since     time.Time
	hasBodies bool // it has the message bodies itself, and needs no files
}

// receivedKeep is how long received files stay after the last one, so that an interrupted
// transfer can continue.
const receivedKeep = time.Hour

// filesOf are the files that a state or a snapshot needs: their names and sizes.
type filesOf map[string]int64

func filesOfSegments(all []*body.Segment) filesOf {
	files := make(filesOf, len(all))
	for _, g := range all {
		files[g.Name()] = g.Size()
	}
	return files
}

func (f filesOf) size() (bytes int64) {
	for _, n := range f {
		bytes += n
	}
	return bytes
}

func newBodyFiles(files body.Files) *bodyFiles {
	return &bodyFiles{Files: files, ofSnapshots: make(map[string]neededFiles), received: make(map[string]bool)}
}

// Fetch implements body.Fetcher.
func (b *bodyFiles) Fetch(index uint64, position uint32) ([]byte, error) {
	return b.fetch(index, position)
}

// needs stores which files a snapshot of a state needs.
func (b *bodyFiles) needs(snapshot string, of command.Version, files filesOf) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ofSnapshots[snapshot] = neededFiles{filesOf: files, since: time.Now(), hasBodies: !of.SavesBodies()}
	b.index = maps.Clone(files)
	maps.DeleteFunc(b.index, func(name string, _ int64) bool { return !body.IsIndexFile(name) })
}

// indexFiles returns the index files that the next snapshot can use again.
func (b *bodyFiles) indexFiles() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Sorted(maps.Keys(b.index))
}

// of returns the files that a snapshot needs. It is false if they are not known yet.
func (b *bodyFiles) of(snapshot string) (files filesOf, known bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	x, known := b.ofSnapshots[snapshot]
	return x.filesOf, known
}

// wasted returns the size of what only snapshots need: files, and the bodies in snapshots that
// have them themselves.
func (b *bodyFiles) wasted(snapshots []*raft.SnapshotMeta, ofState filesOf) (bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	seen := maps.Clone(ofState)
	maps.Copy(seen, b.index) // a new snapshot may need them again
	for _, m := range snapshots {
		x := b.ofSnapshots[m.ID]
		if x.hasBodies {
			bytes += m.Size
		}
		for name, size := range x.filesOf {
			if _, ok := seen[name]; !ok {
				seen[name] = size
				bytes += size
			}
		}
	}
	return bytes
}

// receives prevents that a file of an incoming snapshot is removed before its installation.
func (b *bodyFiles) receives(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.received[name], b.receivedAt = true, time.Now()
}

// installed ends the protection of received files: the state and the snapshots have them now.
func (b *bodyFiles) installed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.received)
}

// removeUnused removes the files that neither the state nor a snapshot needs. It does nothing
// while it does not know the files of a snapshot, which was then made before the last start. It
// lists the snapshots under the lock, so that an incoming one is listed, or still protected.
func (b *bodyFiles) removeUnused(list func() ([]*raft.SnapshotMeta, error), ofState func() filesOf) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	snapshots, err := list()
	if err != nil {
		return err
	}
	needed := make(filesOf)
	listed := make(map[string]bool)
	for _, m := range snapshots {
		x, ok := b.ofSnapshots[m.ID]
		if !ok {
			return nil
		}
		listed[m.ID] = true
		maps.Copy(needed, x.filesOf)
	}
	maps.Copy(needed, ofState())
	if time.Since(b.receivedAt) >= receivedKeep {
		clear(b.received)
	}
	maps.DeleteFunc(b.ofSnapshots, func(id string, x neededFiles) bool { // an incoming one is not listed yet
		return !listed[id] && time.Since(x.since) >= receivedKeep
	})
	names, err := b.Names()
	for _, name := range names {
		if _, ok := needed[name]; !ok && !b.received[name] {
			delete(b.index, name) // its snapshot was cancelled
			err = errors.Join(err, b.Remove(name))
		}
	}
	return err
}

// openedFiles notes which files are opened.
type openedFiles struct {
	*bodyFiles
	opened filesOf
}

func (o openedFiles) Open(name string) (io.ReaderAt, int64, error) {
	r, size, err := o.bodyFiles.Open(name)
	if err == nil {
		o.opened[name] = size
	}
	return r, size, err
}

// restore decodes a snapshot, and stores which files it needs.
func (b *bodyFiles) restore(id string, r io.Reader) (*fsm.State, error) {
	if b == nil {
		return fsm.Restore(r, nil)
	}
	files := openedFiles{b, make(filesOf)}
	state, err := fsm.Restore(r, files)
	if err == nil {
		b.needs(id, state.Version(), files.opened)
	}
	return state, err
}

// A snapshot whose bodies are in files is sent together with these files:
//
//	| magic "FERRYSND" | length u32 | sentFiles | contents of the files | snapshot |
const (
	sentMagic   = "FERRYSND"
	sentHeadMax = 16 << 20
)

// sentFiles are the files in front of a snapshot.
type sentFiles struct {
	Files []backup.BodyFile // the size is 0 if the receiver has the file from an interrupted transfer
}

// sentSnapshot reads a snapshot with its files.
type sentSnapshot struct {
	io.Reader
	size int64 // of everything

	files    filesOf
	snapshot io.ReadCloser
	alone    int64 // size of the snapshot without files
}

func (s *sentSnapshot) Close() error { return s.snapshot.Close() }

// attach adds the files of a snapshot to it, except those that the receiver has.
func (b *bodyFiles) attach(files filesOf, has []string, snapshot io.ReadCloser, size int64) (*sentSnapshot, error) {
	s := &sentSnapshot{size: size, files: files, snapshot: snapshot, alone: size}
	var head sentFiles
	parts := []io.Reader{nil}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		f := backup.BodyFile{Name: name}
		if !slices.Contains(has, name) {
			file, size, err := b.Open(name)
			if err != nil {
				return nil, fmt.Errorf("send snapshot: %w", err)
			}
			f.Size = uint64(size)
			parts = append(parts, io.NewSectionReader(file, 0, size))
		}
		head.Files = append(head.Files, f)
		s.size += int64(f.Size)
	}
	encoded := transport.Marshal(&head)
	if len(encoded) > sentHeadMax {
		return nil, fmt.Errorf("send snapshot: %d files are too many", len(files))
	}
	first := append(binary.BigEndian.AppendUint32([]byte(sentMagic), uint32(len(encoded))), encoded...)
	parts[0] = bytes.NewReader(first)
	s.size += int64(len(first))
	s.Reader = io.MultiReader(append(parts, snapshot)...)
	return s, nil
}

// checkForSending returns an error if a file of a snapshot is missing, or an index file is damaged.
func (b *bodyFiles) checkForSending(snapshot string) error {
	if b == nil {
		return nil
	}
	files, _ := b.of(snapshot)
	names, err := b.Names()
	if err != nil {
		return err
	}
	for name := range files {
		if !slices.Contains(names, name) {
			return fmt.Errorf("%w %s: the file is missing", body.ErrSegment, name)
		}
		if err := b.checkIndex(name); err != nil {
			return err
		}
	}
	return nil
}

// checkIndex returns an error if the file is an index file, and is missing or damaged. Unlike a
// damaged body, a damaged chunk cannot be fetched later.
func (b *bodyFiles) checkIndex(name string) error {
	if !body.IsIndexFile(name) {
		return nil
	}
	return body.CheckIndexFile(b, name)
}

// keep returns which of the files this node has. They are not removed before the next snapshot
// is installed.
func (b *bodyFiles) keep(names []string) (has []string) {
	for _, name := range names {
		if _, err := body.OpenSegment(b, name); err == nil && b.checkIndex(name) == nil {
			b.receives(name)
			has = append(has, name)
		}
	}
	return has
}

// detach writes the files of an incoming snapshot, and returns the snapshot.
func (b *bodyFiles) detach(r io.Reader) (io.Reader, error) {
	in := bufio.NewReaderSize(r, paceBytes)
	magic, err := in.Peek(len(sentMagic))
	if err != nil || string(magic) != sentMagic {
		return in, err
	}
	if b == nil {
		return nil, errors.New("this replica has no files for message bodies")
	}
	var fixed [len(sentMagic) + 4]byte
	if _, err := io.ReadFull(in, fixed[:]); err != nil {
		return nil, err
	}
	length := binary.BigEndian.Uint32(fixed[len(sentMagic):])
	if length > sentHeadMax {
		return nil, fmt.Errorf("the list of files has %d bytes", length)
	}
	encoded := make([]byte, length)
	if _, err := io.ReadFull(in, encoded); err != nil {
		return nil, err
	}
	var head sentFiles
	if err := transport.Unmarshal(encoded, &head); err != nil {
		return nil, fmt.Errorf("list of files: %w", err)
	}
	for _, f := range head.Files {
		if err := b.receive(in, f.Name, int64(f.Size)); err != nil {
			return nil, fmt.Errorf("receive %s: %w", f.Name, err)
		}
	}
	return in, nil
}

func (b *bodyFiles) receive(in io.Reader, name string, size int64) error {
	if err := body.CheckName(name); err != nil {
		return err
	}
	b.receives(name)
	if size == 0 {
		return nil
	}
	return body.Copy(b, in, name, size)
}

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

// fetchBody returns a record that cannot be read here from another node, and makes keepBodies
// mend the file.
func (g *Group) fetchBody(index uint64, position uint32) ([]byte, error) {
	data, err := g.opts.FetchBody(index, position)
	if err == nil {
		signal(g.fsm.growth.due)
	}
	return data, err
}

// BodyRequest asks for the record of a message.
type BodyRequest struct {
	Group    uint32
	Index    uint64 `body:"required"`
	Position uint32
}

// BodyReply answers a BodyRequest.
type BodyReply struct {
	Record []byte `body:"required"`
}

// fetchBody asks the other nodes for the record of a message.
func (n *Node) fetchBody(group uint32, index uint64, position uint32) ([]byte, error) {
	ctx, cancel := context.WithTimeout(n.ctx, requestTimeout)
	defer cancel()
	err := errors.New("none is connected")
	for _, other := range n.peers.Nodes() {
		if !n.peers.Up(other.Node) {
			continue
		}
		var r BodyReply
		if r, err = ask[BodyRequest, BodyReply](ctx, n.peers, other.Node, RequestBody, BodyRequest{group, index, position}); err != nil {
			continue
		}
		if err = record.Check(r.Record); err == nil {
			return r.Record, nil
		}
	}
	return nil, err
}

// BodyFilesRequest asks which files with message bodies the receiver has already, before a
// snapshot is sent to it.
type BodyFilesRequest struct {
	Group uint32
	Names []string `body:"required"`
}

// BodyFilesReply answers a BodyFilesRequest.
type BodyFilesReply struct {
	Names []string
}

// onBodyFiles handles a BodyFilesRequest.
func (n *Node) onBodyFiles(_ context.Context, _ string, q BodyFilesRequest) (BodyFilesReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil || r.fsm.files == nil {
		return BodyFilesReply{}, err
	}
	return BodyFilesReply{Names: r.fsm.files.keep(q.Names)}, nil
}

// bodyFilesOf asks a server which files it has. If it does not answer, all are sent.
func (n *Node) bodyFilesOf(serverID string, group uint32, names []string) []string {
	ctx, cancel := context.WithTimeout(n.ctx, requestTimeout)
	defer cancel()
	r, err := ask[BodyFilesRequest, BodyFilesReply](ctx, n.peers, nodeOf(raftID(serverID)), RequestBodyFiles, BodyFilesRequest{group, names})
	if err != nil {
		return nil
	}
	return r.Names
}

// onBody handles a BodyRequest.
func (n *Node) onBody(_ context.Context, _ string, q BodyRequest) (BodyReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil {
		return BodyReply{}, err
	}
	var ref body.Ref
	r.View(func(s *fsm.View) { ref, err = s.Bodies().Get(q.Index, q.Position) })
	if err != nil {
		return BodyReply{}, transport.Errorf(api.CodeNotFound, "%v", err)
	}
	data, err := ref.LoadOwn()
	if err != nil {
		return BodyReply{}, transport.Errorf(api.CodeInternal, "%v", err)
	}
	return BodyReply{Record: data}, nil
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
