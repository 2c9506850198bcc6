package store

import (
	"os"
	"sync/atomic"
)

// The log passes through the page cache, but does not stay there. Most of it
// is never read. If it stayed, each write would need new memory, which took a third of the
// processor time of a virtual machine under load, and would displace the files of other programs.
//
// Body files stay. Each of their records will be read, and the records of many queues are interleaved,
// so a consumer would need one disk access for each message.
//
// The price is new memory for each write, which slows down a backlog that grows fast. The cache is in no pool of
// the budget, and counts for no alarm. A file is synced every 4 MiB while it is written, so the kernel can
// reclaim nearly all of its pages at once. A cached copy hides damage on the disk, so the background check drops
// each part of a file just before it reads it.

// cacheStep is the size of the parts of a file that enter and leave the page cache together.
const cacheStep = 1 << 20

// descriptor is an open file.
type descriptor interface{ Fd() uintptr }

// sequentialFile is a file that is mostly read in order. It keeps the parts near the reader in the
// page cache.
type sequentialFile struct {
	*os.File
	step atomic.Int64 // number of the furthest part that the reader has reached

	staysCached bool // the parts behind the reader stay too
}

const (
	sequentialMin = 64 << 10 // a shorter read is for one record, whose neighbours may never be read
	stepsAhead    = 2
	stepsBehind   = 4 // consumers of one queue read at slightly different positions
)

// ReadAt reads from the file. When a long read enters the next part of cacheStep bytes, it asks the system
// to load the following stepsAhead parts, and to drop those that are more than stepsBehind parts back. A
// jump only changes the position.
func (f *sequentialFile) ReadAt(p []byte, off int64) (int, error) {
	step, last := off/cacheStep, f.step.Load()
	// A long read moves the position if it is ahead, or so far back that it is no slower consumer but a jump.
	moves := len(p) >= sequentialMin && (step > last || step < last-stepsBehind)
	moved := moves && f.step.CompareAndSwap(last, step) // true for only one of several concurrent readers
	if moved && step == last+1 {
		if step > stepsBehind && !f.staysCached {
			// The system drops only pages that are wholly in the range, and a page of the cache may be larger than
			// a part. So the range has 2*stepsBehind parts, and overlaps those of earlier calls.
			from := max(0, step-3*stepsBehind)
			dropCache(f.File, from*cacheStep, (step-stepsBehind-from)*cacheStep)
		}
		prefetch(f.File, (step+1)*cacheStep, stepsAhead*cacheStep)
	}
	return f.File.ReadAt(p, off)
}
