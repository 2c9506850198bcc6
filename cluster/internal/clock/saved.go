package clock

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
)

// The steady clock is the uptime of the machine plus an offset (steady.go). The uptime goes on while the
// process restarts, so a new process can continue the clock if it knows the offset. This file saves the
// offset in the stable store, and loads it again if the machine was not rebooted in between.

// steadyKey is the key of the Saved, as JSON, in a group's stable store. If it is lost
// or damaged, delayed messages may be late, but nothing else happens.
var steadyKey = []byte("FerrySteadyClock")

// Saved is the part of a steadyClock that the next process needs to continue it. It is
// valid until the machine is restarted.
type Saved struct {
	Boot  string        `json:"boot"`     // see Uptime.Boot
	Term  uint64        `json:"term"`     // of the leader whose clock this is
	Ahead time.Duration `json:"ahead_ns"` // the steady clock minus the uptime

	// Copied is the wall clock of the state at its last recovery or restore. It stays valid after a
	// restart of the machine. After a reboot, a leader usually adds the time since the last entry to the steady
	// clock (gap.go). It does not while the state's wall clock equals Copied: that time is then the age of the
	// copied data, and the operator decides whether it counts.
	Copied int64 `json:"copied_ms,omitempty"`

	// Origin is the highest value that the state's wall clock minus its steady clock has had, or 0. The steady
	// clock never gains time, so a lower value means that the date was set back. It also outlasts a reboot.
	Origin int64 `json:"origin_ms,omitempty"`
}

// saved returns the clock to save, and whether it must be saved: not if it has hardly changed since last
// was saved.
func (c *steadyClock) saved(last Saved) (Saved, bool) {
	x := Saved{Boot: c.uptime.Boot, Term: c.term, Ahead: c.ahead, Copied: c.copied, Origin: c.origin}
	// The offset is of use only with an uptime that outlasts the process, which has a Boot. And a running leader
	// must have set it (kept): an offset from old entries of the log lacks the time since they were written.
	if x.Boot == "" || x.Ahead == unknownTime || !c.kept {
		x.Boot, x.Term, x.Ahead = last.Boot, last.Term, last.Ahead
	}
	moved := (x.Ahead-last.Ahead).Abs() >= steadySaveStep || abs(x.Origin-last.Origin) > wallMaxSkew.Milliseconds()
	return x, moved || x.Boot != last.Boot || x.Term != last.Term
}

// restore continues the clock that an earlier process saved. It ignores the saved clock if
// the machine has been restarted since, because the uptime has then begun again. It also ignores it if the
// state begins with a snapshot of a later term, because each new leader's clock replaces the earlier ones.
func (c *steadyClock) restore(x Saved, snapshotTerm uint64) {
	c.copied, c.origin = x.Copied, x.Origin
	if x.Boot == "" || x.Boot != c.uptime.Boot || x.Term < snapshotTerm {
		return
	}
	// Changes below steadySaveStep are not saved, so the real offset may have been that much lower. Assume that it
	// was: a clock that loses time makes delayed messages late, but one that gains time makes them ready too early.
	c.kept, c.term, c.ahead = true, x.Term, x.Ahead-steadySaveStep
	// Continue as if an entry with the present time of the clock had just arrived.
	c.stamped = c.uptime.Now()
	c.stamp = c.ahead + c.stamped
}

// Load returns the saved clock of a group, or the zero value if there is none.
func Load(stable raft.StableStore) (x Saved, err error) {
	raw, err := raftio.GetStable(stable, steadyKey)
	if err != nil {
		return x, fmt.Errorf("read the steady clock: %w", err)
	}
	if len(raw) > 0 && json.Unmarshal(raw, &x) != nil {
		return Saved{}, nil // damaged, which only makes delays late
	}
	return x, nil
}

// Save writes the clock to the stable store of a group.
func (x Saved) Save(stable raft.StableStore) error {
	raw, err := json.Marshal(x)
	if err != nil {
		return err
	}
	return stable.Set(steadyKey, raw)
}

// Resume continues the steady clock of an earlier process. snapshotTerm is the term of the snapshot
// from which the replica starts, or 0. It is called before any save.
func (c *Clocks) Resume(x Saved, snapshotTerm uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stored = x
	c.steady.restore(x, snapshotTerm)
}

// ForgetSaved is like Forget, and also resets the saved clock. It must return before the snapshot is stored.
// Otherwise a crash could leave a restored backup with the clock of the state that it has replaced.
func (c *Clocks) ForgetSaved(stable raft.StableStore, stateWallMillis int64) error {
	c.saving.Lock()
	defer c.saving.Unlock()
	c.Forget(stateWallMillis)
	return c.store(stable, Saved{Copied: stateWallMillis})
}

// KeepSaved saves the steady clock whenever it has changed, until ctx ends.
func (c *Clocks) KeepSaved(ctx context.Context, stable raft.StableStore, log *slog.Logger) {
	every := time.NewTicker(steadySaveEvery)
	defer every.Stop()
	for open := true; open; { // saves once more after ctx has ended
		select {
		case <-ctx.Done():
			open = false
		case <-every.C:
		case <-c.newTerm: // a restart cannot use the clock of an earlier term
		}
		if err := c.saveChanged(stable); err != nil {
			log.Warn("the steady clock could not be saved: delays may be late after a restart", "error", err)
		}
	}
}

func (c *Clocks) saveChanged(stable raft.StableStore) error {
	c.saving.Lock()
	defer c.saving.Unlock()
	if x, changed := c.saved(c.stored); changed {
		return c.store(stable, x)
	}
	return nil
}

// store saves x. The caller holds saving.
func (c *Clocks) store(stable raft.StableStore, x Saved) error {
	err := x.Save(stable)
	if err == nil {
		c.stored = x
	}
	return err
}

func (c *Clocks) saved(last Saved) (Saved, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.steady.saved(last)
}
