package server

import (
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/fsm/layout"
)

const (
	recoveredFor    = time.Hour // how long the recovery of a shard is a warning
	startsPerMilli  = 2048      // layout.Shard.Start is at least the time of its generation, in this unit
	recoveredRemedy = "publish again what must not be missing, and expect repeated deliveries. This warning ends after an hour"
)

// recoveries remembers when the shards were recovered. The zero value is ready for use.
type recoveries struct {
	mu     sync.Mutex
	shards map[uint32]generation
}

// generation is the newest one of a shard that this node has seen.
type generation struct {
	number    uint64
	recovered time.Time // zero for the first that opens
}

func (n *node) noteRecoveries() { n.recoveries.observe(n.cluster.Catalog().Layout(), time.Now()) }

// observe takes note of a layout. The start of a generation is ahead of the clock if the one before it
// was short, so a recovery counts from the moment at which this node first sees it, at the latest.
func (r *recoveries) observe(l *layout.Layout, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.shards == nil {
		r.shards = map[uint32]generation{}
	}
	maps.DeleteFunc(r.shards, func(group uint32, _ generation) bool { return l.Deleted(group) })
	for _, s := range l.Shards {
		switch {
		case s.Generation <= r.shards[s.Group].number:
		case s.Generation == s.Created, s.Opened < s.Created: // it has confirmed nothing before
			r.shards[s.Group] = generation{number: s.Generation}
		case s.IsOpen():
			r.shards[s.Group] = generation{s.Generation, time.UnixMilli(min(int64(s.Start/startsPerMilli), now.UnixMilli()))}
		}
	}
}

// problem names the shards that were recovered within recoveredFor, or returns "".
func (r *recoveries) problem(l *layout.Layout, now time.Time) string {
	r.observe(l, now)
	r.mu.Lock()
	defer r.mu.Unlock()
	var all []string
	for _, s := range l.Shards {
		if at := r.shards[s.Group].recovered; now.Sub(at) < recoveredFor {
			all = append(all, "shard "+s.Name+" was recovered at about "+at.UTC().Format(time.RFC3339))
		}
	}
	switch len(all) {
	case 0:
		return ""
	case 1:
		return all[0] + ": its last changes may be lost"
	}
	return strings.Join(all, ", ") + ": their last changes may be lost"
}
