package store

import (
	"errors"
	"os"
	"syscall"
)

// allocate makes a part of a file take space on the disk.
func allocate(f *os.File, from, bytes int64) error {
	err := syscall.Fallocate(int(f.Fd()), 0, from, bytes)
	if errors.Is(err, errors.ErrUnsupported) {
		return writeZeros(f, from, bytes)
	}
	return os.NewSyscallError("fallocate", err)
}
