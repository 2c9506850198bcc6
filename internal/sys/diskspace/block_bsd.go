//go:build darwin || freebsd

package diskspace

import "golang.org/x/sys/unix"

// blockSize returns the unit of the counts of blocks.
func blockSize(s *unix.Statfs_t) uint64 { return uint64(s.Bsize) }
