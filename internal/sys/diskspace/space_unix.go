//go:build linux || darwin || freebsd

// Package diskspace returns how much space a file system has.
package diskspace

import (
	"os"

	"golang.org/x/sys/unix"
)

// Known reports whether Of works on this system.
const Known = true

// Of returns the free and the total bytes of the file system of dir.
func Of(dir string) (free, total uint64, err error) {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return 0, 0, &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	block := blockSize(&s)
	return uint64(s.Bavail) * block, s.Blocks * block, nil
}
