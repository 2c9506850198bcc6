package status

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/transport/api"
)

const namesShown = 8 // of a shard, in its row

// Shard is a shard with the status of its Raft group.
type Shard struct {
	health.Shard
	Known bool // Status is from its leader
}

// Shards returns the shards, and none in a cluster without any.
func (c Cluster) Shards() (rows []Shard) {
	if !c.Sharded() {
		return nil
	}
	for _, s := range health.Cluster(c).Shards() {
		rows = append(rows, Shard{Shard: s, Known: c.Confirmed && s.Led() && s.Status.Voters > 0})
	}
	return rows
}

// CommitsNothing reports whether the leader of any shard commits nothing.
func (c Cluster) CommitsNothing() bool {
	return slices.ContainsFunc(health.Cluster(c).Shards(), health.Shard.CommitsNothing)
}

// Health returns the state of the shard.
func (r Shard) Health() (h State) {
	switch h.Class = Blocked; {
	case r.State != client.ShardOpen:
		h.Text = string(r.State)
	case r.Leader == "":
		h.Text, h.Class = "no leader", Urgent
	case r.CommitsNothing():
		h.Text, h.Class = "commits nothing", Urgent
	case len(r.Status.Alarms) > 0:
		h.Text, h.Class = "refuses publishes", Urgent
	case r.Behind:
		h.Text = "behind"
	case r.Status.Fault != "":
		h.Text = "does not answer"
	default:
		h.Text, h.Class = "works", Good
	}
	return h
}

// Owns returns the first names of the shard.
func (r Shard) Owns() string {
	names := slices.Concat(r.Names, r.MemoryNames)
	if r.Name == api.MainShard {
		names = append([]string{"all that are not assigned"}, names...)
	}
	text := strings.Join(names[:min(len(names), namesShown)], ", ")
	if len(names) > namesShown {
		text += fmt.Sprintf(" and %d more", len(names)-namesShown)
	}
	if r.Family != "" {
		text += " (shared with the other shards of " + r.Family + ")"
	}
	return text
}
