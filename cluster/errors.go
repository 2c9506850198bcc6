package cluster

import (
	"errors"

	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
)

// The errors with which a group or a node stops or refuses a request.
var (
	// ErrClosed means that the group, the links or the node are closing.
	ErrClosed = errors.New("cluster: closed")

	// ErrRemoved means that the node's server was removed from the cluster, by a
	// command or because the node has a new server. Once the leaders have confirmed that they
	// have its entries, its data directory is marked and cannot be used again.
	ErrRemoved = errors.New("cluster: this node was removed from the cluster")

	// ErrNameInUse means that another running server has the name of this node, or runs
	// with a copy of its data directory.
	ErrNameInUse = errors.New("cluster: the node's name is in use")

	// ErrRebuild means that a replica cannot continue with its state. It is wiped, and joins
	// again under a new server ID. A node of a cluster with a layout does that while it runs. Any
	// other node ends with this error, and its next start does it.
	ErrRebuild = snapshot.ErrRebuild

	// ErrOutdatedMajority means that a leader lacks a committed entry that this node has (history.go).
	// The node keeps its data.
	ErrOutdatedMajority = errors.New("cluster: a majority was started with outdated data")

	// ErrCrashed means that a replica has lost the log that it kept in memory. Its snapshot is intact.
	ErrCrashed = errors.New("cluster: the log in memory was lost in a crash")
	// ErrWrongServer means that a raft connection was meant for an earlier server of
	// this node.
	ErrWrongServer = errors.New("cluster: another server is meant")

	// ErrTooOld means that a build does not support the machine version of the cluster, or that
	// this version does not allow a request.
	ErrTooOld = errors.New("cluster: the build is too old")

	// ErrCorruptState means that an entry could not be applied. The replica has
	// stopped.
	ErrCorruptState = errors.New("cluster: the state machine stopped")
)
