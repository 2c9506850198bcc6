//go:build linux

package ferryfs

import (
	"context"
	"io/fs"
	"math"
	"path/filepath"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// Resize gives the disk a size, beyond which its files cannot grow. That is no fault, so Calm
// leaves it. Until the first call, the disk has the size of its backing.
func (f *FS) Resize(bytes int64) {
	f.gate.mu.Lock()
	defer f.gate.mu.Unlock()
	named, _ := f.measure()
	f.faults.mu.Lock()
	defer f.faults.mu.Unlock()
	f.used = named
	f.size.Store(bytes)
}

// Used returns the bytes of all files and directories, including files that are deleted but open.
func (f *FS) Used() int64 {
	f.gate.mu.Lock()
	defer f.gate.mu.Unlock()
	named, deleted := f.measure()
	return named + deleted
}

// measure returns the bytes of the files and directories with a name, and of the other open files. The
// caller has locked the gate.
func (f *FS) measure() (named, deleted int64) {
	seen := map[uint64]bool{}
	_ = filepath.Walk(f.options.Backing, func(_ string, info fs.FileInfo, err error) error { // no call changes it meanwhile
		if err != nil {
			return err
		}
		if ino := info.Sys().(*syscall.Stat_t).Ino; info.IsDir() {
			named += dirBytes
		} else if !seen[ino] {
			named, seen[ino] = named+info.Size(), true
		}
		return nil
	})
	for _, n := range f.files.all() {
		if n.handles > 0 && !seen[n.ino] {
			deleted += n.shadow.size
		}
	}
	return named, deleted
}

// dirBytes is the size of a new directory.
const dirBytes = 4096

// take asks for n bytes of growth and returns how many are granted. A hole
// counts as if it were filled. Growth by nothing is always granted.
func (f *faults) take(n int64) int64 {
	if n <= 0 || !f.limited() {
		return n
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	granted := min(n, f.leftLocked())
	f.growLocked(granted)
	if granted < n {
		f.bites[NoSpace].Add(1)
	}
	return granted
}

// takeAll is take for an operation that is done completely or not at all.
func (f *faults) takeAll(n int64) syscall.Errno {
	if granted := f.take(n); granted < n {
		f.give(granted)
		return syscall.ENOSPC
	}
	return 0
}

// give returns bytes that were freed.
func (f *faults) give(n int64) { f.grow(-max(0, n)) }

// limited reports whether growth is counted.
func (f *faults) limited() bool { return f.size.Load() > 0 || f.set.Load()&(1<<NoSpace) != 0 }

// grow counts that the files have grown by n bytes, which may be negative.
func (f *faults) grow(n int64) {
	if n == 0 || !f.limited() {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.growLocked(n)
}

func (f *faults) growLocked(n int64) {
	f.used += n
	if a := f.armed[NoSpace]; a != nil {
		a.left -= n
	}
}

// left returns by how much the files may still grow.
func (f *faults) left() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.leftLocked()
}

func (f *faults) leftLocked() int64 {
	left := int64(math.MaxInt64)
	if size := f.size.Load(); size > 0 {
		left = size - f.used
	}
	if a := f.armed[NoSpace]; a != nil {
		left = min(left, a.left)
	}
	return max(0, left)
}

// Statfs reports the numbers of the backing, but no more free space than files may
// still grow by.
func (n *node) Statfs(_ context.Context, out *fuse.StatfsOut) syscall.Errno {
	if e := n.fs.call(); e != 0 {
		return e
	}
	defer n.fs.leave()
	var st syscall.Statfs_t
	if err := syscall.Statfs(n.fs.options.Backing, &st); err != nil {
		return errno(err)
	}
	out.FromStatfsT(&st)
	block := uint64(max(1, out.Frsize))
	if size := n.fs.size.Load(); size > 0 {
		out.Blocks = uint64(size) / block
	}
	left := uint64(n.fs.left()) / block
	out.Bfree, out.Bavail = min(out.Bfree, left), min(out.Bavail, left)
	return 0
}
