package store

import "golang.org/x/sys/unix"

// Both functions only give hints to the system, so they ignore errors.

// dropCache removes the durable pages of a part of a file from the page cache.
func dropCache(f descriptor, from, bytes int64) {
	_ = unix.Fadvise(int(f.Fd()), from, bytes, unix.FADV_DONTNEED)
}

// prefetch starts to read a part of a file into the page cache.
func prefetch(f descriptor, from, bytes int64) {
	_ = unix.Fadvise(int(f.Fd()), from, bytes, unix.FADV_WILLNEED)
}
