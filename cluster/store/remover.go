package store

import (
	"cmp"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// remover frees the space of removed files in the background, one file after the other and with pauses.
// Freeing 64 MiB occupies a disk for up to 30 ms, and the log cannot be written meanwhile.
//
// The system frees a removed file only when it is closed, or when the process ends. So remove opens the
// file before it unlinks it, and a goroutine closes it later.
type remover struct {
	filesMax int            // 0: DefaultRemovedMax
	sharing  sharing        // divides filesMax among the stores of a node
	slack    func() int64   // see Options.Slack
	running  sync.WaitGroup // the goroutine that runs free

	mu      sync.Mutex
	files   []*os.File // including the one that is being closed
	closing bool       // close was called: no file is added, and there are no more pauses
}

// DefaultRemovedMax is the number of removed files that wait to be freed. Further files are freed
// at once.
const DefaultRemovedMax = 24

const (
	removeAtOnce    = 512 << 20 // bytes; a disk with less free space needs the space of a file at once
	removePauseMax  = 500 * time.Millisecond
	removePauseTime = 15 // a pause is this many times as long as the close before it: 450 ms after 30 ms
)

// remove calls unlink, which removes the file at path. A file that cannot be opened, or that add refuses, is
// freed at once.
func (r *remover) remove(path string, unlink func() error) error {
	if freeBytes(filepath.Dir(path)) < removeAtOnce {
		return unlink()
	}
	f, notOpen := os.Open(path) // notOpen is an error that only means that the file cannot be freed later
	err := unlink()
	if notOpen == nil && !r.add(f) {
		_ = f.Close() // the file was only open for reading, so an error loses nothing
	}
	return err
}

// add puts an open file in line to be freed. It returns false if the line is full or the remover is closing.
func (r *remover) add(f *os.File) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	fits := int64(len(r.files)+1)*DefaultSegmentBytes <= r.slack() // hardly any file is larger
	if r.closing || !fits || len(r.files) >= r.sharing.part(cmp.Or(r.filesMax, DefaultRemovedMax)) {
		return false
	}
	r.files = append(r.files, f)
	if len(r.files) == 1 { // no goroutine is running
		r.running.Go(func() { r.free(f) })
	}
	return true
}

// free closes f, and then each further file, until none is left.
func (r *remover) free(f *os.File) {
	for pauses := true; f != nil; f, pauses = r.next() {
		began := time.Now()
		_ = f.Close() // this frees the space
		if pauses {
			time.Sleep(min(removePauseTime*time.Since(began), removePauseMax))
		}
	}
}

// next forgets the file that was just closed, and returns the next one, or nil.
func (r *remover) next() (f *os.File, pauses bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.files = r.files[1:]
	if len(r.files) == 0 {
		return nil, false
	}
	return r.files[0], !r.closing
}

// close frees the remaining files without pauses.
func (r *remover) close() {
	r.mu.Lock()
	r.closing = true
	r.mu.Unlock()
	r.running.Wait()
}
