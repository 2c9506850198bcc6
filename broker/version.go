package broker

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Sessions are served from command.VersionServed on. So only the features of later machine versions need a check.

const (
	catchUpRetryMillis = 1000             // how long a client waits while this node catches up
	staleState         = 10 * time.Second // a state is old if its last entry is older than this
)

// checkServed returns an error that will pass until the shard has reached command.VersionServed. A leader with this
// build raises the version before it serves, but one of the last release may wait for older nodes.
func (sh *shard) checkServed(ctx context.Context) error {
	if sh.served.Load() {
		return nil
	}
	if _, err := sh.leader(); err != nil && sh.version() < command.VersionServed {
		return err
	}
	if sh.version() < command.VersionServed && sh.leaderVersion(ctx) < command.VersionServed {
		return transport.Errorf(api.CodeNoLeader, "node %s serves clients from machine version %d on: finish the upgrade to %s, as `ferry cluster status` shows",
			sh.o.Node, command.VersionServed, api.ReleaseServed)
	}
	sh.served.Store(true)
	return nil
}

// leaderVersion asks the leader for the machine version, because the replica here may be empty or far behind. It
// returns 0 without an answer.
func (sh *shard) leaderVersion(ctx context.Context) command.Version {
	ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	info, _ := sh.o.Admin.Status(ctx, false)
	for _, g := range info.Groups {
		if g.Group == sh.id {
			return command.Version(g.MachineVersion)
		}
	}
	return 0
}

// version returns a machine version that the group has reached. The catalog and the replica may each be behind, so
// it takes the higher.
func (sh *shard) version() (v command.Version) {
	if hasLayout(sh.o) {
		v = sh.o.Catalog.MachineVersion(sh.id)
	}
	sh.group.View(func(s fsm.View) { v = max(v, s.Version()) })
	return v
}

// LowestVersion returns a machine version that all shards have reached. A shard that has none yet is left out, because
// it starts with that of the cluster.
func (b *Broker) LowestVersion() (lowest int) {
	for _, sh := range b.shards.of(layoutOf(&b.o)) {
		if v := int(sh.version()); v >= int(command.VersionServed) && (lowest == 0 || v < lowest) {
			lowest = v
		}
	}
	return lowest
}

// require returns an error with CodeUnsupported unless the group has reached a machine version. A
// node with an older build could not decode the command or request of the feature, and might stop.
// While the replica catches up, the version may only look too old, so the code is CodeBusy.
func (sh *shard) require(v command.Version, feature string) error {
	if sh.version() >= v {
		return nil
	}
	if sh.catchesUp() || sh.version() >= v { // it may have caught up just now
		e := transport.Errorf(api.CodeBusy, "this node is catching up, and does not know yet whether %s is supported", feature)
		e.RetryAfterMs = catchUpRetryMillis
		return e
	}
	advice := "upgrade all nodes"
	if !sh.leads() { // only the leader knows that the group has no newer version
		advice = "try again if node " + sh.o.Node + " is still catching up, or upgrade all nodes if `ferry cluster status` shows an older version"
	}
	return transport.Errorf(api.CodeUnsupported, "%s needs machine version %d: %s", feature, v, advice)
}

// catchesUp reports whether the replica of this node has no state yet, or an old one and entries to
// apply. The shard may then have a higher machine version than that state.
func (sh *shard) catchesUp() (behind bool) {
	if rep := sh.local.Load(); rep != nil {
		lags := rep.group.Lag() > 0
		rep.group.View(func(s fsm.View) {
			behind = s.Index() == 0 || (lags && time.Since(time.UnixMilli(s.Clock().WallMillis)) > staleState)
		})
	}
	return behind
}

// require refuses the current operation unless its shard has reached a machine version. The handle of the
// operation must be set. It remembers the version, because reading the state can wait for an entry that is
// being applied.
func (in *intake) require(v command.Version, feature string) error {
	if in.handle.version >= v {
		return nil
	}
	if err := in.shard.require(v, feature); err != nil {
		e := transport.AsError(err)
		r := frames.Refusal(e.Code, e.Message)
		if e.Code == api.CodeBusy {
			r.Cause, r.RetryAfterMs = api.CauseLag, e.RetryAfterMs
		}
		return &refusedError{r}
	}
	in.handle.version = v
	return nil
}

// isBusy reports whether an error is a refusal that will pass.
func isBusy(err error) bool {
	refused, ok := err.(*refusedError)
	return ok && refused.Code == api.CodeBusy
}
