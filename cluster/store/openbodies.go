package store

import (
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"time"
	"weak"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/internal/sys/shortage"
)

// OpenBodiesMax is the number of files with message bodies that a store has open for reading,
// however many there are.
const OpenBodiesMax = 16

// openBodies lets a store read any number of body files with few file descriptors. It solves two problems:
//
//   - A backlog may have more files than a process may open. So a bodyReader knows only the path of its
//     file (bodyPath), and borrows a descriptor for each read. If too many are open, the one that was used
//     least recently is closed.
//   - A delivery, a transfer or a backup may still read a file after its removal, and readers are never
//     closed. So a file that has a reader is only renamed to a temporary name. It is deleted when the
//     garbage collector has freed the reader, which a weak pointer shows. Counting references would put work
//     and the risk of a leak on each path of a delivery.
type openBodies struct {
	remover      *remover      // frees the space of deleted files with pauses, so that the log is not delayed
	sharing      sharing       // gives this store its part of OpenBodiesMax, which the stores of a node share
	collectAfter time.Duration // deleteUnread forces a garbage collection once wait is at least this

	mu       sync.Mutex           // also held while a file is opened or renamed, so that no read misses a rename
	idle     sync.Cond            // a descriptor has no more readers
	files    map[string]*bodyPath // by path; without the removed ones
	open     []*bodyDescriptor    // the one that was used last is last
	removed  []*bodyPath          // renamed files that wait to be deleted
	deleting *time.Timer          // nil: no file waits
	wait     time.Duration        // of the timer deleting
	closed   bool
}

// Removed files are looked at after deleteAfter. If a reader stays, the wait doubles.
const (
	deleteAfter    = 250 * time.Millisecond
	deleteAfterMax = time.Minute

	// collectRarely is the collectAfter of a memory shard, which removes a file with each of its frequent
	// snapshots. Each removal resets the wait, so the shard forces a garbage collection only when its
	// snapshots have stopped.
	collectRarely = 4 * time.Second
)

func newOpenBodies(r *remover) *openBodies {
	o := &openBodies{remover: r, files: make(map[string]*bodyPath)}
	o.idle.L = &o.mu
	return o
}

// bodyPath is a file that has or had a reader.
type bodyPath struct {
	path       string
	reader     weak.Pointer[bodyReader]
	descriptor *bodyDescriptor // nil: the file is not open
}

// bodyDescriptor is an open file.
type bodyDescriptor struct {
	sequentialFile
	of    *bodyPath // nil: it is detached from its file, and is closed when its reads have ended
	reads int       // that are running
}

// bodyReader reads a file. All users of the file share it.
type bodyReader struct {
	all *openBodies
	of  *bodyPath
}

// reader returns the reader of a file. replaced means that the file has just been written.
func (o *openBodies) reader(path string, replaced bool) io.ReaderAt {
	o.mu.Lock()
	defer o.mu.Unlock()
	p := o.files[path]
	if p == nil {
		p = &bodyPath{path: path}
		o.files[path] = p
	}
	if replaced {
		o.detach(p) // an open descriptor would still read the old file of this name
	}
	r := p.reader.Value()
	if r == nil {
		r = &bodyReader{o, p}
		p.reader = weak.Make(r)
	}
	return r
}

// ReadAt implements io.ReaderAt.
func (r *bodyReader) ReadAt(b []byte, from int64) (int, error) {
	d, err := r.all.acquire(r.of)
	if err != nil {
		return 0, err
	}
	defer r.all.release(d)
	defer runtime.KeepAlive(r) // a removed file must not be deleted during the read
	return d.ReadAt(b, from)
}

var _ body.Cached = (*bodyReader)(nil)

// DropCache implements body.Cached.
func (r *bodyReader) DropCache(from, bytes int64) {
	if d, err := r.all.acquire(r.of); err == nil { // otherwise the next read fails too
		dropCache(d, from, bytes)
		r.all.release(d)
	}
	runtime.KeepAlive(r)
}

// acquire returns a descriptor of a file. It waits while all descriptors are in use for other files.
func (o *openBodies) acquire(p *bodyPath) (*bodyDescriptor, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for p.descriptor == nil {
		if o.closed {
			return nil, fs.ErrClosed
		}
		if len(o.open) >= o.sharing.part(OpenBodiesMax) {
			if !o.closeOldest() {
				o.idle.Wait()
			}
			continue // look again: during the wait, the file may have been opened or the store closed
		}
		f, err := os.Open(p.path)
		if shortage.Is(err) && o.closeOldest() { // the process may be out of descriptors: free one, and try again
			continue
		}
		if err != nil {
			return nil, err
		}
		p.descriptor = &bodyDescriptor{sequentialFile: sequentialFile{File: f, staysCached: true}, of: p}
		o.open = append(o.open, p.descriptor)
	}
	d := p.descriptor
	d.reads++
	if i := slices.Index(o.open, d); i < len(o.open)-1 { // move d to the end, as the one used last
		o.open = append(slices.Delete(o.open, i, i+1), d)
	}
	return d, nil
}

// release ends a read that acquire has begun.
func (o *openBodies) release(d *bodyDescriptor) {
	o.mu.Lock()
	defer o.mu.Unlock()
	d.reads--
	if d.reads > 0 {
		return
	}
	if d.of == nil { // it was detached during the reads
		o.closeDescriptor(d)
	}
	o.idle.Broadcast()
}

// closeOldest closes the idle descriptor that was used least recently. It returns false if none is
// idle. The caller holds mu, as for the next two methods.
func (o *openBodies) closeOldest() bool {
	i := slices.IndexFunc(o.open, func(d *bodyDescriptor) bool { return d.reads == 0 })
	if i >= 0 {
		o.detach(o.open[i].of)
	}
	return i >= 0
}

// detach closes the descriptor of a file, at once or after the reads that are running.
func (o *openBodies) detach(p *bodyPath) {
	d := p.descriptor
	if d == nil {
		return
	}
	p.descriptor, d.of = nil, nil
	if d.reads == 0 {
		o.closeDescriptor(d)
	}
}

func (o *openBodies) closeDescriptor(d *bodyDescriptor) {
	o.open = slices.DeleteFunc(o.open, func(x *bodyDescriptor) bool { return x == d })
	_ = d.Close() // nothing was written
}

// remove removes a file. Its reader can still read it.
func (o *openBodies) remove(path string) error {
	renamed, err := o.rename(path)
	if renamed || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// The file has no reader, or the rename has failed. Then the disk may be too full for a new name, and
	// freeing the space matters more than the reader.
	return o.unlink(path)
}

// rename gives a file that has a reader a temporary name, under which it waits to be deleted.
func (o *openBodies) rename(path string) (renamed bool, _ error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	p := o.files[path]
	if p == nil { // the file never had a reader
		return false, nil
	}
	delete(o.files, path)
	o.detach(p)
	if p.reader.Value() == nil || o.closed { // nobody can read it any more
		return false, nil
	}
	to := filepath.Join(filepath.Dir(path), "removed-"+strconv.FormatUint(rand.Uint64(), 16)+tmpSuffix)
	if err := os.Rename(path, to); err != nil {
		return false, err
	}
	p.path, o.removed = to, append(o.removed, p)
	// Look at the file after deleteAfter. A timer with that wait is left running, so that frequent removals do not
	// put it off for ever.
	if o.deleting == nil {
		o.deleting = time.AfterFunc(deleteAfter, o.deleteUnread)
	} else if o.wait > deleteAfter {
		o.deleting.Reset(deleteAfter)
	}
	o.wait = deleteAfter
	return true, nil
}

// unlink deletes a file. A missing one is no error.
func (o *openBodies) unlink(path string) error {
	err := o.remover.remove(path, func() error { return os.Remove(path) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// deleteUnread deletes the removed files that have no reader, and sets the timer for the rest. It may force
// a garbage collection, because a node without traffic runs none by itself.
func (o *openBodies) deleteUnread() {
	unread := func(p *bodyPath) bool { return p.reader.Value() == nil }
	o.mu.Lock()
	collect := o.wait >= o.collectAfter
	o.mu.Unlock()
	if o.deleteRemoved(unread) > 0 && collect {
		runtime.GC()
		o.deleteRemoved(unread)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.deleting == nil: // close, or another run, has stopped the timer meanwhile
	case len(o.removed) == 0:
		o.deleting.Stop()
		o.deleting = nil
	default:
		o.wait = min(2*o.wait, deleteAfterMax)
		o.deleting.Reset(o.wait)
	}
}

// deleteRemoved deletes the removed files for which which is true, and returns how many are left.
func (o *openBodies) deleteRemoved(which func(*bodyPath) bool) (left int) {
	var paths []string
	o.mu.Lock()
	o.removed = slices.DeleteFunc(o.removed, func(p *bodyPath) bool {
		if !which(p) {
			return false
		}
		o.detach(p)
		paths = append(paths, p.path)
		return true
	})
	left = len(o.removed)
	o.mu.Unlock()
	for _, path := range paths {
		_ = o.unlink(path) // else the next start removes it
	}
	return left
}

// close closes all files and deletes the removed ones. Reads fail from now on.
func (o *openBodies) close() {
	o.mu.Lock()
	o.closed = true
	if o.deleting != nil {
		o.deleting.Stop()
		o.deleting = nil
	}
	for _, p := range o.files {
		o.detach(p)
	}
	o.idle.Broadcast()
	o.mu.Unlock()
	o.deleteRemoved(func(*bodyPath) bool { return true })
}
