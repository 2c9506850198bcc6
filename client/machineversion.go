package client

import (
	"context"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// The nodes of a cluster are upgraded one at a time, but must all compute the same state. So new
// behaviour belongs to a numbered machine version, which the cluster activates only when every member
// supports it. Before the client uses a newer feature, it checks the version with requireVersion. The
// constants say which feature needs which version.

// versionKnown is the newest machine version that this client knows. It is sent in the handshake, and
// rises with command.VersionCurrent.
const versionKnown = 10

// versionTakes is the first machine version with takes, watches and queue options.
const versionTakes = 3

// versionJobKeys is the first machine version in which every node knows Filter.DedupID.
const versionJobKeys = 4

// versionPurgeIDs is the first machine version with PurgeQueueAndDedupIDs.
const versionPurgeIDs = 4

// versionLarge is the first machine version with messages above 1 MiB.
const versionLarge = 4

// versionBound is the first machine version with the query "bound".
const versionBound = 5

// versionSenderIDs is the machine version from which every node knows Filter.SenderID.
const versionSenderIDs = 5

// versionHash is the first machine version with ExchangeConsistentHash.
const versionHash = 5

// versionNoneWaiting is the first machine version with IfNoneWaiting.
const versionNoneWaiting = 6

// versionAhead is the first machine version with command.Version.OpensWithOperation. An older leader does
// not check the publish of an unknown session against held queues.
const versionAhead = 8

// versionStreams is the first machine version with SetCredit and sole consumers.
const versionStreams = 3

const (
	// versionWait is how long a call waits for a machine version, which a new cluster raises just
	// after its first election.
	versionWait = 2 * time.Second
	// versionPoll is the pause between two queries for the version.
	versionPoll = 50 * time.Millisecond
)

// RequireMachineVersion returns an error that Is ErrUnsupported, and says what the cluster waits for,
// unless the connected node has reached a machine version. It gives a new cluster a moment.
func (c *Conn) RequireMachineVersion(ctx context.Context, version int) error {
	return c.requireVersion(ctx, version, "check the machine version", "")
}

// requireVersion returns an error that Is ErrUnsupported unless the connected node has reached a
// machine version. Call it before sending a new operation or field, because an older node ignores
// fields that it does not know. It sends nothing once the version is known to be active.
func (c *Conn) requireVersion(ctx context.Context, version int, op, resource string) error {
	// contact has what the connected node said in its handshake. Each new link replaces it.
	if c.contact.Load().version >= version {
		return nil
	}
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	// The connected node is polled. After versionWait the leader is asked too: if it has the version,
	// the connected node only lags behind, and the wait goes on.
	for giveUp := time.Now().Add(versionWait); ; {
		before := c.contact.Load()
		own, err := c.mainStatus(ctx, Stale()) // Stale: the connected node answers, not the leader
		if err != nil {
			return about(err, op, resource)
		}
		switch now := c.contact.Load(); {
		case now.version == 0: // its build reports no machine version
			return versionError(op, resource, version, "the connected node runs an older build: upgrade all nodes")
		case max(own.MachineVersion, now.version) >= version:
			// Remember the version, so that later calls need no query. The swap fails if a new link has replaced
			// the contact meanwhile: that node may have a lower version.
			raised := *before
			raised.version = max(own.MachineVersion, before.version)
			c.contact.CompareAndSwap(before, &raised)
			return nil
		}
		if time.Now().After(giveUp) {
			leader, err := c.mainStatus(ctx)
			if err != nil {
				return about(err, op, resource)
			}
			if leader.MachineVersion < version { // otherwise the connected node lags behind
				return versionError(op, resource, version, leader.VersionNote)
			}
		}
		if !sleep(ctx, versionPoll) {
			e := versionError(op, resource, version, own.VersionNote)
			e.wrapped = ctxError(ctx)
			return e
		}
	}
}

// mainStatus returns the status of the shard "main", or zero if the node has joined no cluster.
func (c *Conn) mainStatus(ctx context.Context, opts ...ReadOption) (GroupInfo, error) {
	info, err := c.Cluster(ctx, opts...)
	if err != nil || len(info.Groups) == 0 {
		return GroupInfo{}, err
	}
	return info.Groups[0], nil
}

func versionError(op, resource string, version int, note string) *Error {
	detail := fmt.Sprintf("this needs machine version %d", version)
	if note != "" {
		detail += " (" + note + ")"
	}
	return errorf(api.CodeUnsupported, op, resource, "%s", detail)
}
