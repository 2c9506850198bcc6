//go:build !linux

package store

import "os"

// allocate makes a part of a file take space on the disk.
func allocate(f *os.File, from, bytes int64) error { return writeZeros(f, from, bytes) }
