//go:build !linux

package store

import "os"

// fdatasync falls back to a full fsync.
func fdatasync(f *os.File) error { return f.Sync() }

// overwriteSavesFlush reports false, because a full fsync always writes metadata.
func overwriteSavesFlush(*os.File) bool { return false }
