package storage

import (
	"time"

	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

// Length is the usual time of a run.
const Length = 45 * time.Second

// Settings of the nodes. They are small, so that a small backlog is in many files.
const (
	snapshotBytes = 2 << 20
	trailingBytes = 1 << 20
	logFileBytes  = 1 << 20
	diskLow       = 8 << 20
	memoryLimit   = 128 << 20
)

const (
	// BacklogBytes is published before the faults. Two fifths of it are kept.
	BacklogBytes = 168 << 20
	// missedBytes is published during a fault. It is more than a node keeps of its log, which is
	// at least 64 entries.
	missedBytes = 16 << 20
	// fullBytes is published while a disk is full. It is more than the reserve has for bodies.
	fullBytes = 32 << 20
	// diskBytes is the size of a disk without a fault.
	diskBytes = 512 << 20
)

// Resources are the limits of each node. The constant of the disk is for the log, the snapshots
// and the dead bytes that are not worth a rewrite. The open files are 16 with message bodies, and
// 64 for the log, snapshots and connections.
var Resources = check.Resources{
	DiskConstant: 16 << 20, Reserve: diskBytes / 10, Memory: memoryLimit, OpenFiles: 16 + 64, Nodes: Nodes, Rests: 2,
}

// Checkers returns the checkers of a run.
func Checkers() []check.Checker {
	return append(workload.StockCheckers(BacklogBytes), Resources, check.Digests{Floor: Nodes})
}
