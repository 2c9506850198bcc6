package diskspace

import (
	"cmp"

	"golang.org/x/sys/unix"
)

// blockSize returns the unit of the counts of blocks. Bsize is only the best size for I/O, which is 256 times as
// large on virtiofs.
func blockSize(s *unix.Statfs_t) uint64 { return uint64(cmp.Or(s.Frsize, s.Bsize)) }
